"""Defines the lock and session objects of the blocking client."""

import math
import os
import threading
import weakref
from collections.abc import Callable
from datetime import timedelta
from types import TracebackType
from typing import Self

from lockd_client._core.lock_base import _Lock, _Session
from lockd_client._core.lock_state import LockSpec, LockState
from lockd_client._core.lock_timeout import lock_timeout
from lockd_client._core.session_state import SessionState
from lockd_client._rpc.arguments import acquire_timeout, time_limit
from lockd_client._rpc.calls import Flow
from lockd_client._runtime import greenlets
from lockd_client._runtime.signals import defer_signals
from lockd_client._sync.fifo_mutex import FifoMutex
from lockd_client._sync.transport import Transport
from lockd_client.clock import now
from lockd_client.errors import DeadlockError, LockdError, NotOwned
from lockd_client.values import CycleLink


class _LostEvent(threading.Event):
    """An event that the client's background thread can set safely, even under eventlet or after a fork."""

    def __init__(self) -> None:
        super().__init__()
        self._run_callback = greenlets.callback_runner()

    def notify(self, in_child: bool) -> None:
        """Sets the event. In a forked child, this first resets the event's lock, which another thread may have held."""
        if in_child:
            self._at_fork_reinit()  # type: ignore[attr-defined]  # threading does the same
            self.set()
        else:
            self._run_callback(self.set)


