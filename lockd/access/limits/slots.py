"""Bounds, and places that callers share: whoever has many leaves some for those who have few."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from lockd.access.errors import Reason, Refused

SHARE = 8
"""A caller may have so many times what is still free. One alone gets eight ninths, and others always find a place."""


def limit_met(name: str, used: int, bound: int) -> Refused:
    return Refused(Reason.LIMIT_REACHED, f"{name}: {used} of {bound} are in use; try again later", limit=name)


def check_limit(name: str, used: int, bound: int) -> None:
    """Raises Refused where nothing is left."""
    if used >= bound:
        raise limit_met(name, used, bound)


def check_share(name: str, own: int, used: int, bound: int) -> None:
    """own: what the caller has of those in use. Raises Refused where nothing is left, or nothing for this caller."""
    check_limit(name, used, bound)
    if own >= SHARE * (bound - used):
        what = f"{name}: this caller has {own} of {bound}, and the last ones are for others; try again later"
        raise Refused(Reason.LIMIT_REACHED, what, limit=name)


class Places:
    """Of one kind, on this node."""

    def __init__(self, limit: str, bound: int) -> None:
        """limit: the name of the bound."""
        self._limit, self._bound = limit, bound
        self._taken: Counter[str] = Counter()
        self._count = 0

    @contextmanager
    def one(self, key: str) -> Iterator[None]:
        """For this caller, as long as the context lasts. Raises Refused."""
        check_share(self._limit, self._taken[key], self._count, self._bound)
        self._taken[key] += 1
        self._count += 1
        try:
            yield
        finally:
            self._taken[key] -= 1
            self._count -= 1
            if not self._taken[key]:
                del self._taken[key]
