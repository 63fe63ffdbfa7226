"""Implements ListAwaited and ListSessions, which give operators an overview of contended locks and open sessions.

Both read this node's applied state without going through the log. A table may have 100,000 rows, so it is scanned in
chunks, and other calls run in between.
"""

import asyncio
from bisect import bisect_right
from collections.abc import AsyncIterator, Iterable, Iterator
from itertools import islice

from lockd.access import validation
from lockd.access.admission import Admission
from lockd.machine.commands import Want
from lockd.machine.constants import HOLDERS_REPORTED_MAX
from lockd.machine.index.locks import Lock
from lockd.machine.outcomes import Holder
from lockd.machine.queries import awaited_locks, describe_waiter, holders
from lockd.machine.state import State
from lockd.machine.tables import Lease, Waiter
from lockd.machine.transaction import holder
from lockd.machine.wants import TREE_MODES
from lockd.owners import owner_matches
from lockd.server.services import paging, translate
from lockd.server.services.stall import staleness_of
from lockd.serving.caller import Caller
from lockd_client.proto import lockd_pb2 as pb

ROWS_PER_CHUNK = 5_000


class Overview:
    def __init__(self, admission: Admission) -> None:
        self._admission = admission

    async def ListAwaited(self, message: pb.ListAwaitedRequest, caller: Caller) -> pb.ListAwaitedResponse:  # noqa: N802 - gRPC's name
        """Returns a page of the locks that have waiters, longest wait first, after the trees above the prefix.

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
        waiters = _waits_of_holder(state, message.token) if message.token else await _first_waiters(state)
        hides_nothing = not policy.is_restricted(caller.credential) or (
            bool(message.token)
            and policy.may_see_hold(caller.credential, message.token)
            and all(may_see(want.name) for waiter in waiters for want in waiter.wants)
        )
        found = [] if message.token or message.after else _awaited_above(state, message.prefix)
        last = next_ = 0
        async for waiter in _in_chunks(waiters):
            if waiter.arrival <= message.after:
                continue
            if last and len(found) >= limit:
                next_ = last
                break
            for want in waiter.wants:
                is_first = message.token or next(iter(_lock_of(state, want).queue), None) == waiter.key
                if is_first and want.name.startswith(message.prefix) and may_see(want.name):
                    found.append(_awaited(state, want, waiter))
                    last = waiter.arrival  # the cursor must not reveal a hidden waiter
                    if message.token and waiter.key in state.waiters:
                        found[-1].waiter.CopyFrom(translate.waiter(describe_waiter(state, waiter, want)))
                        await asyncio.sleep(0)  # Finding its position takes a pass over the queue.
        return pb.ListAwaitedResponse(
            locks=found,
            next=next_,
            hides_nothing=hides_nothing,
            clock_ms=admission.clock_ms,
            staleness=staleness_of(admission.replica),
        )

    async def ListSessions(self, message: pb.ListSessionsRequest, caller: Caller) -> pb.ListSessionsResponse:  # noqa: N802 - gRPC's name
        """Returns a page of sessions in ID order. A caller that is restricted to prefixes sees only its own."""
        admission, limit = self._admission, paging.page_size(message.limit)
        policy, state = admission.policy, admission.replica.state
        policy.check_valid(caller.credential)
        validation.check_text("owner_part", message.owner_part, admission.limits.owner_bytes, "owner_bytes")
        is_restricted = policy.is_restricted(caller.credential)
        ids, found = sorted(state.leases), list[pb.SessionEntry]()
        async for id in _in_chunks(ids[bisect_right(ids, message.after) :]):
            lease = state.leases.get(id)
            if (
                lease
                and lease.is_session
                and not state.has_lapsed(id)
                and message.owner in ("", lease.owner)
                and owner_matches(lease.owner, message.owner_part)
                and (not is_restricted or lease.caller == caller.identity)
            ):
                found.append(_session(state, lease))
                if len(found) > limit:
                    break
        return pb.ListSessionsResponse(
            sessions=found[:limit],
            next=found[limit - 1].session_id if len(found) > limit else 0,
            clock_ms=admission.clock_ms,
            staleness=staleness_of(admission.replica),
        )


async def _in_chunks[Row](rows: Iterable[Row]) -> AsyncIterator[Row]:
    """Iterates over a copy of the rows, yielding to the event loop between chunks. Rows deleted
    meanwhile still appear.
    """
    left = iter(list(rows))
    while chunk := list(islice(left, ROWS_PER_CHUNK)):
        for row in chunk:
            yield row
        if len(chunk) == ROWS_PER_CHUNK:
            await asyncio.sleep(0)


async def _first_waiters(state: State) -> list[Waiter]:
    """Returns the waiters that are first in some queue, in arrival order."""
    firsts: dict[int, Waiter] = {}
    async for lock in _in_chunks(awaited_locks(state)):
        for key, arrival in islice(lock.queue.items(), 1):
            firsts[arrival] = state.waiters[key]
    return [firsts[arrival] for arrival in sorted(firsts)]


def _waits_of_holder(state: State, token: int) -> list[Waiter]:
    """Returns the waiters of the agent that has the hold with this fencing token, in arrival order."""
    hold = state.holds.get(token)
    if hold is None or hold.agent_id is None:
        return []
    return sorted(
        (state.waiters[key] for key in state.of_agent(hold.agent_id).waiters), key=lambda waiter: waiter.arrival
    )


def _lock_of(state: State, want: Want) -> Lock:
    return state.tree(want.name) if want.mode in TREE_MODES else state.lock(want.name)


def _awaited_above(state: State, prefix: str) -> list[pb.AwaitedLock]:
    """Describes the tree locks with waiters that contain all names with this prefix."""
    firsts = [(tree, next(iter(tree.queue))) for tree in state.trees_above(prefix[:-1]) if tree.queue]
    return [_awaited(state, Want(tree.name, tree.mode_of(key)), state.waiters[key], prefix) for tree, key in firsts]


def _awaited(state: State, want: Want, first: Waiter, within: str = "") -> pb.AwaitedLock:
    """Describes a lock that has waiters. For a tree, `within` limits its holders to those that concern this prefix."""
    is_tree = want.mode in TREE_MODES
    if is_tree:
        found = list(islice(_blockers_of_tree(state, Want(within or want.name, want.mode)), HOLDERS_REPORTED_MAX))
        count = len(found)
    else:
        found = list(holders(state, want.name, 1))
        count = sum(len(lock.holders) for lock in state.locks.enclosing(want))
    return pb.AwaitedLock(
        name=want.name,
        tree=want.name if is_tree else "",
        waiters_count=state.waiters_of(want),
        since_ms=first.since_ms,
        holders_count=count,
        holder=translate.holders(found[:1])[0] if found else None,
    )


def _blockers_of_tree(state: State, want: Want) -> Iterator[Holder]:
    """Yields the first holders that conflict with a tree lock. A tree above it appears under the want's prefix."""
    for lock in islice(state.locks.occupying(want), HOLDERS_REPORTED_MAX):
        for token, mode in lock.holders.items():
            yield holder(state, state.holds[token], Want(lock.name, mode), max(lock.name, want.name, key=len))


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
