"""Runs background tasks alongside a replica's main loop."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any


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
