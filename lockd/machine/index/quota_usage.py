"""How much of each quota is used.

Each name counts once for each request that holds it or waits for it. So a set of three names counts three times, a lock
that two share counts twice, and a lock that was taken again re-entrantly still counts once. All of it is derived from
the holds and waiters.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

from lockd.machine.commands import Bound, Counted, Want
from lockd.machine.outcomes import OverQuota, Used
from lockd.machine.tables import Hold, QuotaKey, Waiter

if TYPE_CHECKING:
    from lockd.machine.state import State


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


def without_room(state: State, counts: Counted, caller: str, wants: tuple[Want, ...]) -> OverQuota | None:
    """The first bound beyond which one more hold, or wait, for these names would go. Without any: one more session."""
    asked: dict[QuotaKey, int] = {}
    own = [key for key in (QuotaKey("", caller),) if key in state.quotas]
    for key in state.tallies.counting(caller, wants) if wants else own:
        asked[key] = asked.get(key, 0) + 1
    for key, more in asked.items():
        for bound in state.quotas[key].bounds:
            if bound.counts is counts:
                found = used(state, key, bound)
                if found.used + more > found.most:
                    return OverQuota(found)
    return None


def used(state: State, key: QuotaKey, bound: Bound) -> Used:
    tally = state.tallies[key]
    match bound.counts:
        case Counted.HOLDS:
            count = tally.holds
        case Counted.WAITERS:
            count = tally.waiters
        case Counted.SESSIONS:
            count = state.sessions_of(key.identity)
    return Used(key.prefix, key.identity, bound.counts, bound.most, count)


def all_used(state: State, key: QuotaKey) -> tuple[Used, ...]:
    """Each bound of a quota. None: there is no such quota."""
    quota = state.quotas.get(key)
    return tuple([used(state, key, bound) for bound in quota.bounds]) if quota else ()


def recounted(state: State) -> Tallies:
    """The tallies as the locks have them now."""
    fresh = Tallies()
    for key in state.quotas:
        fresh.begin(key, Tally())
    if state.quotas:
        for hold in state.holds.values():
            fresh.add_hold(hold)
        for waiter in state.waiters.values():
            fresh.add_waiter(waiter)
    return fresh
