"""Orders the keys of a table by their deadlines, so that the state machine finds the rows that expire next."""

from bisect import bisect_left, insort
from typing import Generic, TypeVar

from lockd.machine.index.sorted_set import Ordered, SortedSet

KeyT = TypeVar("KeyT", bound=Ordered)

NEVER = 2**63
"""Beyond every clock."""

UNSORTED_MAX = 1024
"""So many keys may wait to be sorted in."""


class Bounds(Generic[KeyT]):
    """Keys of leases, waits, delays or records by their bound on the clock, the earliest first. A key has at most one.

    This is no heap: a heap keeps the bounds that were moved, and to clear a million of them stops a node for seconds.
    Most keys are dropped long before their bound. So a key is sorted in only when the order matters.
    """

    def __init__(self) -> None:
        self._unsorted: dict[KeyT, int] = {}
        self._of: dict[KeyT, int] = {}
        """Those that are sorted in."""
        self._keys: dict[int, list[KeyT]] = {}
        """Sorted, by their bound. What one entry puts has mostly the same one."""
        self._sorted: SortedSet[int] = SortedSet()
        self.floor = NEVER
        """No bound is earlier. It costs nothing to read, and may be that of a key that has gone."""

    def __len__(self) -> int:
        return len(self._of) + len(self._unsorted)

    @property
    def first(self) -> int:
        """The earliest bound; NEVER where there is none."""
        self._sort_in()
        return self.floor

    def put(self, key: KeyT, bound: int) -> None:
        if key in self._of:
            self.drop(key)
        self._unsorted[key] = bound
        if bound < self.floor:
            self.floor = bound
        if len(self._unsorted) > UNSORTED_MAX:
            self._sort_in()

    def drop(self, key: KeyT) -> None:
        if self._unsorted.pop(key, None) is not None:
            return
        bound = self._of.pop(key, None)
        if bound is None:
            return
        keys = self._keys[bound]
        del keys[0 if keys[0] == key else bisect_left(keys, key)]
        if not keys:
            del self._keys[bound]
            self._sorted.remove(bound)

    def due(self, clock: int) -> KeyT | None:
        """The first key whose bound the clock has passed. It stays until it is dropped or moved."""
        return self._keys[self.floor][0] if self.floor < clock and self.first < clock else None

    def _sort_in(self) -> None:
        for key, bound in self._unsorted.items():
            self._of[key] = bound
            keys = self._keys.get(bound)
            if keys is None:
                self._keys[bound] = [key]
                self._sorted.add(bound)
            elif keys[-1] < key:
                keys.append(key)
            else:
                insort(keys, key)
        self._unsorted.clear()
        self.floor = self._sorted.parts[0][0] if self._of else NEVER
