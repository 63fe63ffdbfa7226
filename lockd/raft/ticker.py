"""Schedules the iterations of a replica's main loop."""

import asyncio
import math
from collections.abc import Iterator
from contextlib import contextmanager

from lockd.clock import Clock

TICK_S = 0.02
"""The interval between full iterations. Elections and heartbeats are late by at most this time."""

TIMER_PRECISION_S = 0.001
"""The event loop's timers may fire this much too early."""

GATHER_ITERATIONS = 4
"""A busy leader waits this many iterations before it appends the next batch, so that replies leave first and more
commands join the batch.
"""


class Ticker:
    """Decides when the replica runs its next iteration, and whether that is a quick or a full one.

    A quick iteration only moves commands and entries along. A full one also does the scheduled work. With full
    iterations only, three nodes used 12 to 19 % more CPU per lock for a single caller, and 5 % more for 64 tasks
    (measured on 2 cores).
    """

    def __init__(self, clock: Clock, stall_after_s: float) -> None:
        """Creates a ticker that reports a stall when two iterations are more than `stall_after_s` apart."""
        self._clock = clock
        self._stall_after_s = max(TICK_S, stall_after_s)
        self.is_requested = False
        self.is_idle = False
        """Whether the last tick found that no quick iteration had run for TICK_S."""
        self._stalled_from: float | None = None
        """The time by which the next iteration is expected. Any delay beyond it counts as a stall."""
        self.stalled_s = 0.0
        """The length of the stall that preceded the current iteration, or 0."""
        self._wants_full = True
        self._gather_left = 0
        self._busy_at = self._ticked_at = self._polled_after = clock.monotonic()
        self._wakeup: asyncio.Future[None] | None = None
        self._timer: asyncio.TimerHandle
        self._has_alarm = False

    def request_full(self) -> None:
        """Requests a full iteration."""
        self._wants_full = True
        self.request_quick()

    def request_quick(self) -> None:
        """Requests an iteration, which may be a quick one."""
        self.is_requested = True
        if self._wakeup is not None and not self._wakeup.done():
            self._wakeup.set_result(None)

    def request_at(self, when: float) -> None:
        """Requests a quick iteration at about this future time, unless such a request is already pending."""
        now = self._clock.monotonic()
        if now < when < math.inf and not self._has_alarm:
            self._has_alarm = True
            asyncio.get_running_loop().call_later(max(when - now, TIMER_PRECISION_S), self._ring)

    def _ring(self) -> None:
        self._has_alarm = False
        self.request_quick()

    def begin(self, now: float) -> bool:
        """Records the start of an iteration, and returns whether it must be a full one."""
        self.stalled_s = 0.0 if self._stalled_from is None else max(0.0, now - self._stalled_from)
        self._stalled_from = now + self._stall_after_s
        is_full = self._wants_full or self.stalled_s > 0
        self.is_requested = False
        self._wants_full = False
        if not is_full:
            self._busy_at = now
        return is_full

    def forget_stall(self) -> None:
        """Keeps the time until the next iteration from counting as a stall."""
        self._stalled_from = None

    def unread_s(self, now: float) -> float:
        """Returns how long a message that is read now may have waited for a blocked or starved event loop.

        The loop has polled its sockets between the last two ticks, so this is the time by which those were late.
        """
        return max(0.0, now - self._polled_after - 2 * TICK_S)

    def take_idle(self) -> bool:
        """Returns True once for each tick that has found the replica idle."""
        was_idle = self.is_idle
        self.is_idle = False
        return was_idle

    def should_gather(self, *, has_answers: bool) -> bool:
        """Returns whether the leader should wait another iteration before it appends the next batch.

        Waiting lets replies leave that would otherwise be held up by the batch's write, and lets more commands arrive.
        A busy leader therefore makes fewer entries without waiting for a timer.
        """
        self._gather_left = GATHER_ITERATIONS if has_answers else max(0, self._gather_left - 1)
        self.is_requested |= self._gather_left > 0
        return self._gather_left > 0

    def wait(self, loop: asyncio.AbstractEventLoop) -> asyncio.Future[None]:
        """Returns a future that completes when the next iteration is requested."""
        self._wakeup = loop.create_future()
        return self._wakeup

    @contextmanager
    def ticking(self, loop: asyncio.AbstractEventLoop) -> Iterator[None]:
        self._timer = loop.call_later(TICK_S, self._tick, loop)
        try:
            yield
        finally:
            self._timer.cancel()

    def _tick(self, loop: asyncio.AbstractEventLoop) -> None:
        """Requests a full iteration. This runs at least every TICK_S, and also TICK_S after the last quick one."""
        self._polled_after = self._ticked_at
        self._ticked_at = self._clock.monotonic()
        left_s = self._busy_at + TICK_S - self._ticked_at
        self.is_idle = left_s < TIMER_PRECISION_S
        self._timer = loop.call_later(TICK_S if self.is_idle else left_s, self._tick, loop)
        self.request_full()
