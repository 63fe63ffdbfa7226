"""Defines how much history a node keeps in memory, and how applications share the space."""

from collections.abc import Iterable

from lockd.config.values import HistoryLimits
from lockd.history.records import DAY_MS

IN_MEMORY = HistoryLimits(notable_ms=2 * DAY_MS, notable_bytes=2**20, routine_ms=DAY_MS, routine_bytes=2**19, parts=32)
"""The upper limits for a node that keeps its data in memory."""


def fair_share(sizes: Iterable[int], space: int) -> int:
    """Returns the largest size to which all larger ones can be cut so that the sum fits (max-min fairness)."""
    left, largest_first = space, sorted(sizes, reverse=True)
    while largest_first and largest_first[-1] * len(largest_first) <= left:
        left -= largest_first.pop()
    return left // len(largest_first) if largest_first else space
