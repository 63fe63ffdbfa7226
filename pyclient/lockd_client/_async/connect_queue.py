"""Limits how many clients of one overloaded event loop connect to a node at the same time.

Connecting costs much more than a renewal. If hundreds of clients did it at once, none would finish in time, and the
clients that still have a connection would miss their renewals too.
"""

import asyncio
import weakref
from collections import defaultdict
from collections.abc import Callable

from lockd_client._engine.operation import Link, LinkState

CONNECTING_MAX = 4


class ConnectQueue:
    """Starts the links of one event loop, at most CONNECTING_MAX at a time for each endpoint."""

    def __init__(self) -> None:
        self._connecting: defaultdict[str, set[Link]] = defaultdict(set)
        self._waiting: defaultdict[str, dict[Link, Callable[[Link], None]]] = defaultdict(dict)

    def add(self, link: Link, connect: Callable[[Link], None]) -> None:
        """Calls `connect` when it is the link's turn, unless the link is discarded first."""
        self._waiting[link.endpoint][link] = connect
        self._advance(link.endpoint)

    def discard(self, link: Link) -> None:
        """Gives up a link's turn, if it has or awaits one, because it has connected or was closed."""
        self._waiting[link.endpoint].pop(link, None)
        self._connecting[link.endpoint].discard(link)
        self._advance(link.endpoint)

    def _advance(self, endpoint: str) -> None:
        connecting, waiting = self._connecting[endpoint], self._waiting[endpoint]
        while waiting and len(connecting) < CONNECTING_MAX:
            link, connect = waiting.popitem()  # The newest link has the most time left.
            if link.state is not LinkState.BROKEN:
                connecting.add(link)
                connect(link)


_QUEUES: weakref.WeakValueDictionary[asyncio.AbstractEventLoop, ConnectQueue] = weakref.WeakValueDictionary()


def queue_of(loop: asyncio.AbstractEventLoop) -> ConnectQueue:
    return _QUEUES.setdefault(loop, ConnectQueue())