class Lock(_Lock):
    """A lock or a set of locks, created by `LockdClient.lock()` or `lock_all()`.

    Entering the `with` block acquires the lock, or raises `LockTimeout` after `wait` seconds. Leaving it releases the
    lock, and raises `LockLost` if the lock was lost and the block raised nothing itself::

        with client.lock("nightly-report", ttl=30) as lock:
            ...
            lock.check()  # raises LockLost if the lock has been lost

    The object can be reused, and threads that share it take turns. The lock is renewed in the background after a third
    of its TTL, but only while the object exists, so keep a reference to it. If no renewal succeeds in time, the client
    considers the lock lost, sets `lost` and runs the `on_lost()` callbacks. After a fork, the parent keeps the lock and
    the child sees it as lost.
    """

    def __init__(
        self,
        transport: Transport,
        wants: LockSpec,
        *,
        agent: Callable[[], str],
        wait: float | timedelta | None,
        auto_renew: bool,
        session: Callable[[], Flow[SessionState]] | None,
        progress_within: float = math.inf,
    ) -> None:
        self.lost = _LostEvent()
        """A `threading.Event` that is set when the lock is lost, and cleared when it is acquired again."""
        self._wait = time_limit(wait, "wait")
        self._transport = transport
        self._agent = agent
        self._reentrant = wants.reentrant
        self._holding = LockState(
            transport,
            wants,
            auto_renew=auto_renew,
            signal=self.lost.notify,
            session=session,
            progress_within=progress_within,
        )
        weakref.finalize(self, self._holding.abandon).atexit = False
        self._mutex = FifoMutex()  # held by the thread that holds or is acquiring the lock
        self._process = os.getpid()
        self.in_session: Session | None = None
        """The session of the lock, if any. This reference keeps the session alive."""

    def acquire(self, blocking: bool = True, timeout: float | timedelta = -1) -> bool:
        """Acquire the lock, and return whether it was acquired.

        After `OutcomeUnknown` or Ctrl-C, the client cancels the request in the background, so nothing stays held.

        Args:
            blocking: Wait for the lock. If False, return immediately.
            timeout: How many seconds to wait; the call can take 2.5 seconds longer if no node responds. With -1, wait
                indefinitely, as long as some node responds within the client's timeout.

        Raises:
            DeadlockError: Waiting would cause a deadlock.
            LockLost: This thread held the lock re-entrantly and has lost it.
            SessionLost: The lock's session has ended.
        """
        wait = acquire_timeout(blocking, timeout)
        before: list[tuple[int, int]] = []
        try:
            with defer_signals:
                return self._acquire(wait, before)
        except BaseException:
            self._roll_back(before)
            raise

    def release(self) -> None:
        """Release the lock.

        The object stops owning the lock even if this raises. If no node can be reached, the client keeps trying in the
        background.

        Raises:
            NotOwned: This object does not hold the lock.
            LockLost: The lock was lost before it was released.
        """
        with defer_signals:
            self._mutex.check_not_reentered()
            try:
                self._transport.run(self._holding.release())
            except NotOwned:
                raise
            except BaseException:
                self._mutex.release()
                raise
            self._mutex.release()

    def __enter__(self) -> Self:
        """Acquire the lock, or raise `LockTimeout` after `wait` seconds."""
        before: list[tuple[int, int]] = []
        try:
            with defer_signals:
                if self._acquire(self._wait, before, must_succeed=True):
                    return self
                raise lock_timeout(self.names, None, "this lock object is already in use")
        except BaseException:
            self._roll_back(before)
            raise

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        with defer_signals:
            try:
                self.release()
            except LockdError as failure:
                if error is None:
                    raise
                error.add_note(f"releasing the lock also failed: {type(failure).__name__}: {failure}")

    def locked(self) -> bool:
        """Ask the cluster whether anyone holds the lock, or any lock in the set."""
        return self._transport.run(self._holding.locked())

    def _acquire(self, wait: float, before: list[tuple[int, int]], *, must_succeed: bool = False) -> bool:
        """Acquires the lock.

        On success, it appends the previous count and the token to `before`, for `_roll_back()`.
        """
        agent, holding = self._agent(), self._holding
        end = math.inf if wait == math.inf else now() + wait
        if not self._lock_mutex(agent, wait):
            return False
        acquired = False
        try:
            if self._process != os.getpid():
                self._process = os.getpid()
                holding.forget_inherited_hold()
            count = holding.count
            if not count:
                self.lost.clear()
            acquired = self._transport.run(holding.acquire(agent, end, must_succeed=must_succeed))
        finally:
            if not acquired:
                self._mutex.release()
        if acquired:
            before.append((count, holding.token))
        return acquired

    def _roll_back(self, before: list[tuple[int, int]]) -> None:
        """Releases a lock that was acquired just before a signal handler raised, since the caller never learns
        of it.
        """
        with defer_signals:
            for count, token in before:
                if self._holding.roll_back(count, token):
                    self._mutex.release()

    def _lock_mutex(self, agent: str, wait: float) -> bool:
        """Waits until no other thread is using this object. Returns False if `wait` seconds pass first."""
        if self._mutex.agent == agent:
            if self._reentrant:
                self._mutex.reenter()
                return True
            if wait:
                name = self._holding.wants.names[0][0]
                own = CycleLink(owner="", session_id=0, agent=agent, name=name)
                raise DeadlockError("This thread already holds the lock through the same object.", cycle=[own])
        return self._mutex.acquire(agent, wait)


class Session(_Session):
    """A lease that many locks can share, created by `LockdClient.open_session()`.

    The session is renewed in the background. Locks that are created with `session=` are lost if the session is. Use it
    as a context manager, or call `close()`.
    """

    def __init__(self, transport: Transport, ttl: float | timedelta, owner: str | None) -> None:
        self.lost = _LostEvent()
        """A `threading.Event` that is set when the session is lost."""
        self._transport = transport
        self.hold = SessionState(transport, ttl, owner, self.lost.notify)
        weakref.finalize(self, self.hold.abandon).atexit = False

    def close(self) -> None:
        """End the session and release all its locks. It is safe to call this twice.

        If the call fails or is interrupted, the client keeps trying in the background. At worst, the session expires
        after its TTL.
        """
        self._transport.run(self.hold.close())

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        try:
            self.close()
        except LockdError as failure:
            if error is None:
                raise
            error.add_note(f"closing the session also failed: {type(failure).__name__}: {failure}")
