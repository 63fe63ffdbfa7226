"""Finds out which holds were in somebody's way."""

from collections import Counter, deque
from collections.abc import Iterator
from itertools import islice

from msgspec import Struct

from lockd.history.records import LONG_HOLD_MS
from lockd.machine.commands import Mode, Want
from lockd.machine.index.names import SortedNames
from lockd.machine.tables import Hold
from lockd.machine.wants import SHARED_MODES, TREE_MODES

EXAMINED_MAX = 32
"""A tree lock with more recently wanted names beneath it counts as having been in the way, without a look at each."""

FORGOTTEN_MAX = 1_000
"""At most this many wants are forgotten at a time, in addition to one for each new want."""


class WantMap[T]:
    """Maps wants to values, and finds the wants that contend with a given one.

    Two wants contend if they have a lock name in common and are not both shared. That includes two wants for slots.
    """

    def __init__(self) -> None:
        self._by_name: dict[str, dict[Mode, T]] = {}
        self._names = SortedNames()
        self._tree_lengths: Counter[int] = Counter()

    def get(self, want: Want) -> T | None:
        modes = self._by_name.get(want.name)
        return modes.get(want.mode) if modes else None

    def add(self, want: Want, value: T) -> T:
        """Adds a want, which must not be present, and returns its value."""
        if want.name not in self._by_name:
            self._by_name[want.name] = {}
            self._names.add(want.name)
        self._by_name[want.name][want.mode] = value
        if want.mode in TREE_MODES:
            self._tree_lengths[len(want.name)] += 1
        return value

    def remove(self, want: Want) -> None:
        del self._by_name[want.name][want.mode]
        if not self._by_name[want.name]:
            del self._by_name[want.name]
            self._names.remove(want.name)
        if want.mode in TREE_MODES:
            self._tree_lengths -= Counter([len(want.name)])

    def may_contend(self, want: Want) -> bool:
        """Returns False only if nothing contends with the want. This is cheaper than contending()."""
        return want.name in self._by_name or want.mode in TREE_MODES or bool(self._tree_lengths)

    def has_many_beneath(self, prefix: str) -> bool:
        return any(islice(self._names.starting_with(prefix), EXAMINED_MAX, None))

    def contending(self, want: Want) -> Iterator[T]:
        """Yields the value of each want that contends with this one."""
        name, mode = want
        compatible = SHARED_MODES if mode in SHARED_MODES else ()
        for length in self._tree_lengths:
            if length < len(name):
                for other, value in self._by_name.get(name[:length], {}).items():
                    if other in TREE_MODES and other not in compatible:
                        yield value
        for each in self._names.starting_with(name) if mode in TREE_MODES else (name,):
            for other, value in self._by_name.get(each, {}).items():
                if other not in compatible:
                    yield value


class _Demand(Struct, gc=False):
    want: Want
    waiters: int = 0
    last_ms: int = 0


class Demands:
    """Remembers the locks that are waited for, or were recently waited for or refused.

    It need not look back further than LONG_HOLD_MS, because a longer hold is notable anyway.
    """

    def __init__(self) -> None:
        self._wanted: WantMap[_Demand] = WantMap()
        self._checks: deque[tuple[int, _Demand]] = deque()
        """Each demand, with the time at which to check whether it can be forgotten."""

    def __bool__(self) -> bool:
        return bool(self._checks)

    def note(self, wants: tuple[Want, ...], clock_ms: int, waiters: int) -> None:
        """Notes that a wait began (1) or ended (-1), or that a request was refused (0)."""
        for want in wants:
            demand = self._wanted.get(want)
            if demand is None:
                self.forget(clock_ms, 1)
                demand = self._wanted.add(want, _Demand(want))
                self._checks.append((clock_ms + LONG_HOLD_MS, demand))
            demand.waiters += waiters
            demand.last_ms = clock_ms

    def forget(self, clock_ms: int, most: int = FORGOTTEN_MAX) -> None:
        checks = self._checks
        while most and checks and checks[0][0] < clock_ms:
            most -= 1
            _, demand = checks.popleft()
            if demand.waiters or demand.last_ms + LONG_HOLD_MS >= clock_ms:
                checks.append((clock_ms + LONG_HOLD_MS, demand))
            else:
                self._wanted.remove(demand.want)

    def was_in_the_way(self, hold: Hold) -> bool:
        """Returns whether a contending request waited or was refused during a short hold that has just ended."""
        for want in hold.wants:
            if self._wanted.may_contend(want):
                if want.mode in TREE_MODES and self._wanted.has_many_beneath(want.name):
                    return True
                for demand in self._wanted.contending(want):
                    if demand.waiters or demand.last_ms >= hold.acquired_ms:
                        return True
        return False
