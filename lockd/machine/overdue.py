"""Ends the lapsed leases that block a request, ahead of the others that are waiting to be removed.

A lease has *lapsed* once it is overdue or has begun to end (State.has_lapsed). After a mass expiry, its holds and
waiters can remain for minutes, because each entry removes only a few (expiry.py). Nobody has to wait for that. A new
request ends the lapsed holds in its way, and a *sweep* does the same for the locks that already have waiters.
"""

from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import groupby, islice, takewhile

from msgspec.structs import replace

from lockd.machine import blocking
from lockd.machine.commands import Key, Mode, Want
from lockd.machine.constants import LOCKS_PER_SEARCH, SWEPT_PER_ENTRY
from lockd.machine.index.locks import Lock
from lockd.machine.outcomes import SessionEnded
from lockd.machine.state import State
from lockd.machine.tables import Hold
from lockd.machine.transaction import Transaction

_MODES = tuple(Mode)


def end_blocking_holds(txn: Transaction, wants: Iterable[Want], own: int = 0) -> None:
    """Ends the lapsed holds that block these wants, apart from the hold with the fencing token `own`.

    The first one for each want ends even if the entry's budget is used up, so that a request for ordinary locks is
    never refused because of other requests in its entry.
    """
    state = txn.state
    if not state.may_have_lapsed_leases():
        return
    for want in wants:
        for hold in list(islice(_lapsed_blockers(state, want, own), max(1, txn.names_left))):
            if hold.token in state.holds:  # a set of locks can block a tree several times
                end_lapsed(txn, hold)
                txn.names_left = max(0, txn.names_left - len(hold.wants))
                if not txn.names_left:
                    break


def end_lapsed(txn: Transaction, hold: Hold) -> None:
    """Ends a hold whose lease has lapsed, as its expiry would have done."""
    _begin_to_end(txn.state, hold.session)
    txn.end_with_lease(hold)


def sweep(txn: Transaction) -> None:
    """Visits the next locks that have waiters, in order of their names, and ends what has lapsed in their way.

    The next entry continues after the last lock, so a tree above very many lapsed holds does not delay other waiters.
    """
    state, start = txn.state, txn.state.scalars.sweep_from
    tables = state.locks.names, state.locks.trees
    awaited = groupby(merge(*[table.awaited.iter_from(start, after=False) for table in tables]))
    following = ""
    for visited, name in enumerate([name for name, _ in islice(awaited, SWEPT_PER_ENTRY + 1)]):
        if visited == SWEPT_PER_ENTRY or not (txn.names_left and txn.waiters_left):
            following = name
            break
        for table in tables:
            if (lock := table.by_name.get(name)) and lock.queue:
                _remove_lapsed_waiters(txn, lock)
                end_blocking_holds(txn, [Want(name, mode) for mode in _MODES if mode in lock.queues])
    if following != start:
        state.set_scalars(sweep_from=following)


def _lapsed_blockers(state: State, want: Want, own: int) -> Iterator[Hold]:
    """Yields the lapsed holds that block a want. It stops at a conflicting hold that is alive, which blocks it anyway.

    Any hold of a semaphore may have the slot that is missing, so all of those are checked.
    """
    for lock in islice(state.locks.occupying(want), LOCKS_PER_SEARCH):
        for token in lock.holders:
            if state.has_lapsed(state.holds[token].lease):
                yield state.holds[token]
            elif token != own:
                return
    if want.mode is Mode.SLOTS and (lock := state.lock(want.name)).mode is Mode.SLOTS:
        yield from (hold for hold in map(state.holds.__getitem__, lock.holders) if state.has_lapsed(hold.lease))


def _remove_lapsed_waiters(txn: Transaction, lock: Lock) -> None:
    """Removes the waiters of lapsed sessions that are first in line for their mode, or that have reserved slots."""
    state = txn.state

    def has_lapsed(key: Key) -> bool:
        return state.has_lapsed(state.waiters[key].session)

    keys = {key for queue in lock.queues.values() for key in islice(takewhile(has_lapsed, queue), txn.waiters_left)}
    if Mode.SLOTS in lock.queues:
        keys.update(filter(has_lapsed, blocking.reserving(state.locks, lock)))
    for key in sorted(keys, key=lock.queue.__getitem__)[: txn.waiters_left]:
        txn.waiters_left -= 1
        _begin_to_end(state, state.waiters[key].session)
        txn.end_wait(state.waiters[key], SessionEnded(), "session ended")


def _begin_to_end(state: State, session: int) -> None:
    """Marks a session that is about to lose a hold or waiter, so that not even restoring a backup can revive it."""
    if session and not state.leases[session].ending:
        state.put_lease(replace(state.leases[session], ending=True))
