"""Expires leases, waiters, lock delays and request records, doing a limited amount of work in each log entry.

An entry first continues with the leases that began to end in earlier entries. It then expires node leases, waits and
lock delays, and then other leases in order of their deadlines. An overdue lease stays fully valid until it is reached.

Every order must derive from values in the state, never from dict order: a replica that was restored from disk has its
tables in a different order than one that kept running.
"""

from itertools import islice

from msgspec.structs import replace

from lockd.machine.commands import Mode
from lockd.machine.constants import LEASES_PER_ENTRY, RECORDS_PER_ENTRY, WAITERS_PER_ENTRY
from lockd.machine.outcomes import Closed, SessionEnded, What, Withdrawn
from lockd.machine.state import State
from lockd.machine.tables import DelayKey, Lease, NodeKey, NodeLease
from lockd.machine.transaction import Turn


def end_due(turn: Turn) -> None:
    """Expires everything that is overdue. It runs once per entry, after the clock advances and before the commands."""
    state = turn.state
    for node in [state.nodes[key] for key in sorted(state.ending_nodes)]:
        end_node(turn, node)
    for lease in [state.leases[id] for id in sorted(state.ending_leases)]:
        end_lease(turn, lease)
    _end_due_nodes(turn)
    _end_due_waits(turn)
    _end_due_delays(turn)
    _end_due_leases(turn)
    _end_due_records(turn)
    turn.serve()


def more_is_due(state: State) -> bool:
    """Returns whether expiry is unfinished, so that another entry would expire more even without
    advancing the clock.
    """
    bound = state.next_bound_ms()
    return bound is not None and bound < state.scalars.clock_ms


def end_lease(turn: Turn, lease: Lease) -> None:
    """Continues to end a lease by removing its waiters and then its holds, as far as this entry's budget allows."""
    state, use = turn.state, turn.state.on_lease(lease.id)
    for key in list(use.waiters):
        if not turn.waiters_left:
            return
        turn.waiters_left -= 1
        turn.leave(state.waiters[key], SessionEnded(), "session ended")
    for token in list(islice(use.holds, turn.names_left + 1)):  # one extra shows whether any remain
        hold = state.holds[token]
        if turn.names_left < len(hold.wants):
            return
        turn.names_left -= len(hold.wants)
        turn.free(hold, What.RELEASED if lease.closed else What.EXPIRED)
    if lease.is_session:  # a hold's own lease was already dropped with the hold
        state.drop_lease(state.leases[lease.id])
    if lease.closer:
        turn.answer(lease.closer, Closed())


def end_node(turn: Turn, node: NodeLease) -> None:
    """Continues to end a node's lease by withdrawing the waiters without a session whose calls the node holds open."""
    state, key = turn.state, NodeKey(node.node, node.life)
    for parked in sorted(state.parked_by(key), key=lambda parked: state.waiters[parked].arrival):
        if not turn.waiters_left:
            return
        turn.waiters_left -= 1
        turn.leave(state.waiters[parked], Withdrawn(), "node gone")
    state.drop_node(key)


def _end_due_nodes(turn: Turn) -> None:
    state = turn.state
    while (key := state.node_ends.due(turn.now)) is not None:
        node = replace(state.nodes[key], ending=True)
        state.put_node(node)
        end_node(turn, node)


def _end_due_waits(turn: Turn) -> None:
    state = turn.state
    while turn.waiters_left and (due := state.wait_ends.due(turn.now)) is not None:
        turn.waiters_left -= 1
        waiter = state.waiters[due[1]]
        turn.time_out(waiter)


def _end_due_delays(turn: Turn) -> None:
    """Ends overdue lock delays. The limit for waiters suffices, because an entry expires no more held
    names than that.
    """
    state, left = turn.state, WAITERS_PER_ENTRY
    while left and (due := state.delay_ends.due(turn.now)) is not None:
        left -= 1
        turn.end_delay(state.delays[DelayKey(due[0], Mode[due[1]])])


def _end_due_leases(turn: Turn) -> None:
    state, left = turn.state, LEASES_PER_ENTRY
    while left and turn.names_left and turn.waiters_left and (id := state.lease_ends.due(turn.now)) is not None:
        lease = state.leases[id]
        if not lease.is_session and not _fits(turn, id):
            return
        left -= 1
        if lease.is_session:
            lease = replace(lease, ending=True)
            state.put_lease(lease)
        end_lease(turn, lease)


def _fits(turn: Turn, lease: int) -> bool:
    """Returns whether this entry's budget covers all the names of the lease's single hold."""
    token = next(iter(turn.state.on_lease(lease).holds))
    return len(turn.state.holds[token].wants) <= turn.names_left


def _end_due_records(turn: Turn) -> None:
    state, left = turn.state, RECORDS_PER_ENTRY
    while left and (key := state.record_ends.due(turn.now)) is not None:
        left -= 1
        state.drop_record(state.records[key])
    while left and (client := state.mark_ends.due(turn.now)) is not None:
        left -= 1
        state.drop_mark(client)
