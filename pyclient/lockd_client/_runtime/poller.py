"""Waits for the sockets and timers of all clients in the process, and runs their jobs.

Whoever is awake does this work. One background thread does it for blocking clients. An event loop that uses a client
does it too (see `_async/polling.py`), because a loop that yields often keeps other threads from getting the GIL. While
a loop is at work, the thread only looks in every REST_S, and so takes over if that loop is blocked or has ended.

The thread runs only while a job has a socket or a timer. A forked child starts with a new poller.
"""

import math
import os
import selectors
import socket
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from heapq import heappop, heappush
from typing import Any

from lockd_client._runtime import backlog, greenlets, process
from lockd_client._runtime.finalizers import mark_essential_thread
from lockd_client._runtime.process import monotonic
from lockd_client._runtime.signals import is_held_by_caller

REST_S = 0.02
BLOCKING_CALLS_S = 0.5
"""The thread does not rest for this long after a blocking call, whose caller should not depend on an event loop."""
MUTEX_WAIT_S = 0.05
"""A job whose mutex stays locked for this long is put off, so that it does not hold up the others."""
SLEEP_MAX_S = 60.0
STOP_WAIT_S = 0.1
NO_SIGPIPE: int = getattr(socket, "MSG_NOSIGNAL", 0)
"""This flag keeps a write to a closed socket from ending a program that has restored the default action of SIGPIPE."""


class Job:
    """A function that the poller calls, with `mutex` held, when a socket is ready or a time has come.

    It must not block, and must tolerate needless calls. It may return another function, which is called after the mutex
    has been released. The callers of these methods must hold the mutex, unless a method says otherwise.
    """

    def __init__(self, mutex: Any, function: Callable[[], Callable[[], object] | None]) -> None:
        self.mutex = mutex
        self.function = function
        self.due = math.inf

    def watch(self, sock: socket.socket, *, is_writing: bool) -> None:
        """Runs the job whenever a socket is readable, or with `is_writing`, writable."""
        current().watch(sock, selectors.EVENT_READ | (selectors.EVENT_WRITE if is_writing else 0), self)

    def forget(self, sock: socket.socket) -> None:
        """Stops watching a socket. Call this before closing it."""
        current().forget(sock)

    def run_at(self, moment: float) -> None:
        """Runs the job once by this time on the monotonic clock. An earlier time that was set before still counts."""
        if moment < self.due:
            self.due = min(moment, monotonic() + SLEEP_MAX_S)  # This also limits how long outdated timers are kept.
            current().add_timer(self)

    def cancel(self) -> None:
        """Cancels the timer."""
        self.due = math.inf
        if poller := _pollers.get(None):
            poller.remove_timer(self)

    def run_soon(self) -> None:
        """Runs a job that has a socket or a timer at the next opportunity.

        This needs no mutex, and is safe in any thread and at any moment, even in a finalizer.
        """
        if poller := _pollers.get(None):
            poller.add_request(self)


