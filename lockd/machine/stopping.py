"""Tells the holder of a lock to stop before the lock is taken away, so that its work never overlaps the next holder's.

A Release with `stop_ms` marks a hold that is in use instead of ending it. The hold can no longer be renewed, converted
or taken over, but it still blocks others. It ends when its holder releases it, which confirms that the work has
stopped, or else at a deadline. The record of the Release lasts until then, so that a retry learns which it was.

Only the request IDs can show that a release comes from the holder, because many processes share one identity. So a
holder whose IDs name no client cannot confirm. Nor does closing a session confirm anything: an operator can close it,
and another thread of the client can do so while the work goes on.
"""

from msgspec.structs import replace

from lockd.machine.commands import CLIENT, CLIENT_ID, Key, Release
from lockd.machine.constants import STOP_WAIT_MS
from lockd.machine.outcomes import Outcome, Stopping
from lockd.machine.tables import Hold, Record, Stop
from lockd.machine.transaction import Transaction
from lockd.machine.versions import STOPS


def can_be_told(txn: Transaction, hold: Hold) -> bool:
    """Returns whether a client works under the hold, and would learn of a stop from a renewal or on its stream."""
    if txn.state.scalars.version < STOPS or txn.is_idle(hold):
        return False
    return hold.in_use and bool(hold.lease or hold.key.client)


def is_from_holder(key: Key, hold: Hold) -> bool:
    """Returns whether a request ID certainly belongs to the client that has the hold."""
    return key == hold.key or key.client == hold.key.client != b""


def is_from_another_client(key: Key, hold: Hold) -> bool:
    """Returns whether a hold is in use by a known client, and a request ID does not belong to that client."""
    return hold.in_use and hold.key.id[:1] == CLIENT_ID and hold.key.id[: CLIENT.stop] != key.id[: CLIENT.stop]


def tell_to_stop(txn: Transaction, command: Release, hold: Hold) -> Outcome:
    """Marks a hold as stopping. If it already is, the earlier of the two deadlines applies."""
    state, request, before = txn.state, command.request, hold.stop
    lease = state.leases.get(hold.lease)
    stop = before or Stop(
        reason=command.reason,
        by=command.owner,
        by_identity=request.key.caller,
        by_credential=command.credential,
        since_ms=txn.now,
        lease_until_ms=lease.deadline_ms if lease else 0,
    )
    if command.stop_ms > 0:
        until_ms = txn.now + command.stop_ms
    else:
        until_ms = stop.lease_until_ms and max(stop.lease_until_ms, txn.now + STOP_WAIT_MS)
    if before is None or (until_ms and not 0 < before.until_ms <= until_ms):
        hold = replace(hold, stop=replace(stop, until_ms=until_ms))
        state.put_hold(hold)
        if lease and not hold.session and lease.deadline_ms < until_ms and not state.has_lapsed(lease.id):
            state.put_lease(replace(lease, deadline_ms=until_ms))  # a short TTL must not cut the wait short
        txn.notify_holder(hold, has_ended=False)
    state.put_record(Record(request.key, request.asked, Stopping.__name__, hold.token))
    return Stopping(hold.token, is_new=True)
