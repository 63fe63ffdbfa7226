"""The state's indices: what stands on a name, and what ends when.

Most rows go before anybody asks about them. So a new row is only noted here, and indexed when that matters.
"""

from bisect import bisect_left, insort
from typing import Generic, TypeVar

from lockd.machine.index.locks import NO_LOCK, Index, Lock
from lockd.machine.index.sorted_set import Ordered, SortedSet
from lockd.machine.tables import Hold

KeyT = TypeVar("KeyT", bound=Ordered)

NEVER = 2**63
"""Beyond every clock."""

UNSORTED_MAX = 1024
"""So many keys may wait to be sorted in."""

LONE_MAX = 512
"""So many holds may wait to be indexed."""


class Claims:
    """The index, kept lazily. Most holds have one name, are alone on it, and end before anybody asks about them. Such a
    hold is only noted under its name. Nobody gets the index without these holds in it.
    """

    def __init__(self) -> None:
        self._index = Index()
        self._locks = self._index.locks.by_name
        self._lone: dict[str, Hold] = {}
        """Younger than all holds in the index, which has none of their names."""

    def index(self) -> Index:
        """Whole until the next hold is added."""
        if self._lone:
            for hold in self._lone.values():
                self._index.add_hold(hold)
            self._lone.clear()
        return self._index

    def lock(self, name: str) -> Lock:
        """What stands on this name: NO_LOCK where nothing does."""
        if name in self._lone:
            self.index()
        return self._locks.get(name, NO_LOCK)

    def add_hold(self, hold: Hold) -> None:
        if len(hold.wants) == 1 and len(self._lone) < LONE_MAX:
            name = hold.wants[0][0]
            if name not in self._lone and name not in self._locks:
                self._lone[name] = hold
                return
        self.index().add_hold(hold)

    def remove_hold(self, hold: Hold) -> None:
        if len(hold.wants) != 1 or self._lone.pop(hold.wants[0][0], None) is None:
            self._index.remove_hold(hold)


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
