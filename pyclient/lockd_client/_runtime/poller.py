"""Waits for the sockets and timers of all clients in the process, and runs their jobs.

One background thread does this work. An event loop that uses a client does it too (see `_async/polling.py`), which
saves two thread switches for each call. While a loop is at work, the thread only looks in every REST_S, and so takes
over if that loop is blocked or has ended. So does a holder that checks its lock (`catch_up()`).

The thread runs only while a job has a socket or a timer. A forked child starts with a new poller.

There are three kinds of locks, which are always taken in this order:

1. `Poller.turn` is held by whoever runs jobs.
2. A job's `mutex` protects one client. A caller that holds it never takes the turn.
3. `Poller.mutex` protects the poller's own collections and the lease table, and is held only briefly.
"""

import math
import os
import selectors
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from heapq import heappop, heappush
from threading import RLock, get_native_id

from lockd_client._runtime import greenlets, process
from lockd_client._runtime.finalizers import mark_essential_thread
from lockd_client._runtime.process import monotonic
from lockd_client._runtime.signals import defer_signals, is_held_by_caller

REST_S = 0.02
BLOCKING_CALLS_S = 0.5
"""The thread does not rest for this long after a blocking call, whose caller should not depend on an event loop."""
MUTEX_WAIT_S = 0.05
"""A job whose mutex stays locked for this long is put off, so that it does not hold up the others."""
CATCH_UP_S = 0.05
SLEEP_MAX_S = 60.0
STOP_WAIT_S = 0.1
NO_SIGPIPE: int = getattr(socket, "MSG_NOSIGNAL", 0)
"""Keeps a write to a closed socket from ending a program that has restored the default action of SIGPIPE."""


class Job:
    """A function that the poller calls, with `mutex` held, when a socket is ready or a time has come.

    It must not block, and must tolerate needless calls. It may return another function, which is called after the mutex
    has been released. The callers of these methods must hold the mutex, unless a method says otherwise.
    """

    def __init__(self, mutex: RLock, function: Callable[[], Callable[[], object] | None]) -> None:
        self.mutex = mutex
        self.function = function
        self.due = math.inf
        """The time of the job's timer. The poller resets it to infinity just before it runs the job for that timer."""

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
        if poller := _poller:
            poller.remove_timer(self)

    def run_soon(self) -> None:
        """Runs a job that has a socket or a timer at the next opportunity.

        This needs no mutex, and is safe in any thread and at any moment, even in a finalizer.
        """
        if poller := _poller:
            poller.add_request(self)


