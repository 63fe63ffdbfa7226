"""Logs that a node hangs, as it does when its disk stops responding, and when it has recovered.

A thread has to do this, because small writes and most reads block the event loop.
"""

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

import structlog

from lockd.logs.writer import start_thread

CHECK_EVERY_S = 1
HUNG_S = 5
REPEAT_EVERY_S = 60

log = structlog.get_logger("lockd")


class HangWatch:
    """Follows one node. It counts checks instead of reading a clock, so a suspended process does not seem to hang."""

    def __init__(self, writing_s: Callable[[], float]) -> None:
        """`writing_s` returns for how long the current write has been pending, or 0."""
        self._writing_s = writing_s
        self._has_responded = True
        self._stuck_s = 0

    def respond(self) -> None:
        """Records that the event loop is running."""
        self._has_responded = True

    def check(self) -> None:
        """Logs a hang or its end. Call this every CHECK_EVERY_S."""
        is_writing = self._writing_s() >= CHECK_EVERY_S
        if is_writing or not self._has_responded:
            self._stuck_s += CHECK_EVERY_S
            if self._stuck_s % REPEAT_EVERY_S == HUNG_S:
                cause = "a write to its disk has not finished" if is_writing else "it may be waiting for its disk"
                log.warning(f"this node is stuck: {cause}", seconds=self._stuck_s)
        else:
            if self._stuck_s >= HUNG_S:
                log.warning("this node was stuck, and has recovered", seconds=self._stuck_s)
            self._stuck_s = 0
        self._has_responded = False


@contextmanager
def logging_hangs(writing_s: Callable[[], float]) -> Iterator[None]:
    """Watches the running event loop and the node's writes until the block ends."""
    loop, watch, ended = asyncio.get_running_loop(), HangWatch(writing_s), threading.Event()

    def run() -> None:
        while not ended.wait(CHECK_EVERY_S):
            watch.check()
            with suppress(RuntimeError):  # The loop has just been closed.
                loop.call_soon_threadsafe(watch.respond)

    start_thread(run, "lockd-hangs")
    try:
        yield
    finally:
        ended.set()
