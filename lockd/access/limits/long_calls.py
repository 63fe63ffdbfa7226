"""Keeps waits and watches from taking all connections of a port, so that renewals and releases still get through."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from lockd.serving.caller import Caller
from lockd.serving.errors import Reason, Refused

SPARE_CONNECTIONS = 8
"""Even streams must leave this much of the reserve free, so that `lockd status` and health checks can connect."""


def room_for_waits(limit: int) -> int:
    """Returns the part of a limit that waits may fill. The last eighth is reserved for short calls."""
    return max(1, limit * 7 // 8)


def node_full(name: str, limit: int, unit: str) -> Refused:
    """Builds the error for a call that would take up the reserve of the limit with this name."""
    message = f"{name}: this node is near its limit of {limit} {unit}, and keeps the rest for calls that do not wait"
    return Refused(Reason.NODE_FULL, message, limit=name)


class LongCalls:
    """Counts the connections to one port that carry a stream, a watch or a call that may wait for a lock."""

    def __init__(self, connections_max: int, *, is_http: bool) -> None:
        self.connections_max = connections_max
        self._is_http = is_http
        self._calls: Counter[object] = Counter()
        self.callers: dict[object, Caller] = {}
        """The caller on each of these connections."""

    @property
    def is_full(self) -> bool:
        """Whether these connections reach into the spare ones."""
        return len(self._calls) > self.connections_max - SPARE_CONNECTIONS

    def refusal(self) -> Refused | None:
        """Returns the error for a newcomer's wait if these connections reach into the reserve."""
        if len(self._calls) <= room_for_waits(self.connections_max):
            return None
        unit = "HTTP connections" if self._is_http else "gRPC connections"
        return node_full("connections_max", self.connections_max, unit)

    @contextmanager
    def track(self, caller: Caller, *, may_use_reserve: bool = False) -> Iterator[Refused | None]:
        """Counts a call while the context is open. Raises Refused if there is no room for another connection.

        With `may_use_reserve`, that error is yielded instead.
        """
        # HTTP requests never share a connection, although those from a proxy may have the same address.
        connection = object() if self._is_http else caller.peer
        self._calls[connection] += 1
        self.callers[connection] = caller
        try:
            refusal = self.refusal() if self._calls[connection] == 1 else None
            if refusal and not may_use_reserve:
                raise refusal
            yield refusal
        finally:
            self._calls[connection] -= 1
            if not self._calls[connection]:
                del self._calls[connection], self.callers[connection]
