"""Finds the next waiter to examine, without visiting those that are still blocked for the same reason.

Each waiter's row names one *gate*: one of the things that blocked it when it was last examined. While that gate is
closed, the waiter cannot be granted, whatever else changes. A waiter is *due* if its gate is open or it has none.
Examining a due waiter either grants it or gives it another gate, which is closed.

A gate that is closed for one waiter is also closed for the later ones of its *lane*, so only the first of each lane has
to be checked. Which waiters are due follows from the stored rows alone. A replica that has just loaded its state
therefore continues exactly like one that kept running.
"""

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator, Mapping
from heapq import heappop, heappush
from operator import itemgetter

from lockd.machine import blocking
from lockd.machine.commands import Mode, Want
from lockd.machine.index.locks import NO_LOCK, Locks
from lockd.machine.tables import LATEST, Gate, GateKind, Waiter
from lockd.machine.wants import CONFLICTS, EXCLUSIVE_MODES, TREE_MODES, slots_of

_Place = tuple[int, str]
"""A place is the kind and name of a gate. It has a lane for each mode, slot limit and horizon of passing waiters."""

_NO_GATE: _Place = (0, "")
_LOCK, _TREE, _BENEATH, _SLOTS = GateKind.LOCK, GateKind.TREE, GateKind.BENEATH, GateKind.SLOTS


def closed_gate(locks: Locks, waiter: Waiter) -> Gate | None:
    """Returns the gate at which a waiter should wait, or None if nothing blocks it.

    Any closed gate would be correct. This prefers those that admit few waiters at a time, and then the one that is
    likely to open last, so that a crowd rarely moves from one gate to another.
    """
    if waiter.slots:
        for slots in sorted(waiter.slots, key=lambda slots: locks.bound(slots) // slots.take):
            if blocking.lacks_slots(locks, slots, waiter.horizon):
                return Gate(_SLOTS, slots.name, Mode.SLOTS)
    return max(_closed_gates(locks, waiter), key=itemgetter(0), default=(0, None))[1]


def _closed_gates(locks: Locks, waiter: Waiter) -> Iterator[tuple[int, Gate]]:
    """Yields the closed gates of a waiter other than for slots, each after its rank."""
    horizon = waiter.horizon
    for want in waiter.wants:
        name, mode = want
        for lock in locks.enclosing(want):
            kind = _TREE if locks.trees.by_name.get(lock.name) is lock else _LOCK
            if (first := lock.first_conflict(mode)) < horizon:
                yield LATEST if mode in EXCLUSIVE_MODES and lock.name == name else first, Gate(kind, lock.name, mode)
            elif lock.mode in CONFLICTS[mode]:
                yield 0, Gate(kind, lock.name, mode)
        if mode in TREE_MODES and locks.is_blocked_beneath(want, horizon):
            yield 1, Gate(_BENEATH, name, mode)


def is_due(locks: Locks, waiter: Waiter) -> bool:
    """Returns whether a waiter has no gate, or one that no longer blocks it."""
    if waiter.gate is None:
        return True
    kind, name, mode = waiter.gate
    if kind is _LOCK or kind is _TREE:
        lock = (locks.names if kind is _LOCK else locks.trees).by_name.get(name, NO_LOCK)
        return lock.mode not in CONFLICTS[mode] and lock.first_conflict(mode) >= waiter.horizon
    if kind is _BENEATH:
        return not locks.is_blocked_beneath(Want(name, mode), waiter.horizon)
    slots = slots_of(waiter.slots, name)
    return kind is _SLOTS and slots is not None and not blocking.lacks_slots(locks, slots, waiter.horizon)


class Gates:
    """Indexes the waiters by their gates, and finds the earliest one that is due."""

    def __init__(self, waiters: Mapping[int, Waiter]) -> None:
        """`waiters` is the live index of waiters by arrival number."""
        self._waiters = waiters
        self._lanes: dict[_Place, dict[object, list[int]]] = {}
        self._heap: list[tuple[int, _Place]] = []
        self._bounds: dict[_Place, int] = {}
        """Each place that may have a due waiter has a lower bound on its arrival number, here and in the heap."""

    def add(self, waiter: Waiter) -> None:
        """Adds a waiter whose gate is closed, or that has none."""
        place, lane = _lane_of(waiter)
        insort(self._lanes.setdefault(place, {}).setdefault(lane, []), waiter.arrival)
        if waiter.gate is None:
            self._recheck(place)

    def remove(self, waiter: Waiter) -> None:
        place, lane = _lane_of(waiter)
        lanes = self._lanes[place]
        arrivals = lanes[lane]
        del arrivals[bisect_left(arrivals, waiter.arrival)]
        if not arrivals:
            del lanes[lane]
            if not lanes:
                del self._lanes[place]

    def recheck(self, locks: Locks, wants: Iterable[Want]) -> None:
        """Notes that these wants have stopped blocking, which may have opened gates."""
        for name, mode in wants:
            self._recheck((_TREE if mode in TREE_MODES else _LOCK, name))
            if mode is Mode.SLOTS:
                self._recheck((_SLOTS, name))
            for tree in locks.trees.above(name):
                self._recheck((_BENEATH, tree.name))

    def recheck_all(self) -> None:
        """Notes that any gate may be open, as after loading a state that has a backlog."""
        for place in self._lanes:
            self._recheck(place)

    def first_due(self, locks: Locks) -> Waiter | None:
        """Returns the due waiter that arrived first, if there is one."""
        heap, bounds = self._heap, self._bounds
        while heap:
            bound, place = heappop(heap)
            if bounds.get(place) != bound:
                continue
            arrival = self._first_due_at(locks, place)
            if arrival == LATEST:
                del bounds[place]
                continue
            bounds[place] = arrival
            heappush(heap, (arrival, place))
            if heap[0][0] == arrival:
                return self._waiters[arrival]
        return None

    def _recheck(self, place: _Place) -> None:
        if place in self._lanes and self._bounds.get(place) != 0:
            self._bounds[place] = 0
            heappush(self._heap, (0, place))

    def _first_due_at(self, locks: Locks, place: _Place) -> int:
        heads = sorted([arrivals[0] for arrivals in self._lanes.get(place, {}).values()])
        if place[0] is _SLOTS and len(heads) > blocking.FEW_LIMITS:
            served = blocking.fully_reserved(locks, locks.names.by_name[place[1]])
            heads = [head for head in heads if head in served or self._waiters[head].passes]
        for head in heads:
            if is_due(locks, self._waiters[head]):
                return head
        return LATEST


def _lane_of(waiter: Waiter) -> tuple[_Place, object]:
    if waiter.gate is None:
        return _NO_GATE, None
    kind, name, mode = waiter.gate
    if kind is _SLOTS and (slots := slots_of(waiter.slots, name)):
        # A waiter that lacks slots reserves all below its limit, but waiters with one horizon ignore each other.
        return (kind, name), (slots.limit, waiter.passes, waiter.passes and slots.take)
    return (kind, name), (mode, waiter.passes)
