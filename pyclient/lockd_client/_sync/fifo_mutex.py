"""Provides the fair mutex that threads use to share one lock object."""

import os
import threading
import weakref
from collections import deque

from lockd_client._runtime.signals import POLL_S, check_not_reentered, defer_signals
from lockd_client.clock import now


class _Ticket:
    def __init__(self) -> None:
        self.thread = threading.get_ident()
        self.is_taken = False
        self.wakeup = threading.Lock()  # a handler of a signal may run while it is waited for
        self.wakeup.acquire()


class FifoMutex:
    """One at a time, in the order of their coming. Who has the turn may take it again, and ends it as often.

    The main thread's waits are taken by handlers of signals, which may use the same object: they come before the wait
    that they interrupted.
    """

    def __init__(self) -> None:
        self._reset()
        _ALL.add(self)

    def _reset(self) -> None:
        self.agent = ""
        """Whose turn it is."""
        self._uses = 0
        self._guard = threading.RLock()
        self._queue: deque[_Ticket] = deque()  # the first has the turn, or is about to take it

    def check_not_reentered(self) -> None:
        """Raises RuntimeError: see interrupts.refuse_inside()."""
        check_not_reentered(self._guard)

    def acquire(self, agent: str, wait: float) -> bool:
        """wait: seconds. False where it was not had by then."""
        check_not_reentered(self._guard)
        ticket = _Ticket()
        with self._guard:
            if not self._queue:
                self._queue.append(ticket)
                ticket.is_taken, self.agent, self._uses = True, agent, 1
                return True
        return wait > 0 and self._wait(ticket, agent, now() + wait)

    def _wait(self, ticket: _Ticket, agent: str, end: float) -> bool:
        try:
            while not self._is_first(ticket):
                left = end - now()
                if left <= 0:
                    break
                defer_signals.acquire(ticket.wakeup, min(left, POLL_S))
            with self._guard:
                if self._queue[0] is ticket:
                    ticket.is_taken, self.agent, self._uses = True, agent, 1
        finally:
            if not ticket.is_taken:
                self._leave(ticket)
        return ticket.is_taken

    def reenter(self) -> None:
        """Takes the turn once more. Only who has it may call this."""
        self.check_not_reentered()
        with self._guard:
            self._uses += 1

    def release(self) -> None:
        """Ends the turn. Does nothing if nobody has it, as in a child whose parent had it."""
        with self._guard:
            if self._uses:
                self._uses -= 1
                if not self._uses:
                    self.agent = ""
                    self._queue.popleft()
                    self._wake_first()

    def reset_after_fork(self) -> None:
        """In a child after a fork: whoever had it may not be in this process."""
        self._reset()

    def _insert(self, ticket: _Ticket) -> None:
        waiting = (at for at, each in enumerate(self._queue) if each.thread == ticket.thread and not each.is_taken)
        self._queue.insert(next(waiting, len(self._queue)), ticket)

    def _is_first(self, ticket: _Ticket) -> bool:
        with self._guard:
            if ticket not in self._queue:  # in a child that was forked by a handler of a signal, while this waited
                self._insert(ticket)
            return self._queue[0] is ticket

    def _leave(self, ticket: _Ticket) -> None:
        with self._guard:
            if ticket in self._queue:
                self._queue.remove(ticket)
            self._wake_first()

    def _wake_first(self) -> None:
        """Only one thread at a time may call this."""
        if self._queue and self._queue[0].wakeup.locked():
            self._queue[0].wakeup.release()


_ALL: weakref.WeakSet[FifoMutex] = weakref.WeakSet()


def _reset() -> None:
    for mutex in list(_ALL):
        mutex.reset_after_fork()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset)
