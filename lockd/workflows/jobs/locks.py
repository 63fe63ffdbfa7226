"""Manages the lockd session of one job run, which holds the job's own lock and the locks of its steps.

The locks are released when the session is closed, or one TTL after the worker's process is killed.
"""

import threading
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

import structlog

from lockd.workflows.steps import Failed, Stopped, TryAgain
from lockd_client import LockdClient, Slots
from lockd_client.errors import DeadlockError, LockdError, LockLost, NotOwned, SessionLost
from lockd_client.locks import Lock, Session
from lockd_client.values import Mode, State

TTL_S = 30.0
"""The default of `lockd run` too, so that a copy or a command survives the same outages of lockd."""
CHECK_INTERVAL_S = 2.0  # how often check() asks lockd whether the locks are still held
HOLDERS_MAX = 10  # the most owners that a waiting job lists

log = structlog.get_logger("lockd.workflows")


class LocksLost(Stopped):
    """One of the job's locks may have passed to another owner, or the job's session was closed."""


@dataclass(frozen=True, slots=True)
class _Held:
    """A group of locks that were acquired together. `needed` has the names that no step has unlocked yet."""

    lock: Lock
    needed: set[str]

    @property
    def modes(self) -> dict[str, bool]:
        """Maps each lock name in the group to True if it is shared, and to False if it is exclusive."""
        return dict(self.lock.names)


