"""Keeps the locks of an async view until its blocking calls have returned.

Django cancels a view when the browser disconnects, but a thread cannot be cancelled. `sync_to_async()` and
`asyncio.to_thread()` both use the event loop's `run_in_executor()`, and neither offers a way to wait for a cancelled
call. So that method is wrapped, and records the calls that are made while a lock is held.
"""

import asyncio
import sys
from collections.abc import Callable
from concurrent.futures import Executor, Future
from contextvars import ContextVar
from typing import Any

from lockd_client import AsyncLock, AsyncLockdClient
from lockd_client._async.threads import wait_for_calls


class _Calls:
    """The unfinished blocking calls that were made during one hold, each with the future that its caller awaits."""

    def __init__(self) -> None:
        self.is_open = True
        self._awaited: dict[Future[Any], asyncio.Future[Any]] = {}

    def add(self, call: Future[Any], awaited: asyncio.Future[Any]) -> None:
        self._awaited[call] = awaited
        call.add_done_callback(self._awaited.pop)

    async def wait(self, *, only_cancelled: bool) -> None:
        """Waits for the calls to return. If the task is cancelled meanwhile, that is raised afterwards."""
        cancellation = None
        while calls := self._unfinished(only_cancelled):
            try:
                await wait_for_calls(calls)
            except asyncio.CancelledError as error:
                cancellation = error
        if cancellation is not None:
            raise cancellation

    def _unfinished(self, only_cancelled: bool) -> list[Future[Any]]:
        calls = self._awaited.copy().items()
        return [call for call, awaited in calls if not call.done() and (awaited.done() or not only_cancelled)]


_holds: ContextVar[tuple[_Calls, ...]] = ContextVar("lockd_blocking_calls", default=())


def _open_holds() -> list[_Calls]:
    return [calls for calls in _holds.get() if calls.is_open]


class _Recorder:
    """Replaces `run_in_executor()` on one event loop. It changes nothing for tasks that hold no lock."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop, self._run = loop, loop.run_in_executor

    def __call__(self, executor: Executor | None, func: Callable[..., Any], *args: Any) -> asyncio.Future[Any]:
        holds = _open_holds()
        if not holds:
            return self._run(executor, func, *args)
        call: Future[Any]
        if executor is None:  # The loop does not expose its default executor.
            call = Future()
            awaited = self._run(None, _run_as, call, func, args)
            awaited.add_done_callback(lambda _: call.cancel())  # This has an effect only if it has not started.
        else:
            call = executor.submit(func, *args)
            awaited = asyncio.wrap_future(call, loop=self._loop)
        for calls in holds:
            calls.add(call, awaited)
        return awaited


def _run_as(call: Future[Any], function: Callable[..., Any], arguments: tuple[Any, ...]) -> Any:
    """Calls a function unless `call` has been cancelled, and then completes `call`."""
    if not call.set_running_or_notify_cancel():
        return None
    try:
        return function(*arguments)
    finally:
        call.set_result(None)


class ViewLock(AsyncLock):
    """A lock whose release first waits for the blocking calls that its holder was interrupted in."""

    _calls: _Calls | None = None

    async def _acquire(self, wait: float, *, must_succeed: bool = False) -> bool:
        loop = asyncio.get_running_loop()
        if "_lockd_recorder" not in vars(loop):
            recorder = _Recorder(loop)
            vars(loop).update(run_in_executor=recorder, _lockd_recorder=recorder)
        acquired = await super()._acquire(wait, must_succeed=must_succeed)
        if acquired and self._holding.count == 1:
            self._calls = _Calls()
            _holds.set((*_open_holds(), self._calls))
        return acquired

    async def release(self, *, succeeded: bool = False, wait: bool | None = None) -> None:
        calls, wait = self._calls, self._holding.waits_for_release(wait)
        if calls is None or self._holding.count > 1:
            return await super().release(succeeded=succeeded, wait=wait)
        try:
            # A block that ends normally may have started background work on purpose.
            await calls.wait(only_cancelled=sys.exc_info()[1] is None)
        finally:
            calls.is_open, self._calls = False, None
            await super().release(succeeded=succeeded, wait=wait)


class ViewClient(AsyncLockdClient):
    """The client of `get_async_client()`, whose locks and semaphores outlast the blocking calls of their holders."""

    _lock_class = ViewLock
