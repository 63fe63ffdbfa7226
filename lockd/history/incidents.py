"""Groups rows into incidents, and chooses which incidents to drop.

Two rows belong to one incident if they overlap in time, contend for a lock, and at least one of them waited or was
refused. An incident therefore has everything that is needed to attribute its waits.

There can be millions of rows, so all that is kept of each is a few numbers in arrays.
"""

from array import array
from collections import Counter, defaultdict
from collections.abc import Generator, Iterator
from heapq import heappop, heappush
from itertools import chain

from lockd.history.contention import WantMap
from lockd.history.records import FOREVER, MINUTE_MS, Row
from lockd.history.retention import fair_share
from lockd.machine.commands import Want
from lockd.machine.outcomes import EventKind
from lockd.machine.wants import TREE_MODES

FAILED_REQUEST_MS = 10_000
"""A request that was refused or timed out counts as much as this much waiting."""

LOST_HOLD_MS = 60_000
"""A hold that expired or was broken, or an intervention, counts as much as this much waiting."""

YOUNG_ROWS = 50
"""An incident that is still going on and has at most this many rows is kept first, because its harm is yet to come."""

HARM_BITS = 10
"""Harm is compared to this many significant bits, so that incidents can be ordered without one long sort."""

_Group = list[tuple[int, int]]
"""A heap of the rows with one want, as (negated start, incident)."""


def harm_of(row: Row) -> int:
    """Estimates the harm that a row shows, in milliseconds of waiting."""
    if row.attempts:
        return min(MINUTE_MS, row.attempts * FAILED_REQUEST_MS)  # Fast polling is no worse than waiting.
    if row.is_intervention:
        return LOST_HOLD_MS
    if not row.token:
        return row.ended_ms - row.began_ms + FAILED_REQUEST_MS * (row.why == "timed out")
    return row.began_ms - row.asked_ms + LOST_HOLD_MS * (row.end in (EventKind.EXPIRED, EventKind.BROKEN))


class Incidents:
    """Finds the incidents among rows that are added in order of their ends, newest first.

    Incidents are numbered from 0, and merged in a union-find structure. The generators yield where a job may pause.
    """

    def __init__(self) -> None:
        self._parents = array("i")
        self.rows, self.sizes, self._harms = array("i"), array("q"), array("q")
        self._groups: tuple[WantMap[_Group], ...] = WantMap(), WantMap()
        """The rows that had begun when the last added row ended: those that were not blocked, and those that were."""
        self._starts: list[tuple[int, int, bool, tuple[Want, ...]]] = []
        self._added = 0
        self._ongoing = 0
        """The incidents with lower numbers include a current hold or waiter."""

    def __len__(self) -> int:
        return len(self._parents)

    def find(self, incident: int) -> int:
        """Returns the number that an incident has after all merges so far."""
        parents = self._parents
        while parents[incident] != incident:
            parents[incident] = parents[parents[incident]]
            incident = parents[incident]
        return incident

    def add(self, row: Row) -> Generator[None, None, int]:
        """Adds a row, and returns the number of its incident."""
        while self._starts and -self._starts[0][0] > row.ended_ms:
            self._forget(*heappop(self._starts)[2:], row.ended_ms)
            yield
        incident, was_blocked = -1, row.was_blocked
        for want in row.wants:
            for group in self._contending(want, was_blocked):
                for _, other in group:
                    incident = self._merge(incident, self.find(other))
                    yield
                group[:] = [(max(group)[0], incident)]
        if incident < 0:
            incident = len(self)
            self._parents.append(incident)
            for column in self.rows, self.sizes, self._harms:
                column.append(0)
        self._count(incident, 1, row.size, harm_of(row))
        if not row.end:
            self._ongoing = len(self)
        groups = self._groups[was_blocked]
        for want in row.wants:
            heappush(groups.get(want) or groups.add(want, []), (-row.asked_ms, incident))
            yield
        self._added += 1
        heappush(self._starts, (-row.asked_ms, self._added, was_blocked, row.wants))
        return incident

    def _contending(self, want: Want, was_blocked: bool) -> Iterator[_Group]:
        unblocked, blocked = self._groups
        if was_blocked and want.mode in TREE_MODES and (same := blocked.get(want)):
            yield same  # It has already been merged with everything beneath the tree.
            return
        yield from blocked.contending(want)
        if was_blocked:
            yield from unblocked.contending(want)

    def _forget(self, was_blocked: bool, wants: tuple[Want, ...], clock_ms: int) -> None:
        for want in wants:
            group = self._groups[was_blocked].get(want)
            if group and -group[0][0] > clock_ms:
                heappop(group)
                if not group:
                    self._groups[was_blocked].remove(want)

    def _merge(self, one: int, other: int) -> int:
        if one in (-1, other):
            return other
        newer, older = sorted((one, other))
        self._parents[older] = newer
        self._count(newer, self.rows[older], self.sizes[older], self._harms[older])
        self.sizes[older] = 0
        return newer

    def _count(self, incident: int, rows: int, size: int, harm: int) -> None:
        self.rows[incident] += rows
        self.sizes[incident] += size
        self._harms[incident] = min(FOREVER, self._harms[incident] + harm)

    def fit(self, space: int, parts: list[str]) -> Generator[None, None, array[int]]:
        """Returns how many bytes of each incident to keep so that they fit in `space`. `parts` has the part of each.

        Half of the space is reserved for the parts in fair shares, and the rest is common. Incidents take their room
        in order of harm, the newest first among equals. A large one may overdraw the space by an eighth to stay whole.
        One that could never fit, or is still going on, is shortened instead of dropped.
        """
        kept, used = self.sizes[:], Counter[str]()
        by_rank: defaultdict[int, array[int]] = defaultdict(lambda: array("i"))
        for incident in range(len(self)):
            if kept[incident]:
                used[parts[incident]] += kept[incident]
                by_rank[self._rank(incident)].append(incident)
            yield
        share = fair_share(used.values(), space // 2)
        reserved = {part: min(size, share) for part, size in used.items()}
        common = all_common = space - sum(reserved.values())
        shortened: list[int] = []
        for incident in chain.from_iterable(by_rank[rank] for rank in sorted(by_rank, reverse=True)):
            part, size = parts[incident], kept[incident]
            room = reserved[part] + max(0, common)
            if size > room + (space // 8 if size > space // 2 and common >= 0 else 0):
                kept[incident] = 0
                if incident < self._ongoing or size > share + all_common:
                    kept[incident] = room // 2  # This leaves room for lesser incidents.
                    shortened.append(incident)
            common -= max(0, kept[incident] - reserved[part])
            reserved[part] = max(0, reserved[part] - kept[incident])
            yield
        if shortened:
            kept[shortened[0]] += max(0, common + sum(reserved.values()))
        return kept

    def _rank(self, incident: int) -> int:
        if incident < self._ongoing and self.rows[incident] <= YOUNG_ROWS:
            return FOREVER
        shift = max(0, self._harms[incident].bit_length() - HARM_BITS)
        return self._harms[incident] >> shift << shift
