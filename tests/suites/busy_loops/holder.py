"""Runs one batch program under a lock, and prints how late the renewals were. Its argument is a `Case`, as JSON."""

import asyncio
import importlib
import json
import math
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from types import SimpleNamespace
from typing import Any

from lockd_client import AsyncLockdClient, LockdClient
from tests.suites.busy_loops.programs import program

Remaining = Callable[[], float]


@contextmanager
def blocking_locks(case: Any, on_lost: Callable[..., None]) -> Iterator[Remaining]:
    with ExitStack() as stack:
        locks = []
        for number in range(case.clients):
            client = stack.enter_context(LockdClient())
            locks.append(stack.enter_context(client.lock(f"{case.name}/{number}", ttl=case.ttl)))

        def remaining() -> float:
            if (
                case.is_broken and locks[0].lost.is_set()
            ):  # In the other cases, nothing may do the client's work for it.
                on_lost()
            return min(lock.remaining() for lock in locks)

        yield remaining


@contextmanager
def asyncio_lock(case: Any, on_lost: Callable[..., None]) -> Iterator[Remaining]:
    """Takes the lock on an event loop, which does not run while the program works."""
    loop, client = asyncio.new_event_loop(), AsyncLockdClient()
    lock = client.lock(case.name, ttl=case.ttl)
    loop.run_until_complete(lock.acquire())
    yield lock.remaining
    loop.run_until_complete(lock.release())


@contextmanager
def single_file_lock(case: Any, on_lost: Callable[..., None]) -> Iterator[Remaining]:
    lockd_http = importlib.import_module("lockd_http")
    client = lockd_http.Client(case.http_endpoint, cacert=os.getenv("LOCKD_CACERT"), token=os.getenv("LOCKD_TOKEN"))
    with client.lock(case.name, ttl=case.ttl, on_lost=on_lost) as hold:
        yield lambda: max(0.0, hold._until - lockd_http._now()) if hold.held else 0.0  # `held` updates the deadline.


LOCKS = {"blocking": blocking_locks, "asyncio": asyncio_lock, "single file": single_file_lock}


def work_under_lock(case: Any, step: Callable[[], object]) -> None:
    lost_at = list[float]()

    def on_lost(*_: object) -> None:
        lost_at.append(time.monotonic())

    def work() -> float:
        least = math.inf
        while time.monotonic() < end and not lost_at:
            step()
            least = min(least, remaining())
        return least

    for _ in range(case.idle_threads):
        threading.Thread(target=threading.Event().wait, daemon=True).start()

    step()  # Imports and caches would make the first step untypical.
    with LOCKS[case.client](case, on_lost) as remaining:
        print("held", flush=True)
        end = time.monotonic() + case.seconds
        if case.threads:
            with ThreadPoolExecutor(case.threads) as pool:
                least = min(future.result() for future in [pool.submit(work) for _ in range(case.threads)])
        else:
            least = work()
        at_renewal = 0.98 * case.ttl - 0.05 - case.ttl / 3  # The client allows for a clock that runs fast.
        print(json.dumps({"late": at_renewal - least, "lost_at": min(lost_at, default=None)}), flush=True)


def main() -> None:
    case = SimpleNamespace(**json.loads(sys.argv[1]))
    program(case.program)(partial(work_under_lock, case))


if __name__ == "__main__":
    main()
