"""Measures the throughput and CPU time of tasks or processes that take and release locks as fast as they can."""

import asyncio
import gc
import random
import statistics
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Protocol

import psutil

from bench.services import Locker, Service
from bench.workers import NameOf, Pair

WARM_UP_S = 0.3
WARM_UP_PAIRS = 35
"""A lockd leader reserves capacity for departed callers for 64 log entries. These pairs, at two entries each, outlast
that.
"""

OWN_NAMES = 8


@dataclass
class Window:
    """The pairs that finished during one measurement, and the CPU seconds that each process used."""

    pairs: list[Pair]
    seconds: float
    cpu: dict[str, float]

    @property
    def rate(self) -> float:
        return len(self.pairs) / self.seconds


@dataclass
class Row:
    """The results of one service with one number of tasks. It has a window for each round."""

    windows: list[Window] = field(default_factory=list)

    @property
    def rates(self) -> list[float]:
        return [window.rate for window in self.windows]

    def ratios_to(self, other: Row) -> list[float]:
        """Returns the ratio of the two throughputs in each round in which `other` finished a pair."""
        both = zip(self.windows, other.windows, strict=True)
        return [mine.rate / theirs.rate for mine, theirs in both if theirs.pairs]

    def cpu_per_pair(self) -> float:
        """Returns the CPU seconds per pair that the servers and this process used."""
        return statistics.median(sum(window.cpu.values()) / max(1, len(window.pairs)) for window in self.windows)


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
        await locker.release()
        pairs.append(Pair(asked, time.monotonic()))
    return pairs


def _cpu(pids: Mapping[str, int]) -> dict[str, float]:
    return {name: sum(psutil.Process(pid).cpu_times()[:2]) for name, pid in pids.items()}


async def warm_up(service: Service, locker: Any) -> None:
    if service.is_blocking:
        taken = 0
        while taken < WARM_UP_PAIRS:
            taken += len(await locker.take(0, own_names, time.monotonic() + WARM_UP_S))
        return
    for _ in range(WARM_UP_PAIRS):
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
        working = [
            asyncio.create_task(
                locker.take(task, name_of, end) if service.is_blocking else _take(locker, task, name_of, end)
            )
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
