"""Answers the read-only commands about locks. They can also run on a lagging replica, and then return stale data.

They leave out the holds that have lapsed but are still waiting to be removed (overdue.py).
"""

from collections.abc import Iterator
from heapq import merge
from itertools import chain, islice, repeat, takewhile
from operator import itemgetter

from lockd.machine import blocking
from lockd.machine.commands import CheckToken, Get, IsLocked, Key, ListHolds, Mode, Want
from lockd.machine.constants import HOLDERS_REPORTED_MAX, HOLDS_PER_READ, NAMES_PER_PAGE
from lockd.machine.index.locks import Lock
from lockd.machine.outcomes import Holder, HoldPage, LockState, TokenState, WaiterInfo
from lockd.machine.state import State
from lockd.machine.tables import Hold, Waiter
from lockd.machine.transaction import holder
from lockd.machine.versions import LAPSES
from lockd.machine.wants import EXCLUSIVE_MODES, TREE_MODES, slots_of

ROWS_PER_PAGE = 10_000
"""A page of a listing ends after the lock at which its filters have examined this many holds and waiters."""


def is_locked(state: State, command: IsLocked) -> LockState:
    return _lock_state(state, command.name, holders_max=HOLDERS_REPORTED_MAX, waiters_max=0)


def get(state: State, command: Get) -> LockState:
    return _lock_state(state, command.name, holders_max=command.limit, waiters_max=command.limit)


def _lock_state(state: State, name: str, *, holders_max: int, waiters_max: int) -> LockState:
    """Describes a lock. The trees above it count as holders, waiters and delays of the lock itself."""
    own, size = state.lock(name), state.sizes.get(name)
    locks = [*state.trees_above(name), own]
    lapsed = _lapsed_holds(state, locks)
    return LockState(
        holders=_holders(state, locks, name, holders_max, lapsed),
        waiters=tuple(islice(_waiters(state, locks, name), waiters_max)) if waiters_max else (),
        holders_count=sum([len(lock.holders) - len(lapsed.keys() & lock.holders.keys()) for lock in locks]),
        waiters_count=sum([len(lock.queue) for lock in locks]),
        delayed_until_ms=max([lock.delayed_until_ms for lock in locks] + _coming_delays(state, lapsed)),
        size=size.size if size else 0,
        slots_held=slots_held(state, name),
        slots_reserved=blocking.reserved_count(state.locks, own) if own.semaphore.requests else 0,
    )


def holders(state: State, name: str, limit: int) -> tuple[Holder, ...]:
    """Returns up to `limit` holders of a lock: those of the trees above it, and then its own in grant order."""
    locks = [*state.trees_above(name), state.lock(name)]
    return _holders(state, locks, name, limit, _lapsed_holds(state, locks))


def slots_held(state: State, name: str) -> int:
    """Returns how many slots of a semaphore are held."""
    lock = state.lock(name)
    if not lock.semaphore.held:
        return 0
    lapsed = [slots_of(hold.slots, name) for hold in _lapsed_holds(state, [lock]).values()]
    return lock.semaphore.held - sum([slots.take for slots in lapsed if slots])


def _lapsed_holds(state: State, locks: list[Lock]) -> dict[int, Hold]:
    """Returns the holds of these locks that have lapsed, by fencing token."""
    if not state.may_have_lapsed_leases():
        return {}
    holds = (state.holds[token] for lock in locks for token in islice(lock.holders, HOLDS_PER_READ))
    return {hold.token: hold for hold in holds if has_lapsed(state, hold)}


def has_lapsed(state: State, hold: Hold) -> bool:
    """Returns whether a hold only waits to be removed. Before version 9 it blocks others until then, so it counts."""
    return state.scalars.version >= LAPSES and state.has_lapsed(hold.lease)


def _coming_delays(state: State, lapsed: dict[int, Hold]) -> list[int]:
    """Returns the earliest end of each lock delay that begins when one of these holds is removed."""
    expired = [
        hold
        for hold in lapsed.values()
        if hold.stop or hold.is_lost or not (hold.is_finished or state.leases[hold.lease].closed)
    ]
    return [state.scalars.clock_ms + hold.lock_delay_ms for hold in expired if hold.lock_delay_ms]


def _holders(state: State, locks: list[Lock], name: str, limit: int, lapsed: dict[int, Hold]) -> tuple[Holder, ...]:
    """Returns up to `limit` holders of these locks, in grant order for each, as holders of the lock `name`."""
    held = (
        (token, Want(lock.name, mode)) for lock in locks for token, mode in lock.holders.items() if token not in lapsed
    )
    return tuple([holder(state, state.holds[token], want, name) for token, want in islice(held, limit)])


def list_holds(state: State, command: ListHolds) -> HoldPage:
    """Returns one page of holds, and optionally of waiters, in order of lock name.

    A lock is never split across pages, so a page may exceed its limit by the holds and waiters of its last lock (at
    most `limit` of each). A tree is listed under its prefix, and the trees above the listed prefix come first.
    """
    if command.token:
        return _names_of_hold(state, command)
    found: list[Holder] = []
    waiting: list[WaiterInfo] = []
    last, rows = "", 0
    above = [tree.name for tree in state.trees_above(command.prefix[:-1]) if tree.name > command.after]
    for scanned, name in enumerate(chain(above, state.names_after(command.prefix, command.after))):
        if len(found) + len(waiting) >= command.limit or scanned == NAMES_PER_PAGE or rows >= ROWS_PER_PAGE:
            return HoldPage(tuple(found), tuple(waiting), next=last)
        locks = [state.tree(name), state.lock(name)] if name.startswith(command.prefix) else [state.tree(name)]
        found += islice(_matching_holders(state, command, locks), command.limit)
        if command.with_waiters and any(lock.queue for lock in locks):
            waiting += islice(_matching_waiters(state, command, locks, name), command.limit)
        for lock in locks:
            rows += len(lock.holders) + (len(lock.queue) if command.with_waiters else 0)
        last = name
    return HoldPage(tuple(found), tuple(waiting))


