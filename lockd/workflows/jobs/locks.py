"""What one worker's run of a job holds in lockd: a session, the job's own lock, and the locks of its steps.

All of it is held as long as the session lives, and is free once that is closed, or TTL_S after its process was killed.
"""

import threading
import time
from collections.abc import Callable, Collection
from dataclasses import dataclass

import structlog

from lockd.workflows.steps import TryAgain
from lockd_client import LockdClient
from lockd_client.errors import DeadlockError, LockdError, LockLost, NotOwned, SessionLost
from lockd_client.locks import Lock, Session
from lockd_client.values import Mode

TTL_S = 8.0
ASK_S = 2.0  # between two questions whether locks are still held
HOLDERS_MAX = 10  # that are named to those who wait
LOOKED_AT_MAX = 1000  # holders and waiters of a name, among which are those of this session

log = structlog.get_logger("lockd.workflows")


class Lost(Exception):
    """Something that was held may be another's by now, or the hand was closed."""


class Circle(Exception):
    """The wait would never end. The text names the circle."""


@dataclass(frozen=True, slots=True)
class _Held:
    """Locks that were taken together. needed: names of those that were not freed since."""

    lock: Lock
    needed: set[str]

    @property
    def modes(self) -> dict[str, bool]:
        """Each name, with whether it is shared."""
        return dict(self.lock.names)


class Hand:
    """Opened by the thread that runs the job, which alone takes and frees locks: lockd finds circles by thread.

    Every method but close() and check() raises lockd_client's errors where lockd does not answer.
    """

    def __init__(self, client: LockdClient, owner: str, on_lost: Callable[[], object]) -> None:
        """owner: of all locks, for people. on_lost: called once what is held may be another's; it must not take long.

        Raises lockd_client's errors.
        """
        self._client, self._owner, self._on_lost = client, owner, on_lost
        self._holds: list[_Held] = []
        self._doubtful: set[str] = set()  # names that lockd did not answer for: it may have given or kept them
        self._session: Session = client.open_session(ttl=TTL_S, owner=owner)
        self._session.on_lost(on_lost)
        self._closing = threading.Lock()
        self._is_closed = False
        self._asked = time.monotonic()

    @property
    def held_by_steps(self) -> set[str]:
        return {name for held in self._holds[1:] for name in held.needed}

    def take_job(self, name: str) -> int:
        """Takes the job's own lock, before all others. Its fencing token; 0: somebody else holds it. Raises Lost."""
        lock = self._lock({name: False})
        return lock.token if self._acquire(lock, blocking=False) else 0

    def keep(self, names: dict[str, bool]) -> dict[str, bool]:
        """Those of the names that have to be taken, each with whether it is shared. The others are held, and stay so.

        What is held as shared does not do for an exclusive lock: it is freed here, since nobody can take that before.
        Raises Lost, TryAgain.
        """
        self._make_sure()
        missing = dict(names)
        for held in list(self._holds):
            for name, is_shared in held.modes.items():
                if name in missing and (missing[name] or not is_shared):
                    held.needed.add(name)
                    del missing[name]
        self.free([name for name, is_shared in missing.items() if not is_shared])
        return missing

    def take(self, names: dict[str, bool], *, blocking: bool) -> bool:
        """All of them or none; each with whether it is shared. False where somebody is in the way and it may not wait.

        Raises Lost, Circle.
        """
        return self._acquire(self._lock(names), blocking=blocking)

    def free(self, names: Collection[str]) -> None:
        """Locks that were taken together are freed together, with the last of them. Raises Lost."""
        for held in list(self._holds):
            was_needed = bool(held.needed)
            held.needed.difference_update(names)
            if was_needed and not held.needed:
                self._holds.remove(held)
                try:
                    held.lock.release()
                except (LockLost, NotOwned) as error:
                    raise Lost(str(error)) from error
                except LockdError:
                    self._doubtful.update(held.modes)
                    raise

    def check(self) -> None:
        """By this process's clock, which knows when leases end. Raises Lost.

        Only lockd knows of a lock that an admin broke. It is asked now and then, and where it does not answer, the
        clock's word counts.
        """
        if self._is_closed:
            raise Lost("its locks were freed")
        asks = time.monotonic() - self._asked > ASK_S
        for held in self._holds:
            if not (held.lock.owned and (not asks or self._is_current(held.lock))):
                raise _lost(held)
        if asks:
            self._asked = time.monotonic()

    def in_the_way(self, names: dict[str, bool]) -> tuple[str, ...]:
        """The owners of the locks that it needs; where nobody holds them, those who wait before it."""
        holders: dict[str, None] = {}
        waiters: dict[str, None] = {}
        for name, shared in names.items():
            found = self._client.get(name, limit=HOLDERS_MAX)
            for holder in found.holders:
                if not (shared and holder.mode is Mode.SHARED) and holder.owner != self._owner:
                    holders[holder.owner] = None
            for waiter in found.waiters:
                if waiter.owner == self._owner:
                    break
                waiters[waiter.owner] = None
        return tuple(holders or waiters)[:HOLDERS_MAX]

    def close(self) -> None:
        """Frees everything, and ends a wait. From any thread, and more than once. If lockd does not answer, that is no
        trouble of the caller: the client goes on trying, and the session ends with its ttl.
        """
        with self._closing:
            if self._is_closed:
                return
            self._is_closed = True
        try:
            self._session.close()
        except LockdError as error:
            log.warning("lockd was not told that locks are free", owner=self._owner, error=str(error))

    def _make_sure(self) -> None:
        """After trouble lockd is asked what this job holds, before anything is taken again: what lockd gave, and its
        answer did not arrive, would be in the way of the next try. Raises Lost, TryAgain.
        """
        if not self._doubtful:
            return
        for held in self._holds:
            if not self._client.check_token(held.lock.names[0][0], held.lock.token):
                raise _lost(held)
        known = {held.lock.token for held in self._holds}
        for name in sorted(self._doubtful):
            found = self._client.get(name, limit=LOOKED_AT_MAX)
            if any(waiter.session_id == self._session.id for waiter in found.waiters):
                raise TryAgain(f"lockd has still to end a wait for {name}")  # its client sees to that
            for holder in found.holders:
                if holder.session_id == self._session.id and holder.token not in known:
                    self._client.unlock(holder.token)
        self._doubtful.clear()

    def _is_current(self, lock: Lock) -> bool:
        try:
            return bool(self._client.check_token(lock.names[0][0], lock.token))
        except LockdError:
            return lock.owned

    def _lock(self, names: dict[str, bool]) -> Lock:
        wanted = sorted(names.items())
        return self._client.lock_all(wanted, session=self._session, owner=self._owner)

    def _acquire(self, lock: Lock, *, blocking: bool) -> bool:
        names = {name for name, _ in lock.names}
        try:
            if not lock.acquire(blocking):
                return False
        except (SessionLost, LockLost) as error:
            raise Lost(str(error)) from error
        except DeadlockError as error:
            ring = " -> ".join(f"{link.owner} waits for {link.name}" for link in error.cycle)
            if len(error.cycle) > 1 or any(names & held.modes.keys() for held in self._holds):
                raise Circle(ring) from error
            self._doubtful |= names  # what is in the way is left of an earlier try
            raise TryAgain(ring) from error
        except LockdError:
            self._doubtful |= names
            raise
        lock.on_lost(self._on_lost)
        self._holds.append(_Held(lock, names))
        return True


def _lost(held: _Held) -> Lost:
    names = ", ".join(held.modes)
    return Lost(f"{names} may be another's by now: its lease was not renewed in time, or somebody broke it")
