"""Answers the read-only commands about locks. They can also run on a lagging replica, and then return stale data.

They leave out the holds that have lapsed but are still waiting to be removed (overdue.py).
"""

from collections.abc import Iterator, Sequence
from heapq import merge
from itertools import chain, islice, repeat, takewhile
from operator import itemgetter

from msgspec.structs import replace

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

NAMES_PER_ROW = 5
"""A page has this many names in place of each hold that it could have, and still takes less time."""

_OWN_DEPTH = 2**32
"""A lock comes after the trees that cover it, whose depths are the lengths of their prefixes."""


def is_locked(state: State, command: IsLocked) -> LockState:
    return _lock_state(state, command.name, holders_max=HOLDERS_REPORTED_MAX, waiters_max=0)


def get(state: State, command: Get) -> LockState:
    limit = command.limit
    found = _lock_state(state, command.name, holders_max=limit + 1, waiters_max=limit + 1, resume=command.resume)
    has_more = max(len(found.holders), len(found.waiters)) > limit
    return replace(found, holders=found.holders[:limit], waiters=found.waiters[:limit], has_more=has_more)


def place_after(held: Sequence[Holder], waiting: Sequence[WaiterInfo], resume: tuple[int, ...]) -> tuple[int, ...]:
    """Returns the place at which a lock's next page resumes, given this page and the place at which it resumed.

    A place consists of the sort keys of the last hold and of the last waiter. Unlike an offset, it stays right when
    earlier ones leave. The keys include the depth, because one request can have both a tree and a name beneath it.
    """
    resume = resume or (0, 0, 0, 0)
    last_hold = (len(held[-1].tree) or _OWN_DEPTH, held[-1].token) if held else resume[:2]
    last_waiter = (waiting[-1].arrival, len(waiting[-1].tree) or _OWN_DEPTH) if waiting else resume[2:]
    return *last_hold, *last_waiter


def _depth(lock: Lock, mode: Mode) -> int:
    return len(lock.name) if mode in TREE_MODES else _OWN_DEPTH


def _held(locks: list[Lock], resume: tuple[int, ...]) -> Iterator[tuple[int, Mode, Lock]]:
    """Yields the token, mode and lock of each hold of these locks after a place, in grant order for each lock."""
    last = resume[:2]
    for lock in locks:
        for token, mode in lock.holders.items():
            if not last or (_depth(lock, mode), token) > last:
                yield token, mode, lock


def _queued(locks: list[Lock], resume: tuple[int, ...]) -> Iterator[tuple[int, Key, Lock]]:
    """Yields the position, key and lock of each waiter after a place. These locks form one queue in arrival order."""
    last = resume[2:]
    merged = merge(*[zip(lock.queue.values(), lock.queue, repeat(lock)) for lock in locks], key=itemgetter(0))
    for position, (arrival, key, lock) in enumerate(merged):
        if not last or (arrival >= last[0] and (arrival, _depth(lock, lock.mode_of(key))) > last):
            yield position, key, lock


def _lock_state(
    state: State, name: str, *, holders_max: int, waiters_max: int, resume: tuple[int, ...] = ()
) -> LockState:
    """Describes a lock. The trees above it count as holders, waiters and delays of the lock itself."""
    own, size = state.lock(name), state.sizes.get(name)
    locks = [*state.trees_above(name), own]
    lapsed = _lapsed_holds(state, locks)
    queued = islice(_queued(locks, resume), waiters_max)
    return LockState(
        holders=tuple(islice(_holders(state, locks, name, lapsed, resume), holders_max)),
        waiters=tuple([_waiter_info(state.waiters[key], lock, name, position) for position, key, lock in queued]),
        holders_count=sum([len(lock.holders) - len(lapsed.keys() & lock.holders.keys()) for lock in locks]),
        waiters_count=sum([len(lock.queue) for lock in locks]),
        delayed_until_ms=max([lock.delayed_until_ms for lock in locks] + _coming_delays(state, lapsed)),
        size=size.size if size else 0,
        slots_held=slots_held(state, name),
        slots_reserved=blocking.reserved_count(state.locks, own) if own.semaphore.requests else 0,
        resume=resume,
    )


def holders(state: State, name: str, limit: int) -> tuple[Holder, ...]:
    """Returns up to `limit` holders of a lock: those of the trees above it, and then its own in grant order."""
    locks = [*state.trees_above(name), state.lock(name)]
    return tuple(islice(_holders(state, locks, name, _lapsed_holds(state, locks), ()), limit))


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


def _holders(
    state: State, locks: list[Lock], name: str, lapsed: dict[int, Hold], resume: tuple[int, ...]
) -> Iterator[Holder]:
    """Yields the holders of these locks as holders of the lock `name`."""
    for token, mode, lock in _held(locks, resume):
        if token not in lapsed:
            yield holder(state, state.holds[token], Want(lock.name, mode), name)


