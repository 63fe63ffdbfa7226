"""Provides a sorted set whose insertions and removals stay fast however large it grows."""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator
from typing import Any, Generic, Protocol, TypeVar

PART = 1_000
"""The target number of items in a chunk. One insertion or removal moves at most twice as many."""


class Ordered(Protocol):
    def __lt__(self, other: Any, /) -> bool: ...


ItemT = TypeVar("ItemT", bound=Ordered)


class SortedSet(Generic[ItemT]):
    """Stores distinct items in order, as a list of sorted chunks, none of which is empty."""

    def __init__(self, items: Iterable[ItemT] = ()) -> None:
        ordered = sorted(items)
        self.parts = [ordered[first : first + PART] for first in range(0, len(ordered), PART)]
        self._lasts = [part[-1] for part in self.parts]

    def __iter__(self) -> Iterator[ItemT]:
        for part in self.parts:
            yield from part

    def beginning(self, item: ItemT, *, after: bool) -> Iterator[ItemT]:
        """Iterates over the items in order, starting at `item`, or just after it if `after` is set."""
        find = bisect_right if after else bisect_left
        first = find(self._lasts, item)
        for at in range(first, len(self.parts)):
            part = self.parts[at]
            for place in range(find(part, item) if at == first else 0, len(part)):
                yield part[place]

    def add(self, item: ItemT) -> None:
        """Adds an item that is not in the set."""
        if not self.parts:
            self.parts, self._lasts = [[item]], [item]
            return
        at = bisect_left(self._lasts, item)
        if at == len(self.parts):
            at -= 1
            self.parts[at].append(item)
            self._lasts[at] = item
        else:
            insort(self.parts[at], item)
        part = self.parts[at]
        if len(part) > 2 * PART:
            self.parts[at : at + 1] = [part[:PART], part[PART:]]
            self._lasts.insert(at, part[PART - 1])

    def remove(self, item: ItemT) -> None:
        """Removes an item that is in the set."""
        at = bisect_left(self._lasts, item)
        part = self.parts[at]
        del part[bisect_left(part, item)]
        if part:
            self._lasts[at] = part[-1]
        else:
            del self.parts[at], self._lasts[at]
