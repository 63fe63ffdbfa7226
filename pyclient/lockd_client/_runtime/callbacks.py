"""Runs the application's code, such as callbacks and logging handlers, in threads that renew no locks.

That code may block forever. So each lock has its own queue of callbacks, and a queue that is waiting never depends on a
thread that is inside a callback. Threads are started on demand, and end when no queue is waiting.
"""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from lockd_client._runtime import greenlets

Callback = Callable[[], object]
_Queue = deque[tuple[Callback, object]]
"""The calls that are waiting, each of which keeps its owner alive."""

BACKLOG_MAX = 1000
"""Once a queue is this long, each new call replaces the oldest waiting call of the same function."""


class CallbackPool:
    """Runs the callbacks of each owner in order, and independently of those of other owners.

    `mutex` protects the pool, and the callers of its methods must hold it. `on_idle` is called with the mutex held
    whenever the last callback has returned.
    """

    def __init__(self, mutex: Any, name: str, on_idle: Callback = lambda: None) -> None:
        self._mutex, self._on_idle = mutex, on_idle
        self._spawn = greenlets.spawner(name)
        self._queues: dict[int, _Queue] = {}  # by the owner's id, until its last callback has returned
        self._waiting: deque[int] = deque()  # These owners have callbacks, and none of them is running.
        self._free_threads = 0
        self.may_start_threads = True

    @property
    def is_idle(self) -> bool:
        """Whether no callback is running or waiting."""
        return not self._queues

    @property
    def needs_thread(self) -> bool:
        """Whether a callback is waiting, and no thread is on its way to run it."""
        return bool(self._waiting) and not self._free_threads

    def submit(self, callback: Callback, owner: object) -> None:
        """Schedules a callback to run after the earlier ones of the same owner."""
        queue = self._queues.get(id(owner))
        if queue is None:
            queue = self._queues[id(owner)] = deque()
            self._waiting.append(id(owner))
        elif len(queue) >= BACKLOG_MAX:
            _drop_oldest_call(queue, _function_of(callback))
        queue.append((callback, owner))
        self.start_thread()

    def start_thread(self) -> None:
        """Starts a thread if one is needed. At the process's thread limit, `needs_thread` stays true."""
        if self.needs_thread and self.may_start_threads:
            with suppress(RuntimeError):
                self._spawn(self._work)
                self._free_threads += 1

    def work_here(self) -> None:
        """Runs the callbacks for which no thread could be started. The caller must not hold the mutex."""
        with self._mutex:
            if not self.needs_thread:
                return
            self._free_threads += 1
        self._work()

    def _work(self) -> None:
        while self._run_next():
            pass

    def _run_next(self) -> bool:
        """Runs one callback, or returns False if none is waiting."""
        with self._mutex:
            self._free_threads -= 1
            if not self._waiting:
                return False
            key = self._waiting.popleft()
            callback, owner = self._queues[key].popleft()
            self.start_thread()
        greenlets.call_and_report(callback)
        del callback, owner  # This may run finalizers, which can block like the callback itself.
        self._finish(key)
        return True

    def _finish(self, key: int) -> None:
        with self._mutex:
            self._free_threads += 1
            if self._queues[key]:
                self._waiting.append(key)
            else:
                del self._queues[key]
            if self.is_idle:
                self._on_idle()


def _function_of(callback: Callback) -> object:
    return callback.func if isinstance(callback, partial) else callback


def _drop_oldest_call(queue: _Queue, function: object) -> None:
    for index, (queued, _) in enumerate(queue):
        if _function_of(queued) is function:
            del queue[index]
            return