def list_holds(state: State, command: ListHolds) -> HoldPage:
    """Returns one page of holds, and optionally of waiters, in order of lock name.

    A lock is split across pages only if it has more than `limit` holds or waiters, so a page may exceed its limit by
    those of its last lock. A tree is listed under its prefix, and the trees above the listed prefix come first.
    """
    if command.token:
        return _names_of_hold(state, command)
    if command.names_only:
        return _held_names(state, command)
    found: list[Holder] = []
    waiting: list[WaiterInfo] = []
    last, rows, limit = "", 0, command.limit
    above = [tree.name for tree in state.trees_above(command.prefix[:-1])]
    is_resumed = command.resume and (command.after in above or command.after.startswith(command.prefix))
    first = ([command.after] if is_resumed else []) + [name for name in above if name > command.after]
    plain, shows_all = state.locks.names.by_name, _shows_all(state, command)
    for scanned, name in enumerate(chain(first, state.names_after(command.prefix, command.after))):
        if len(found) + len(waiting) >= limit or scanned == NAMES_PER_PAGE or rows >= ROWS_PER_PAGE:
            return HoldPage(tuple(found), tuple(waiting), last, command.resume)
        last = name
        if shows_all and name not in first and name not in state.trees:
            lock = plain[name]
            if len(lock.holders) == 1 and not lock.queue:  # Most locks need none of the steps below.
                ((token, mode),) = lock.holders.items()
                found.append(holder(state, state.holds[token], Want(name, mode), name))
                rows += 1
                continue
        locks = [state.tree(name), state.lock(name)] if name.startswith(command.prefix) else [state.tree(name)]
        resume = command.resume if name == command.after else ()
        held, queued = list(islice(_matching_holders(state, command, locks, resume), limit + 1)), []
        if command.with_waiters and any(lock.queue for lock in locks):
            queued = list(islice(_matching_waiters(state, command, locks, resume), limit + 1))
        found += held[:limit]
        waiting += queued[:limit]
        if max(len(held), len(queued)) > limit:
            return HoldPage(tuple(found), tuple(waiting), name, command.resume, has_more=True)
        for lock in locks:
            rows += len(lock.holders) + (len(lock.queue) if command.with_waiters else 0)
    return HoldPage(tuple(found), tuple(waiting), resume=command.resume)


def _shows_all(state: State, command: ListHolds) -> bool:
    """Returns True only if neither a filter nor a lapsed lease can hide a hold from a listing."""
    return not (command.owner or command.mode or state.may_have_lapsed_leases())


def _held_names(state: State, command: ListHolds) -> HoldPage:
    """Returns a page of the names under which list_holds() would list a hold. It skips the rest of a resumed lock."""
    above = [tree.name for tree in state.trees_above(command.prefix[:-1]) if tree.name > command.after]
    rest = chain(above, state.names_after(command.prefix, command.after))
    plain, shows_all = state.locks.names.by_name, _shows_all(state, command)
    found: list[str] = []
    name, rows = "", 0
    for name in islice(rest, min(NAMES_PER_ROW * command.limit, NAMES_PER_PAGE)):
        if shows_all and name not in state.trees:
            if plain[name].holders:
                found.append(name)
            continue
        locks = [state.tree(name)] if name in above else [state.tree(name), state.lock(name)]
        for token, mode, _ in _held(locks, ()):
            rows += 1
            if _is_listed(state, command, state.holds[token], mode):
                found.append(name)
                break
        if rows >= ROWS_PER_PAGE:
            break
    return HoldPage((), next=name if next(rest, None) is not None else "", names=tuple(found))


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


def _matching_holders(state: State, command: ListHolds, locks: list[Lock], resume: tuple[int, ...]) -> Iterator[Holder]:
    for token, mode, lock in _held(locks, resume):
        hold = state.holds[token]
        if _is_listed(state, command, hold, mode):
            yield holder(state, hold, Want(lock.name, mode), lock.name)


def _is_listed(state: State, command: ListHolds, hold: Hold, mode: Mode) -> bool:
    return _matches(command, hold.owner, mode) and not has_lapsed(state, hold)


def _matching_waiters(
    state: State, command: ListHolds, locks: list[Lock], resume: tuple[int, ...]
) -> Iterator[WaiterInfo]:
    if not any(_matches(command, command.owner, mode) for lock in locks for mode in lock.queues):
        return
    for position, key, lock in _queued(locks, resume):
        waiter = state.waiters[key]
        if command.owner in ("", waiter.owner) and _matches(command, waiter.owner, lock.mode_of(key)):
            yield _waiter_info(waiter, lock, lock.name, position)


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
