"""Provides the event loops on which asynchronous tests run."""

import asyncio
import time
from typing import Any

import pytest

TICK_S = 0.005


class GrpcTolerantLoop(asyncio.SelectorEventLoop):
    """An event loop that ignores errors in gRPC's poller, for which anyio would fail the current test.

    All loops share that poller. It raises when it finds an event for an earlier test's loop, which is closed.
    """

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if "PollerCompletionQueue._handle_events" not in context["message"]:
            super().call_exception_handler(context)


class StallFreeClock:
    """Makes an event loop's clock follow real time, but advance by at most two ticks in each iteration.

    If both ends of a connection run on this loop, a timeout expires only after the other end has had many turns in
    which to respond, however slow the machine is.
    """

    call_soon: Any
    call_at: Any

    def __init__(self) -> None:
        self._time_at_tick = self._real_time_at_tick = time.monotonic()
        super().__init__()
        self.call_soon(self._tick)

    def time(self) -> float:
        return self._time_at_tick + min(time.monotonic() - self._real_time_at_tick, 2 * TICK_S)

    def _tick(self) -> None:
        self._time_at_tick = self.time()
        self._real_time_at_tick = time.monotonic()
        # A relative delay would be added to a later reading, and a stall could then put it beyond the clock's reach.
        self.call_at(self._time_at_tick + TICK_S, self._tick)


class StallFreeLoop(StallFreeClock, GrpcTolerantLoop):
    """A standard event loop whose timers leave out stalls of the machine."""


STALL_FREE_BACKEND = ("asyncio", {"loop_factory": StallFreeLoop})

on_stall_free_loop = pytest.mark.parametrize("anyio_backend", [STALL_FREE_BACKEND], ids=["stall-free"])
"""Runs an `async def` test on a StallFreeLoop, so that a stall does not use up a short timeout of its node."""
