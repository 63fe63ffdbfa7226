"""Generates request ids, which let the cluster apply a retried request only once."""

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterable
from typing import Any

from lockd_client._rpc.calls import Call, OnAbandon
from lockd_client._rpc.methods import CANCEL
from lockd_client.errors import InvalidArgument
from lockd_client.proto import lockd_pb2
from lockd_client.values import RequestId

CLIENT_BYTES = 16
"""The length of the random part that identifies a client in its request ids."""
RANGES_MAX = 64
"""The maximum number of ranges of answered requests that one message acknowledges."""
NOT_AFTER_MS = 240_000
"""A new request id expires this long after the last cluster time that the client saw."""
GIVE_UP_S = 900.0
"""A caller can ask for the outcome of an unanswered request for this long."""


def write_id(
    message: Any, request: RequestId, answered_below: int = 0, answered: Iterable[tuple[int, int]] = ()
) -> None:
    """Writes a request id, and optionally the acknowledgements of answered requests, into `message.request`."""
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


def cancel(request: RequestId, timeout: float | None = None) -> Call[lockd_pb2.CancelResponse]:
    """Returns the call that undoes the request with this id."""
    message = lockd_pb2.CancelRequest()
    try:
        write_id(message, request)
    except (AttributeError, TypeError, ValueError) as error:
        raise InvalidArgument(f"request must be a valid RequestId, not {request!r}") from error
    return Call(CANCEL, message, timeout=timeout, on_abandon=OnAbandon.FINISH)


class RequestIds:
    """Issues one client's request ids, and tracks which of those requests have been answered.

    The cluster keeps a record of each request, so that a retry takes effect only once. It drops the record when the
    client acknowledges the answer, and rejects that sequence number from then on.

    The client's random ID is drawn for its first request, so that copies of an unused client, as in a cloned virtual
    machine, get different ones.
    """

    def __init__(self, random_bytes: Callable[[int], bytes]) -> None:
        self.client = b""
        self._random_bytes = random_bytes
        self._last = 0
        self._below = 1
        self._firsts: list[int] = []  # answered ranges above _below, ascending and not adjacent
        self._lasts: list[int] = []
        self._open_until: deque[tuple[float, int]] = deque()

    def new(self, clock_ms: int) -> RequestId:
        """Returns the next request id. `clock_ms` is the last cluster time that the client saw."""
        if not self._last:
            self.client = self._random_bytes(CLIENT_BYTES)
        self._last += 1
        return RequestId(b"", clock_ms + NOT_AFTER_MS, self.client, self._last)

    def answered(self, sequence: int) -> None:
        """Marks a request as finished, because its response arrived or nobody will ask for it again."""
        if sequence == self._below and not self._firsts:
            self._below += 1
        elif sequence >= self._below:
            self._add(sequence)

    def _add(self, sequence: int) -> None:
        index = bisect_left(self._firsts, sequence)
        before = index - 1
        if before >= 0 and sequence <= self._lasts[before]:
            return
        if index < len(self._firsts) and self._firsts[index] == sequence:
            return
        joins_before = before >= 0 and self._lasts[before] == sequence - 1
        joins_after = index < len(self._firsts) and self._firsts[index] == sequence + 1
        if joins_before and joins_after:
            self._lasts[before] = self._lasts[index]
            del self._firsts[index], self._lasts[index]
        elif joins_before:
            self._lasts[before] = sequence
        elif joins_after:
            self._firsts[index] = sequence
        else:
            self._firsts.insert(index, sequence)
            self._lasts.insert(index, sequence)
        if self._firsts[0] == self._below:
            self._below = self._lasts[0] + 1
            del self._firsts[0], self._lasts[0]

    def keep_open(self, sequence: int, time: float) -> None:
        """Keeps a request with an unknown outcome open for GIVE_UP_S, so that its caller can retry it."""
        self._open_until.append((time + GIVE_UP_S, sequence))

    def expire(self, time: float) -> None:
        """Marks as answered the requests whose outcome has been unknown for GIVE_UP_S."""
        while self._open_until and self._open_until[0][0] <= time:
            self.answered(self._open_until.popleft()[1])

    def acknowledgements(self) -> tuple[int, tuple[tuple[int, int], ...]]:
        """Returns the sequence number below which all requests are answered, and the lowest answered ranges above it.

        Each range includes both of its ends.
        """
        if not self._firsts:
            return self._below, ()
        return self._below, tuple(zip(self._firsts[:RANGES_MAX], self._lasts[:RANGES_MAX], strict=True))
