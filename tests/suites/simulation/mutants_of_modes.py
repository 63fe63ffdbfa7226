"""Switches off single rules of semaphores, tree locks and replacements, one at a time."""

import contextlib
from unittest.mock import patch

from msgspec.structs import replace

from lockd.machine import blocking, locking, wait_graph
from lockd.machine import commands as c
from lockd.machine.index.locks import NO_LOCK, Locks
from lockd.machine.outcomes import Outcome
from lockd.machine.tables import Hold
from lockd.machine.transaction import Transaction
from lockd.machine.wants import TREE_MODES
from tests.suites.simulation.mutants_of_rules import Off, patch_handler


@contextlib.contextmanager
def waiters_reserve_no_slots() -> Off:
    """Whoever fits is granted, so that small requests can starve a large one."""

    def any_free_slot(locks: Locks, slots: c.Slots, _horizon: int) -> int:
        return available(locks, slots, 0)

    available = blocking._available
    with patch.object(blocking, "_available", any_free_slot):
        yield


@contextlib.contextmanager
def names_ignore_waiting_trees() -> Off:
    """A request for a name does not queue behind a waiting tree, so that a freeze may never begin."""
    is_blocked = blocking.is_blocked

    def own_queue_only(self: Locks, want: c.Want) -> int:
        if want.mode in TREE_MODES:
            return first_conflict(self, want)
        return self.names.by_name.get(want.name, NO_LOCK).first_conflict(want.mode)

    def barging(*args: object, **kwargs: object) -> bool:
        with patch.object(Locks, "first_conflict", own_queue_only):
            return is_blocked(*args, **kwargs)  # type: ignore[arg-type]  # passes its arguments on

    first_conflict = Locks.first_conflict
    with patch.object(blocking, "is_blocked", barging):
        yield


@contextlib.contextmanager
def a_replacement_takes_two_steps() -> Off:
    """The queues are served between the end of the old hold and the grant of the new one."""
    end_hold = Transaction.end_hold

    def serving(self: Transaction, hold: Hold, *args: object, **kwargs: object) -> None:
        end_hold(self, hold, *args, **kwargs)  # type: ignore[arg-type]  # passes its arguments on
        if kwargs.get("successor"):
            self.grant_waiters()

    with patch.object(Transaction, "end_hold", serving):
        yield


@contextlib.contextmanager
def a_cancel_undoes_a_replacement() -> Off:
    """Cancel releases the hold that a Convert or TakeOver was granted, as it does for an Acquire."""

    def undoing(txn: Transaction, ask: c.Cancel) -> Outcome:
        record = txn.state.records.get(ask.key)
        if record and record.outcome == "Granted":
            txn.state.put_record(replace(record, count=0))
        return locking.cancel(txn, ask)

    with patch_handler(c.Cancel, undoing):
        yield


@contextlib.contextmanager
def holders_pass_nobody() -> Off:
    """A holder never passes a waiter, so that a waiting freeze turns its next lock into a deadlock."""
    with (
        patch.object(wait_graph, "_first_tree_to_pass", lambda *_: 0),
        patch.object(wait_graph.WaitGraph, "let_pass", lambda *_, **__: None),
    ):
        yield


MODES = {
    "slots-not-reserved": (waiters_reserve_no_slots, 3),
    "waiting-tree-ignored": (names_ignore_waiting_trees, 3),
    "replacement-in-two-steps": (a_replacement_takes_two_steps, 3),
    "cancel-undoes-replacement": (a_cancel_undoes_a_replacement, 3),
    "holders-never-pass": (holders_pass_nobody, 3),
}
"""These mutants are merged into MUTANTS in mutants.py."""
