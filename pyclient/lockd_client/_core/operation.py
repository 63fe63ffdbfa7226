"""One call on its way: its request id, its attempts, its deadline. Pure."""

import math
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from lockd_client._core.retry import ATTEMPT_MIN_S, ATTEMPT_S, Doubt, Failure, Repeat
from lockd_client._rpc.calls import Call, Gone
from lockd_client._rpc.methods import CANCEL, KEEPING, LOCK
from lockd_client.errors import InvalidArgument, LockdError
from lockd_client.proto import lockd_pb2
from lockd_client.values import RequestId

if TYPE_CHECKING:
    from lockd_client._core.links import Link

NODE_SHARE = 0.8
KEEPING_S = 1.0  # the least that an attempt at a renewal is given
REQUESTS_PER_CALL_MAX = 3  # ids that one call uses up where nodes answer that they are too old
RETURNS_MAX = 3  # of one call, to a node that refused it for the connection by which it came

CLIENT_BYTES = 16
RANGES_MAX = 64
NOT_AFTER_MS = 240_000  # from the last clock_ms seen to the last moment at which a new id is accepted
GIVE_UP_S = 900.0  # an answer that nobody got for so long is not asked for any more


def write_id(
    message: Any, request: RequestId, answered_below: int = 0, answered: Iterable[tuple[int, int]] = ()
) -> None:
    """Into the message's empty field `request`. answered_below, answered: only where the request has a client."""
    wire = message.request
    wire.not_after_ms = request.not_after_ms
    if request.id:
        wire.id = request.id
    else:
        wire.client, wire.sequence = request.client, request.sequence
        if answered_below:
            wire.answered_below = answered_below
        for first, last in answered:
            wire.answered.add(first=first, last=last)


def cancel(request: RequestId, timeout: float | None = None) -> Call[None]:
    """The call that undoes the request of this id."""
    message = lockd_pb2.CancelRequest()
    try:
        write_id(message, request)
    except (AttributeError, TypeError, ValueError) as error:
        raise InvalidArgument(f"request must be a valid RequestId, not {request!r}") from error
    return Call(
        method=CANCEL,
        message=message,
        decode=lambda _answer, _sent: None,
        repeat=Repeat.SAFE,
        timeout=timeout,
        gone=Gone.FINISH,
    )


class Requests:
    """The ids of one client's requests, and which of them have been answered.

    The cluster keeps a record of each request so that a repeated one acts once. What the client says here as answered
    is what lets those records go; a sequence that it names so is refused from then on.
    """

    def __init__(self, client: bytes) -> None:
        self.client = client
        self._last = 0
        self._below = 1
        self._firsts: list[int] = []  # ranges above _below, ascending, with a gap before each
        self._lasts: list[int] = []
        self._doubtful: deque[tuple[float, int]] = deque()

    def new(self, clock_ms: int) -> RequestId:
        """Sequences begin with 1. clock_ms: the last that the client saw."""
        self._last += 1
        return RequestId(b"", clock_ms + NOT_AFTER_MS, self.client, self._last)

    def answered(self, sequence: int) -> None:
        """Its answer has arrived, or nobody will ask for it again."""
        if sequence == self._below and not self._firsts:
            self._below += 1
        elif sequence >= self._below:
            self._add(sequence)

    def _add(self, sequence: int) -> None:
        at = bisect_left(self._firsts, sequence)
        before = at - 1
        if before >= 0 and sequence <= self._lasts[before]:
            return
        if at < len(self._firsts) and self._firsts[at] == sequence:
            return
        joins_before = before >= 0 and self._lasts[before] == sequence - 1
        joins_after = at < len(self._firsts) and self._firsts[at] == sequence + 1
        if joins_before and joins_after:
            self._lasts[before] = self._lasts[at]
            del self._firsts[at], self._lasts[at]
        elif joins_before:
            self._lasts[before] = sequence
        elif joins_after:
            self._firsts[at] = sequence
        else:
            self._firsts.insert(at, sequence)
            self._lasts.insert(at, sequence)
        if self._firsts[0] == self._below:
            self._below = self._lasts[0] + 1
            del self._firsts[0], self._lasts[0]

    def doubtful(self, sequence: int, time: float) -> None:
        """Whoever asked may ask again for GIVE_UP_S; then it counts as answered."""
        self._doubtful.append((time + GIVE_UP_S, sequence))

    def give_up(self, time: float) -> None:
        while self._doubtful and self._doubtful[0][0] <= time:
            self.answered(self._doubtful.popleft()[1])

    def mark(self) -> tuple[int, tuple[tuple[int, int], ...]]:
        """Below which sequence all are answered, and the lowest ranges above, both ends inclusive."""
        if not self._firsts:
            return self._below, ()
        return self._below, tuple(zip(self._firsts[:RANGES_MAX], self._lasts[:RANGES_MAX], strict=True))


@dataclass(slots=True)
class Answer:
    """sent: on the clock of clock.now(), not later than the attempt that was answered left."""

    message: Any
    sent: float


