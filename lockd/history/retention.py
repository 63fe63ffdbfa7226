"""Defines how much history a node keeps, and how applications share that space."""

from collections.abc import Iterable
from dataclasses import dataclass

from lockd.history.records import DAY_MS


@dataclass(frozen=True, slots=True, kw_only=True)
class Retention:
    """Contains the limits of a node's history. Sizes count the bytes of keys and values."""

    notable_ms: int = 30 * DAY_MS
    """How long notable rows, totals and outages are kept. Nothing is kept longer."""
    notable_bytes: int = 256 * 2**20
    routine_ms: int = 7 * DAY_MS
    routine_bytes: int = 32 * 2**20
    parts: int = 128
    """The number of first parts of lock names that have their own totals and their own share of the space."""


IN_MEMORY = Retention(notable_ms=2 * DAY_MS, notable_bytes=2**20, routine_ms=DAY_MS, routine_bytes=2**19, parts=32)
"""The upper limits for a node that keeps its data in memory."""


def fair_share(sizes: Iterable[int], space: int) -> int:
    """Returns the largest size to which all larger ones can be cut so that the sum fits (max-min fairness)."""
    left, largest_first = space, sorted(sizes, reverse=True)
    while largest_first and largest_first[-1] * len(largest_first) <= left:
        left -= largest_first.pop()
    return left // len(largest_first) if largest_first else space
