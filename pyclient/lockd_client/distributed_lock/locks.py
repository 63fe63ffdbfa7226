"""The lock that the getters return, the same for each type of server."""

import math
import os
import threading
import time
from datetime import timedelta
from functools import partial
from types import TracebackType
from typing import Self

from lockd_client._rpc.arguments import acquire_timeout
from lockd_client._runtime.signals import defer_signals
from lockd_client._sync.fifo_mutex import FifoMutex
from lockd_client.distributed_lock.choice import CHOICE
from lockd_client.distributed_lock.servers import Hold
from lockd_client.errors import DeadlockError, InvalidArgument, LockLost, NotOwned
from lockd_client.values import CycleLink

_held: set[Hold] = set()  # a lock whose object is forgotten stays held as long as the process lives


class DistributedLock:
    """A lock of the server that this process uses; made by get_lock(), get_read_lock() and get_write_lock().

        with get_lock("/data/results"):
            ...

    Re-usable: one hold at a time. Threads that share the object take turns, in the order in which they came. It belongs
    to a server only while it is held: after a fork, and after update_config(), it is acquired from the server that is
    used then. A forked child does not hold what its parent holds: there, release() raises LockLost, and the parent's
    hold is not touched. An object that is forgotten while it holds the lock keeps it until the process ends.

    Errors of the server's own library (redis.RedisError, kazoo's KazooException, OSError for files) are raised as they
    are, those of lockd are LockdErrors.
    """

    def __init__(self, name: str | os.PathLike[str], *, shared: bool) -> None:
        """Raises InvalidArgument."""
        self.name, self.shared = os.fspath(name), shared
        if not isinstance(self.name, str) or not self.name:
            raise InvalidArgument(f"name must be a non-empty path, not {name!r}")
        self._reset()

    def _reset(self) -> None:
        self._process = os.getpid()
        self._mutex = FifoMutex()  # it is the turn of who holds the lock, or is about to
        self._hold: Hold | None = None
        self._trying: Hold | None = None  # the newest that was asked for, by whoever has the turn

    def acquire(self, blocking: bool = True, timeout: float | timedelta | None = None) -> bool:
        """True where the lock was acquired. blocking: False answers at once. timeout: seconds; None or -1: as long as
        it takes.

        Raises NoLockingServer, DeadlockError where this thread holds it already by this object, and what the server's
        library raises; then nothing is held.
        """
        wait = acquire_timeout(blocking, timeout)
        held_mutex = self._holds_mutex
        try:
            with defer_signals:
                return self._acquire(wait)
        except BaseException:  # an error, or what a signal's handler raised: either way nothing is to be held
            self._undo(held_mutex)
            raise

    def release(self) -> None:
        """Raises NotOwned where this object holds nothing, LockLost where the lock was lost before, so that another may
        have held it since. Once it is called this object holds nothing, whatever it raises.
        """
        with defer_signals:
            hold, self._hold = self._hold, None
            self._check_fork(hold)
            if hold is None:
                raise NotOwned(self.name)
            _held.discard(hold)
            try:
                defer_signals.wait(hold.release)
            except Exception:  # of whichever library: release() has done what it can
                raise
            except BaseException:  # what a signal's handler raised, nobody knows where in release()
                hold.abandon()
                raise
            finally:
                self._unlock_mutex()

    @property
    def token(self) -> int:
        """lockd's fencing token, which is greater than that of every hold before it; 0 where nothing is held, and with
        servers that give none.
        """
        return self._hold.token if self._hold is not None and self._process == os.getpid() else 0

    def __enter__(self) -> Self:
        held_mutex = self._holds_mutex
        try:
            self.acquire()
            return self
        except BaseException:  # a signal's handler may raise once it is acquired, and then there is no body
            self._undo(held_mutex)
            raise

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        with defer_signals:
            try:
                self.release()
            except Exception as failure:  # of whichever library the server has
                if error is None:
                    raise
                error.add_note(f"releasing the lock also failed: {type(failure).__name__}: {failure}")

    def __repr__(self) -> str:
        words = [repr(self.name), *(["shared"] if self.shared else []), *(["held"] if self._hold else [])]
        return f"<DistributedLock {' '.join(words)}>"

    # ---- inside

    def _check_fork(self, hold: Hold | None = None) -> None:
        """hold: what this object held. Raises LockLost."""
        if self._process != os.getpid():
            self._reset()
            if hold is not None:
                raise LockLost(f"{self.name}: it is held by the parent process")

    def _acquire(self, wait: float) -> bool:
        end = time.monotonic() + wait
        self._check_fork()
        if not self._lock_mutex(wait):
            return False
        self._trying = hold = CHOICE.get().server.hold(self.name, shared=self.shared)
        left = wait if wait in (0, math.inf) else max(0.0, end - time.monotonic())
        acquired = defer_signals.wait(partial(hold.acquire, left))
        if acquired:
            self._hold = hold
            _held.add(hold)
        else:
            self._unlock_mutex()
        return acquired

    @property
    def _holds_mutex(self) -> bool:
        """Whether this thread has it."""
        return self._mutex.agent == _thread() and self._process == os.getpid()

    def _undo(self, held_mutex: bool) -> None:
        """An acquisition by this thread that failed, or that a signal's handler broke off at whatever point."""
        with defer_signals:
            if self._holds_mutex and not held_mutex:
                self._roll_back()

    def _roll_back(self) -> None:
        hold, self._hold, self._trying = self._trying, None, None
        try:
            if hold is not None:
                _held.discard(hold)
                hold.abandon()
        finally:
            self._unlock_mutex()

    def _lock_mutex(self, wait: float) -> bool:
        if wait and self._holds_mutex:
            own = CycleLink(owner="", session_id=0, agent="", name=self.name)
            raise DeadlockError("This thread already holds the lock through the same object.", cycle=[own])
        return self._mutex.acquire(_thread(), wait)

    def _unlock_mutex(self) -> None:
        self._trying = None
        self._mutex.release()


def _thread() -> str:
    return str(threading.get_ident())
