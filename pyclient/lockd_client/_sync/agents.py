"""Labels threads and the jobs of thread pools. `_runtime/agents.py` says what the labels are for."""

import sys
import threading
import weakref
from collections.abc import Callable
from contextvars import ContextVar
from types import FrameType

from lockd_client._runtime import agents


class ThreadAgents:
    """Gives each thread that uses a client its own label, and a new one for each job if it is in a thread pool.

    A lock that outlasts its job, as with `asyncio.to_thread(lock.acquire)`, belongs to whoever submitted the job. The
    thread's next job can wait for it without a deadlock, and cannot enter it even if it is re-entrant.
    """

    def __init__(self) -> None:
        self._local = threading.local()

    def label(self) -> str:
        """Returns the label of the calling thread."""
        return self._agent().current_label()

    def lifetime(self) -> Callable[[], bool]:
        """Returns a function with which any thread can tell whether the calling thread or job is still running."""
        label, reference = self.label(), weakref.ref(self._agent())
        return lambda: (agent := reference()) is not None and agent.is_running(label)

    def _agent(self) -> _ThreadAgent:
        if type(self._local) is not threading.local:  # gevent has replaced it. Greenlets must not share a label.
            self._local = threading.local()
        if not hasattr(self._local, "agent"):
            self._local.agent = _ThreadAgent()
        agent: _ThreadAgent = self._local.agent
        return agent


class _Job:
    """Stands for one job of an AnyIO worker thread."""


_anyio_job: ContextVar[_Job | None] = ContextVar("lockd_job", default=None)


class _ThreadAgent:
    """The label of one thread, which may be in a pool of `concurrent.futures`, `multiprocessing` or AnyIO."""

    def __init__(self) -> None:
        self._is_in_executor = _work_item() is not None
        module = type(threading.current_thread()).__module__
        self._is_in_anyio, self._is_in_thread_pool = module.startswith("anyio."), module == "multiprocessing.dummy"
        self._job_numbers: tuple[object, object] | None = None
        self._job: weakref.ref[object] | None = None
        self._label = ""

    def current_label(self) -> str:
        prefix = agents.process_label()
        if self._has_new_job() or not self._label.startswith(prefix):
            self._label = f"{prefix}/thread-{next(agents.numbers)}"
        return self._label

    def is_running(self, label: str) -> bool:
        """Returns whether the job with this label may still be running."""
        job = self._job
        return label == self._label and (job is None or job() is not None)

    def _has_new_job(self) -> bool:
        """Returns whether the thread has started another job since the last call."""
        if self._is_in_thread_pool:
            previous = self._job_numbers
            self._job_numbers = _job_numbers()
            return previous != self._job_numbers
        job = _work_item() if self._is_in_executor else None
        if self._is_in_anyio and (job := _anyio_job.get()) is None:  # Each job runs in a new copy of a context.
            _anyio_job.set(job := _Job())
        if job is None or (self._job is not None and self._job() is job):
            return False
        self._job = weakref.ref(job)
        return True


def _work_item() -> object:
    """Returns the object that stands for the running job of a ThreadPoolExecutor, which has no public API for it."""
    frame: FrameType = sys._getframe()  # noqa: TID251  # An executor does not identify its jobs.
    while (caller := frame.f_back) is not None:
        if caller.f_code.co_name == "_worker" and caller.f_globals.get("__name__") == "concurrent.futures.thread":
            return frame.f_locals.get("self") if frame.f_globals is caller.f_globals else frame.f_code  # an initializer
        frame = caller
    return None


def _job_numbers() -> tuple[object, object] | None:
    """Returns the numbers of the running job of a `multiprocessing.pool.ThreadPool`, which has no API for it either."""
    frame: FrameType | None = sys._getframe()  # noqa: TID251  # A thread pool does not identify its jobs.
    while frame is not None:
        if frame.f_code.co_name == "worker" and frame.f_globals.get("__name__") == "multiprocessing.pool":
            return frame.f_locals.get("job"), frame.f_locals.get("i")
        frame = frame.f_back
    return None
