"""Tracks which slots of a semaphore are taken or wanted. A set of slots is an integer with one bit for each slot."""

from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Iterable

from lockd.machine.commands import Key, Slots

Queue = OrderedDict[Key, int]
"""A queue maps the request key of each waiter to its arrival number, in arrival order."""


class Demand:
    """Adds up the slots that some waiters want."""

    __slots__ = ("_arrivals", "_takes", "total")

    def __init__(self) -> None:
        self._arrivals: list[int] = []
        self._takes: list[int] = []
        self.total = 0

    def append(self, arrival: int, take: int) -> None:
        self._arrivals.append(arrival)
        self._takes.append(take)
        self.total += take

    def remove(self, arrival: int) -> None:
        position = bisect_left(self._arrivals, arrival)
        del self._arrivals[position]
        self.total -= self._takes.pop(position)

    def before(self, horizon: int, enough: int) -> int:
        """Returns how many slots the waiters before the horizon want. It may stop counting at `enough`."""
        count = bisect_left(self._arrivals, horizon)
        if count == len(self._takes):
            return self.total
        return count if count >= enough or self.total == len(self._takes) else sum(self._takes[:count])


class Semaphore:
    """Tracks the taken slots and the waiting requests of one semaphore."""

    __slots__ = ("by_take", "demand", "held", "queues", "requests", "taken")

    def __init__(self) -> None:
        self.taken = 0
        """The set of slots that are held or under a lock delay."""
        self.held = 0
        """The number of slots that are held."""
        self.requests: dict[Key, Slots] = {}
        """The slots that each waiter is waiting for."""
        self.queues: dict[int, Queue] = {}
        """The waiters, grouped by the `limit` in their requests."""
        self.demand: dict[int, Demand] = {}
        """The slots that the waiters in each of those groups want."""
        self.by_take: dict[int, dict[Key, int]] = {}
        """The waiters, grouped by the number of slots that they want."""

    def add_request(self, key: Key, arrival: int, slots: Slots) -> None:
        self.requests[key] = slots
        if slots.limit not in self.queues:
            self.queues[slots.limit], self.demand[slots.limit] = OrderedDict(), Demand()
        self.queues[slots.limit][key] = self.by_take.setdefault(slots.take, {})[key] = arrival
        self.demand[slots.limit].append(arrival, slots.take)

    def remove_request(self, key: Key) -> None:
        slots = self.requests.pop(key)
        self.demand[slots.limit].remove(self.queues[slots.limit].pop(key))
        if not self.queues[slots.limit]:
            del self.demand[slots.limit], self.queues[slots.limit]
        del self.by_take[slots.take][key]
        if not self.by_take[slots.take]:
            del self.by_take[slots.take]


def below(bound: int) -> int:
    """Returns the set of all slots whose numbers are less than `bound`."""
    return (1 << bound) - 1


def slot_set(numbers: Iterable[int]) -> int:
    """Returns the set of these slot numbers, which must be distinct."""
    return sum(1 << number for number in numbers)


def highest(slots: int, count: int) -> int:
    """Returns the `count` highest slots of a set, or the whole set if it has no more than that."""
    if slots.bit_count() <= count:
        return slots
    cut = slots.bit_length() - count
    if (slots >> cut).bit_count() < count:  # there are gaps among the highest slots
        cut = bisect_left(range(cut), -count, key=lambda shift: -(slots >> shift).bit_count())
    return slots >> cut << cut


def lowest_numbers(slots: int, count: int) -> tuple[int, ...]:
    """Returns the numbers of the `count` lowest slots of a set, which must have at least that many."""
    numbers = []
    for _ in range(count):
        lowest = slots & -slots
        numbers.append(lowest.bit_length() - 1)
        slots ^= lowest
    return tuple(numbers)
