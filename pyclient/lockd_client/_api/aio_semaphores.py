"""Defines the semaphore object of the asyncio client."""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import AsyncExitStack
from datetime import timedelta
from typing import Any

from lockd_client._arguments import acquire_timeout
from lockd_client._async.any_loop import Event, TaskMutex
from lockd_client._holds.blocks import Block, PairedExit, claim_block
from lockd_client._holds.hold_changes import ChangeableLockState
from lockd_client._holds.lock_base import noting_failure
from lockd_client._holds.lock_timeout import lock_timeout
from lockd_client._holds.semaphore_base import Acquisition, _Semaphore
from lockd_client.aio_locks import AsyncLock
from lockd_client.clock import now
from lockd_client.errors import NotOwned


class AsyncSemaphore(_Semaphore[AsyncLock], AsyncLock):
    """A lock object for slots, which as many tasks can hold at once as the slots allow."""

    def __init__(self, new_lock: Callable[[], AsyncLock], caller: Callable[[], str]) -> None:
        self._lost = Event()
        super().__init__(new_lock, caller, self._lost)
        self._transport, self.in_session = self._first._transport, self._first.in_session
        self._lanes: dict[int, TaskMutex] = {}

    @property
    def lost(self) -> asyncio.Event:  # type: ignore[override]  # Nothing assigns it in this class.
        own = self._own()
        return self._lost if own is None else own.lock.lost

    # These three note the calling task at once, because wait_for() and shield() run the coroutine in another one.

    def acquire(self, blocking: bool = True, timeout: float | timedelta = -1) -> Coroutine[Any, Any, bool]:
        async def acquire(caller: str) -> bool:
            return await self._take(caller, acquire_timeout(blocking, timeout), None) is not None

        return acquire(self._caller())

    def release(self, *, succeeded: bool = False, wait: bool | None = None) -> Coroutine[Any, Any, None]:
        return self._give_back(self._caller(), None, None, self._first._holding.waits_for_release(wait))

    def run_in_thread[**P, T](
        self, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[Any, Any, T]:
        async def run(candidates: list[Acquisition[AsyncLock]]) -> T:
            held = [each for each in candidates if each in self._held]
            if not held:
                raise NotOwned(self._first_name())
            for each in held:
                each.lock.check()
            return await self._least_busy(held).lock.run_in_thread(function, *args, **kwargs)

        return run(self._candidates())

    async def __aenter__(self) -> AsyncLock:  # type: ignore[override]  # Each block gets its own acquisition's object.
        lock = await self._take(self._caller(), self._first._wait, claim_block() or self._caller())
        if lock is None:
            raise lock_timeout(self.names, None, "other tasks are waiting for this semaphore")
        return lock

    @PairedExit
    async def __aexit__(
        self, _kind: object, error: BaseException | None, _traceback: object, *, block: Block | None
    ) -> None:
        await self._give_back(self._caller(), block or self._caller(), error)

    def _least_busy(self, acquisitions: list[Acquisition[AsyncLock]]) -> Acquisition[AsyncLock]:
        return min(acquisitions, key=lambda each: each.lock._has_threads())

    def _to_give_up(self) -> ChangeableLockState:
        return self._exact()._to_give_up()

    async def _take(self, caller: str, wait: float, block: Block | str | None) -> AsyncLock | None:
        acquisition = self._start(caller, block)
        acquired = False
        try:
            acquired = await self._acquire_in_lane(acquisition, wait)
        finally:
            if acquired:
                self._granted(acquisition)
            else:
                self._finish(acquisition)
        return acquisition.lock if acquired else None

    async def _acquire_in_lane(self, acquisition: Acquisition[AsyncLock], wait: float) -> bool:
        lane, end = TaskMutex(), now() + wait
        if wait and acquisition.lane is not None:
            lane = self._lanes.setdefault(acquisition.lane, lane)
            lane.reset_if_inherited()
        if not await lane.acquire(str(id(acquisition)), wait):
            return False
        try:
            return await acquisition.lock._acquire(max(0.0, end - now()), must_succeed=acquisition.block is not None)
        finally:
            lane.release()

    async def _give_back(
        self, caller: str, block: Block | str | None, error: BaseException | None, wait: bool | None = None
    ) -> None:
        with noting_failure(error):
            async with AsyncExitStack() as releases:
                for acquisition in self._take_for_release(caller, block):
                    acquisition.lock._leave_block()
                    releases.callback(self._finish, acquisition)
                    releases.push_async_callback(acquisition.lock.release, wait=wait)
