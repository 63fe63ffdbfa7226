"""Runs a test on each event loop that the daemon supports, with timers that leave out stalls of the machine."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import pytest
import uvloop

from tests.support.event_loops import StallFreeClock, StallFreeLoop


class StallFreeUvloop(StallFreeClock, uvloop.Loop):  # type: ignore[misc]  # uvloop's stubs differ from asyncio's.
    """A uvloop whose timers follow `time()` instead of libuv's clock."""

    def call_later(  # type: ignore[override]  # A Timer is no TimerHandle.
        self, delay: float, callback: Callable[..., object], *args: Any, context: Any = None
    ) -> Timer:
        return self.call_at(self.time() + delay, callback, *args, context=context)

    def call_at(  # type: ignore[override]  # A Timer is no TimerHandle.
        self, when: float, callback: Callable[..., object], *args: Any, context: Any = None
    ) -> Timer:
        return Timer(self, when, lambda: callback(*args), context)


class Timer:
    """A libuv timer that starts again if it fires before the loop's own clock has reached its time."""

    def __init__(self, loop: StallFreeUvloop, when: float, callback: Callable[[], object], context: Any) -> None:
        self._loop, self._when, self._callback, self._context = loop, when, callback, context
        self._start()

    def when(self) -> float:
        return self._when

    def cancel(self) -> None:
        self._handle.cancel()

    def _start(self) -> None:
        delay = self._when - self._loop.time()
        self._handle = uvloop.Loop.call_later(self._loop, delay, self._fire, context=self._context)

    def _fire(self) -> None:
        if self._loop.time() < self._when:
            self._start()
        else:
            self._callback()


LOOPS: dict[str, Callable[[], asyncio.AbstractEventLoop]] = {"asyncio": StallFreeLoop, "uvloop": StallFreeUvloop}


def run_on(loop: str, scenario: Coroutine[Any, Any, None]) -> None:
    """Runs a scenario on this event loop, and fails if any error was reported in the background."""
    unseen: list[dict[str, Any]] = []

    async def watched() -> None:
        asyncio.get_running_loop().set_exception_handler(lambda loop, context: unseen.append(context))
        await scenario

    with asyncio.Runner(loop_factory=LOOPS[loop]) as runner:
        runner.run(watched())
    assert unseen == []


on_each_loop = pytest.mark.parametrize("loop", LOOPS)
