"""Provides a clock that only a test advances, and an event loop whose deadlines follow that clock."""

import asyncio
from collections.abc import Callable
from contextvars import Context
from heapq import heappop, heappush
from itertools import count
from typing import Unpack

from lockd.raft.pending_calls import PendingCalls
from lockd.raft.withdrawals import Withdrawals
from lockd_client import now


class ManualClock:
    """A clock that stands still until it is moved. Both the node and the process's clients read it.

    It starts at the clients' current time, so that their clock never goes backwards.
    """

    def __init__(self) -> None:
        self.now = now()

    def move(self, moment: float) -> None:
        assert moment >= self.now, "time goes forward"
        self.now = moment

    def monotonic(self) -> float:
        return self.now

    def read(self) -> float:
        return self.now


class ManualClockLoop(asyncio.SelectorEventLoop):
    """An event loop that runs the timeouts of calls and waits on the manual clock.

    Those timers decide the outcome of a call, so they must fire only when the test advances the clock. All other timers
    merely pace the node's work. They run in real time, because otherwise the node would stop working.
    """

    def __init__(self, clock: ManualClock) -> None:
        super().__init__()
        self._clock = clock
        self._timers: list[tuple[float, int, asyncio.TimerHandle]] = []
        self._order = count()

    def call_later[*Args](
        self,
        delay: float,
        callback: Callable[[Unpack[Args]], object],
        *args: *Args,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        if isinstance(getattr(callback, "__self__", None), PendingCalls | Withdrawals):
            return self.call_on_clock(delay, callback, *args)
        return super().call_later(delay, callback, *args, context=context)

    def call_on_clock[*Args](
        self, delay: float, callback: Callable[[Unpack[Args]], object], *args: *Args
    ) -> asyncio.TimerHandle:
        """Schedules a callback for when the manual clock has advanced by `delay` seconds."""
        when = self._clock.now + delay
        handle = asyncio.TimerHandle(when, callback, args, self)
        heappush(self._timers, (when, next(self._order), handle))
        return handle

    def run_due(self) -> None:
        while self.next_due() <= self._clock.now:
            heappop(self._timers)[2]._run()

    def next_due(self) -> float:
        while self._timers and self._timers[0][2].cancelled():
            heappop(self._timers)
        return self._timers[0][0] if self._timers else float("inf")
