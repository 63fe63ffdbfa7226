"""Limits the memory of one computation, and frees it afterwards without blocking the node."""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, TypeVar

from lockd.raft.ports import Offload
from lockd.server.reports.steps import Steps, discard, too_large

MEMORY_MAX_BYTES = 256 * 2**20

RELEASE_STEP_S = 0.001
"""Memory is freed for this long at a time, with pauses of the same length."""

Collection = TypeVar("Collection", bound=list[Any] | dict[Any, Any])

_untrack: Callable[[object], object] | None = None
with suppress(ImportError, AttributeError):  # A Python without ctypes only has longer pauses.
    import ctypes

    _untrack = ctypes.PYFUNCTYPE(None, ctypes.py_object)(("PyObject_GC_UnTrack", ctypes.pythonapi))


class Memory:
    """Estimates the memory that one computation uses, and owns its large collections."""

    def __init__(self) -> None:
        self._used = 0
        self._collections: list[list[Any] | dict[Any, Any]] = []

    def add(self, size: int) -> None:
        """Counts this many more bytes. Raises Refused if the total exceeds the limit."""
        self._used += size
        if self._used > MEMORY_MAX_BYTES:
            raise too_large(f"{MEMORY_MAX_BYTES // 2**20} MiB of memory")

    def own(self, items: Collection) -> Collection:
        """Registers a list or dict for release() to empty, and returns it."""
        self._collections.append(items)
        return items

    def new_list(self) -> list[Any]:
        """Returns a list that release() empties and the garbage collector ignores. Its items must not refer back to it.

        The garbage collector would visit every item without a pause, which takes about 10 ms for 200,000 spans.
        """
        items: list[Any] = []
        if _untrack:
            _untrack(items)
        return self.own(items)

    def release(self, offload: Offload) -> None:
        """Starts to empty the registered lists and dicts in short steps on the event loop."""
        loop, steps = asyncio.get_running_loop(), self._discard_all()

        def step() -> None:
            until = time.perf_counter() + RELEASE_STEP_S
            for _ in steps:
                if time.perf_counter() >= until:
                    loop.call_later(RELEASE_STEP_S, step)
                    return

        # The last step of a cancelled computation may still be running in the worker, and must finish first.
        with suppress(RuntimeError):  # The node is stopping, and its worker accepts no more work.
            worker_is_idle = asyncio.ensure_future(offload(lambda: None))
            worker_is_idle.add_done_callback(lambda _: loop.call_later(RELEASE_STEP_S, step))

    def _discard_all(self) -> Steps[None]:
        while self._collections:
            yield from discard(self._collections.pop())
