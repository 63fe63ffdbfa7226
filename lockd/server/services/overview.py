"""Implements ListAwaited and ListSessions, which give operators an overview of contended locks and open sessions.

Both read this node's applied state without going through the log. A table may have 100,000 rows, so it is scanned in
chunks, and other calls run in between.
"""

import asyncio
from collections.abc import AsyncIterator, Iterable
from heapq import nsmallest
from itertools import islice
from typing import TypeVar

from lockd.access import validation
from lockd.access.admission import Admission
from lockd.access.caller import Caller
from lockd.machine.state import State
from lockd.machine.tables import Lease, Waiter
from lockd.machine.transaction import holders
from lockd.owners import owner_matches
from lockd.server.services import paging, translate
from lockd_client.proto import lockd_pb2 as pb

ROWS_PER_CHUNK = 5_000

Row = TypeVar("Row")


class Overview:
    def __init__(self, admission: Admission) -> None:
        self._admission = admission

    async def ListAwaited(self, message: pb.ListAwaitedRequest, caller: Caller) -> pb.ListAwaitedResponse:  # noqa: N802 - gRPC's name
        """Returns a page of the locks that have waiters, longest wait first.

        If the request has a fencing token, it returns the locks for which that hold's agent is waiting.
        """
        admission, limit = self._admission, paging.page_size(message.limit)
        policy, state = admission.policy, admission.replica.state
        validation.check_text("prefix", message.prefix, admission.limits.name_bytes, "name_bytes")
        if message.token and not message.prefix:
            policy.check_valid(caller.credential)
        else:
            policy.check_read(caller.credential, message.prefix)
        may_see = policy.name_filter(caller.credential)
        waiters = _waits_of_holder(state, message.token) if message.token else state.waiters.values()
        found: list[pb.AwaitedLock] = []
        last = next_ = 0
        async for waiter in _in_chunks(waiters):
            if waiter.arrival <= message.after:
                continue
            if len(found) >= limit:
                next_ = last
                break
            for name, _ in waiter.wants:
                is_first = message.token or next(iter(state.lock(name).queue), None) == waiter.key
                if is_first and name.startswith(message.prefix) and may_see(name):
                    found.append(_awaited(state, name, waiter))
                    last = waiter.arrival  # the cursor must not reveal a hidden waiter
        return pb.ListAwaitedResponse(locks=found, next=next_, clock_ms=admission.clock_ms, staleness=self._staleness())

    async def ListSessions(self, message: pb.ListSessionsRequest, caller: Caller) -> pb.ListSessionsResponse:  # noqa: N802 - gRPC's name
        """Returns a page of sessions in ID order. A caller that is restricted to prefixes sees only its own."""
        admission, limit = self._admission, paging.page_size(message.limit)
        policy, state = admission.policy, admission.replica.state
        policy.check_valid(caller.credential)
        is_restricted = policy.is_restricted(caller.credential)
        found = [
            lease
            async for lease in _in_chunks(state.leases.values())
            if lease.is_session
            and lease.id > message.after
            and message.owner in ("", lease.owner)
            and owner_matches(lease.owner, message.owner_part)
            and (not is_restricted or lease.caller == caller.identity)
        ]
        page = nsmallest(limit, found, key=lambda lease: lease.id)
        return pb.ListSessionsResponse(
            sessions=[_session(state, lease) for lease in page],
            next=page[-1].id if len(found) > limit else 0,
            clock_ms=admission.clock_ms,
            staleness=self._staleness(),
        )

    def _staleness(self) -> pb.Staleness:
        replica = self._admission.replica
        return pb.Staleness(applied_index=replica.journal.applied, news_age_ms=replica.news_age_ms)


async def _in_chunks(rows: Iterable[Row]) -> AsyncIterator[Row]:
    """Iterates over a copy of the rows, yielding to the event loop between chunks. Rows deleted
    meanwhile still appear.
    """
    left = iter(list(rows))
    while chunk := list(islice(left, ROWS_PER_CHUNK)):
        for row in chunk:
            yield row
        if len(chunk) == ROWS_PER_CHUNK:
            await asyncio.sleep(0)


def _waits_of_holder(state: State, token: int) -> list[Waiter]:
    """Returns the waiters of the agent that has the hold with this fencing token, in arrival order."""
    hold = state.holds.get(token)
    if hold is None or hold.agent_id is None:
        return []
    return sorted(
        (state.waiters[key] for key in state.of_agent(hold.agent_id).waiters), key=lambda waiter: waiter.arrival
    )


def _awaited(state: State, name: str, first: Waiter) -> pb.AwaitedLock:
    lock = state.lock(name)
    shown = translate.holders(holders(state, name, 1))
    return pb.AwaitedLock(
        name=name,
        waiters_count=len(lock.queue),
        since_ms=first.since_ms,
        holders_count=len(lock.holders),
        holder=shown[0] if shown else None,
    )


def _session(state: State, lease: Lease) -> pb.SessionEntry:
    dependents = state.on_lease(lease.id)
    return pb.SessionEntry(
        session_id=lease.id,
        owner=lease.owner,
        identity=lease.caller,
        ttl_ms=lease.ttl_ms,
        lease_remaining_ms=state.remaining_ms(lease.id),
        holds=len(dependents.holds),
        waiters=len(dependents.waiters),
    )