class Operation:
    """A call from when it is made until `result` is there.

    While nothing was heard of it, it fails `timeout` seconds after it was made. A Lock that a node has queued may take
    as long as its wait; once its link broke, the silence counts anew.
    """

    __slots__ = (
        "_doubt",
        "attempt_s",
        "attempts",
        "began",
        "call",
        "deadline",
        "done",
        "edition",
        "ended",
        "identified",
        "ids",
        "is_background",
        "is_parked",
        "key",
        "last",
        "link",
        "not_before",
        "request",
        "result",
        "returns",
        "sent",
        "timeout",
    )

    def __init__(self, call: Call[Any], done: "Callable[[Operation], None]", time: float, timeout: float) -> None:
        self.call = call
        self.done = done
        self.began = time
        self.timeout = timeout
        self.last = self.deadline = time + timeout  # last: whatever is heard of it
        if call.wait:
            self.last = time + call.wait + ATTEMPT_S
            if self.last < self.deadline:
                self.deadline = self.last
        self.attempt_s = ATTEMPT_S  # how long an attempt on a stream may go unanswered
        if call.method in KEEPING:  # there is to be time for another one
            self.attempt_s = min(ATTEMPT_S, max(KEEPING_S, timeout / 2))
        self.request: RequestId | None = call.request
        self.attempts = call.request.attempts if call.request else 0  # under this id
        self.identified = time  # when its id was made
        self.ids = 0  # that were used up
        self.link: Link | None = None  # on which it is, or waits to be written
        self.key = 0  # of this attempt; 0: it has not been written
        self.edition = 0  # of the credentials that this attempt was made with, or an older one
        self.returns = 0
        self.sent = 0.0
        self.is_parked = False
        self.is_background = False  # nobody waits for it
        self.not_before = 0.0
        self.result: Answer | LockdError | None = None
        self.ended = 0.0
        self._doubt: Doubt | None = None

    @property
    def doubt(self) -> Doubt:
        """What its failed attempts left open, and under which id its caller may ask again."""
        if self._doubt is None:
            self._doubt = Doubt(self.call.repeat, in_doubt=self.call.request is not None)
        its = self.request
        if its is not None and (self.call.request is not None or self.call.gone is not Gone.CANCEL):
            self._doubt.request = RequestId(its.id, its.not_after_ms, its.client, its.sequence, self.attempts)
        return self._doubt

    def leave(self, message: Any, key: int, time: float, edition: int, requests: Requests | None) -> None:
        """An attempt is being written to the connection. message: an empty one, which becomes the attempt's. requests:
        where it is to say what has been answered.
        """
        self.key, self.sent, self.edition = key, time, edition
        message.CopyFrom(self.call.message)
        request = self.request
        if request is not None:
            self.attempts += 1
            if requests is not None and requests.client == request.client:
                write_id(message, request, *requests.mark())
            else:
                write_id(message, request)
            if self.call.method is LOCK:
                message.attempt = self.attempts

    def park(self) -> None:
        """A node has queued the call, which waits for its lock."""
        self.is_parked = True
        self.deadline = self.last

    def come_back(self, time: float) -> None:
        """The call is not on a link any more."""
        if self.is_parked:
            self.is_parked = False
            self.deadline = min(time + self.timeout, self.last)
        self.link = None
        self.key = 0

    def due(self) -> float:
        """When its attempt, or its time, has run out."""
        if self.key and not self.is_parked and self.link is not None and self.link.is_stream and self.call.method.field:
            return min(self.deadline, self.sent + self.attempt_s)
        return self.deadline

    def has_time(self, time: float) -> bool:
        """Whether there is time for one more attempt."""
        return self.doubt.is_untried or self.deadline - time >= ATTEMPT_MIN_S

    def takes_another_id(self, requests: Requests, time: float) -> bool:
        """An id made here is younger than any record's end, so TOO_OLD proves that no attempt under it was carried out
        and none will be: the clock that it was made from lay behind (a node cut off from the others), and another id
        is safe.
        """
        self.ids += 1
        is_young = time - self.identified < NOT_AFTER_MS / 1000
        if self.call.request is not None or not is_young or self.ids >= REQUESTS_PER_CALL_MAX:
            return False
        self.forget_request(requests)
        return True

    def forget_request(self, requests: Requests) -> None:
        """Drop the request ID that this client made, so that the next attempt gets a new one."""
        if self.request is not None:
            requests.answered(self.request.sequence)
        self.request = self._doubt = None
        self.attempts = 0

    def may_return(self) -> bool:
        """Whether the call may go to the same node once more without a pause."""
        self.returns += 1
        return self.returns <= RETURNS_MAX

    def silence(self, endpoint: str, time: float) -> Failure:
        waited = max(0.0, time - (self.sent if self.key else self.began))
        return Failure(
            endpoint=endpoint,
            code="DEADLINE_EXCEEDED",
            details=f"no answer within {waited:.1f} s",
            sent=bool(self.key),
            is_silence=bool(self.key) and self.link is not None and self.link.heard <= self.sent,
        )

    def node_timeout_ms(self, time: float) -> int:
        """What a node is given for an attempt: less than its time, so that the node says what became of it before it
        is left.
        """
        left = self.deadline - time
        if left >= self.attempt_s:
            return int(1000 * NODE_SHARE * self.attempt_s)
        return max(1, int(1000 * NODE_SHARE * left))

    def unary_timeout(self, time: float, endpoints: int) -> float | None:
        """Of a unary attempt. One that cannot be repeated after it timed out is given longer, and others still have
        their turn.
        """
        if self.call.wait:
            return None if self.deadline == math.inf else max(0.0, self.deadline - time)
        left = max(0.0, self.deadline - time)
        if self.call.repeat is not Repeat.ONCE:
            return min(left, ATTEMPT_S)
        return left if endpoints == 1 else min(left, max(ATTEMPT_S, left / 2))


def nobody(_operation: Operation) -> None:
    """What is called at the end of a call for which nobody waits."""
