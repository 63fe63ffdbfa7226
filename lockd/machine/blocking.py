"""Decides whether anything blocks a request, and which slots it gets.

A request queues only behind the waiters that arrived before its *horizon*, which is an arrival number. A new request's
horizon is LATEST. A waiter's horizon is its own arrival number, or an earlier one if it passes others (wait_graph.py).

A *want* is one name and mode in a request. A request for slots may use only the slot numbers below its *bound*, which
is the lesser of its own limit and the size that an admin has set.

Each waiter for slots reserves the highest free slots that it could use, in arrival order, and later requests may take
the rest. A large request therefore collects slots as they are released, and never starves.
"""

from collections.abc import Iterator
from heapq import merge

from lockd.machine.commands import Key, Mode, Slots, Want
from lockd.machine.constants import SLOTS_MAX
from lockd.machine.index.locks import NO_LOCK, Lock, Locks
from lockd.machine.index.slots import Queue, below, highest, lowest_numbers
from lockd.machine.tables import LATEST, Hold

_ALL_SLOTS = below(SLOTS_MAX)

FEW_LIMITS = 8
"""If a semaphore's waiters state more limits than this, one walk along its queue is cheaper than a check for each."""


def is_blocked(
    locks: Locks, wants: tuple[Want, ...], slots: tuple[Slots, ...], horizon: int = LATEST, own: int = 0
) -> bool:
    """Returns whether a hold, a lock delay, an earlier waiter or a lack of slots blocks any of a request's wants.

    The hold with the fencing token `own` does not count, because the request would replace it.
    """
    if is_occupied(locks, wants, own):
        return True
    for want in wants:
        if locks.first_conflict(want) < horizon:
            return True
    return any(lacks_slots(locks, entry, horizon) for entry in slots)


def is_occupied(locks: Locks, wants: tuple[Want, ...], own: int) -> bool:
    """Returns whether a lock delay, or a hold other than the one with the token `own`, blocks any of the wants."""
    for want in wants:
        for lock in locks.occupying(want):
            if lock.delays or len(lock.holders) > (own in lock.holders):
                return True
    return False


def is_wanted(locks: Locks, hold: Hold) -> bool:
    """Returns whether a hold blocks any waiter.

    A waiter that lacks slots is blocked by every hold whose slots it, or a waiter ahead of it, could use.
    """
    if any(locks.first_conflict(want) < LATEST for want in hold.wants):
        return True
    return any(_is_slot_wanted(locks, locks.names.by_name[slots.name], slots.held[0]) for slots in hold.slots)


# -- slots


def lacks_slots(locks: Locks, slots: Slots, horizon: int) -> bool:
    """Returns whether too few free slots are left for a request after the waiters ahead have reserved theirs."""
    return _available(locks, slots, horizon).bit_count() < slots.take


def choose_slots(locks: Locks, slots: tuple[Slots, ...], horizon: int = LATEST) -> tuple[Slots, ...]:
    """Assigns the lowest available slot numbers to a request that is not blocked."""
    return tuple(each._replace(held=lowest_numbers(_available(locks, each, horizon), each.take)) for each in slots)


def reserved_count(locks: Locks, lock: Lock) -> int:
    """Returns how many of a semaphore's free slots its waiters have reserved."""
    return SLOTS_MAX - lock.semaphore.taken.bit_count() - _unreserved(locks, lock).bit_count()


def fully_reserved(locks: Locks, lock: Lock) -> set[int]:
    """Returns the arrival numbers of the waiters that have reserved all the slots that they want of a semaphore."""
    found = reservations(locks, lock, LATEST)
    return {lock.queue[key] for key, slots, reserved in found if reserved.bit_count() == slots.take}


def reserving(locks: Locks, lock: Lock) -> Iterator[Key]:
    """Yields the waiters that have reserved any slots of a semaphore, in arrival order."""
    return (key for key, _, _ in reservations(locks, lock, LATEST))


def widest_bound(locks: Locks, lock: Lock, horizon: int) -> int:
    """Returns the highest bound of any waiter for slots that arrived before the horizon."""
    limits = [limit for limit, queue in lock.semaphore.queues.items() if next(iter(queue.values())) < horizon]
    return max([locks.bound(Slots(lock.name, 1, limit)) for limit in limits], default=0)


def _available(locks: Locks, slots: Slots, horizon: int) -> int:
    """Returns the set of free slots below a request's bound that no waiter ahead of it has reserved."""
    return _unreserved(locks, locks.names.by_name.get(slots.name, NO_LOCK), horizon) & below(locks.bound(slots))


def _unreserved(locks: Locks, lock: Lock, horizon: int = LATEST) -> int:
    """Returns the set of free slots that no waiter before the horizon has reserved.

    The order of the waiters decides who reserves which slot, but not which slots are reserved. Waiters with the same
    limit can therefore be treated as one request, which avoids scanning the queue.
    """
    free = _ALL_SLOTS & ~lock.semaphore.taken
    size = locks.sizes[lock.name].size if lock.name in locks.sizes else 0
    for limit, demand in lock.semaphore.demand.items():
        if usable := free & below(min(limit, size) or limit or size):
            free ^= highest(usable, demand.before(horizon, usable.bit_count()))
    return free


def _reservation(locks: Locks, slots: Slots, free: int) -> int:
    """Returns the slots that a waiter reserves out of the set `free`."""
    return highest(free & below(locks.bound(slots)), slots.take)


def reservations(locks: Locks, lock: Lock, horizon: int) -> Iterator[tuple[Key, Slots, int]]:
    """Yields the waiters before the horizon that reserve any slots, in arrival order, each with the set it reserves."""
    free = _ALL_SLOTS & ~lock.semaphore.taken

    def while_any_is_free(queue: Queue, limit: int) -> Iterator[tuple[int, Key]]:
        usable = below(locks.bound(Slots(lock.name, 1, limit)))
        for key, arrival in queue.items():
            if arrival >= horizon or not free & usable:
                return
            yield arrival, key

    for _, key in merge(*[while_any_is_free(queue, limit) for limit, queue in lock.semaphore.queues.items()]):
        slots = lock.semaphore.requests[key]
        if reserved := _reservation(locks, slots, free):
            free ^= reserved
            yield key, slots, reserved


def _is_slot_wanted(locks: Locks, lock: Lock, number: int) -> bool:
    """Returns whether some waiter lacks slots, and that waiter or one ahead of it could use this slot number."""
    if number >= widest_bound(locks, lock, LATEST):
        return False
    if len(lock.semaphore.queues) <= FEW_LIMITS:
        # If any waiter with some limit lacks slots, so does the last one, unless that passes others.
        lasts = [next(reversed(queue.items())) for queue in lock.semaphore.queues.values()]
        for key, arrival in lasts:
            slots, ahead = lock.semaphore.requests[key], lock.passing.get(key, arrival)
            if number < max(locks.bound(slots), widest_bound(locks, lock, ahead)) and lacks_slots(locks, slots, ahead):
                return True
        if not any(key in lock.passing for key, _ in lasts):
            return False
    free, widest = _ALL_SLOTS & ~lock.semaphore.taken, 0
    for key in lock.queues[Mode.SLOTS]:
        slots = lock.semaphore.requests[key]
        reserved = _reservation(locks, slots, free)
        free ^= reserved
        widest = max(widest, locks.bound(slots))
        if horizon := lock.passing.get(key):
            could_use = number < max(locks.bound(slots), widest_bound(locks, lock, horizon))
            if could_use and lacks_slots(locks, slots, horizon):
                return True
        elif number < widest and reserved.bit_count() < slots.take:
            return True
    return False
