"""Expires leases, waiters, lock delays and records, doing a limited amount of work in each log entry.

An entry first breaks the holds whose time to stop is over. If earlier entries have left lapsed leases, it ends those
that block waiters (overdue.py). It continues with the leases and changes of size that are unfinished, and then expires
node leases, waits, lock delays, and other leases in order of their deadlines. Repeated deadlock searches and the
backlog of grants come last.

Before version 9, an overdue lease stays fully valid until it is reached.

Every order must derive from values in the state, never from dict order: a replica that was restored from disk has its
tables in a different order than one that kept running.
"""

from itertools import islice

from msgspec.structs import replace

from lockd.machine.commands import Mode
from lockd.machine.constants import (
    CLEARED_PER_ENTRY,
    LEASES_PER_ENTRY,
    RECORDS_PER_ENTRY,
    RUNS_PER_ENTRY,
    WAITERS_PER_ENTRY,
)
from lockd.machine.outcomes import Closed, EventKind, SessionEnded, Withdrawn
from lockd.machine.overdue import sweep
from lockd.machine.semaphores import continue_resizing
from lockd.machine.tables import DelayKey, Lease, NodeKey, NodeLease
from lockd.machine.transaction import Transaction
from lockd.machine.versions import LAPSES
from lockd.machine.wait_graph import repeat_searches


def expire_due(txn: Transaction, previous_ms: int) -> None:
    """Expires what is overdue. It runs once per entry, before the commands. `previous_ms` is the previous clock."""
    state = txn.state
    is_behind = txn.is_behind()
    if state.scalars.version < LAPSES:
        _expire_in_order(txn, is_behind=is_behind)
        return
    names = txn.names_left
    _expire_stops(txn)
    txn.names_left = min(names, CLEARED_PER_ENTRY)
    if state.ending_leases or state.lease_deadlines.due(previous_ms) is not None:
        is_behind = True
        sweep(txn)
    _expire_in_order(txn, is_behind=is_behind)
    txn.names_left = names  # the commands have a budget of their own


def _expire_in_order(txn: Transaction, *, is_behind: bool) -> None:
    state = txn.state
    for node in [state.nodes[key] for key in sorted(state.ending_nodes)]:
        end_node(txn, node)
    for lease in txn.ending_leases(LEASES_PER_ENTRY):
        end_lease(txn, lease)
    continue_resizing(txn)
    _expire_nodes(txn)
    _expire_waits(txn, is_behind=is_behind)
    _expire_delays(txn)
    _expire_leases(txn)
    _expire_records(txn)
    _expire_runs(txn)
    repeat_searches(txn)
    txn.grant_waiters()


def end_lease(txn: Transaction, lease: Lease) -> None:
    """Continues to end a lease by removing its waiters and then its holds, as far as this entry's budget allows."""
    state, dependents = txn.state, txn.state.on_lease(lease.id)
    for key in list(islice(dependents.waiters, txn.waiters_left + 1)):
        if not txn.waiters_left:
            return
        txn.waiters_left -= 1
        txn.end_wait(state.waiters[key], SessionEnded(), "session ended")
    for token in list(islice(dependents.holds, txn.names_left + 1)):  # one extra shows whether any remain
        hold = state.holds[token]
        if txn.names_left < len(hold.wants):
            return
        txn.names_left -= len(hold.wants)
        txn.end_with_lease(hold)
    if lease.is_session:  # a hold's own lease was already dropped with the hold
        state.drop_lease(state.leases[lease.id])
    if lease.closer:
        txn.answer(lease.closer, Closed())


def end_node(txn: Transaction, node: NodeLease) -> None:
    """Continues to end a node's lease by withdrawing the waiters that end with the calls that it holds open."""
    state, key = txn.state, NodeKey(node.node, node.life)
    for waiter in state.parked_by(key, txn.waiters_left + 1):
        if not txn.waiters_left:
            return
        txn.waiters_left -= 1
        txn.end_wait(waiter, Withdrawn(), "node gone")
    state.drop_node(key)


def _expire_nodes(txn: Transaction) -> None:
    state = txn.state
    while (key := state.node_deadlines.due(txn.now)) is not None:
        node = replace(state.nodes[key], ending=True)
        state.put_node(node)
        end_node(txn, node)


def _expire_waits(txn: Transaction, *, is_behind: bool) -> None:
    state = txn.state
    while txn.waiters_left and (due := state.wait_deadlines.due(txn.now)) is not None:
        txn.waiters_left -= 1
        waiter = state.waiters[due[1]]
        if not (is_behind and txn.serve_if_unblocked(waiter)):  # unfinished work must not cause a timeout
            txn.time_out(waiter)


def _expire_delays(txn: Transaction) -> None:
    """Ends overdue lock delays. The limit for waiters suffices, because an entry expires no more held
    names than that.
    """
    state, left = txn.state, WAITERS_PER_ENTRY
    while left and (due := state.delay_deadlines.due(txn.now)) is not None:
        left -= 1
        txn.end_delay(state.delays[DelayKey(due[0], Mode[due[1]], due[2])])


def _expire_stops(txn: Transaction) -> None:
    """Breaks the holds whose holders were told to stop, and have not confirmed that in time."""
    state = txn.state
    while (token := state.stop_deadlines.due(txn.now)) is not None and len(state.holds[token].wants) <= txn.names_left:
        txn.names_left -= len(state.holds[token].wants)
        txn.end_hold(state.holds[token], EventKind.BROKEN, is_taken=True)


def _expire_leases(txn: Transaction) -> None:
    state, left = txn.state, LEASES_PER_ENTRY
    while left and txn.names_left and txn.waiters_left and (id := state.lease_deadlines.due(txn.now)) is not None:
        lease = state.leases[id]
        if not lease.is_session and not _fits(txn, id):
            return
        left -= 1
        if lease.is_session:
            lease = replace(lease, ending=True)
            state.put_lease(lease)
        end_lease(txn, lease)


def _fits(txn: Transaction, lease: int) -> bool:
    """Returns whether this entry's budget covers all the names of the lease's single hold."""
    token = next(iter(txn.state.on_lease(lease).holds))
    return len(txn.state.holds[token].wants) <= txn.names_left


def _expire_records(txn: Transaction) -> None:
    state, left = txn.state, RECORDS_PER_ENTRY
    while left and (key := state.record_deadlines.due(txn.now)) is not None:
        left -= 1
        state.drop_record(state.records[key])
    while left and (client := state.mark_deadlines.due(txn.now)) is not None:
        left -= 1
        state.drop_mark(client)


def _expire_runs(txn: Transaction) -> None:
    state, left = txn.state, RUNS_PER_ENTRY
    while left and (key := state.run_index.deadlines.due(txn.now)) is not None:
        left -= 1
        state.drop_run(key)
    while left and (name := state.job_index.deadlines.due(txn.now)) is not None:
        left -= 1
        state.drop_job(name)
