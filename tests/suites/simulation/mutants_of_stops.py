"""Switches off single rules for holders that are told to stop, one at a time."""

import contextlib
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from lockd.machine import commands as c
from lockd.machine import dedup, locking, sessions, stopping
from lockd.machine.outcomes import EventKind, Granted, Kept, Outcome, Renewed
from lockd.machine.state import State
from lockd.machine.tables import Hold
from lockd.machine.transaction import Transaction, granted
from tests.suites.simulation.mutants_of_rules import Off, patch_handler


@contextlib.contextmanager
def the_holder_gets_half_its_time() -> Off:
    """A hold is broken before the time to stop is over."""
    tell = stopping.tell_to_stop

    def hasty(txn: Transaction, ask: c.Release, hold: Hold) -> Outcome:
        return tell(txn, replace(ask, stop_ms=ask.stop_ms // 2), hold)

    with patch.object(stopping, "tell_to_stop", hasty):
        yield


@contextlib.contextmanager
def a_stopping_hold_is_renewed() -> Off:
    """A holder that has missed its notice keeps extending its lease."""

    def lenient(txn: Transaction, ask: c.Renew) -> Outcome:
        hold = txn.state.holds.get(ask.token)
        if hold is None or not hold.stop:
            return locking.renew(txn, ask)
        lease = txn.state.leases[hold.lease]
        txn.state.put_lease(replace(lease, deadline_ms=max(lease.deadline_ms, txn.now + ask.ttl_ms)))
        return Renewed(ask.ttl_ms)

    with patch_handler(c.Renew, lenient):
        yield


@contextlib.contextmanager
def a_session_hides_taken_holds() -> Off:
    """The renewal of a session does not say which of its holds were taken away."""

    def silent(txn: Transaction, ask: c.KeepAlive) -> Outcome:
        outcome = sessions.keep_alive(txn, ask)
        return replace(outcome, taken=()) if isinstance(outcome, Kept) else outcome

    with patch_handler(c.KeepAlive, silent):
        yield


@contextlib.contextmanager
def a_repeated_grant_includes_the_time_to_stop() -> Off:
    """A repeated grant reports the lease as the stop has extended it."""

    def extended(state: State, hold: Hold) -> Granted:
        return granted(state, replace(hold, stop=None))

    with patch.object(dedup, "granted", extended):
        yield


@contextlib.contextmanager
def any_release_confirms() -> Off:
    """A release counts as a confirmation unless its request ID shows that another client sent it."""
    with patch.object(stopping, "is_from_holder", lambda key, hold: not stopping.is_from_another_client(key, hold)):
        yield


@contextlib.contextmanager
def closing_a_session_confirms() -> Off:
    """The holds of a closed session count as confirmed, whoever has closed it."""
    end = Transaction.end_hold

    def trusting(self: Transaction, hold: Hold, kind: EventKind, **how: Any) -> None:
        if hold.session and self.state.leases[hold.session].closed:
            how["is_confirmed"] = True
        end(self, hold, kind, **how)

    with patch.object(Transaction, "end_hold", trusting):
        yield


@contextlib.contextmanager
def another_client_undoes_one_entry() -> Off:
    """Another client's release only lowers the count of a stopping hold, so that an inner release confirms."""
    release = locking._release_once

    def counting(txn: Transaction, hold: Hold, key: c.Key, **how: Any) -> int:
        return release(txn, hold, hold.key if hold.count > 1 else key, **how)

    with patch.object(locking, "_release_once", counting):
        yield


STOPS = {
    "stop-ends-early": (the_holder_gets_half_its_time, 3),
    "stopping-hold-renewed": (a_stopping_hold_is_renewed, 3),
    "session-hides-taken": (a_session_hides_taken_holds, 3),
    "grant-includes-stop-time": (a_repeated_grant_includes_the_time_to_stop, 3),
    "any-release-confirms": (any_release_confirms, 3),
    "closed-session-confirms": (closing_a_session_confirms, 3),
    "inner-release-confirms": (another_client_undoes_one_entry, 3),
}
"""These mutants are merged into MUTANTS in mutants.py."""