def _names_of_hold(state: State, command: ListHolds) -> HoldPage:
    """Lists the locks of the hold with the requested fencing token, of which there are at most NAMES_PER_REQUEST_MAX.

    They are all on one page, because `next` could reveal a name that the caller may not see.
    """
    hold = state.holds.get(command.token)
    if hold is None or has_lapsed(state, hold):
        return HoldPage(())
    wants = [want for want in hold.wants if want.name.startswith(command.prefix) and want.name > command.after]
    matching = sorted(want for want in wants if _matches(command, hold.owner, want.mode))
    return HoldPage(tuple([holder(state, hold, want, want.name) for want in matching]))


def _matching_holders(state: State, command: ListHolds, locks: list[Lock]) -> Iterator[Holder]:
    for lock in locks:
        for token, mode in lock.holders.items():
            hold = state.holds[token]
            if _matches(command, hold.owner, mode) and not has_lapsed(state, hold):
                yield holder(state, hold, Want(lock.name, mode), lock.name)


def _matching_waiters(state: State, command: ListHolds, locks: list[Lock], name: str) -> Iterator[WaiterInfo]:
    if not any(_matches(command, command.owner, mode) for lock in locks for mode in lock.queues):
        return
    for position, (_, key, lock) in enumerate(_merged_queue(locks)):
        waiter = state.waiters[key]
        if command.owner in ("", waiter.owner) and _matches(command, waiter.owner, lock.mode_of(key)):
            yield _waiter_info(waiter, lock, name, position)


def _matches(command: ListHolds, owner: str, mode: Mode) -> bool:
    """Applies the filters of a listing. Slots count as shared, and a tree as exclusive or shared."""
    is_exclusive = command.mode is Mode.EXCLUSIVE
    return command.owner in ("", owner) and (command.mode is None or is_exclusive == (mode in EXCLUSIVE_MODES))


def check_token(state: State, command: CheckToken) -> TokenState:
    """Reports whether the token's hold covers the lock, directly or as a tree, and whether anybody wants that hold."""
    locks = [*state.trees_above(command.name), state.lock(command.name)]
    found = holders(state, command.name, HOLDERS_REPORTED_MAX)
    hold = state.holds.get(command.token)
    if hold is None or state.has_lapsed(hold.lease) or not any(hold.token in lock.holders for lock in locks):
        return TokenState(is_current=False, holders=found)
    return TokenState(is_current=True, holders=found, wanted=blocking.is_wanted(state.locks, hold), asked=hold.asked)


def _waiters(state: State, locks: list[Lock], name: str) -> Iterator[WaiterInfo]:
    """Yields the waiters of these locks as one queue for the lock `name`, in arrival order."""
    for position, (_, key, lock) in enumerate(_merged_queue(locks)):
        yield _waiter_info(state.waiters[key], lock, name, position)


def awaited_locks(state: State) -> list[Lock]:
    """Returns the locks and trees that have waiters."""
    if not state.waiters:
        return []  # This avoids building the lazy index.
    return [lock for table in (state.locks.names, state.locks.trees) for lock in table.beneath(table.awaited, "")]


def may_hold_up_others(state: State, waiter: Waiter) -> bool:
    """Returns whether a later request waits for one of a waiter's locks. For a tree, any later request counts."""
    if any(want.mode in TREE_MODES for want in waiter.wants):
        return waiter.arrival < state.scalars.last_arrival
    locks = [lock for want in waiter.wants for lock in state.locks.enclosing(want)]
    return any(lock.arrivals[-1] > waiter.arrival for lock in locks if lock.arrivals)


def describe_waiter(state: State, waiter: Waiter, want: Want) -> WaiterInfo:
    """Describes a waiter's request for one of its locks, as a listing of that lock would."""
    tree, plain = state.tree(want.name), state.lock(want.name)
    position = sum(len(list(takewhile(waiter.arrival.__gt__, lock.queue.values()))) for lock in (tree, plain))
    return _waiter_info(waiter, tree if want.mode in TREE_MODES else plain, want.name, position)


def _merged_queue(locks: list[Lock]) -> Iterator[tuple[int, Key, Lock]]:
    """Returns the arrival number, key and lock of each waiter of these locks, in arrival order."""
    return iter(merge(*[zip(lock.queue.values(), lock.queue, repeat(lock)) for lock in locks], key=itemgetter(0)))


def _waiter_info(waiter: Waiter, lock: Lock, name: str, position: int) -> WaiterInfo:
    mode = lock.mode_of(waiter.key)
    return WaiterInfo(
        name=name,
        mode=mode,
        position=position,
        owner=waiter.owner,
        session=waiter.session,
        agent=waiter.agent,
        since_ms=waiter.since_ms,
        until_ms=waiter.until_ms,
        reason=waiter.reason,
        metadata=waiter.metadata,
        identity=waiter.key.caller,
        tree=lock.name if mode in TREE_MODES else "",
        slots=slots_of(waiter.slots, lock.name),
        arrival=waiter.arrival,
        passes=waiter.passes,
        run_key=waiter.once.key if waiter.once else "",
        offered_to_node=waiter.call.node if waiter.is_offered else 0,
    )
