"""Counts the independent nodes among those that have the same state. It uses no I/O and no clock.

A node that has installed a snapshot repeats any damage in its sender's state, so their agreement proves nothing. The
*sources* of a state are the nodes from which it was copied, directly or through other copies. Two states are *related*
if one is a source of the other or if they have a source in common, and related states have one vote between them.

Sources are node IDs, so a node that was emptied stays related to the copies of its former state. That can delay a
verdict, but cannot cause a wrong one.
"""

from collections.abc import Collection
from itertools import combinations
from typing import NamedTuple

UNKNOWN = 0
"""The source of any copy that a release before 0.9.0 has made, because those releases record no sources."""

UNRECORDED = frozenset({UNKNOWN})


class Lineage(NamedTuple):
    """A node, with the sources that its state had at one checkpoint."""

    node: int
    sources: frozenset[int] = frozenset()

    def is_related_to(self, other: Lineage) -> bool:
        """Returns whether damage to one state could have reached both."""
        if self.sources and other.sources and UNKNOWN in self.sources | other.sources:
            return True
        return not (self.sources | {self.node}).isdisjoint(other.sources | {other.node})


def votes(nodes: Collection[Lineage]) -> int:
    """Returns the size of the largest group of these nodes in which no two are related."""
    for size in range(len(nodes), 0, -1):
        for group in combinations(nodes, size):
            if not any(one.is_related_to(other) for one, other in combinations(group, 2)):
                return size
    return 0


def outvotes(side: Collection[Lineage], sides: Collection[Collection[Lineage]], voters: int) -> bool:
    """Returns whether one of the `sides` has at least two votes, and most of the votes that the voters can have.

    Each side consists of the voters that have the same digest. A voter that is on no side counts as one vote against.
    """
    repeated = sum(len(each) - votes(each) for each in sides)
    count = votes(side)
    return count > 1 and 2 * count > voters - repeated
