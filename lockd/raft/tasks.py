"""Runs background tasks and heartbeats alongside a replica's main loop."""

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Any

from lockd.raft.settings import Timing

HEARTBEAT_TIMEOUTS = 3
"""A leader that is waiting for its disk keeps sending heartbeats for this many maximum election timeouts."""


class Tasks:
    """Runs a replica's background tasks. If one fails, it wakes the replica, which stops with that `failure`."""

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
def keep_heartbeating(beat: Callable[[], None], timing: Timing) -> Iterator[None]:
    """Calls `beat` at every heartbeat interval while the block runs.

    The heartbeats stop after a while, so that a leader whose disk hangs is replaced.
    """
    loop = asyncio.get_running_loop()
    end = loop.time() + HEARTBEAT_TIMEOUTS * timing.election_max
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
