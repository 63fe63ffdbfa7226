"""Finds the holds that caused a refusal. Only the lock history uses the result."""

from collections.abc import Iterable
from itertools import islice

from lockd.machine import blocking
from lockd.machine.index.locks import Lock
from lockd.machine.state import State
from lockd.machine.tables import Waiter

BLOCKERS_MAX = 16

LOCKS_SEARCHED_MAX = 4 * BLOCKERS_MAX

WAITERS_FOLLOWED_MAX = 4


def blockers(state: State, request: Waiter, own: int = 0) -> tuple[int, ...]:
    """Returns the fencing tokens of up to BLOCKERS_MAX holds in a request's way, other than the hold `own`.

    These are the holds that conflict with it, or else the holders of the semaphores that lack slots for it. If it is
    only behind a waiter, they are the holds in that waiter's way. A lock delay has none.
    """
    locks = state.locks
    for _ in range(WAITERS_FOLLOWED_MAX + 1):
        occupied = (lock for want in request.wants for lock in locks.occupying(want))
        full = [state.lock(each.name) for each in request.slots if blocking.lacks_slots(locks, each, request.horizon)]
        if tokens := _first_holders(islice(occupied, LOCKS_SEARCHED_MAX), own) or _first_holders(full, own):
            return tokens
        ahead = min([*map(locks.first_conflict, request.wants), *[lock.arrivals[0] for lock in full if lock.queue]])
        if ahead >= request.horizon:
            break
        request = state.index.by_arrival[ahead]
    return ()


def _first_holders(locks: Iterable[Lock], own: int) -> tuple[int, ...]:
    """Returns the sorted tokens of the first BLOCKERS_MAX holders of these locks, other than the hold `own`."""
    tokens = (token for lock in locks for token in lock.holders if token != own)
    return tuple(sorted(set(islice(tokens, BLOCKERS_MAX))))
