"""Keeps a lock that is released inside a Django transaction until that ends, so that its next holder reads new data.

The hold moves to a lock object of the transaction's, and the caller's object is free again. If the caller then asks
for the same lock, the hold moves to the object that asks.
"""

from contextlib import suppress
from typing import Any

from lockd_client._django.connections import connections_in_transaction
from lockd_client._django.holds import Hold, find_covering, scopes_of
from lockd_client._django.transactions import TransactionLocks
from lockd_client._django.waits import DEFAULT_WAIT_S
from lockd_client._holds.hold_changes import ChangeableLockState
from lockd_client._holds.lock_base import Usage
from lockd_client._holds.lock_items import Items
from lockd_client.clock import now
from lockd_client.errors import ClientClosed, DeadlockError, InvalidArgument, LockTimeout


def keep(client: Any, holding: ChangeableLockState) -> bool:
    """Passes a hold to the caller's open transactions. Returns False if the caller must release it as usual.

    Semaphores guard no rows, so they are not kept. A run is refused when it starts inside a transaction.
    """
    connections = connections_in_transaction()
    is_last = holding.count == 1 and holding.is_owned and holding.replacement is None
    if not (connections and is_last and scopes_of(holding.items)) or holding.run:
        return False
    if holding.driver.defer_if_finalizing(lambda: None):  # The interrupted transaction is not the holder's.
        return False
    lock = client._lock_class(client._transport, client, holding.spec, Usage())
    if not lock._holding.adopt(holding):
        return False
    hold = Hold(lock)
    with suppress(ClientClosed):  # This postpones `close()`, as at the end of `with LockdClient()` in a view.
        client._running_calls.begin(hold)
    for connection in connections:
        TransactionLocks.of(connection).add(hold)
    return True


def take_back(client: Any, holding: ChangeableLockState, wait: float, end: float) -> bool:
    """Gives `holding` a kept hold that covers its locks. Returns False if the caller must ask the cluster instead.

    The caller's `wait` runs out at the time `end`. Raises DeadlockError if the request could only wait for the caller's
    own transaction.
    """
    wanted = holding.spec
    scopes = scopes_of(wanted.items)
    kept = [hold for hold in TransactionLocks.holds_near(client, scopes) if not hold.open_blocks]
    try:
        hold = find_covering(kept, scopes, end - now())
    except LockTimeout:
        return False  # The cluster refuses too, and says who holds the lock.
    if hold is None:
        return False
    state = hold.lock._holding
    if state.spec.at_least and wait is not DEFAULT_WAIT_S:  # The minimum time keeps out the holder itself too.
        return False
    if state.driver is not holding.driver:
        raise _held_until_commit(hold, "through another client: use one client, such as lockd_client.django's")
    if not state.is_owned:
        raise state.lost_error(state.token)
    if not _is_suitable(state, holding):
        raise _held_until_commit(hold, "with other options: take it once, or begin the transaction inside the lock")
    if wanted.ttl and holding._session is None:
        client._transport.run(state.extend(wanted.ttl))
    if not holding.adopt(state):
        raise state.lost_error(state.token)
    TransactionLocks.forget(hold)
    return True


def check_conversion(held: Items, wanted: Items) -> None:
    """Raises InvalidArgument if a conversion would give up a lock before the caller's transaction has ended."""
    for old in scopes_of(held) if connections_in_transaction() else ():
        if not any(new.contains(old) for new in scopes_of(wanted)):
            raise InvalidArgument(f"convert() must keep {old.name!r} until this transaction ends: add it to the names")


def _is_suitable(kept: ChangeableLockState, holding: ChangeableLockState) -> bool:
    """Returns whether a kept hold has the options that the cluster fixes when it grants one."""
    has, wanted = kept.spec, holding.spec
    if wanted.run or wanted.at_least or has.at_least or (wanted.has_slots and wanted.items != has.items):
        return False
    is_in_session = bool(kept.lease and kept.lease.session_id)
    return (
        is_in_session == (holding._session is not None)
        and (has.reentrant, has.ttl > 0) == (wanted.reentrant, wanted.ttl > 0)
        and has.message().lock_delay_ms >= wanted.message().lock_delay_ms
    )


def _held_until_commit(hold: Hold, how: str) -> DeadlockError:
    return DeadlockError._with_advice(
        f"This transaction holds {hold.name!r} until it ends, and cannot take it again {how}."
    )
