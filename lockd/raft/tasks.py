"""What goes on beside a replica's turns."""

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Any

from lockd.raft.settings import Timing

PULSE_TIMEOUTS = 3
"""For so many of the longest election timeouts a leader that waits for its disk stays one."""


class Tasks:
    """failure: what one of them raised. The replica is woken, and stops with it."""

    def __init__(self, wake: Callable[[], None]) -> None:
        self.failure: BaseException | None = None
        self.wake = wake
        self._running: set[asyncio.Task[None]] = set()

    def start(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._running.add(task)
        task.add_done_callback(self._done)

    def _done(self, task: asyncio.Task[None]) -> None:
        self._running.discard(task)
        if not task.cancelled() and task.exception():
            self.failure = task.exception()
            self.wake()


@contextmanager
def pulse(beat: Callable[[], None], timing: Timing) -> Iterator[None]:
    """Calls `beat` with each heartbeat while the block waits. Not for ever: a leader whose disk hangs has to go."""
    loop = asyncio.get_running_loop()
    end = loop.time() + PULSE_TIMEOUTS * timing.election_max
    timer: asyncio.TimerHandle

    def again() -> None:
        nonlocal timer
        if loop.time() < end:
            timer = loop.call_later(timing.heartbeat, again)
            beat()

    timer = loop.call_later(timing.heartbeat, again)
    try:
        yield
    finally:
        timer.cancel()
