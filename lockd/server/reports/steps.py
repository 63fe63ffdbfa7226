"""Runs a long computation in short steps in the node's worker thread, within a limit of CPU time.

A computation is a generator that yields whenever it can be paused. Moving it to a thread is not enough, because the
event loop would then wait for the GIL after every system call. Between two steps, the loop has the GIL to itself.
"""

import time
from bisect import insort
from collections.abc import Callable, Generator, Iterable, Iterator
from itertools import islice
from operator import itemgetter
from typing import Any, cast

from lockd.access.validation import invalid
from lockd.raft.ports import Offload
from lockd.serving.errors import Refused

type Steps[T] = Generator[None, None, T]

STEP_S = 0.004
"""A step ends at the first pause after this time. Each switch between the threads costs about half a millisecond."""

BATCH = 256
"""A computation handles about this many items between two pauses."""

CPU_MAX_S = 20


def too_large(limit: str) -> Refused:
    """Returns the error for a computation that exceeds this limit."""
    problem = f"select more history than fits in the limit of {limit}; use a longer prefix or a shorter period"
    return invalid("prefix and period", problem)


async def run[T](steps: Steps[T], offload: Offload) -> T:
    """Runs a computation to its end and returns its result. Raises Refused if it needs too much CPU time."""
    results: list[T] = []

    def step() -> float:
        cpu_before, until = time.thread_time(), time.perf_counter() + STEP_S
        try:
            next(steps)
            while time.perf_counter() < until:
                next(steps)
        except StopIteration as stop:
            results.append(stop.value)
        return time.thread_time() - cpu_before

    used_s = 0.0
    while not results:
        if used_s > CPU_MAX_S:
            raise too_large(f"{CPU_MAX_S} s of CPU time")
        used_s += cast(float, await offload(step))
    return results[0]


def batches[T](items: Iterable[T], size: int = BATCH) -> Iterator[list[T]]:
    """Splits the items into lists, so that the caller can pause after each."""
    left = iter(items)
    while batch := list(islice(left, size)):
        yield batch


def smallest[T](items: Iterable[T], count: int, key: Callable[[T], Any]) -> Steps[list[T]]:
    """Returns the `count` items with the smallest keys in ascending order, as heapq.nsmallest() does without pauses."""
    best: list[tuple[Any, T]] = []
    for batch in batches(items if count else ()):
        for item in batch:
            rank = key(item)
            if len(best) < count or rank < best[-1][0]:
                insort(best, (rank, item), key=itemgetter(0))
                del best[count:]
        yield
    return [item for _, item in best]
