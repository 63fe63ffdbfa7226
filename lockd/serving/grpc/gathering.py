"""Holds unary calls back for a moment while many callers are active, so that they share a log entry and its sync.

gRPC hands a server one new call at a time, and none while a sync blocks the event loop. Without a pause, each call of a
backlog would therefore get an entry of its own. The node cannot see that backlog, so it probes for it: groups grow
while calls overlap, and shrink when a call arrives alone or a group does not fill up (docs/adr/0001).
"""

import asyncio
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from functools import partial
from typing import Any

GROUP_MAX = 32
"""At most this many calls are gathered. Larger groups would save little more, and would delay their first call."""

OVERLAPS_PER_PLACE = 8
"""Groups grow by one place each time this many calls have arrived before the previous one had ended."""

POLL_S, POLLS_MAX = 0.001, 20
"""An incomplete group is checked at this interval, and leaves after this many checks at the latest."""

IDLE_POLLS_MIN, PLACES_PER_IDLE_POLL = 3, 3
"""It leaves sooner if this many polls have found the node idle since its last call. A large group waits for more of
them, one for each PLACES_PER_IDLE_POLL places, because on a busy machine gRPC's threads stall for milliseconds.
"""

LATE_S = 2 * POLL_S
"""A poll that takes this long shows that the node was busy, so the next call may still be on its way through gRPC."""


@dataclass(slots=True)
class _Group:
    """Contains the calls that will go on together."""

    timer: asyncio.TimerHandle
    calls: list[asyncio.Future[None]] = field(default_factory=list)
    polls: int = 0
    idle_polls: int = 0


class Gathering:
    """Lets concurrent calls go on in groups, in order of arrival. A caller that is alone is never held back."""

    def __init__(self, methods: Collection[str] = ()) -> None:
        """`methods` are the names of the RPCs that go through the log. Other calls must not join."""
        self.methods = methods
        self._overlaps = 0
        self._latest: object | None = None
        """Stands for the call that arrived last, until it has ended. Earlier ones may just be waiting for locks."""
        self._is_alone = True
        self._group: _Group | None = None

    @property
    def _size(self) -> int:
        """The number of calls that complete a group."""
        return self._overlaps // OVERLAPS_PER_PLACE

    def note_arrival(self) -> None:
        """Notes that gRPC has accepted a call. It joins a little later, once its request has been read.

        This moment is the one that shows a backlog. By the time a call joins, its predecessor has often ended.
        """
        self._is_alone, self._latest = self._latest is None, object()
        if self._is_alone:
            self._overlaps //= 2
        else:
            self._overlaps = min(self._overlaps + 1, GROUP_MAX * OVERLAPS_PER_PLACE)

    def join(self, on_end: Callable[[Any], None]) -> asyncio.Future[None] | None:
        """Adds a call, and returns the future that it must await, or None if it may go on at once.

        `on_end` registers a callback for the moment when the call has ended and its response has been sent.
        """
        self._latest = object()
        on_end(partial(self._end, self._latest))
        if self._group is None:
            if self._is_alone or self._size < 2:
                return None
            self._group = _Group(self._poll_later())
        group = self._group
        released: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        group.calls.append(released)
        group.idle_polls = 0
        if len(group.calls) >= self._size:
            self._release(group)
        return released

    def _end(self, call: object, *_: object) -> None:
        if self._latest is call:
            self._latest = None

    def _poll_later(self) -> asyncio.TimerHandle:
        loop = asyncio.get_running_loop()
        return loop.call_later(POLL_S, self._poll, loop.time())

    def _poll(self, since: float) -> None:
        group = self._group
        assert group is not None
        group.polls += 1
        if asyncio.get_running_loop().time() - since < LATE_S:
            group.idle_polls += 1
        if group.idle_polls >= max(IDLE_POLLS_MIN, self._size // PLACES_PER_IDLE_POLL):
            self._overlaps -= self._overlaps // 4
            self._release(group)
        elif group.polls >= POLLS_MAX:
            self._release(group)
        else:
            group.timer = self._poll_later()

    def _release(self, group: _Group) -> None:
        self._group = None
        group.timer.cancel()
        # Otherwise the call that completes the group would find its future done, and overtake the others.
        asyncio.get_running_loop().call_soon(_wake, group.calls)


def _wake(calls: list[asyncio.Future[None]]) -> None:
    for released in calls:
        if not released.done():  # Its caller may have gone.
            released.set_result(None)
