"""One call on its way: its request id, its attempts, its deadline. Pure."""

import math
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any

from lockd_client._core.request_ids import NOT_AFTER_MS, RequestIds, write_id
from lockd_client._core.retry import ATTEMPT_MIN_S, ATTEMPT_S, CODES, AttemptLog, Failure, Repeat
from lockd_client._rpc.calls import Call, OnAbandon
from lockd_client._rpc.methods import KEEPING, LOCK
from lockd_client.errors import LockdError
from lockd_client.proto import lockd_pb2
from lockd_client.values import RequestId

CONNECT_S = 2.0  # what a host that is off costs of the timeout
PING_S = 1.0  # a link on which calls wait in a queue, silent for so long, is asked whether it lives
NODE_SHARE = 0.8
RENEWAL_ATTEMPT_MIN_S = 1.0  # the least that an attempt at a renewal is given
REQUESTS_PER_CALL_MAX = 3  # ids that one call uses up where nodes answer that they are too old
RECONNECTS_MAX = 3  # of one call, to a node that refused it for the connection by which it came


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
        "_attempt_log",
        "attempt_s",
        "attempts",
        "began",
        "call",
        "credentials_version",
        "deadline",
        "done",
        "ended",
        "identified",
        "ids",
        "is_background",
        "is_parked",
        "key",
        "last",
        "link",
        "not_before",
        "reconnects",
        "request",
        "result",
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
            self.attempt_s = min(ATTEMPT_S, max(RENEWAL_ATTEMPT_MIN_S, timeout / 2))
        self.request: RequestId | None = call.request
        self.attempts = call.request.attempts if call.request else 0  # under this id
        self.identified = time  # when its id was made
        self.ids = 0  # that were used up
        self.link: Link | None = None  # on which it is, or waits to be written
        self.key = 0  # of this attempt; 0: it has not been written
        self.credentials_version = 0  # of the credentials that this attempt was made with, or an older one
        self.reconnects = 0
        self.sent = 0.0
        self.is_parked = False
        self.is_background = False  # nobody waits for it
        self.not_before = 0.0
        self.result: Answer | LockdError | None = None
        self.ended = 0.0
        self._attempt_log: AttemptLog | None = None

    @property
    def attempt_log(self) -> AttemptLog:
        """What its failed attempts left open, and under which id its caller may ask again."""
        if self._attempt_log is None:
            self._attempt_log = AttemptLog(self.call.repeat, in_doubt=self.call.request is not None)
        its = self.request
        if its is not None and (self.call.request is not None or self.call.on_abandon is not OnAbandon.CANCEL):
            self._attempt_log.request = RequestId(its.id, its.not_after_ms, its.client, its.sequence, self.attempts)
        return self._attempt_log

    def write_attempt(
        self, message: Any, key: int, time: float, credentials_version: int, requests: RequestIds | None
    ) -> None:
        """An attempt is being written to the connection. message: an empty one, which becomes the attempt's. requests:
        where it is to say what has been answered.
        """
        self.key, self.sent, self.credentials_version = key, time, credentials_version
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

    def detach(self, time: float) -> None:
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
        return self.attempt_log.is_untried or self.deadline - time >= ATTEMPT_MIN_S

    def discard_stale_id(self, requests: RequestIds, time: float) -> bool:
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

    def forget_request(self, requests: RequestIds) -> None:
        """Drop the request ID that this client made, so that the next attempt gets a new one."""
        if self.request is not None:
            requests.answered(self.request.sequence)
        self.request = self._attempt_log = None
        self.attempts = 0

    def may_reconnect(self) -> bool:
        """Whether the call may go to the same node once more without a pause."""
        self.reconnects += 1
        return self.reconnects <= RECONNECTS_MAX

    def timeout_failure(self, endpoint: str, time: float) -> Failure:
        waited = max(0.0, time - (self.sent if self.key else self.began))
        return Failure(
            endpoint=endpoint,
            code="DEADLINE_EXCEEDED",
            details=f"no answer within {waited:.1f} s",
            sent=bool(self.key),
            is_unresponsive=bool(self.key) and self.link is not None and self.link.last_response <= self.sent,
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


class LinkState(Enum):
    OPENING = auto()  # its question was not answered yet
    OPEN = auto()
    DRAINING = auto()  # carries to its end what is in flight on it
    BROKEN = auto()


class Link:
    """outbox: to be written to the stream. flying: what is on the stream, by the key of its attempt. Unary calls are
    on their own: they end by themselves, whatever becomes of the link. credentials_version: of the credentials; it was opened with
    these or newer ones.
    """

    def __init__(self, endpoint: str, *, is_stream: bool, time: float, credentials_version: int = 0) -> None:
        self.endpoint = endpoint
        self.credentials_version = credentials_version
        self.is_stream = is_stream
        self.state = LinkState.OPENING
        self.outbox: deque[Operation] = deque()
        self.flying: dict[int, Operation] = {}
        self.opened = time
        self.last_response = time
        self.ping_key = 0  # of the question that is in flight
        self.ping_sent = 0.0
        self.wants_ping = False
        self.leaderless = 0
        self.leader_address = ""  # the leader's address, where this node said that it leads

    @property
    def is_idle(self) -> bool:
        return not self.flying and not self.outbox

    def failure(self, error: lockd_pb2.Error) -> Failure:
        """The failure by which the node answered one call."""
        code = CODES.get(error.code, "UNKNOWN")
        return Failure(endpoint=self.endpoint, code=code, reason=error.reason, details=error.message)

    def timeout_failure(self, since: float, time: float) -> Failure:
        """The failure that nothing has come back since something was sent."""
        details = f"no answer within {time - since:.1f} s"
        return Failure(endpoint=self.endpoint, code="DEADLINE_EXCEEDED", details=details, is_unresponsive=True)

    def due(self) -> float:
        if self.state is LinkState.OPENING:
            return self.opened + CONNECT_S
        if self.ping_key or self.wants_ping:
            return self.ping_sent + ATTEMPT_S
        if self.is_stream and any(operation.is_parked for operation in self.flying.values()):
            return self.last_response + PING_S
        return float("inf")


def ignore_result(_operation: Operation) -> None:
    """What is called at the end of a call for which nobody waits."""
