"""Schedules the iterations of a replica's main loop."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

from lockd.clock import Clock

TICK_S = 0.02
"""A node looks after everything this often: elections and heartbeats are late by at most this."""

GATHER_TURNS = 4
"""Of the loop. So many a leader lets pass between answering an entry and closing the next, if commands wait already."""


class Pace:
    """A quick turn moves commands and entries on, and nothing else. A full turn looks after everything."""

    def __init__(self, clock: Clock, still_after_s: float) -> None:
        """still_after_s: a node that takes no turn for so long has stood still."""
        self._clock, self._still_after_s = clock, max(TICK_S, still_after_s)
        self.is_woken = False
        self.is_idle = False
        """Whether the last tick found that no quick turn was taken for TICK_S."""
        self.still_from: float | None = None
        """If the next turn comes later than this, the node has stood still since then."""
        self.stood_still_s = 0.0
        """Before the present turn."""
        self._wants_full, self._gathers = True, 0
        self._busy_at = clock.monotonic()
        self._alarm: asyncio.Future[None] | None = None
        self._timer: asyncio.TimerHandle

    def wake(self) -> None:
        """For a full turn."""
        self._wants_full = True
        self.nudge()

    def nudge(self) -> None:
        """For a quick turn."""
        self.is_woken = True
        if self._alarm is not None and not self._alarm.done():
            self._alarm.set_result(None)

    def begin(self, now: float) -> bool:
        """A turn. Returns whether it is a full one."""
        self.stood_still_s = now - self.still_from if self.still_from is not None and now > self.still_from else 0.0
        self.still_from = now + self._still_after_s
        is_full, self.is_woken, self._wants_full = self._wants_full or self.stood_still_s > 0, False, False
        if not is_full:
            self._busy_at = now
        return is_full

    def gathers(self, *, has_answers: bool) -> bool:
        """Whether the next entry waits for another turn. Meanwhile the answers leave, which would wait for its write,
        and what has arrived is read. So a busy leader makes fewer entries, and no timer is waited for.
        """
        self._gathers = GATHER_TURNS if has_answers else max(0, self._gathers - 1)
        self.is_woken |= self._gathers > 0
        return self._gathers > 0

    def rest(self, loop: asyncio.AbstractEventLoop) -> "asyncio.Future[None]":
        """Done when another turn is wanted."""
        self._alarm = loop.create_future()
        return self._alarm

    @contextmanager
    def ticking(self, loop: asyncio.AbstractEventLoop) -> Iterator[None]:
        self._timer = loop.call_later(TICK_S, self._tick, loop)
        try:
            yield
        finally:
            self._timer.cancel()

    def _tick(self, loop: asyncio.AbstractEventLoop) -> None:
        """At least every TICK_S, and so long after the last quick turn."""
        left_s = self._busy_at + TICK_S - self._clock.monotonic()
        self.is_idle = left_s < TICK_S / 20  # timers are not more exact
        self._timer = loop.call_later(TICK_S if self.is_idle else left_s, self._tick, loop)
        self.wake()