class Poller:
    """The sockets and timers of one process. It is thread-safe."""

    def __init__(self) -> None:
        threads = greenlets.threads()
        self._mutex = threads.RLock()  # protects the selector's registrations, the timers and `is_stopped`
        self.turn = threads.RLock()
        """Whoever runs jobs holds this lock."""
        self.is_set_aside = False
        self.has_fork_hooks = hasattr(os, "register_at_fork") and not greenlets.is_gevent()
        self._timers: dict[int, Job] = {}  # by ID, so that the heap's outdated entries keep no job alive
        self._heap: list[tuple[float, int]] = []
        self._requested: dict[Job, None] = {}
        self._socket_count = 0
        self.is_stopped = threads.Event()
        """This is set while there is no thread."""
        self.is_stopped.set()
        self._wakes_at = -math.inf  # when the thread's wait ends, if it is waiting
        self._loop_active_at = self._blocking_call_at = -math.inf
        self._rest = threads.Event()
        self._is_resting = False

        # An event loop waits for all sockets at once, through the selector's own descriptor. So it never has to know
        # when a socket is closed. The thread does the same, through a second selector that also has its wake-ups.
        self._sockets = greenlets.native_selector()
        self._outer = greenlets.thread_selector()
        self.descriptor: int | None = getattr(self._sockets, "fileno", lambda: None)()
        if self.descriptor is None:  # Windows has only select().
            self._sockets = self._outer
        else:
            self._outer.register(self.descriptor, selectors.EVENT_READ)
        self._wakeups, self._waker = greenlets.sockets().socketpair()
        self._wakeups.setblocking(False)
        self._waker.setblocking(False)
        self._outer.register(self._wakeups, selectors.EVENT_READ)
        self._circumstances = self._present_circumstances()

    def _present_circumstances(self) -> object:
        """Returns a value that changes if threads get patched, or if the program closes all its descriptors."""
        try:
            return greenlets.patches(), os.fstat(self._wakeups.fileno()).st_ino
        except OSError:  # On Windows, this always fails.
            return greenlets.patches()

    @property
    def is_outdated(self) -> bool:
        """Whether the poller is not in use, and would no longer work."""
        return self.is_stopped.is_set() and not self.has_work and self._circumstances != self._present_circumstances()

    # ---- for jobs

    def watch(self, sock: socket.socket, events: int, job: Job) -> None:
        with self._mutex:
            try:
                self._sockets.modify(sock, events, job)
            except KeyError:
                self._sockets.register(sock, events, job)
                self._socket_count += 1
        if self.descriptor is None:
            self._wake()

    def forget(self, sock: socket.socket) -> None:
        with self._mutex:
            self._sockets.unregister(sock)
            self._socket_count -= 1
        if self.descriptor is None or not self.has_work:
            self._wake()

    def add_timer(self, job: Job) -> None:
        with self._mutex:
            self._timers[id(job)] = job
            heappush(self._heap, (job.due, id(job)))
            with suppress(RuntimeError):  # The process has reached its thread limit, but an event loop may do the work.
                self._ensure_thread()
        if job.due < self._wakes_at:
            self._wake()

    def remove_timer(self, job: Job) -> None:
        if self._timers.pop(id(job), None) and not self.has_work:
            self._wake()

    def add_request(self, job: Job) -> None:
        if self.has_work:
            self._requested[job] = None
            self._wake()

    # ---- for callers

    def note_blocking_call(self) -> None:
        """Makes the thread serve a caller that is about to block. Raises RuntimeError if no thread can be started."""
        self._blocking_call_at = monotonic()
        if self._is_resting:
            self._rest.set()
        if self.is_stopped.is_set():
            with self._mutex:
                self._ensure_thread()

    def note_loop_activity(self) -> None:
        """Lets the thread rest, because an event loop is waiting for `descriptor`."""
        self._loop_active_at = monotonic()

    def next_due(self) -> float:
        """Returns the time by which `poll()` must be called even if no socket is ready."""
        if self._requested:
            return -math.inf
        with self._mutex:
            while self._heap and not self._is_valid(self._heap[0]):
                heappop(self._heap)
            return self._heap[0][0] if self._heap else math.inf

    def poll(self) -> None:
        """Runs the jobs that are ready or due. Timers come last, in case a response makes them needless."""
        if not self.turn.acquire(timeout=MUTEX_WAIT_S):
            return
        try:
            time = monotonic()
            ready = [key.data for key, _ in self._select(self._sockets, 0) if key.data is not None]
            backlog.run_all(deque(partial(self._run, job) for job in ready))
            if self._requested:
                backlog.run_all(deque(partial(self._run_requested, job) for job in list(self._requested)))
            if self._heap and self._heap[0][0] <= time:
                self._run_timers(time)
        finally:
            self.turn.release()

    # ---- running jobs

    def _is_valid(self, entry: tuple[float, int]) -> bool:
        job = self._timers.get(entry[1])
        return job is not None and job.due == entry[0]

    def _run_timers(self, time: float) -> None:
        entries = []
        with self._mutex:
            while self._heap and self._heap[0][0] <= time:
                entries.append(heappop(self._heap))
        backlog.run_all(deque(partial(self._run_timer, entry) for entry in entries))

    def _run_timer(self, entry: tuple[float, int]) -> None:
        job = self._timers.get(entry[1])
        if job is not None and job.due == entry[0] and not self._run(job, is_due=True):
            with self._mutex:
                heappush(self._heap, entry)

    def _run_requested(self, job: Job) -> None:
        self._requested.pop(job, None)
        if not self._run(job):
            self._requested[job] = None

    def _run(self, job: Job, *, is_due: bool = False) -> bool:
        """Runs a job, or returns False if its mutex is not available."""
        if self.is_set_aside or not job.mutex.acquire(timeout=MUTEX_WAIT_S):
            return False
        try:
            try:
                if is_due:
                    job.due = math.inf
                    self._timers.pop(id(job), None)
                follow_up = job.function()
            finally:
                job.mutex.release()
            if follow_up is not None:
                follow_up()
        except Exception as error:  # noqa: BLE001  # A fault in one client must not stop the renewals of the others.
            greenlets.report(error)
        return True

    def _select(self, selector: selectors.BaseSelector, timeout: float) -> list[tuple[selectors.SelectorKey, int]]:
        try:
            return selector.select(timeout)
        except (OSError, ValueError):
            if self.descriptor is not None:
                raise
            return []  # select() fails if another thread has just closed one of its sockets.

    # ---- the background thread

    @property
    def has_work(self) -> bool:
        return bool(self._timers or self._socket_count)

    def _ensure_thread(self) -> None:
        if self.is_stopped.is_set() and self.has_work:
            greenlets.start_thread(self._work, "lockd-client")
            self.is_stopped.clear()

    def _wake(self) -> None:
        if self._wakes_at > -math.inf:
            self._wakes_at = -math.inf
            with suppress(OSError):  # The buffer is full, so a wake-up is already pending.
                self._waker.send(b"\0", NO_SIGPIPE)

    def _work(self) -> None:
        mark_essential_thread()
        try:
            while not self.is_set_aside and self._wait():  # A greenlet survives a fork.
                self.poll()
        except BaseException:
            self.is_stopped.set()  # The next timer or call starts another.
            raise

    def _wait(self) -> bool:
        """Waits until there may be work. Returns False if the thread should end."""
        time = monotonic()
        self._is_resting = True  # It is set first, so that no blocking call goes unnoticed.
        if time < self._loop_active_at + REST_S and time > self._blocking_call_at + BLOCKING_CALLS_S:
            self._rest.wait(REST_S)
            self._rest.clear()
            self._is_resting = False
            return True
        self._is_resting = False

        self._wakes_at = math.inf  # It is set first, so that no new timer goes unnoticed.
        with self._mutex:
            due = self.next_due()
            if not self.has_work:
                self._requested.clear()
                self._wakes_at = -math.inf
                self.is_stopped.set()
                return False
            self._wakes_at = max(due, time)
        for key, _ in self._select(self._outer, min(max(0.0, due - time), SLEEP_MAX_S)):
            if key.fd == self._wakeups.fileno() and not self.is_set_aside:
                self._wakeups.recv(4096)
        self._wakes_at = -math.inf
        return True