class Poller:
    """The sockets and timers of one process. It is thread-safe."""

    def __init__(self) -> None:
        threads = greenlets.threads()
        self.mutex = threads.RLock()  # protects the selector's registrations, the timers and `is_stopped`
        self.turn = threads.RLock()
        """Whoever runs jobs holds this lock."""
        self.is_set_aside = False
        """Whether another poller has replaced this one, which must no longer touch its descriptors."""
        self.has_fork_hooks = hasattr(os, "register_at_fork") and not greenlets.is_gevent()
        self._timers: dict[int, Job] = {}  # by ID, so that the heap's outdated entries keep no job alive
        self._heap: list[tuple[float, int]] = []
        self._requested: dict[Job, None] = {}
        self._socket_count = 0
        self.is_stopped = threads.Event()
        """Set while there is no thread."""
        self.is_stopped.set()
        self._wakes_at = -math.inf  # when the thread's wait ends, if it is waiting
        self.polled_at = -math.inf
        self.gevent_thread = get_native_id() if greenlets.is_gevent() else None
        """Under gevent, no other native thread may run jobs, because the greenlets that they start would never run."""
        self.loop_active_at = -math.inf
        """When an event loop that waits for `descriptor` was last at work. The thread rests for REST_S after that."""
        self._blocking_call_at = -math.inf
        self._rest = threads.Event()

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
        with self.mutex:
            try:
                self._sockets.modify(sock, events, job)
            except KeyError:
                self._sockets.register(sock, events, job)
                self._socket_count += 1
        if self.descriptor is None:
            self._wake()

    def forget(self, sock: socket.socket) -> None:
        with self.mutex:
            self._sockets.unregister(sock)
            self._socket_count -= 1
        if self.descriptor is None or not self.has_work:
            self._wake()

    def add_timer(self, job: Job) -> None:
        with self.mutex:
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
        self._blocking_call_at = monotonic()  # `_wait()` explains why this comes first.
        if not self._rest.is_set():
            self._rest.set()
        if self.is_stopped.is_set():
            with self.mutex:
                self._ensure_thread()

    def next_due(self) -> float:
        """Returns the time by which `poll()` must be called even if no socket is ready."""
        if self._requested:
            return -math.inf
        with self.mutex:
            while self._heap and not self._job_of(self._heap[0]):
                heappop(self._heap)
            return self._heap[0][0] if self._heap else math.inf

    def poll(self) -> None:
        """Runs the jobs that are ready or due. Timers come last, in case a response makes them needless."""
        if not self.turn.acquire(timeout=MUTEX_WAIT_S):
            return
        try:
            time = monotonic()
            for key, _ in self._select(self._sockets, 0):
                if key.data is not None:
                    self._run(key.data)

            for job in list(self._requested):
                self._requested.pop(job, None)  # If another thread requests the job from now on, it runs once more.
                if not self._run(job):
                    self._requested[job] = None

            if self._heap and self._heap[0][0] <= time:
                self._run_timers(time)
        finally:
            self.polled_at = monotonic()
            self.turn.release()

    # ---- running jobs

    def _job_of(self, entry: tuple[float, int]) -> Job | None:
        """Returns the job of an entry of the heap, unless its timer has been cancelled or moved since."""
        job = self._timers.get(entry[1])
        return job if job is not None and job.due == entry[0] else None

    def _run_timers(self, time: float) -> None:
        entries = []
        with self.mutex:
            while self._heap and self._heap[0][0] <= time:
                entries.append(heappop(self._heap))

        for entry in entries:
            if (job := self._job_of(entry)) and not self._run(job, is_due=True):
                with self.mutex:
                    heappush(self._heap, entry)

    def _run(self, job: Job, *, is_due: bool = False) -> bool:
        """Runs a job, or returns False if its mutex is not available."""
        if self.is_set_aside or is_held_by_caller(job.mutex) or not job.mutex.acquire(timeout=MUTEX_WAIT_S):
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
            report(error)
        return True

    def _select(self, selector: selectors.BaseSelector, timeout: float) -> list[tuple[selectors.SelectorKey, int]]:
        try:
            return selector.select(timeout)
        except OSError, ValueError:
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
        """Ends the thread's wait. A thread that is not waiting needs no system call: it looks before it waits again."""
        if self._wakes_at > -math.inf:
            self._wakes_at = -math.inf
            with suppress(OSError):  # The buffer is full, so a wake-up is already pending.
                self._waker.send(b"\0", NO_SIGPIPE)

    def _work(self) -> None:
        mark_essential_thread()
        try:
            while not self.is_set_aside:  # A greenlet survives a fork.
                if not self._wait(monotonic()):
                    return
                self.poll()
        except BaseException:
            self.is_stopped.set()  # The next timer or call starts another.
            raise

    def _wait(self, time: float) -> bool:
        """Waits until there may be work. Returns False if the thread should end."""
        # A blocking call can begin just after the thread has decided to rest. The caller records the time first, and
        # then sets `_rest`, which ends the rest even if it has yet to begin. If the thread clears `_rest` after that,
        # it finds the new time when it next gets here.
        if time < self.loop_active_at + REST_S and time > self._blocking_call_at + BLOCKING_CALLS_S:
            self._rest.wait(REST_S)
            self._rest.clear()
            return True

        # Another thread can add a timer after `next_due()` has returned, but before the wait begins. `add_timer()`
        # sends a wake-up only if the timer is due before `_wakes_at`, so that is set to infinity first. `next_due()`
        # then sees any timer that was added before this assignment. One that is added after it sends a wake-up if it
        # needs one, which stays in the socket until the wait begins. The same goes for `add_request()`.
        self._wakes_at = math.inf
        with self.mutex:
            due = self.next_due()
            # The thread ends under the mutex that `add_timer()` takes. So a new timer either keeps this thread running,
            # or finds `is_stopped` set and starts another.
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


