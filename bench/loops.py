"""Tasks that take and release locks as fast as they can, and what is measured of them."""

import asyncio
import random
import statistics
import time
from bisect import bisect_right, insort
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

import psutil
from msgspec import Struct

from bench.services import Service, Taker

WARM_UP_S = 0.3
WARM_UP_PAIRS = 35
"""A leader of lockd keeps room for callers that have gone, for 64 log entries: these are two for each pair."""

OWN_NAMES = 8


class Pair(Struct, frozen=True, gc=False):
    """One lock that was taken and released: when each of it was over. turn: how many the same task took before.

    The garbage collector passes these over: its passes over all that was measured so far would be measured, too.
    """

    turn: int
    asked: float
    granted: float
    released: float


@dataclass
class Window:
    """What was measured in some seconds. cpu: the seconds of processor time that each process took."""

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
    """The windows of one service with so many tasks, one for each round."""

    windows: list[Window] = field(default_factory=list)

    @property
    def rate(self) -> float:
        return statistics.median(window.rate for window in self.windows)

    def percentile(self, part: float) -> float:
        times = sorted(time for window in self.windows for time in window.times)
        return times[min(len(times) - 1, int(part * len(times)))] if times else float("nan")

    def ratio_to(self, other: "Row") -> float | None:
        """The median of the rounds' ratios: what slows a round down affects both sides. None where the other one came
        to no end within a turn.
        """
        both = zip(self.windows, other.windows, strict=True)
        ratios = [mine.rate / theirs.rate for mine, theirs in both if theirs.pairs]
        return statistics.median(ratios) if ratios else None

    def cpu_each(self, *processes: str) -> float:
        """The seconds of processor time that these processes take for one pair; all unless told otherwise."""
        return statistics.median(
            sum(window.cpu[process] for process in processes or window.cpu) / max(1, len(window.pairs))
            for window in self.windows
        )


NameOf = Callable[[int, int], str]
"""The name of the lock that a task takes, by the task's number and how many it took before."""

Rows = dict[tuple[str, int], Row]
"""By the service's title, and how many tasks."""


def own_names(task: int, turn: int) -> str:
    return f"own/{task}/{turn % OWN_NAMES}"


def one_name(_task: int, _turn: int) -> str:
    return "one"


async def _take(taker: Taker, task: int, name_of: NameOf, end: float) -> list[Pair]:
    pairs: list[Pair] = []
    while (asked := time.monotonic()) < end:
        await taker.acquire(name_of(task, len(pairs)))
        granted = time.monotonic()
        await taker.release()
        pairs.append(Pair(len(pairs), asked, granted, time.monotonic()))
    return pairs


def _cpu(pids: Mapping[str, int]) -> dict[str, float]:
    return {name: sum(psutil.Process(pid).cpu_times()[:2]) for name, pid in pids.items()}


async def measure(service: Service, tasks: int, seconds: float, name_of: NameOf) -> Window:
    """Has so many tasks take and release locks for so long, after a short warm-up."""
    pids = {**service.pids(), "client": psutil.Process().pid}
    async with service.takers(tasks) as takers:
        for _ in range(WARM_UP_PAIRS):
            await takers[0].acquire("warm-up")
            await takers[0].release()
        begin = time.monotonic() + WARM_UP_S
        end = begin + seconds
        working = [asyncio.create_task(_take(taker, task, name_of, end)) for task, taker in enumerate(takers)]
        await asyncio.sleep(begin - time.monotonic())
        before = _cpu(pids)
        await asyncio.sleep(end - time.monotonic())
        after = _cpu(pids)
        pairs = [pair for one in await asyncio.gather(*working) for pair in one]
    inside = [pair for pair in pairs if begin <= pair.released < end]
    return Window(inside, seconds, {name: after[name] - before[name] for name in pids})


async def in_rounds(
    services: Sequence[Service], tasks: Sequence[int], rounds: int, seconds: float, name_of: NameOf
) -> Rows:
    """Measures the services in turns, each round in another order."""
    rows: Rows = {(service.title, count): Row() for service in services for count in tasks}
    for _ in range(rounds):
        for count in tasks:
            for service in random.sample(services, len(services)):
                rows[service.title, count].windows.append(await measure(service, count, seconds, name_of))
    return rows


def overtaken(pairs: Sequence[Pair]) -> int:
    """How many that asked later were granted the lock before, for the task that this happened to most. Their first
    turns do not count: all asked for these at the same moment.
    """
    asked: list[float] = []
    worst = 0
    for pair in sorted((pair for pair in pairs if pair.turn), key=lambda pair: pair.granted):
        worst = max(worst, len(asked) - bisect_right(asked, pair.asked))
        insort(asked, pair.asked)
    return worst
