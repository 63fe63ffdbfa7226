"""Labels threads and asyncio tasks, so that the cluster can support re-entrant locks and detect deadlocks.

The cluster calls such a label an agent. Two threads must never get the same label, or one would seem to wait for a lock
that it holds itself. So labels are never reused, unlike thread idents, and a forked child gets new ones.
"""

import asyncio
import os
import sys
import threading
import weakref
from contextvars import ContextVar
from itertools import count
from types import FrameType
from typing import Protocol

from lockd_client._runtime import process

_numbers = count(1)
_prefixes: list[str] = []  # Threads that race to choose one all use the first.
process.after_fork(_prefixes.clear)


def _prefix() -> str:
    """Returns the part of a label that identifies this process. It is chosen at first use, not at import."""
    process.notice_fork()
    if not _prefixes:
        _prefixes.append(os.urandom(6).hex())
    return _prefixes[0]


def independent_label() -> str:
    """Returns a new label, for a hold that belongs to no thread or task."""
    return f"{_prefix()}/independent-{next(_numbers)}"


class Mutex(Protocol):
    """The mutex of a lock object. `agent` is the label of its holder, or an empty string."""

    agent: str


class _ThreadAgent(threading.local):
    """The calling thread's current label, and the job of a thread pool that it is for."""

    def __init__(self) -> None:
        self.label = ""
        self.job = 0


class ThreadAgents:
    """Gives each thread that uses a client its own label, and a new one for each job if it is in a thread pool.

    A lock that outlasts its job, as with `asyncio.to_thread(lock.acquire)`, belongs to whoever submitted the job. The
    thread's next job can wait for it without a deadlock. Re-entrant locks belong to the thread, as `threading.RLock`
    does, so a thread keeps its label while it holds one.
    """

    def __init__(self) -> None:
        self._agent = _ThreadAgent()

    def label(self) -> str:
        """Returns the label of the calling thread."""
        agent, job, prefix = self._agent, _POOL_THREAD.current_job(), _prefix()
        if not agent.label.startswith(prefix) or (
            agent.job != job and not any(mutex.agent == agent.label for mutex in _POOL_THREAD.reentrant)
        ):
            agent.label = f"{prefix}/thread-{next(_numbers)}"
        agent.job = job
        return agent.label


def keep_label_while_held(mutex: Mutex) -> None:
    """Keeps the label of the calling thread for as long as it holds the re-entrant lock with this mutex."""
    _POOL_THREAD.reentrant.add(mutex)


_context_job: ContextVar[int] = ContextVar("lockd_job", default=0)


class _PoolThread(threading.local):
    """Tells the jobs of a thread apart, if it works for `concurrent.futures` (and thus asyncio) or AnyIO."""

    def __init__(self) -> None:
        self._is_in_executor = _work_item() is not None
        self._is_in_anyio = type(threading.current_thread()).__module__.startswith("anyio.")
        self._item: weakref.ref[object] | None = None
        self._number = 0
        self.reentrant: weakref.WeakSet[Mutex] = weakref.WeakSet()

    def current_job(self) -> int:
        """Returns a number that changes whenever the thread starts another job."""
        if self._is_in_anyio and not 0 < _context_job.get() == self._number:  # Each job has a copy of a context.
            self._number = next(_numbers)
            _context_job.set(self._number)
        elif self._is_in_executor:
            item = _work_item()
            if item is not None and (self._item is None or self._item() is not item):
                self._item, self._number = weakref.ref(item), next(_numbers)
        return self._number


def _work_item() -> object:
    """Returns the object that stands for the running job of a ThreadPoolExecutor, which has no public API for it."""
    frame: FrameType = sys._getframe()
    while (caller := frame.f_back) is not None:
        if caller.f_code.co_name == "_worker" and caller.f_globals.get("__name__") == "concurrent.futures.thread":
            return frame.f_locals.get("self") if frame.f_globals is caller.f_globals else frame.f_code  # an initializer
        frame = caller
    return None


_POOL_THREAD = _PoolThread()


class TaskAgents:
    """Gives each asyncio task that uses a client its own label."""

    def __init__(self) -> None:
        self._numbers: weakref.WeakKeyDictionary[asyncio.Task[object], int] = weakref.WeakKeyDictionary()
        self._no_task = next(_numbers)

    def label(self) -> str:
        """Returns the label of the running task."""
        task = asyncio.current_task()
        if task is not None and task not in self._numbers:
            self._numbers[task] = next(_numbers)
        return f"{_prefix()}/task-{self._no_task if task is None else self._numbers[task]}"
