"""What ends when the clock has passed it: leases, waits, delays, records."""

from bisect import bisect_left, insort
from typing import Generic, TypeVar

from .sorted_set import Ordered, SortedSet

KeyT = TypeVar("KeyT", bound=Ordered)

NEVER = 2**63
"""Beyond every clock."""


class Bounds(Generic[KeyT]):
    """Keys by their bound on the clock, the earliest first. A key has one bound or none.

    This is no heap: a heap keeps the bounds that were moved, and to clear a million of them stops a node for seconds.
    """

    def __init__(self) -> None:
        self._of: dict[KeyT, int] = {}
        self._keys: dict[int, list[KeyT]] = {}
        """Sorted, by their bound. What one entry puts has mostly the same one."""
        self._sorted: SortedSet[int] = SortedSet()
        self.first = NEVER
        """The earliest bound; NEVER where there is none."""

    def __len__(self) -> int:
        return len(self._of)

    def put(self, key: KeyT, bound: int) -> None:
        if key in self._of:
            self.drop(key)
        self._of[key] = bound
        keys = self._keys.get(bound)
        if keys is None:
            self._keys[bound] = [key]
            self._sorted.add(bound)
            self.first = self._sorted.parts[0][0]
        elif keys[-1] < key:
            keys.append(key)
        else:
            insort(keys, key)

    def drop(self, key: KeyT) -> None:
        bound = self._of.pop(key, None)
        if bound is None:
            return
        keys = self._keys[bound]
        del keys[0 if keys[0] == key else bisect_left(keys, key)]
        if not keys:
            del self._keys[bound]
            self._sorted.remove(bound)
            self.first = self._sorted.parts[0][0] if self._of else NEVER

    def due(self, clock: int) -> KeyT | None:
        """The first key whose bound the clock has passed. It stays until it is dropped or moved."""
        return self._keys[self.first][0] if self.first < clock else None
