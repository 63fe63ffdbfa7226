"""Defines the parts of lock and session objects that need no network call, for both the blocking and
asyncio clients.
"""

from collections.abc import Callable, Mapping
from typing import Any, NoReturn

from lockd_client._engine.engine import Engine
from lockd_client._holds.hold_changes import ChangeableLockState
from lockd_client._holds.lock_items import pair_of
from lockd_client._holds.lock_state import LockSpec
from lockd_client._holds.periodic_hold import PeriodicState
from lockd_client._holds.session_state import SessionState
from lockd_client._holds.wanted import WantedMonitor
from lockd_client.errors import InvalidArgument
from lockd_client.runs import RunRecord
from lockd_client.values import Asked, State


def shallow_copy(original: object) -> Any:
    """Returns an object with the same attributes. By default, `copy.copy()` would go through pickling."""
    copy = object.__new__(type(original))
    vars(copy).update(vars(original))
    return copy


class _Lock:
    _holding: ChangeableLockState
    _agent: Callable[[], str]
    _recipe: tuple[Any, tuple[Any, ...]]
    """The client that created this object, and the arguments of its `_lock()` method."""

    @property
    def owned(self) -> bool:
        """Whether this object holds the lock, judged by the client's own clock."""
        return self._holding.is_owned

    @property
    def token(self) -> int:
        """The fencing token, or 0 if the lock is not held. A conversion changes it."""
        return self._holding.token

    @property
    def names(self) -> tuple[tuple[str, bool], ...]:
        """The `(name, shared)` pair of each lock in this object. A tree has its prefix, and a semaphore is shared.

        After a conversion, these are the locks that are held now. The object returns to its own names when released.
        """
        return tuple(map(pair_of, self._holding.items))

    @property
    def slots(self) -> tuple[int, ...]:
        """The numbers of the semaphore's slots that are held, counting from 0. It is empty if none are held.

        Raises:
            InvalidArgument: The set has several semaphores. Use `held_slots`.
        """
        held = self._holding.slots
        if len(held) > 1:
            raise InvalidArgument("slots is ambiguous for a set with several semaphores; use held_slots[name]")
        return next(iter(held.values()), ())

    @property
    def held_slots(self) -> Mapping[str, tuple[int, ...]]:
        """The numbers of the slots that are held, by semaphore name."""
        return dict(self._holding.slots)

    @property
    def key(self) -> str:
        """The key of the hold's run record. It is empty if nothing is held, or if this is not a `run_lock()`."""
        run = self._holding.run
        return run.key if run else ""

    @property
    def attempt(self) -> int:
        """The number of this attempt at the work, or 0 without a `key`. Above 1, the work may be half finished."""
        run = self._holding.run
        return run.attempts if run else 0

    @property
    def asked(self) -> Asked | None:
        """The first request to release this hold, or None. Reading it starts the same watch as `wanted`."""
        return self._monitor().asked

    @property
    def agent(self) -> str:
        """The label of the calling thread or task, as it appears in `Holder.agent` and `Waiter.agent`."""
        return self._agent()

    def remaining(self) -> float:
        """Return the seconds until the lock is lost unless it is renewed: infinity without a TTL, or 0 if not held."""
        return self._holding.remaining()

    @property
    def state(self) -> State | None:
        """The state of the hold, judged by the client's own clock, or None if nothing is held."""
        return self._holding.state()

    def check(self) -> None:
        """Check that the lock is still held. This makes no network call, so you can call it often.

        Raises:
            LockLost: The lock has been lost.
            NotOwned: The lock has not been acquired.
        """
        self._holding.check()

    def progress(self) -> None:
        """Report that the work is progressing, and then do what `check()` does.

        A lock created with `progress_within` is renewed only while this is called at least that often.
        """
        self._holding.progress()

    def on_lost(self, callback: Callable[[], object]) -> None:
        """Register a function to call whenever the lock is lost. It is called immediately if the lock is lost now.

        Args:
            callback: A function without arguments. A blocking client runs it in a thread, after this lock's earlier
                callbacks, and it may block or call the client. An asyncio client runs it on the event loop, which it
                should not block.
        """
        self._holding.on_lost(callback)

    def on_state(self, callback: Callable[[State], object]) -> None:
        """Register a function to call whenever the state of the hold changes.

        Args:
            callback: A function that takes the new `State`. It runs like the callback of `on_lost()`.
        """
        self._holding.on_state(callback)

    def on_wanted(self, callback: Callable[[], object]) -> None:
        """Register a function to call whenever `wanted` becomes set. It is called immediately if it is set now.

        Args:
            callback: A function without arguments. It runs like the callback of `on_lost()`.
        """
        monitor = self._monitor()
        with self._holding.driver.locked_engine():
            monitor.on_wanted(callback)

    def on_asked(self, callback: Callable[[Asked], object]) -> None:
        """Register a function to call when someone asks for the lock, at most once for each acquisition.

        Args:
            callback: A function that takes the `Asked`. It runs like the callback of `on_lost()`.
        """
        monitor = self._monitor()
        with self._holding.driver.locked_engine():
            monitor.on_asked(callback)

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickles a lock that is not held as its settings and its client, without its callbacks."""
        if self._holding.state() not in (None, State.LOST):
            raise TypeError(
                f"cannot pickle the lock {self._first_name()!r} while it is held, because it would have two holders: "
                "send the ticket from detach(), and call take_over() in the other process"
            )
        client, arguments = self._recipe
        return client._lock, arguments

    def __copy__(self) -> Any:
        return shallow_copy(self)

    def _configure(self, *, agent: str = "", is_patient: bool = False, needs_contact: bool = True) -> None:
        """Sets options that only lockd's command line has. Call it before acquiring the lock.

        `agent` is sent instead of the label of the calling thread. For the others, see `LockSpec`.
        """
        if agent:
            self._agent = lambda: agent
        if is_patient:
            self._holding.wants.is_patient = True
        if not needs_contact:
            self._holding.wants.needs_contact = False

    @property
    def _spec(self) -> LockSpec:
        """What this object asks the cluster for."""
        return self._holding.wants

    @property
    def _run_record(self) -> RunRecord | None:
        """The record of the hold's run as it was granted, if it has one."""
        return self._holding.run

    @property
    def _missed_period(self) -> str:
        """If the last wait of a scheduled job failed and a whole period has passed without a run, this says so."""
        return self._holding.missed if isinstance(self._holding, PeriodicState) else ""

    def _time_to_stop(self) -> float | None:
        """Returns the seconds until someone else may get a lock that is being taken away, or None if it is not."""
        return self._holding.time_to_stop()

    def _to_change(self) -> ChangeableLockState:
        """Returns the state of the hold that a conversion or a hand-over applies to."""
        return self._holding

    def _first_name(self) -> str:
        return next((name for name, _ in self.names), "")

    def _monitor(self) -> WantedMonitor:
        return self._holding.monitor or self._holding.start_monitor(self._create_monitor)

    def _create_monitor(self, engine: Engine, on_ended: Callable[[Engine, int], None]) -> WantedMonitor:
        """Creates the `wanted` event and its monitor, which must not refer to this object."""
        raise NotImplementedError

    def __repr__(self) -> str:
        names = ", ".join(repr(name) for name, _ in self.names)
        return f"<{type(self).__name__} {names}{' owned' if self.owned else ''}>"


class _Session:
    hold: SessionState

    @property
    def id(self) -> int:
        """The ID of the session, as it appears in `Holder.session_id`."""
        return self.hold.id

    def remaining(self) -> float:
        """Return the seconds until the session is lost unless it is renewed, or 0 if it is lost or closed."""
        return self.hold.remaining()

    @property
    def state(self) -> State | None:
        """The state of the session, judged by the client's own clock, or None if it is closed."""
        return self.hold.state()

    def on_lost(self, callback: Callable[[], object]) -> None:
        """Register a function to call when the session is lost.

        Args:
            callback: A function without arguments. It runs like the callback of `Lock.on_lost()`.
        """
        self.hold.on_lost(callback)

    def on_state(self, callback: Callable[[State], object]) -> None:
        """Register a function to call whenever the state of the session changes.

        Args:
            callback: A function that takes the new `State`. It runs like the callback of `Lock.on_lost()`.
        """
        self.hold.on_state(callback)

    def __reduce__(self) -> NoReturn:
        raise TypeError("cannot pickle a session or a lock in one: open a session in the other process")

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.id}>"
