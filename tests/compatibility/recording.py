"""Keeps the descriptions of one interface in all releases in a single file.

Each line begins with the releases that have it. `FIRST..` means that release and all later ones, and `FIRST..LAST`
means that a later release changed or removed the line. Recording a release thus touches only the lines that differ.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby
from pathlib import Path

from tests.compatibility.released import COMMITS

RANGE_WIDTH = 20

Entry = tuple[str, ...]
"""An entry identifies a line and decides its place in the file. Its last item is the line itself."""


def flat(lines: Iterable[str]) -> list[Entry]:
    """Returns the entries of a description in which no line depends on the lines above it."""
    return [(line,) for line in lines]


@dataclass(frozen=True)
class Recording:
    """A file that describes one interface. `entries` turns the lines of one release into entries."""

    path: Path
    entries: Callable[[Iterable[str]], Iterable[Entry]] = flat

    def lines_of(self, commit: str) -> list[str]:
        """Returns the description of one release."""
        rows = self.path.read_text().splitlines()
        return [row[RANGE_WIDTH:] for row in rows if commit in _commits_in(row[:RANGE_WIDTH])]

    def add(self, commit: str, lines: Iterable[str], recorded: Iterable[str]) -> None:
        """Adds or replaces the description of a release. `recorded` lists the releases that the file already has."""
        described = {each: self.lines_of(each) for each in recorded}
        described[commit] = list(lines)
        commits = sorted(described, key=COMMITS.index)
        found_in: dict[Entry, set[str]] = defaultdict(set)
        for each in commits:
            for entry in self.entries(described[each]):
                found_in[entry].add(each)
        rows = [
            f"{span:{RANGE_WIDTH}}{entry[-1]}\n"
            for entry in sorted(found_in)
            for span in _ranges(found_in[entry], commits)
        ]
        self.path.write_text("".join(rows))


def _commits_in(span: str) -> Sequence[str]:
    first, _, last = span.strip().partition("..")
    return COMMITS[COMMITS.index(first) : COMMITS.index(last) + 1 if last else None]


def _ranges(chosen: set[str], commits: Sequence[str]) -> Iterator[str]:
    """Yields a range for each run of consecutive commits that are in `chosen`."""
    for is_chosen, group in groupby(commits, key=chosen.__contains__):
        run = list(group)
        if is_chosen:
            yield f"{run[0]}.." if run[-1] == commits[-1] else f"{run[0]}..{run[-1]}"
