"""Tracks which slots of a semaphore are taken or wanted. A set of slots is an integer with one bit for each slot."""

from collections import Counter, OrderedDict
from collections.abc import Iterable

from lockd.machine.commands import Key, Slots

Queue = OrderedDict[Key, int]
"""A queue maps the request key of each waiter to its arrival number, in arrival order."""


class Semaphore:
    """Tracks the taken slots and the waiting requests of one semaphore."""

    __slots__ = ("demand", "held", "queues", "requests", "taken")

    def __init__(self) -> None:
        self.taken = 0
        """The set of slots that are held or under a lock delay."""
        self.held = 0
        """The number of slots that are held."""
        self.requests: dict[Key, Slots] = {}
        """The slots that each waiter is waiting for."""
        self.queues: dict[int, Queue] = {}
        """The waiters, grouped by the `limit` in their requests."""
        self.demand: Counter[int] = Counter()
        """The total number of slots that the waiters in each of those groups want."""

    def add_request(self, key: Key, arrival: int, slots: Slots) -> None:
        self.requests[key] = slots
        self.queues.setdefault(slots.limit, OrderedDict())[key] = arrival
        self.demand[slots.limit] += slots.take

    def remove_request(self, key: Key) -> None:
        slots = self.requests.pop(key)
        self.demand[slots.limit] -= slots.take
        del self.queues[slots.limit][key]
        if not self.demand[slots.limit]:
            del self.demand[slots.limit], self.queues[slots.limit]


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
    rest = slots
    for _ in range(count):
        rest &= below(rest.bit_length() - 1)
    return slots ^ rest


def lowest_numbers(slots: int, count: int) -> tuple[int, ...]:
    """Returns the numbers of the `count` lowest slots of a set, which must have at least that many."""
    numbers = []
    for _ in range(count):
        lowest = slots & -slots
        numbers.append(lowest.bit_length() - 1)
        slots ^= lowest
    return tuple(numbers)
