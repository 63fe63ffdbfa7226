"""Defines programs with many threads for `busy_threads.py`. Each runs in its own process, with any release's client.

    python -m bench.threaded_programs PROGRAM SECONDS

It prints how many steps a second the program has made.
"""

import asyncio
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from functools import partial

from lockd_client import AsyncLockdClient, LockdClient

WARM_UP_S = 0.5

_client = LockdClient()
_async_client = AsyncLockdClient()


class Counter:
    """Counts the steps that threads finish after the warm-up, and tells them when to stop."""

    def __init__(self, seconds: float) -> None:
        self.steps: list[None] = []
        self._begins = time.monotonic() + WARM_UP_S
        self._ends = self._begins + seconds

    def goes_on(self) -> bool:
        """Counts a step, and returns whether there is time for another."""
        now = time.monotonic()
        if self._begins <= now < self._ends:
            self.steps.append(None)
        return now < self._ends


def compute() -> int:
    """Computes for about a millisecond."""
    return sum(number * number for number in range(20_000))


def own_name() -> str:
    return f"thread/{threading.get_native_id()}"


def compute_in_thread(counter: Counter, start: threading.Barrier, *, has_lock: bool) -> None:
    _client.is_locked(own_name())
    with _client.lock(own_name()) if has_lock else nullcontext():
        start.wait()
        while counter.goes_on():
            compute()


def lock_in_thread(counter: Counter, start: threading.Barrier) -> None:
    start.wait()
    while counter.goes_on():
        with _client.lock(own_name()):
            pass


def lock_on_own_loop(counter: Counter, start: threading.Barrier) -> None:
    async def work() -> None:
        while counter.goes_on():
            async with _async_client.lock(own_name()):
                pass

    start.wait()
    asyncio.run(work())


def application(_: object, start_response: Callable[..., object]) -> list[bytes]:
    """Serves a WSGI request by computing under a lock of its own."""
    with _client.lock(own_name()):
        compute()
    start_response("200 OK", [("Content-Length", "0")])
    return []


PROGRAMS: dict[str, tuple[int, Callable[[Counter, threading.Barrier], None]]] = {
    "1 thread computes under a lock": (1, partial(compute_in_thread, has_lock=True)),
    "1 thread computes without a lock": (1, partial(compute_in_thread, has_lock=False)),
    "32 threads compute under a lock": (32, partial(compute_in_thread, has_lock=True)),
    "32 threads compute without a lock": (32, partial(compute_in_thread, has_lock=False)),
    "1 thread takes locks": (1, lock_in_thread),
    "64 threads take locks": (64, lock_in_thread),
    "32 event loops take locks": (32, lock_on_own_loop),
}
"""The number of threads of each program, and what each of them does."""


def main(program: str, seconds: str) -> None:
    threads, work = PROGRAMS[program]
    counter = Counter(float(seconds))
    start = threading.Barrier(threads)
    with ThreadPoolExecutor(threads) as pool:
        for future in [pool.submit(work, counter, start) for _ in range(threads)]:
            future.result()
    print(len(counter.steps) / float(seconds))


if __name__ == "__main__":
    main(*sys.argv[1:])
