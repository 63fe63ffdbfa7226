"""How much of each quota is used.

Each name counts once for each request that holds it or waits for it. So a set of three names counts three times, a lock
that two share counts twice, and a lock that was taken again re-entrantly still counts once. All of it is derived from
the holds and waiters.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any

from lockd.machine.commands import Want
from lockd.machine.outcomes import Used
from lockd.machine.tables import Hold, QuotaKey, Waiter


@dataclass(slots=True)
class Tally:
    """Names under a prefix, or of an identity."""

    holds: int = 0
    waiters: int = 0


class Tallies:
    """One for each quota."""

    def __init__(self) -> None:
        self._of: dict[QuotaKey, Tally] = {}
        self._lengths: list[int] = []
        """Of the prefixes, each once."""

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Tallies) and self._of == other._of

    __hash__ = None  # type: ignore[assignment]  # it changes

    def __getitem__(self, key: QuotaKey) -> Tally:
        return self._of[key]

    def begin(self, key: QuotaKey, tally: Tally) -> None:
        """Counts for a new quota from now on. tally: what there is already."""
        self._of[key] = tally
        self._lengths = sorted({len(prefix) for prefix, _ in self._of if prefix})

    def end(self, key: QuotaKey) -> None:
        del self._of[key]
        self._lengths = sorted({len(prefix) for prefix, _ in self._of if prefix})

    def add_hold(self, hold: Hold, times: int = 1) -> None:
        """times: -1 for one that has ended."""
        for key in self.counting(hold.key.caller, hold.wants):
            self._of[key].holds += times

    def add_waiter(self, waiter: Waiter, times: int = 1) -> None:
        for key in self.counting(waiter.key.caller, waiter.wants):
            self._of[key].waiters += times

    def counting(self, caller: str, wants: Iterable[Want]) -> Iterator[QuotaKey]:
        """The quotas that count these names of a caller's request, each once for each name."""
        own = QuotaKey("", caller)
        is_counted = own in self._of
        for name, _ in wants:
            if is_counted:
                yield own
            for length in self._lengths:
                if length > len(name):
                    break
                key = QuotaKey(name[:length], "")
                if key in self._of:
                    yield key


def all_used(state: Any, key: QuotaKey) -> tuple[Used, ...]:
    """Deprecated: use State.quota_usage()."""
    return tuple(state.quota_usage(key))
