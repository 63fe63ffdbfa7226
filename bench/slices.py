"""Runs callers that lock and unlock in short slices of time, and keeps their clients connected in between.

When its slice is over, a task pauses while it holds its lock. The queue of a contended lock therefore stays full, and
the next slice continues in the same steady state. Processes finish their last pair instead, so they need longer slices.
"""

import asyncio
import gc
import math
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from itertools import count

from bench.loops import warm_up
from bench.services import CALL_S, Locker, Service
from bench.workers import NameOf, Worker

PROCESS_SLICE_MIN_S = 0.25


class Slices:
    """Lets a group of tasks work for one slice at a time. `holders` of them can hold a lock at once."""

    def __init__(self, holders: int) -> None:
        self._holders = holders
        self._loop = asyncio.get_running_loop()
        self._grants = self._paused = 0
        self._end, self._is_stopping = -math.inf, False
        self._all_paused: asyncio.Future[float] = self._loop.create_future()
        self._resumed = asyncio.Event()

    async def run(self, seconds: float) -> float:
        """Runs one slice, and returns its grants per second."""
        await self.paused()
        self._grants = self._paused = 0
        self._all_paused = self._loop.create_future()
        began = time.monotonic()
        self._resume(began + seconds)
        ended = await self.paused()
        return self._grants / (ended - began)

    async def paused(self) -> float:
        """Waits until every holder has paused, and returns the time at which the last one did."""
        async with asyncio.timeout(2 * CALL_S):
            return await self._all_paused

    def stop(self) -> None:
        self._is_stopping = True
        self._resume(math.inf)

    def _resume(self, end: float) -> None:
        self._end = end
        self._resumed.set()
        self._resumed = asyncio.Event()

    def _must_pause(self) -> bool:
        """Counts a grant, and returns whether the slice is over."""
        self._grants += 1
        if (now := time.monotonic()) < self._end:
            return False
        self._paused += 1
        if self._paused == self._holders:
            self._all_paused.set_result(now)
        return True

    async def work(self, locker: Locker, task: int, name_of: NameOf) -> None:
        for number in count():
            await locker.acquire(name_of(task, number))
            if self._must_pause():
                await self._resumed.wait()
            await locker.release()
            if self._is_stopping:
                return


class ProcessSlices:
    """Lets a group of processes work for one slice at a time."""

    def __init__(self, workers: Sequence[Worker], name_of: NameOf) -> None:
        self._workers = workers
        self._name_of = name_of

    async def run(self, seconds: float) -> float:
        """Runs one slice, and returns its grants per second."""
        began = time.monotonic()
        end = began + max(seconds, PROCESS_SLICE_MIN_S)
        working = [worker.take(number, self._name_of, end) for number, worker in enumerate(self._workers)]
        grants = sum(map(len, await asyncio.gather(*working)))
        return grants / (time.monotonic() - began)


@asynccontextmanager
async def in_slices(service: Service, tasks: int, name_of: NameOf) -> AsyncIterator[Slices | ProcessSlices]:
    """Connects the clients of a service, and yields their paused tasks or processes."""
    async with service.lockers(tasks) as lockers:
        gc.collect()
        await warm_up(service, lockers[0])
        if service.is_blocking:
            yield ProcessSlices(lockers, name_of)
            return
        slices = Slices(len({name_of(task, 0) for task in range(tasks)}))
        working = asyncio.gather(*(slices.work(locker, task, name_of) for task, locker in enumerate(lockers)))
        try:
            await slices.paused()
            yield slices
        finally:
            slices.stop()
            await working