_pollers: dict[None, Poller] = {}  # A dictionary lets threads agree on one poller without a lock.
_all_pollers: list[Poller] = []


def current() -> Poller:
    """Returns this process's poller. It is created on first use, by when gevent or eventlet has done its patching."""
    if (poller := _pollers.get(None)) is not None:
        return poller
    created = Poller()
    _all_pollers.append(created)
    with suppress(ImportError, AttributeError):
        import ctypes  # noqa: TID251  # Nothing else keeps an object from being freed at exit.

        # Its descriptors are never closed. An event loop may know their numbers, or a daemon may have reused them.
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(created))
    poller = _pollers.setdefault(None, created)
    if poller is created and poller.has_fork_hooks:
        # No job may be inside OpenSSL at a fork. These hooks are built-ins, because Python would discard the exception
        # of a signal handler that ran within a hook.
        os.register_at_fork(before=poller.turn.acquire, after_in_parent=poller.turn.release)
    return poller


def prepare() -> Poller:
    """Returns a poller that works, before a call is started. Raises OSError if the process has no free descriptors."""
    if (poller := current()).is_outdated:
        poller.is_set_aside = True
        _pollers.clear()
    return current()


def wait_until_stopped() -> None:
    """Waits briefly for the thread to end, if it has no work. The program may close all descriptors next, or exit."""
    if (poller := _pollers.get(None)) and not poller.has_work:
        poller.note_blocking_call()
        poller.is_stopped.wait(STOP_WAIT_S)


def is_used_by_caller() -> bool:
    """Returns whether the caller has interrupted the poller's own work, so that no response could reach it."""
    poller = _pollers.get(None)
    return poller is not None and (is_held_by_caller(poller.turn) or is_held_by_caller(poller._mutex))


def _in_child() -> None:
    """Sets the parent's poller aside. Its selector is shared with the parent, so nothing may be unregistered."""
    _pollers.clear()
    for each in _all_pollers:
        each.is_set_aside = True
        if each.has_fork_hooks:
            each.turn._at_fork_reinit()  # Its hooks also run when this process forks.


process.after_fork(_in_child)
