"""Runs tasks that lock and unlock in short slices of time, and keeps their clients connected in between.

When its slice is over, a task pauses while it holds its lock. The queue of a contended lock therefore stays full, and
the next slice continues in the same steady state.
"""

import asyncio
import gc
import math
import threading
import time
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from itertools import count

from bench.loops import NameOf, warm_up
from bench.services import CALL_S, BlockingLocker, Locker, Service


class Slices:
    """Lets a group of tasks or threads work for one slice at a time. `holders` of them can hold a lock at once."""

    def __init__(self, holders: int) -> None:
        self._holders, self._loop, self._mutex = holders, asyncio.get_running_loop(), threading.Lock()
        self._grants = self._paused = 0
        self._end, self._is_stopping = -math.inf, False
        self._all_paused: asyncio.Future[float] = self._loop.create_future()
        self._resume_tasks, self._resume_threads = asyncio.Event(), threading.Event()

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
        tasks, threads = self._resume_tasks, self._resume_threads
        self._resume_tasks, self._resume_threads, self._end = asyncio.Event(), threading.Event(), end
        tasks.set()
        threads.set()

    def _must_pause(self) -> bool:
        """Counts a grant, and returns whether the slice is over."""
        with self._mutex:
            self._grants += 1
            if (now := time.monotonic()) < self._end:
                return False
            self._paused += 1
            if self._paused == self._holders:
                self._loop.call_soon_threadsafe(self._all_paused.set_result, now)
            return True

    async def work(self, locker: Locker, task: int, name_of: NameOf) -> None:
        for number in count():
            await locker.acquire(name_of(task, number))
            if self._must_pause():
                await self._resume_tasks.wait()
            await locker.release()
            if self._is_stopping:
                return

    def work_blocking(self, locker: BlockingLocker, task: int, name_of: NameOf) -> None:
        for number in count():
            locker.acquire(name_of(task, number))
            resume = self._resume_threads  # It is replaced as soon as the last holder has paused.
            if self._must_pause():
                resume.wait()
            locker.release()
            if self._is_stopping:
                return


@asynccontextmanager
async def in_slices(service: Service, tasks: int, name_of: NameOf) -> AsyncIterator[Slices]:
    """Connects the clients of a service, and yields their paused tasks."""
    slices = Slices(len({name_of(task, 0) for task in range(tasks)}))
    async with service.lockers(tasks) as lockers:
        gc.collect()
        await warm_up(service, lockers[0])
        with ThreadPoolExecutor(tasks) as threads:
            working = asyncio.gather(
                *(
                    asyncio.wrap_future(threads.submit(slices.work_blocking, locker, task, name_of))
                    if service.is_blocking
                    else slices.work(locker, task, name_of)
                    for task, locker in enumerate(lockers)
                )
            )
            try:
                await slices.paused()
                yield slices
            finally:
                slices.stop()
                await working
