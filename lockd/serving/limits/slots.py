"""Provides the basic limit checks, and pools of slots in which a heavy user must leave some for other callers."""

import math
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from lockd.serving.errors import Reason, Refused

SHARE = 8
"""A caller may hold at most this many times the number of free slots. A lone caller thus gets eight ninths of them."""


def limit_reached(name: str, used: int, limit: int) -> Refused:
    """Builds the LIMIT_REACHED error for the limit with this name."""
    return Refused(Reason.LIMIT_REACHED, f"{name}: {used} of {limit} are in use; try again later", limit=name)


def check_limit(name: str, used: int, limit: int) -> None:
    """Raises Refused if the usage has reached the limit."""
    if used >= limit:
        raise limit_reached(name, used, limit)


def check_share(name: str, own: int, used: int, limit: int) -> None:
    """Raises Refused if all slots are in use, or if the caller's `own` slots have reached its fair share."""
    check_limit(name, used, limit)
    if own >= SHARE * (limit - used):
        message = f"{name}: this caller has {own} of {limit}, and the rest is reserved for others; try again later"
        raise Refused(Reason.LIMIT_REACHED, message, limit=name)


class FairSlots:
    """Shares a limited number of slots, such as open streams, fairly among the callers of a node."""

    def __init__(self, name: str, size: int) -> None:
        """Creates a pool of slots. Errors refer to the limit by `name`."""
        self._name, self._size = name, size
        self._taken: Counter[str] = Counter()
        self._count = 0

    def available(self, key: str) -> int:
        """Returns how many more slots the caller can take before it has reached its fair share."""
        free = self._size - self._count
        return max(0, math.ceil((SHARE * free - self._taken[key]) / (SHARE + 1)))

    @contextmanager
    def slot(self, key: str) -> Iterator[None]:
        """Holds one slot for the caller while the context is open. Raises Refused if none is available
        to this caller.
        """
        check_share(self._name, self._taken[key], self._count, self._size)
        self._taken[key] += 1
        self._count += 1
        try:
            yield
        finally:
            self._taken[key] -= 1
            self._count -= 1
            if not self._taken[key]:
                del self._taken[key]
