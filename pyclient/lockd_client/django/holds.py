"""Acquires locks for transactions, reusing or converting what they hold so that they never wait for themselves."""

import hashlib
import time
from collections.abc import Set
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from datetime import timedelta
from typing import NamedTuple

from lockd_client import (
    DeadlockError,
    Lock,
    LockdClient,
    LockdError,
    LockTimeout,
    PermissionDenied,
    Tree,
    now,
)
from lockd_client._api.options import LockOptions
from lockd_client._arguments import time_limit
from lockd_client.django.clients import get_client, prefix

UPGRADE_WAIT_S = 30.0
"""An upgrade waits this long by default. It needs a limit, because the cluster's deadlock detection does not see it."""
_FIRST_PAUSE_S = 0.01
_LONGEST_PAUSE_S = 0.25


class Scope(NamedTuple):
    """The names that a lock covers, and its mode."""

    name: str
    tree: bool
    shared: bool

    def contains(self, other: "Scope") -> bool:
        return other.name.startswith(self.name) if self.tree else (other.name, other.tree) == (self.name, False)

    def satisfies(self, other: "Scope") -> bool:
        return self.contains(other) and (other.shared or not self.shared)

    def conflicts_with(self, other: "Scope") -> bool:
        return (self.contains(other) or other.contains(self)) and not (self.shared and other.shared)


@dataclass(eq=False)
class Hold:
    """A held lock, and the number of transactions that use it. A thread has one transaction for each database."""

    client: LockdClient
    lock: Lock
    scope: Scope
    transactions: int = 0

    def confirm(self) -> None:
        """Asks the cluster whether the lock is still held, and raises LockLost if it is not."""
        self.lock.check()
        name = self.lock.names[0][0]
        if not self.client.check_token(name, self.lock.token):
            self.lock.check()  # A node may have said meanwhile who broke the lock.
            raise self.lock._holding.lost_error(self.lock.token)


def acquire(name: str, ttl: float | timedelta, options: LockOptions, held: Set[Hold]) -> Hold:
    """Returns a hold that covers the request, which is one of `held` if possible."""
    client = get_client()
    lock = client.lock(name, ttl, **options)  # This validates the arguments, even if the object is not needed.
    wanted = Scope(name, options.get("tree", False), options.get("shared", False))
    for hold in held:
        if hold.scope.satisfies(wanted):
            return hold
    for hold in held:
        if hold.scope.conflicts_with(wanted):
            both = (hold.scope if hold.scope.contains(wanted) else wanted)._replace(shared=False)
            if any(other.scope.conflicts_with(both) for other in held if other is not hold):
                raise DeadlockError(
                    f"This transaction holds several locks under {both.name!r}, which cannot be merged. "
                    "Take the exclusive tree lock first."
                )
            wait = options.get("wait")
            _upgrade(hold, both, UPGRADE_WAIT_S if wait is None else time_limit(wait, "wait"))
            return hold
    return Hold(client, lock.__enter__(), wanted)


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
            time.sleep(max(0.0, min(pause, end - now())))
        hold.scope = scope


def _announce_upgrade(client: LockdClient, scope: Scope, stack: ExitStack) -> None:
    """Holds a marker lock until `stack` closes, so that the second of two upgrading transactions fails at once."""
    name = f"{prefix()}upgrade/{hashlib.sha256(f'{scope.tree} {scope.name}'.encode()).hexdigest()[:32]}"
    with suppress(PermissionDenied):  # Without the marker, the timeout ends a deadlock.
        try:
            marker = client.lock(name, wait=0, reason="upgrading the lock of a transaction").__enter__()
            stack.callback(_release_marker, marker)
        except LockTimeout:
            if any(not holder.tree for holder in client.get(name).holders):
                raise DeadlockError(
                    f"Two transactions are waiting for each other to make {scope.name!r} exclusive. "
                    "Retry this transaction, or take the exclusive lock first."
                ) from None


def _release_marker(marker: Lock) -> None:
    with suppress(LockdError):  # The marker protects no data, and the client keeps trying in the background.
        marker._release()