def report(error: Exception) -> None:
    """Passes a fault of the client to `threading.excepthook`. That happens in a new thread, since hooks often log."""
    try:
        greenlets.start_thread(partial(greenlets.report, error), "lockd-callback")
    except RuntimeError:  # The process has reached its thread limit.
        greenlets.report(error)


_poller: Poller | None = None
_all_pollers: list[Poller] = []  # including those that were set aside, here or in a parent process


def current() -> Poller:
    """Returns this process's poller. It is created on first use, by when gevent or eventlet has done its patching."""
    global _poller
    if (poller := _poller) is None:
        # Threads that get here at the same time each create a poller, and all use the first in the list. A lock would
        # not be safe here, because a fork could copy it while it is held, and eventlet would replace it.
        _all_pollers.append(_new_poller())
        poller = _poller = next(each for each in _all_pollers if not each.is_set_aside)
    return poller


def _new_poller() -> Poller:
    poller = Poller()

    # Python closes the descriptors of the objects that it frees at exit. But a daemon closes all descriptors when it
    # starts, and then opens files that get the same numbers. Freeing a poller would close those files before they are
    # flushed. An epoll object cannot be detached from its descriptor, so the poller gets a reference that never goes.
    with suppress(ImportError, AttributeError):
        import ctypes  # noqa: TID251  # Nothing else keeps an object from being freed at exit.

        ctypes.pythonapi.Py_IncRef(ctypes.py_object(poller))

    # A job may be inside OpenSSL, and hold one of its locks, when another thread forks. The child would inherit that
    # lock and never get it, so a fork waits for the turn. These hooks are built-ins, because Python would discard the
    # exception of a signal handler that ran within a hook.
    if poller.has_fork_hooks:
        os.register_at_fork(before=poller.turn.acquire, after_in_parent=poller.turn.release)
    return poller


def prepare() -> Poller:
    """Returns a poller that works, before a call is started. Raises OSError if the process has no free descriptors."""
    if not (poller := current()).is_outdated:
        return poller
    _set_aside()
    return current()


def _set_aside() -> None:
    global _poller
    for each in _all_pollers:
        each.is_set_aside = True
    _poller = None


def wait_until_stopped() -> None:
    """Waits briefly for the thread to end, if it has no work. The program may close all descriptors next, or exit."""
    if (poller := _poller) and not poller.has_work:
        poller.note_blocking_call()
        poller.is_stopped.wait(STOP_WAIT_S)


def catch_up() -> None:
    """Does the poller's work unless it has just been done, because the caller may be starving it of the GIL."""
    process.notice_fork()
    poller = _poller  # If it has no work, the program may have closed its descriptors.
    if not poller or not poller.has_work or monotonic() < poller.polled_at + CATCH_UP_S:
        return
    if poller.gevent_thread in (None, get_native_id()) and not is_used_by_caller():
        with defer_signals:
            poller.poll()


def is_used_by_caller() -> bool:
    """Returns whether the caller has interrupted the poller's own work, so that no response could reach it."""
    poller = _poller
    return poller is not None and (is_held_by_caller(poller.turn) or is_held_by_caller(poller.mutex))


def _in_child() -> None:
    """Sets the parent's poller aside. Its selector is shared with the parent, so nothing may be unregistered."""
    _set_aside()
    for each in _all_pollers:
        if each.has_fork_hooks:
            each.turn._at_fork_reinit()  # Its hooks also run when this process forks.


process.after_fork(_in_child)
