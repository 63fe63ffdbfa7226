"""Measures the throughput, latency and CPU time of tasks that take and release locks as fast as they can."""

import asyncio
import gc
import random
import statistics
import time
from bisect import bisect_right, insort
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Protocol

import psutil
from msgspec import Struct

from bench.services import BlockingLocker, Locker, Service

WARM_UP_S = 0.3
WARM_UP_PAIRS = 35
"""A lockd leader reserves capacity for departed callers for 64 log entries. These pairs, at two entries each, outlast
that.
"""

OWN_NAMES = 8


class Pair(Struct, frozen=True, gc=False):
    """The times at which one lock was requested, granted and released. `number` counts the task's earlier pairs.

    The garbage collector does not track these objects, because scanning all the samples would distort the results.
    """

    number: int
    asked: float
    granted: float
    released: float


@dataclass
class Window:
    """The pairs that finished during one measurement, and the CPU seconds that each process used."""

    pairs: list[Pair]
    seconds: float
    cpu: dict[str, float]

    @property
    def rate(self) -> float:
        return len(self.pairs) / self.seconds

    @property
    def times(self) -> list[float]:
        return [pair.released - pair.asked for pair in self.pairs]


@dataclass
class Row:
    """The results of one service with one number of tasks. It has a window for each round."""

    windows: list[Window] = field(default_factory=list)

    @property
    def rates(self) -> list[float]:
        return [window.rate for window in self.windows]

    def percentile(self, part: float) -> float:
        times = sorted(time for window in self.windows for time in window.times)
        return times[min(len(times) - 1, int(part * len(times)))] if times else float("nan")

    def ratios_to(self, other: "Row") -> list[float]:
        """Returns the ratio of the two throughputs in each round in which `other` finished a pair."""
        both = zip(self.windows, other.windows, strict=True)
        return [mine.rate / theirs.rate for mine, theirs in both if theirs.pairs]

    def cpu_per_pair(self, *processes: str) -> float:
        """Returns the CPU seconds per pair that the named processes used, or that all of them used."""
        return statistics.median(
            sum(window.cpu[process] for process in processes or window.cpu) / max(1, len(window.pairs))
            for window in self.windows
        )


NameOf = Callable[[int, int], str]
"""A function that names the lock to take, given the task's number and its count of earlier pairs."""

Rows = dict[tuple[str, int], Row]
"""The results, by the service's title and the number of tasks."""


class Elsewhere(Protocol):
    """A service that another process measures."""

    @property
    def title(self) -> str: ...

    async def measure(self, tasks: int, seconds: float, name_of: NameOf) -> Window: ...


def own_names(task: int, number: int) -> str:
    return f"own/{task}/{number % OWN_NAMES}"


def one_name(_task: int, _number: int) -> str:
    return "one"


async def _take(locker: Locker, task: int, name_of: NameOf, end: float) -> list[Pair]:
    pairs: list[Pair] = []
    while (asked := time.monotonic()) < end:
        await locker.acquire(name_of(task, len(pairs)))
        granted = time.monotonic()
        await locker.release()
        pairs.append(Pair(len(pairs), asked, granted, time.monotonic()))
    return pairs


def _take_blocking(locker: BlockingLocker, task: int, name_of: NameOf, end: float) -> list[Pair]:
    pairs: list[Pair] = []
    while (asked := time.monotonic()) < end:
        locker.acquire(name_of(task, len(pairs)))
        granted = time.monotonic()
        locker.release()
        pairs.append(Pair(len(pairs), asked, granted, time.monotonic()))
    return pairs


def _cpu(pids: Mapping[str, int]) -> dict[str, float]:
    return {name: sum(psutil.Process(pid).cpu_times()[:2]) for name, pid in pids.items()}


async def warm_up(service: Service, locker: Any) -> None:
    for _ in range(WARM_UP_PAIRS):
        if service.is_blocking:
            locker.acquire("warm-up")
            locker.release()
        else:
            await locker.acquire("warm-up")
            await locker.release()


async def measure(service: Service, tasks: int, seconds: float, name_of: NameOf) -> Window:
    """Lets `tasks` tasks take and release locks for `seconds`, after a short warm-up."""
    pids = {**service.pids(), "client": psutil.Process().pid}
    async with service.lockers(tasks) as lockers:
        gc.collect()  # Otherwise this measurement might pay for collecting the clients of earlier ones.
        await warm_up(service, lockers[0])
        begin = time.monotonic() + WARM_UP_S
        end = begin + seconds
        with ThreadPoolExecutor(tasks) as threads:
            working = [
                asyncio.wrap_future(threads.submit(_take_blocking, locker, task, name_of, end))
                if service.is_blocking
                else asyncio.create_task(_take(locker, task, name_of, end))
                for task, locker in enumerate(lockers)
            ]
            await asyncio.sleep(begin - time.monotonic())
            before = _cpu(pids)
            await asyncio.sleep(end - time.monotonic())
            after = _cpu(pids)
            pairs = [pair for one in await asyncio.gather(*working) for pair in one]
    inside = [pair for pair in pairs if begin <= pair.released < end]
    return Window(inside, seconds, {name: after[name] - before[name] for name in pids})


async def in_rounds(
    services: Sequence[Service | Elsewhere], tasks: Sequence[int], rounds: int, seconds: float, name_of: NameOf
) -> Rows:
    """Measures the services one after another, in a new random order each time.

    A service is measured in all its placements. For each number of tasks, the one with the highest median rate counts.
    """
    placed: list[Service | Elsewhere] = []
    for service in services:
        placed.extend(service.placements() if isinstance(service, Service) else [service])
    results = {count: [(service, Row()) for service in placed] for count in tasks}
    for _ in range(rounds):
        for count in tasks:
            for service, row in random.sample(results[count], len(placed)):
                run = partial(measure, service) if isinstance(service, Service) else service.measure
                row.windows.append(await run(count, seconds, name_of))
    rows: Rows = {}
    for count in tasks:
        for service in services:
            candidates = [row for each, row in results[count] if each.title == service.title]
            rows[service.title, count] = max(candidates, key=lambda row: statistics.median(row.rates))
    return rows


def overtaken(pairs: Sequence[Pair]) -> int:
    """Returns the most times that one request was overtaken by requests made after it.

    Each task's first request is ignored, because all tasks make it at the same moment.
    """
    asked: list[float] = []
    worst = 0
    for pair in sorted((pair for pair in pairs if pair.number), key=lambda pair: pair.granted):
        worst = max(worst, len(asked) - bisect_right(asked, pair.asked))
        insort(asked, pair.asked)
    return worst