class JobLocks:
    """The locks that one run of a job holds in lockd.

    Only the job's own thread may acquire and release them, because lockd detects deadlocks by thread. All methods
    except close(), check() and lease_remaining() raise LockdError if lockd is unreachable.
    """

    def __init__(self, client: LockdClient, owner: str, on_lost: Callable[[], object]) -> None:
        """Opens a session in which `owner` is shown as the owner of every lock. Raises LockdError.

        `on_lost` is called as soon as a lock may have been lost, and must return quickly.
        """
        self.client, self._owner, self._on_lost = client, owner, on_lost
        self._holds: list[_Held] = []
        self._doubtful: set[str] = set()  # names whose last acquire or release had an unknown outcome
        self._session: Session = client.open_session(ttl=TTL_S, owner=owner)
        self._closing = threading.Lock()
        self._is_closed = False
        self.loss = ""
        """The client's message about the first lock that was lost. It is set before `on_lost` is called."""
        self._session.on_lost(self._report_loss)
        self._last_checked = time.monotonic()

    @property
    def held_by_steps(self) -> set[str]:
        return {name for held in self._holds[1:] for name in held.needed}

    def lease_remaining(self) -> float:
        """Returns the seconds until someone else may get one of the locks, by the local clock. Any thread may call it.

        That is when the session may expire or, if a lock is being broken, when the job's time to stop ends.
        """
        remaining = self._session.remaining()
        for held in self._holds.copy():
            is_lost = held.lock.state is State.LOST
            if (to_stop := held.lock.time_to_stop()) is not None:
                remaining = min(remaining, to_stop)
            elif is_lost:
                return 0.0
        return remaining

    def acquire_job_lock(self, name: str) -> int:
        """Tries to acquire the job's own lock, which must be the first one. Raises LocksLost.

        Returns the fencing token, or 0 if another worker holds the lock.
        """
        lock = self._lock({name: False})
        return lock.token if self._acquire(lock, blocking=False) else 0

    def keep(self, names: dict[str, bool]) -> dict[str, bool]:
        """Keeps the requested locks that are already held, and returns those that still have to be acquired.

        Both dictionaries map a name to whether it is shared. A shared lock cannot be upgraded, so one that is now
        needed exclusively is released here. Raises LocksLost or TryAgain.
        """
        self._reconcile()
        missing = dict(names)
        for held in list(self._holds):
            for name, is_shared in held.modes.items():
                if name in missing and (missing[name] or not is_shared):
                    held.needed.add(name)
                    del missing[name]
        self.release([name for name, is_shared in missing.items() if not is_shared])
        return missing

    def acquire(self, names: dict[str, bool], *, blocking: bool, slots: int = 0) -> bool:
        """Acquires all of the locks or none. `names` maps each name to whether it is shared.

        If `slots` is not 0, the names are semaphores of that size, and one slot of each is taken. Returns False if a
        lock is taken and `blocking` is false. Raises LocksLost, or Failed if waiting would cause a deadlock.
        """
        return self._acquire(self._lock(names, slots), blocking=blocking)

    def release(self, names: Collection[str]) -> None:
        """Releases locks. A group that was acquired together stays held until its last name is released.

        Raises LocksLost if a lock had already been lost.
        """
        for held in list(self._holds):
            was_needed = bool(held.needed)
            held.needed.difference_update(names)
            if was_needed and not held.needed:
                self._holds.remove(held)
                try:
                    held.lock.release()
                except (LockLost, NotOwned) as error:
                    raise LocksLost(str(error)) from error
                except LockdError:
                    self._doubtful.update(held.modes)
                    raise

    @contextmanager
    def recording(self, name: str, key: str, keep: float) -> Iterator[Callable[[], None]]:
        """Holds the lock of a run record during a block, and records whether that has succeeded.

        The yielded function makes it leave no record instead. Such a lock has a lease of its own. Raises LocksLost, or
        TryAgain if it is not free.
        """
        lock = self.client.run_lock(name, key, keep=keep, ttl=TTL_S, owner=self._owner)
        if not self._acquire(lock, blocking=False):
            raise TryAgain(f"{name} is locked")
        held, has_succeeded, withdrawn = self._holds[-1], False, threading.Event()
        try:
            yield withdrawn.set
            self.check()
            has_succeeded = True
        finally:
            self._holds.remove(held)
            with suppress(LockdError):  # The record then shows no success, and the lease ends by itself.
                if withdrawn.is_set():
                    lock._roll_back([(0, lock.token)])  # noqa: SLF001 - no public method releases a hold as unused
                else:
                    lock.release(succeeded=has_succeeded)

    def check(self) -> None:
        """Raises LocksLost if any lock may have been lost.

        The local clock shows whether a lease has expired, but only lockd knows whether an admin has broken a lock. So
        lockd is asked every CHECK_INTERVAL_S seconds, and the clock decides if it does not answer.
        """
        if self._is_closed:
            raise LocksLost("its locks were released")
        is_due = time.monotonic() - self._last_checked > CHECK_INTERVAL_S
        for held in self._holds:
            if not (held.lock.owned and (not is_due or self._is_current(held.lock))):
                raise _lost(held)
        if is_due:
            self._last_checked = time.monotonic()

    def blockers(self, names: dict[str, bool]) -> tuple[str, ...]:
        """Returns the owners that hold conflicting locks or, if there are none, those that are ahead in the queue."""
        holders: dict[str, None] = {}
        waiters: dict[str, None] = {}
        for name, shared in names.items():
            found = self.client.get(name, limit=HOLDERS_MAX)
            for holder in found.holders:
                if not (shared and holder.mode is Mode.SHARED) and holder.owner != self._owner:
                    holders[holder.owner] = None
            for waiter in found.waiters:
                if waiter.owner == self._owner:
                    break
                waiters[waiter.owner] = None
        return tuple(holders or waiters)[:HOLDERS_MAX]

    def close(self) -> None:
        """Releases all locks and ends any wait. Any thread may call this, any number of times.

        It raises no error if lockd is unreachable: the client keeps retrying, and otherwise the session expires.
        """
        with self._closing:
            if self._is_closed:
                return
            self._is_closed = True
        for held in self._holds.copy():
            if held.lock.time_to_stop() is not None:  # Only a release confirms that the job has stopped.
                with suppress(LockdError):
                    self.client.unlock(held.lock.token)
        try:
            self._session.close()
        except LockdError as error:
            log.warning("could not release a job's locks; they will expire", owner=self._owner, error=str(error))

    def _report_loss(self) -> None:
        """Calls `on_lost`, unless close() has ended the lock. Its caller knows better why the job stops."""
        if not self._is_closed:
            self.loss = self.loss or next(filter(None, map(_describe_loss, self._holds.copy())), "")
            self._on_lost()

    def _reconcile(self) -> None:
        """Reconciles with lockd after a call whose outcome is unknown. Raises LocksLost or TryAgain.

        If lockd granted a lock but the reply was lost, that lock would block the next attempt, so it is released here.
        """
        if not self._doubtful:
            return
        for held in self._holds:
            if not self.client.check_token(held.lock.names[0][0], held.lock.token):
                raise _lost(held)
        known = {held.lock.token for held in self._holds}
        for name in sorted(self._doubtful):
            found = self.client.get(name, limit=None)
            if any(waiter.session_id == self._session.id for waiter in found.waiters):
                # The client is already withdrawing it.
                raise TryAgain(f"an earlier request for {name} has not been withdrawn yet")
            for holder in found.holders:
                if holder.session_id == self._session.id and holder.token not in known:
                    self.client.unlock(holder.token)
        self._doubtful.clear()

    def _is_current(self, lock: Lock) -> bool:
        try:
            return bool(self.client.check_token(lock.names[0][0], lock.token))
        except LockdError:
            return lock.owned

    def _lock(self, names: dict[str, bool], slots: int = 0) -> Lock:
        wanted = [Slots(name, slots=slots) if slots else (name, shared) for name, shared in sorted(names.items())]
        return self.client.lock_all(wanted, session=self._session, owner=self._owner)

    def _acquire(self, lock: Lock, *, blocking: bool) -> bool:
        names = {name for name, _ in lock.names}
        try:
            if not lock.acquire(blocking):
                return False
        except (SessionLost, LockLost) as error:
            raise LocksLost(str(error)) from error
        except DeadlockError as error:
            cycle = " -> ".join(f"{link.owner} waits for {link.name}" for link in error.cycle)
            if len(error.cycle) > 1 or any(names & held.modes.keys() for held in self._holds):
                raise Failed(f"waiting for its locks would cause a deadlock: {cycle}") from error
            self._doubtful |= names  # the blocking lock is left over from an earlier attempt
            raise TryAgain(cycle) from error
        except LockdError:
            self._doubtful |= names
            raise
        self._holds.append(_Held(lock, names))
        lock.on_lost(self._report_loss)
        return True


def _describe_loss(held: _Held) -> str:
    """Returns the client's message if it knows that the locks are lost, or else an empty string."""
    try:
        held.lock.check()
    except LockLost as error:
        return str(error)
    except LockdError:  # The job's thread has just released them.
        pass
    return ""


def _lost(held: _Held) -> LocksLost:
    names = ", ".join(held.modes)
    return LocksLost(_describe_loss(held) or f"The lock {names!r} was lost. A node said that the hold had ended.")
