"""Provides the fair mutex that threads use to share one lock object."""

import threading
import weakref
from collections import deque
from collections.abc import Callable

from lockd_client._runtime import process
from lockd_client._runtime.signals import POLL_S, check_not_reentered, defer_signals
from lockd_client.clock import now


class _Ticket:
    """One thread's position in the queue of a FifoMutex."""

    def __init__(self) -> None:
        self.thread = threading.get_ident()
        self.is_taken = False
        self.wakeup = threading.Lock()  # a plain lock, so that signal handlers can run during the wait
        self.wakeup.acquire()


class FifoMutex:
    """A re-entrant mutex that threads acquire in order of arrival.

    A signal handler can run while the main thread waits, and may use the same mutex. The handler's request is then
    queued ahead of the wait that it interrupted, which cannot continue until the handler returns.
    """

    def __init__(self) -> None:
        self._reset()
        _ALL.add(self)

    def _reset(self) -> None:
        """Frees the mutex. A forked child does that too, because the holder may not exist there."""
        self.agent = ""
        """The label of the thread that holds the mutex, or an empty string."""
        self._uses = 0
        self._guard = threading.RLock()
        self._queue: deque[_Ticket] = deque()  # the first ticket holds the mutex, or is about to

    def check_not_reentered(self) -> None:
        """Raises RuntimeError if a finalizer or a signal handler has interrupted an update of this mutex."""
        check_not_reentered(self._guard)

    def acquire(self, agent: str, wait: float, meanwhile: Callable[[], None] = lambda: None) -> bool:
        """Acquires the mutex for `agent`. Returns False if that takes longer than `wait` seconds.

        `meanwhile` is called every POLL_S during the wait, and can end it by raising an exception.
        """
        process.notice_fork()
        check_not_reentered(self._guard)
        ticket = _Ticket()
        with self._guard:
            if not self._queue:
                self._queue.append(ticket)
                ticket.is_taken, self.agent, self._uses = True, agent, 1
                return True
        return wait > 0 and self._wait(ticket, agent, now() + wait, meanwhile)

    def _wait(self, ticket: _Ticket, agent: str, end: float, meanwhile: Callable[[], None]) -> bool:
        try:
            while not self._is_first(ticket):
                left = end - now()
                if left <= 0:
                    break
                defer_signals.acquire(ticket.wakeup, min(left, POLL_S))
                if not self._is_first(ticket):
                    meanwhile()
            with self._guard:
                if self._queue[0] is ticket:
                    ticket.is_taken, self.agent, self._uses = True, agent, 1
        finally:
            if not ticket.is_taken:
                self._leave(ticket)
        return ticket.is_taken

    def reenter(self) -> None:
        """Acquires the mutex once more. Only the current holder may call this."""
        self.check_not_reentered()
        with self._guard:
            self._uses += 1

    def release(self) -> None:
        """Releases the mutex once. This does nothing if it is free, as in a child whose parent held it."""
        with self._guard:
            if self._uses:
                self._uses -= 1
                if not self._uses:
                    self.agent = ""
                    self._queue.popleft()
                    self._wake_first()

    def _insert(self, ticket: _Ticket) -> None:
        waiting = (
            index for index, queued in enumerate(self._queue) if queued.thread == ticket.thread and not queued.is_taken
        )
        self._queue.insert(next(waiting, len(self._queue)), ticket)

    def _is_first(self, ticket: _Ticket) -> bool:
        with self._guard:
            if ticket not in self._queue:  # a signal handler forked during this wait
                self._insert(ticket)
            return self._queue[0] is ticket

    def _leave(self, ticket: _Ticket) -> None:
        with self._guard:
            if ticket in self._queue:
                self._queue.remove(ticket)
            self._wake_first()

    def _wake_first(self) -> None:
        """Wakes the thread at the head of the queue. The caller must hold `_guard`."""
        if self._queue and self._queue[0].wakeup.locked():
            self._queue[0].wakeup.release()


_ALL: weakref.WeakSet[FifoMutex] = weakref.WeakSet()
process.after_fork_for_each(_ALL, FifoMutex._reset)
