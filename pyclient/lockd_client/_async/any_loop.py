"""Provides asyncio primitives that work across event loops and threads, which asyncio's own do not."""

import asyncio
import inspect
import threading
from collections.abc import Callable
from typing import Any, Literal

from lockd_client._runtime import poller, process

POLL_S = 0.5
"""A task that waits for a TaskMutex checks this often whether it should go on waiting."""

_guard = threading.RLock()
"""Protects all TaskMutex objects. Each process has its own, which also tells a mutex that it was inherited."""


def _in_child() -> None:
    global _guard
    _guard = threading.RLock()


process.after_fork(_in_child)


def resolve(future: asyncio.Future[None]) -> bool:
    """Wakes the task that awaits `future`, from any thread. Returns False if its loop is closed."""
    loop = future.get_loop()
    if loop is asyncio._get_running_loop():
        _set(future)
        return True
    try:
        loop.call_soon_threadsafe(_set, future)
    except RuntimeError:
        return False
    return True


def _set(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


def call_on_loop(
    callback: Callable[..., object],
    preferred: asyncio.AbstractEventLoop | None,
    find_loop: Callable[[], asyncio.AbstractEventLoop | None],
    *arguments: object,
) -> None:
    """Runs a callback on the `preferred` loop, or on the one that `find_loop` returns if only that one is running.

    If neither is running, the callback waits for one of the two, or runs in the calling thread if both are closed.
    """
    for loop in sorted(filter(None, (preferred, find_loop())), key=lambda loop: not loop.is_running()):
        if loop is asyncio._get_running_loop():
            break
        try:
            loop.call_soon_threadsafe(callback, *arguments)
        except RuntimeError:  # The loop is closed.
            continue
        return
    callback(*arguments)


def awaiting(callback: Callable[..., object], tasks: set[asyncio.Task[Any]]) -> Callable[..., None]:
    """Wraps a callback so that a coroutine that it returns is run as a task, which stays in `tasks` until it ends."""

    def call(*arguments: object) -> None:
        result = callback(*arguments)
        if not inspect.iscoroutine(result):
            return
        if asyncio._get_running_loop() is None:  # The application's loops are closed, so this is a callback thread.
            asyncio.run(result)
            return
        task = asyncio.create_task(result, name="lockd-callback")
        tasks.add(task)
        task.add_done_callback(tasks.discard)
        task.add_done_callback(_report_failure)

    return call


def _report_failure(task: asyncio.Task[Any]) -> None:
    if not task.cancelled() and isinstance(error := task.exception(), Exception):
        report(error)


def report(error: Exception) -> None:
    """Passes the exception of a callback to the running loop's exception handler."""
    asyncio.get_running_loop().call_exception_handler({"message": "a callback of a lock failed", "exception": error})


async def _wait_for(future: asyncio.Future[None], seconds: float, poll: Callable[[], None]) -> None:
    """Waits for a future, and calls `poll` every POLL_S until then. Raises TimeoutError after `seconds`."""
    loop = future.get_loop()
    end = loop.time() + seconds
    while True:
        await asyncio.wait([future], timeout=min(end - loop.time(), POLL_S))
        if future.done():
            return
        if loop.time() >= end:
            raise TimeoutError
        poll()


class Event(asyncio.Event):
    """An `asyncio.Event` that any thread can set, and that tasks of any event loop can wait for."""

    _value: bool
    _waiters: Any

    def __init__(self) -> None:
        self._value = False
        self._waiters = []

    def is_set(self) -> bool:
        poller.catch_up()
        return self._value

    def set(self) -> None:
        self._value = True
        for waiter in self._waiters.copy():
            resolve(waiter)

    def notify(self, in_child: bool) -> None:
        """Sets the event. In a forked child, this does not wake the waiters, because they are the parent's tasks."""
        if in_child:
            self._value = True
        else:
            self.set()

    async def wait(self) -> Literal[True]:
        waiter = asyncio.get_running_loop().create_future()
        self._waiters.append(waiter)
        try:
            if not self._value:
                await waiter
        finally:
            self._waiters.remove(waiter)
        return True


class TaskMutex:
    """Lets the tasks that share a lock object take turns in order of arrival, whichever loops they run on.

    In a forked child, the mutex is free.
    """

    __slots__ = ("_guard", "_waiters", "agent")

    def __init__(self) -> None:
        self.agent = ""
        """The label of the task that holds the mutex, or an empty string."""
        self._guard = _guard
        self._waiters: list[tuple[str, asyncio.Future[None]]] = []

    def reset_if_inherited(self) -> bool:
        """Frees the mutex and returns True, if this is its first use since the process was forked."""
        if self._guard is _guard:
            return False
        with _guard:
            if self._guard is _guard:
                return False
            self.agent, self._waiters, self._guard = "", [], _guard
            return True

    def try_acquire(self, agent: str) -> bool:
        with _guard:
            if self.agent:
                return False
            self.agent = agent
            return True

    async def acquire(self, agent: str, wait: float, meanwhile: Callable[[], None] = lambda: None) -> bool:
        """Acquires the mutex. Returns False if that takes longer than `wait` seconds.

        `meanwhile` is called every POLL_S during the wait, and can end it by raising an exception.
        """
        waiter = (agent, asyncio.get_running_loop().create_future())
        with _guard:
            if self.try_acquire(agent):
                return True
            self._waiters.append(waiter)
        try:
            await _wait_for(waiter[1], wait, meanwhile)
        except BaseException as error:
            with _guard:
                if waiter in self._waiters:
                    self._waiters.remove(waiter)
                elif self.agent == agent:  # Its turn came at the same moment.
                    self.release()
            if isinstance(error, TimeoutError):
                return False
            raise
        return True

    def release(self) -> None:
        """Passes the mutex to the first waiter whose loop is not closed, or frees it."""
        with _guard:
            while self._waiters and self._guard is _guard:
                self.agent, turn = self._waiters.pop(0)
                if resolve(turn):
                    return
            self.agent = ""
