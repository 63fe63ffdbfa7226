"""Finds the smallest of the numbers that are stored under a prefix, without visiting each name."""

from bisect import bisect_left, bisect_right

from lockd.machine.tables import LATEST

CHUNK_SIZE = 128
"""The target number of names in a chunk. A query reads two chunks, and the minimum of each chunk between them."""


class PrefixMinima:
    """Maps names to arrival numbers, in sorted chunks that each know their minimum. An absent name counts as LATEST."""

    def __init__(self) -> None:
        self._starts = [""]
        """The lower bound of the names in each chunk. Only the first chunk can be empty."""
        self._names: list[list[str]] = [[]]
        self._numbers: list[list[int]] = [[]]
        self._minima = [LATEST]

    def put(self, name: str, number: int) -> None:
        """Sets the number of a name. LATEST removes the name."""
        chunk = bisect_right(self._starts, name) - 1
        names, numbers = self._names[chunk], self._numbers[chunk]
        position = bisect_left(names, name)
        if position < len(names) and names[position] == name:
            del names[position], numbers[position]
        elif number == LATEST:
            return
        if number != LATEST:
            names.insert(position, name)
            numbers.insert(position, number)
        if len(names) > 2 * CHUNK_SIZE:
            self._starts.insert(chunk + 1, names[CHUNK_SIZE])
            self._names.insert(chunk + 1, names[CHUNK_SIZE:])
            self._numbers.insert(chunk + 1, numbers[CHUNK_SIZE:])
            self._minima.insert(chunk + 1, min(numbers[CHUNK_SIZE:]))
            del names[CHUNK_SIZE:], numbers[CHUNK_SIZE:]
        self._minima[chunk] = min(numbers, default=LATEST)
        if chunk and not names:
            del self._starts[chunk], self._names[chunk], self._numbers[chunk], self._minima[chunk]

    def minimum(self, prefix: str) -> int:
        """Returns the smallest number of any name that starts with the prefix, or LATEST."""

        def head(name: str) -> str:
            return name[: len(prefix)]

        first, last = bisect_right(self._starts, prefix) - 1, bisect_right(self._starts, prefix, key=head) - 1
        found = self._minima[first + 1 : last]
        for chunk in {first, last}:
            names = self._names[chunk]
            found += self._numbers[chunk][bisect_left(names, prefix) : bisect_right(names, prefix, key=head)]
        return min(found, default=LATEST)
