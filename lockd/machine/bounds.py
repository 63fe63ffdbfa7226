"""What ends when the clock has passed it: leases, waits, delays, records."""

from typing import Generic, TypeVar

from .sorted_set import SortedSet

KeyT = TypeVar("KeyT")

NEVER = 2**63
"""Beyond every clock."""


class Bounds(Generic[KeyT]):
    """Keys by their bound on the clock, the earliest first. A key has one bound or none.

    This is no heap: a heap keeps the bounds that were moved, and to clear a million of them stops a node for seconds.
    """

    def __init__(self) -> None:
        self._of: dict[KeyT, int] = {}
        self._sorted: SortedSet[tuple[int, KeyT]] = SortedSet()

    def __len__(self) -> int:
        return len(self._of)

    def put(self, key: KeyT, bound: int) -> None:
        before = self._of.get(key)
        if before == bound:
            return
        if before is not None:
            self._sorted.remove((before, key))
        self._of[key] = bound
        self._sorted.add((bound, key))

    def drop(self, key: KeyT) -> None:
        before = self._of.pop(key, None)
        if before is not None:
            self._sorted.remove((before, key))

    def next(self) -> int:
        """The earliest bound; NEVER where there is none."""
        return self._sorted.parts[0][0][0] if self._of else NEVER

    def due(self, clock: int) -> KeyT | None:
        """The first key whose bound the clock has passed. It stays until it is dropped or moved."""
        return self._sorted.parts[0][0][1] if self.next() < clock else None
