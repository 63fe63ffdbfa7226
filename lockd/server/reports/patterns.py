"""Finds the patterns, such as `db/*/load`, that the most contended locks have in common."""

from collections import Counter, defaultdict
from collections.abc import Iterable

from msgspec import Struct

from lockd.server.reports.steps import BATCH, Steps, batches, smallest

PARTS_MAX = 8
"""A name with more parts than this belongs to no pattern."""

NUMBERED_SHAPES_MAX = 4
"""For each number of parts, this many of the most common ways to have digits in several parts become patterns."""

_DIGITS = frozenset("0123456789")

_Stars = tuple[int, ...]
"""The positions of the parts that a pattern replaces with `*`."""


class Contention(Struct, gc=False):
    """Sums up the waits for one lock, or for the locks that match a pattern."""

    name: str
    tree: bool = False
    waited_ms: int = 0
    waits: int = 0
    longest_wait_ms: int = 0
    timeouts: int = 0
    names: int = 1

    def rank(self) -> tuple[int, str, bool]:
        return -self.waited_ms, self.name, self.tree

    def add(self, other: Contention) -> None:
        self.waited_ms += other.waited_ms
        self.waits += other.waits
        self.longest_wait_ms = max(self.longest_wait_ms, other.longest_wait_ms)
        self.timeouts += other.timeouts
        self.names += other.names


def top_patterns(locks: Iterable[Contention], limit: int) -> Steps[list[Contention]]:
    """Returns the patterns with the most waiting time. Each `*` in them stands for at least two different parts.

    A pattern replaces any one part of a name, or all the parts that contain a digit, and keeps at least one.
    """
    by_length: defaultdict[int, list[Contention]] = defaultdict(list)
    numbered: defaultdict[int, Counter[_Stars]] = defaultdict(Counter)
    for batch in batches(locks):
        for lock in batch:
            parts = lock.name.split("/")
            if 1 < len(parts) <= PARTS_MAX and not lock.tree:
                by_length[len(parts)].append(lock)
                stars = tuple([index for index, part in enumerate(parts) if not _DIGITS.isdisjoint(part)])
                if 1 < len(stars) < len(parts):
                    numbered[len(parts)][stars] += 1
        yield
    best: list[Contention] = []
    for length, same_length in by_length.items():
        common = [stars for stars, _ in numbered[length].most_common(NUMBERED_SHAPES_MAX)]
        for stars in [(index,) for index in range(length)] + common:
            best += yield from _top_of_shape(same_length, stars, limit)
    return sorted(best, key=Contention.rank)[:limit]


def _top_of_shape(locks: list[Contention], stars: _Stars, limit: int) -> Steps[list[Contention]]:
    """Returns the top patterns that have `*` in exactly these positions."""
    firsts: dict[str, Contention] = {}
    patterns: dict[str, Contention] = {}
    constant: dict[str, _Stars] = {}
    for batch in batches(locks, BATCH // 2):
        for lock in batch:
            parts = lock.name.split("/")
            for index in stars:
                parts[index] = "*"
            name = "/".join(parts)
            first = firsts.setdefault(name, lock)
            if first is lock:
                continue
            if name not in patterns:
                patterns[name], constant[name] = Contention(name, names=0), stars
                patterns[name].add(first)
            patterns[name].add(lock)
            if constant[name]:
                own, firsts_parts = lock.name.split("/"), first.name.split("/")
                constant[name] = tuple(index for index in constant[name] if own[index] == firsts_parts[index])
        yield
    varying = (pattern for name, pattern in patterns.items() if not constant[name])
    return (yield from smallest(varying, limit, Contention.rank))
