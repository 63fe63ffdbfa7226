"""Makes a whole process run in virtual time and on one thread, so that it does exactly the same in every run."""

import asyncio
import gc
import random
import selectors
import threading
import time
from collections.abc import Callable
from typing import Any
from unittest.mock import patch

UNIX_OFFSET_S = 1_800_000_000.0


class _Selector(selectors.SelectSelector):
    """A selector that advances the virtual time instead of waiting for a socket."""

    now = 1000.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if ready := super().select(0):
            return ready
        assert timeout is not None, "all tasks are waiting, and no timer is set"
        self.now += timeout
        return []


_SELECTOR = _Selector()


class VirtualLoop(asyncio.SelectorEventLoop):
    """An event loop on which code takes no time. Its sockets must not lead out of the process."""

    def __init__(self) -> None:
        super().__init__(_SELECTOR)

    def run_in_executor[*Ts, T](self, executor: Any, func: Callable[[*Ts], T], *args: *Ts) -> asyncio.Future[T]:
        """Calls the function at once."""
        future = self.create_future()
        future.set_result(func(*args))
        return future


def install() -> None:
    """Replaces the clocks, keeps threads from starting and stops the garbage collector, for the rest of the process.

    Call this before lockd is imported, because its modules keep references to the clocks.
    """

    def now(_clock_id: int = 0) -> float:
        return _SELECTOR.now

    patch.multiple(time, monotonic=now, perf_counter=now, clock_gettime=now, time=lambda: UNIX_OFFSET_S + now()).start()
    patch.object(threading.Thread, "start", lambda _: None).start()
    random.seed(0)
    gc.disable()
