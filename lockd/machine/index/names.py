"""Names in their order, quick to change however many there are."""

from collections.abc import Iterable, Iterator

from lockd.machine.index.sorted_set import SortedSet

UNSORTED_MAX = 1_000
"""How many changes may wait."""


class Names:
    """Most names are gone again before anybody asks for them in their order: a change waits until somebody does."""

    def __init__(self, names: Iterable[str] = ()) -> None:
        self._sorted = SortedSet(names)
        self._changed: dict[str, bool] = {}
        """Names that the sorted ones lack (True), or have too much (False)."""

    def __iter__(self) -> Iterator[str]:
        return iter(self._sort_in())

    def add(self, name: str) -> None:
        """One that is not there yet."""
        self._change(name, is_there=True)

    def remove(self, name: str) -> None:
        """One that is there."""
        self._change(name, is_there=False)

    def beginning(self, name: str, *, after: bool) -> Iterator[str]:
        """Those from this one on, itself included unless `after`."""
        return self._sort_in().beginning(name, after=after)

    def count(self, prefix: str) -> int:
        """How many names begin so. Only the parts at both ends of them are looked at name by name."""
        count = 0
        for part in self._sort_in().parts:
            first, last = part[0][: len(prefix)], part[-1][: len(prefix)]
            if first == prefix == last:
                count += len(part)
            elif first <= prefix <= last:
                count += sum(name.startswith(prefix) for name in part)
        return count

    def _change(self, name: str, *, is_there: bool) -> None:
        if self._changed.pop(name, None) is None:  # else it is as it was
            self._changed[name] = is_there
            if len(self._changed) > UNSORTED_MAX:
                self._sort_in()

    def _sort_in(self) -> SortedSet[str]:
        changed, self._changed = self._changed, {}
        for name, is_there in changed.items():
            if is_there:
                self._sorted.add(name)
            else:
                self._sorted.remove(name)
        return self._sorted
