"""Generates request ids, which let the cluster apply a retried request only once."""

from bisect import bisect_left
from collections import deque
from collections.abc import Iterable
from typing import Any

from lockd_client._core.retry import Repeat
from lockd_client._rpc.calls import Call, OnAbandon
from lockd_client._rpc.methods import CANCEL
from lockd_client.errors import InvalidArgument
from lockd_client.proto import lockd_pb2
from lockd_client.values import RequestId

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
        on_abandon=OnAbandon.FINISH,
    )


class RequestIds:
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
