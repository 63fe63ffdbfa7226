"""Applies the commands for client sessions, and for the leases that nodes need to keep calls waiting."""

from msgspec.structs import replace

from lockd.machine.commands import CloseSession, KeepAlive, OpenNode, OpenSession, QuotaResource
from lockd.machine.constants import NODE_LEASE_MS
from lockd.machine.dedup import look_up, record_outcome, replay_final
from lockd.machine.expiry import end_lease, end_node
from lockd.machine.outcomes import Closed, Kept, Opened, Outcome, Passed, Refusal, SessionEnded, Superseded
from lockd.machine.quotas import check_quotas
from lockd.machine.tables import Lease, NodeKey, NodeLease
from lockd.machine.transaction import Transaction
from lockd.machine.versions import FOREIGN_SESSIONS


def open_session(txn: Transaction, command: OpenSession) -> Outcome:
    previous = look_up(txn, command.request)
    if previous is not None:
        return replay_final(txn, previous)
    state, id = txn.state, txn.last_lease + 1
    if state.quotas and (refusal := check_quotas(txn, command.request, QuotaResource.SESSIONS)):
        return refusal
    txn.last_lease = id
    caller = command.request.key.caller
    lease = Lease(
        id=id,
        deadline_ms=txn.now + command.ttl_ms,
        ttl_ms=command.ttl_ms,
        is_session=True,
        caller=caller,
        owner=command.owner,
    )
    state.put_lease(lease)
    return record_outcome(txn, command.request, Opened(id, command.ttl_ms, command.ttl_ms))


def keep_alive(txn: Transaction, command: KeepAlive) -> Outcome:
    state = txn.state
    lease = state.session(command.session, command.caller)
    if lease is None:
        return SessionEnded()
    deadline_ms = txn.now + lease.ttl_ms
    if deadline_ms > lease.deadline_ms:
        state.put_lease(replace(lease, deadline_ms=deadline_ms))
    return Kept(state.remaining_ms(lease.id), lease.taken)


def close_session(txn: Transaction, command: CloseSession) -> Outcome | None:
    """Starts to end a session. The call is answered once all its waiters and holds are gone, perhaps entries later."""
    lease = txn.state.leases.get(command.session)
    if lease is None or not lease.is_session:
        return Closed()
    if lease.caller != command.caller:
        return Refusal.FOREIGN_SESSION if txn.state.scalars.version >= FOREIGN_SESSIONS else Closed()
    if lease.closer is not None and lease.closer != command.call:
        txn.answer(lease.closer, Superseded())
    is_closed = lease.closed or not txn.state.has_lapsed(lease.id)
    closing = replace(lease, ending=True, closed=is_closed, closer=command.call)
    txn.state.put_lease(closing)
    end_lease(txn, closing)
    return None


def open_node(txn: Transaction, command: OpenNode) -> Outcome:
    """Opens or renews a node's lease.

    This also ends the leases of earlier incarnations of the node, and so withdraws their waiters that have no session.
    """
    state = txn.state
    mine = NodeKey(command.call.node, command.call.life)
    for key in [key for key in sorted(state.nodes) if key.node == mine.node and key != mine]:
        node = replace(state.nodes[key], ending=True)
        state.put_node(node)
        end_node(txn, node)
    present = state.nodes.get(mine)
    if present is not None and present.ending:
        return Refusal.STALE_NODE  # the next entries finish ending the old lease
    state.put_node(NodeLease(mine.node, mine.life, txn.now + NODE_LEASE_MS))
    return Passed()
