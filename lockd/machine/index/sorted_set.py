"""Provides a sorted set whose insertions and removals stay fast however large it grows."""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any, Generic, Protocol, TypeVar

CHUNK_SIZE = 1_000
"""The target number of items in a chunk. One insertion or removal moves at most twice as many."""


class Ordered(Protocol):
    def __lt__(self, other: Any, /) -> bool: ...


ItemT = TypeVar("ItemT", bound=Ordered)


class SortedSet(Generic[ItemT]):
    """Stores distinct items in order, as a list of sorted chunks, none of which is empty."""

    def __init__(self, items: Iterable[ItemT] = ()) -> None:
        ordered = sorted(items)
        self.chunks = [ordered[first : first + CHUNK_SIZE] for first in range(0, len(ordered), CHUNK_SIZE)]
        self._lasts = [chunk[-1] for chunk in self.chunks]

    def __iter__(self) -> Iterator[ItemT]:
        return chain.from_iterable(self.chunks)

    def iter_from(self, item: ItemT, *, after: bool) -> Iterator[ItemT]:
        """Iterates over the items in order, starting at `item`, or just after it if `after` is set."""
        find = bisect_right if after else bisect_left
        first = find(self._lasts, item)
        for index in range(first, len(self.chunks)):
            chunk = self.chunks[index]
            for position in range(find(chunk, item) if index == first else 0, len(chunk)):
                yield chunk[position]

    def add(self, item: ItemT) -> None:
        """Adds an item that is not in the set."""
        if not self.chunks:
            self.chunks, self._lasts = [[item]], [item]
            return
        index = bisect_left(self._lasts, item)
        if index == len(self.chunks):
            index -= 1
            self.chunks[index].append(item)
            self._lasts[index] = item
        else:
            insort(self.chunks[index], item)
        chunk = self.chunks[index]
        if len(chunk) > 2 * CHUNK_SIZE:
            self.chunks[index : index + 1] = [chunk[:CHUNK_SIZE], chunk[CHUNK_SIZE:]]
            self._lasts.insert(index, chunk[CHUNK_SIZE - 1])

    def remove(self, item: ItemT) -> None:
        """Removes an item that is in the set."""
        index = bisect_left(self._lasts, item)
        chunk = self.chunks[index]
        del chunk[bisect_left(chunk, item)]
        if chunk:
            self._lasts[index] = chunk[-1]
        else:
            del self.chunks[index], self._lasts[index]
