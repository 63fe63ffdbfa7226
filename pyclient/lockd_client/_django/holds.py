"""Finds or converts the hold with which a transaction covers a request, so that it never waits for itself."""

import logging
import time
from collections.abc import Collection, Iterable, Sequence
from contextlib import ExitStack, suppress
from typing import Any, NamedTuple, Protocol

from lockd_client._django.connections import django_prefix
from lockd_client._holds.hold_changes import ChangeableLockState
from lockd_client._holds.lock_items import Items, pair_of
from lockd_client._runtime.signals import defer_signals
from lockd_client.clock import now
from lockd_client.errors import DeadlockError, LockdError, LockTimeout, PermissionDenied
from lockd_client.values import Slots, Tree

_FIRST_PAUSE_S = 0.01
_LONGEST_PAUSE_S = 0.25
_NEEDED_UNTIL_COMMIT = "The transaction was rolled back, because it needs its locks and sessions until it commits."

_log = logging.getLogger("lockd_client.django")


class _Lock(Protocol):
    """The parts of the blocking client's lock object that a transaction uses."""

    _holding: ChangeableLockState
    _client: Any

    def convert(self, names: Iterable[str | Tree]) -> bool: ...

    def _release(self) -> None: ...


class Scope(NamedTuple):
    """The names that a lock covers, and its mode."""

    name: str
    tree: bool
    shared: bool

    def contains(self, other: Scope) -> bool:
        return other.name.startswith(self.name) if self.tree else (other.name, other.tree) == (self.name, False)

    def satisfies(self, other: Scope) -> bool:
        return self.contains(other) and (other.shared or not self.shared)

    def conflicts_with(self, other: Scope) -> bool:
        return (self.contains(other) or other.contains(self)) and not (self.shared and other.shared)


def scopes_of(items: Items) -> list[Scope]:
    """Returns the scopes of a hold's locks, without its semaphores."""
    locks = (item for item in items if not isinstance(item, Slots))
    return [Scope(pair_of(item)[0], isinstance(item, Tree), pair_of(item)[1]) for item in locks]


class Hold:
    """A held lock, and the number of transactions that use it. A thread has one transaction for each database."""

    def __init__(self, lock: _Lock) -> None:
        self.lock = lock
        self.client = lock._client
        self.cover(scopes_of(lock._holding.items))
        self.transactions = 0
        self.open_blocks = 0  # of atomic_lock()

    def cover(self, scopes: list[Scope]) -> None:
        self.scopes = scopes
        self.names = {scope.name for scope in scopes}
        self.has_tree = any(scope.tree for scope in scopes)

    @property
    def name(self) -> str:
        return self.scopes[0].name

    def conflicts_with(self, scopes: Iterable[Scope]) -> bool:
        return any(own.conflicts_with(scope) for scope in scopes for own in self.scopes)

    def check(self) -> None:
        """Raises LockLost if the client knows that the lock is lost."""
        state = self.lock._holding
        if not state.is_owned:
            raise state.lost_error(state.token, advice=_NEEDED_UNTIL_COMMIT)

    def confirm(self) -> None:
        """Asks the cluster whether the lock is still held, and raises LockLost if it is not."""
        self.check()
        state = self.lock._holding
        if not self.client.check_token(pair_of(state.items[0])[0], state.token):
            raise state.lost_error(state.token, advice=_NEEDED_UNTIL_COMMIT)

    def release(self) -> None:
        """Releases the lock. A failure is only logged, because an exception would suggest that nothing committed."""
        try:
            self.lock._release()
        except LockdError as error:
            _log.warning("Could not release the lock %r at the end of its transaction: %s", self.name, error)
        finally:
            self.stop_using_client()

    def stop_using_client(self) -> None:
        """Closes the client if its `close()` was waiting only for this hold."""
        if self.client._running_calls.end(self):
            self.client._close_transport()


def find_covering(held: Collection[Hold], wanted: Sequence[Scope], wait: float) -> Hold | None:
    """Returns the hold that covers a request, after upgrading it if necessary, or None if none is in its way."""
    for hold in held:
        if all(any(own.satisfies(scope) for own in hold.scopes) for scope in wanted):
            return hold
    for hold in held:
        if hold.conflicts_with(wanted):
            if len(wanted) > 1 or len(hold.lock._holding.items) > 1:
                raise DeadlockError._with_advice(
                    f"This transaction holds {hold.name!r} until it ends, and sets of locks cannot be merged. "
                    "Take all of its locks first, with one lock_all()."
                )
            both = (hold.scopes[0] if hold.scopes[0].contains(wanted[0]) else wanted[0])._replace(shared=False)
            if any(other.conflicts_with([both]) for other in held if other is not hold):
                raise DeadlockError._with_advice(
                    f"This transaction holds several locks under {both.name!r}, which cannot be merged. "
                    "Take the exclusive tree lock first."
                )
            _upgrade(hold, both, wait)
            return hold
    return None


def _upgrade(hold: Hold, scope: Scope, wait: float) -> None:
    """Converts a hold to an exclusive one of `scope`. It retries, because conversions cannot wait in the cluster."""
    end, pause = now() + wait, 0.0
    with ExitStack() as stack:
        while not hold.lock.convert([Tree(scope.name) if scope.tree else scope.name]):
            if now() >= end:
                raise LockTimeout(f"Could not make the transaction's lock {scope.name!r} exclusive: others hold it.")
            if not pause:
                _announce_upgrade(hold.client, scope, stack)
            pause = min(2 * pause or _FIRST_PAUSE_S, _LONGEST_PAUSE_S)
            defer_signals.wait(time.sleep, max(0.0, min(pause, end - now())))
        hold.cover([scope])


def _announce_upgrade(client: Any, scope: Scope, stack: ExitStack) -> None:
    """Holds a marker lock until `stack` closes, so that the second of two upgrading transactions fails at once."""
    import hashlib  # Most programs never get here, and start sooner without it.

    name = f"{django_prefix()}upgrade/{hashlib.sha256(f'{scope.tree} {scope.name}'.encode()).hexdigest()[:32]}"
    with suppress(PermissionDenied):  # Without the marker, the timeout ends a deadlock.
        try:
            marker = client.lock(name, wait=0, reason="upgrading the lock of a transaction").__enter__()
            stack.callback(_release_marker, marker)
        except LockTimeout:
            if any(not holder.tree for holder in client.get(name).holders):
                raise DeadlockError._with_advice(
                    f"Two transactions are waiting for each other to make {scope.name!r} exclusive. "
                    "Retry this transaction, or take the exclusive lock first."
                ) from None


def _release_marker(marker: _Lock) -> None:
    with suppress(LockdError):  # The marker protects no data, and the client keeps trying in the background.
        marker._release()
