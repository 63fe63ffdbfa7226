"""Finds the holds that caused a refusal. Only the lock history uses the result."""

from itertools import islice

from lockd.machine import blocking
from lockd.machine.state import State
from lockd.machine.tables import Waiter

BLOCKERS_MAX = 16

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
        for found in islice(occupied, 4 * BLOCKERS_MAX), full:
            tokens = (token for lock in found for token in lock.holders if token != own)
            if first := set(islice(tokens, BLOCKERS_MAX)):
                return tuple(sorted(first))
        ahead = min([*map(locks.first_conflict, request.wants), *[lock.arrivals[0] for lock in full if lock.queue]])
        if ahead >= request.horizon:
            break
        request = state.index.by_arrival[ahead]
    return ()
