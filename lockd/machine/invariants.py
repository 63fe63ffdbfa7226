"""Checks the invariants that the state must satisfy after every log entry."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import chain
from operator import attrgetter, lt
from typing import Protocol

from lockd.machine import tables as t
from lockd.machine.commands import Key, Mode, Slots
from lockd.machine.constants import SLOTS_MAX
from lockd.machine.index.locks import Locks
from lockd.machine.index.names import SortedNames
from lockd.machine.index.quota_usage import QuotaCounter, QuotaCounters
from lockd.machine.index.rows import NO_DEPENDENTS, Index
from lockd.machine.index.slots import slot_set
from lockd.machine.wants import CONFLICTS, EXCLUSIVE_MODES, SHARED_MODES


class Tables(Protocol):
    """Lists the parts of a State that the invariants read."""

    scalars: t.Scalars
    leases: dict[int, t.Lease]
    holds: dict[int, t.Hold]
    waiters: dict[Key, t.Waiter]
    delays: dict[t.DelayKey, t.Delay]
    records: dict[Key, t.Record]
    nodes: dict[t.NodeKey, t.NodeLease]
    credentials: dict[int, t.Credential]
    members: dict[int, t.Member]
    quotas: dict[t.QuotaKey, t.Quota]
    runs: dict[t.RunKey, t.Run]
    jobs: dict[str, t.Job]
    quota_counters: QuotaCounters


def violations(state: Tables, index: Index) -> Iterator[str]:
    """Yields a description of each invariant that the tables or their index violate."""
    yield from _holds_invariants(state)
    yield from _waiters_invariants(state, index)
    yield from _others_invariants(state, index)
    yield from _runs_invariants(state)
    yield from _conflicts(state, index.locks)
    yield from _index_invariants(state, index.locks)
    if state.quota_counters != _recount(state):
        yield "the quota counters differ from the locks"


def _holds_invariants(state: Tables) -> Iterator[str]:
    last_token, leases = state.scalars.last_token, state.leases
    for token, hold in state.holds.items():
        if token != hold.token or not 0 < token <= last_token:
            yield f"hold {token} has a token that was never issued"
        lease = leases.get(hold.lease)
        if lease is None:
            if hold.lease:
                yield f"hold {token} names lease {hold.lease}, which is gone"
        elif lease.is_session != (hold.session != 0):
            yield f"hold {token} names lease {hold.lease}, which is of another kind"
        if hold.count < 1:
            yield f"hold {token} has a count of {hold.count}"


def _conflicts(state: Tables, locks: Locks) -> Iterator[str]:
    """Checks that no two holds or lock delays conflict."""
    has_trees = bool(locks.trees.by_name)
    for table in locks.names, locks.trees:
        for name, lock in table.by_name.items():
            modes: list[Mode | None] = [*lock.holders.values()]
            if lock.delays:
                modes += [key.mode for key in lock.delays]
            if len(modes) > 1 and not EXCLUSIVE_MODES.isdisjoint(modes):
                yield f"{name!r} is held exclusively and by another hold"
            elif modes.count(lock.mode) != len(modes):
                yield f"{name!r} is held in different modes"
            for tree in locks.trees.above(name) if has_trees and lock.mode else ():
                is_conflict = tree is not lock and tree.mode and lock.mode in CONFLICTS[tree.mode]
                if is_conflict and tree.holders and lock.holders and len(tree.holders | lock.holders) > 1:
                    yield f"{name!r} is held beneath the tree lock {tree.name!r}"
    taken = defaultdict[str, list[int]](list)
    for hold in state.holds.values():
        for slots in hold.slots:
            taken[slots.name] += slots.held
    for delay in state.delays.values():
        if delay.slots:
            taken[delay.name] += delay.slots
    for name, numbers in taken.items():
        if len(set(numbers)) < len(numbers):
            yield f"a slot of {name!r} is held twice"
        elif locks.names.by_name[name].semaphore.taken != slot_set(numbers):
            yield f"the slot index of {name!r} differs from its holds"


def _index_invariants(state: Tables, locks: Locks) -> Iterator[str]:
    expected = defaultdict[SortedNames, set[str]](set)
    taken = {mode: expected[locks.table(mode).read] for mode in SHARED_MODES}
    taken |= {mode: expected[locks.table(mode).written] for mode in Mode if mode not in SHARED_MODES}
    for name, mode in chain.from_iterable(map(attrgetter("wants"), state.holds.values())):
        taken[mode].add(name)
    for delay in state.delays.values():
        taken[delay.mode].add(delay.name)
    for name, mode in chain.from_iterable(map(attrgetter("wants"), state.waiters.values())):
        expected[locks.table(mode).awaited].add(name)
    for table in locks.names, locks.trees:
        sets = table.written, table.read, table.awaited
        is_sorted = all(_is_sorted_set(list(names), expected[names]) for names in sets)
        in_use = expected[table.written]
        in_use.update(expected[table.read], expected[table.awaited])
        if not is_sorted or len(in_use) != len(table.by_name) or not in_use.issuperset(table.by_name):
            yield "the name index differs from the locks"


def _is_sorted_set(names: list[str], expected: set[str]) -> bool:
    """Returns whether `names == sorted(expected)`, without sorting."""
    return len(names) == len(expected) and expected.issuperset(names) and all(map(lt, names, names[1:], strict=False))


def slots_problem(rows: Iterable[t.Hold | t.Waiter]) -> str:
    """Describes the first stored row whose slots are wrong, if there is one. Such a row cannot be indexed."""
    slots_mode = Mode.SLOTS
    for row in rows:
        listed = [name for name, mode in row.wants if mode is slots_mode]
        if (listed or row.slots) and not (
            listed == [slots.name for slots in row.slots]
            and all(_is_valid(slots, is_held=isinstance(row, t.Hold)) for slots in row.slots)
        ):
            return f"request {row.key} has invalid slots"
    return ""


def _is_valid(slots: Slots, *, is_held: bool) -> bool:
    in_range = 0 < slots.take <= SLOTS_MAX and max((slots.limit - 1, *slots.held)) < SLOTS_MAX
    return in_range and len(slots.held) == (slots.take if is_held else 0)


def _waiters_invariants(state: Tables, index: Index) -> Iterator[str]:
    for key, waiter in state.waiters.items():
        if key != waiter.key or not 0 < waiter.arrival <= state.scalars.last_arrival:
            yield f"waiter {key} has an arrival number that was never issued"
        if waiter.session and waiter.session not in state.leases:
            yield f"waiter {key} waits in session {waiter.session}, which is gone"
        if waiter.ends_with_call and t.NodeKey(waiter.call.node, waiter.call.life) not in state.nodes:
            yield f"waiter {key} is parked by a node without a lease"
        record = state.records.get(key)
        if record is None or record.outcome != "Queued" or record.until_ms:
            yield f"waiter {key} has no lasting request record"
    for name, lock in chain(index.locks.names.by_name.items(), index.locks.trees.by_name.items()):
        if lock.queue and list(lock.queue.values()) != sorted(lock.queue.values()):
            yield f"the queue of {name!r} is out of order"


def _others_invariants(state: Tables, index: Index) -> Iterator[str]:
    for id, lease in state.leases.items():
        if id != lease.id or not 0 < id <= state.scalars.last_lease:
            yield f"lease {id} has an id that was never issued"
        if not lease.is_session and len(index.leases.get(id, NO_DEPENDENTS).holds) != 1:
            yield f"lease {id} belongs to no hold"
    for key, record in state.records.items():
        if record.until_ms:
            continue
        if record.outcome == "Granted" and record.token not in state.holds:
            yield f"request record {key} waits for a hold that is gone"
        elif record.outcome == "Queued" and key not in state.waiters:
            yield f"request record {key} waits for a waiter that is gone"
        elif record.outcome == "Stopping" and not (record.token in state.holds and state.holds[record.token].stop):
            yield f"request record {key} waits for a holder that was not told to stop"
        elif record.outcome not in ("Granted", "Queued", "Stopping"):
            yield f"request record {key} would last forever"
    if any(id != row.id or id > state.scalars.last_credential for id, row in state.credentials.items()):
        yield "a credential has an id that was never issued"
    live = [member.node for member in state.members.values() if member.part != t.REMOVED]
    if len(live) != len(set(live)):
        yield "a node is a member with two storage IDs"


def _runs_invariants(state: Tables) -> Iterator[str]:
    held = {(hold.wants[0].name, hold.once.key): token for token, hold in state.holds.items() if hold.once}
    if held != {key: run.token for key, run in state.runs.items() if run.is_held}:
        yield "the run records that are held differ from the holds that have a key"
    awaited = {(waiter.wants[0].name, waiter.once.key) for waiter in state.waiters.values() if waiter.once}
    if not awaited <= state.runs.keys():
        yield "a waiter has a key but no run record"
    if any(not run.attempts and key not in awaited for key, run in state.runs.items()):
        yield "a run record is reserved for a waiter that is gone"


def _recount(state: Tables) -> QuotaCounters:
    """Counts the usage of every quota from scratch."""
    fresh = QuotaCounters()
    for key in state.quotas:
        fresh.add_quota(key, QuotaCounter())
    if state.quotas:
        for hold in state.holds.values():
            fresh.add_hold(hold)
        for waiter in state.waiters.values():
            fresh.add_waiter(waiter)
        for run in state.runs.values():
            fresh.add_run(run)
        for job in state.jobs.values():
            fresh.add_job(job)
    return fresh
