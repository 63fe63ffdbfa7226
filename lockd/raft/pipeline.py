"""Tracks a leader's entries in flight, and decides when another may follow them (docs/adr/0048)."""

import math
from collections import deque
from statistics import median_low

from msgspec import Struct

from lockd.machine.commands import Batch, ChangeMember, Entry, RevokeCredential

IN_FLIGHT_MAX = 16
"""The maximum number of entries that a leader has appended but not applied."""

GAP_MIN_S, GAP_SYNCS = 0.004, 2
"""Entries in flight are at least this many seconds and this many sync times apart, since a sync blocks the node."""

ROUND_GAPS_MIN = 1.5
"""Entries overlap only if a replication round lasts this many gaps. Otherwise larger batches are the better choice."""

ROUNDS_KEPT, SYNCS_KEPT = 64, 5

ROUNDS_KEPT_S = 3.0
"""A round is also forgotten after this time, so that entries soon overlap if the rounds suddenly become long."""

BARRIER_COMMANDS = frozenset({ChangeMember, RevokeCredential})
"""The commands that change what a leader may append next, or who has to acknowledge it."""


class InFlight(Struct, frozen=True):
    """Describes an entry that the leader has appended but not applied."""

    log_index: int
    data: bytes
    entry: Entry
    appended_at: float


def is_barrier(entry: Entry) -> bool:
    """Returns whether the leader must apply this entry before it appends another."""
    return not isinstance(entry, Batch) or not BARRIER_COMMANDS.isdisjoint(map(type, entry.commands))


class Pipeline:
    """Contains the entries in flight during one term of leadership. It does no I/O and reads no clock."""

    def __init__(self) -> None:
        self.entries: deque[InFlight] = deque()
        self._rounds_s: deque[float] = deque(maxlen=ROUNDS_KEPT)
        """The times from appending to applying of the latest entries."""
        self._rounds_ended_at: deque[float] = deque(maxlen=ROUNDS_KEPT)
        self.round_s = 0.0
        """The shorter of the last two rounds, so that a single stall does not count."""
        self._syncs_s: deque[float] = deque([0.0], maxlen=SYNCS_KEPT)
        """The durations of the leader's latest syncs."""

    def add(self, index: int, data: bytes, entry: Entry, now: float) -> None:
        """Records an entry that the leader has just appended."""
        self.entries.append(InFlight(index, data, entry, now))

    def note_sync(self, took_s: float) -> None:
        """Records how long one of this node's syncs took."""
        self._syncs_s.append(took_s)

    @property
    def sync_s(self) -> float:
        """The usual duration of this node's latest syncs."""
        return median_low(self._syncs_s)

    def finish(self, index: int, data: bytes, now: float) -> Entry | None:
        """Removes the entry that is about to be applied. Returns it decoded, or None if another leader appended it."""
        if not self.entries or self.entries[0].log_index != index:
            return None
        oldest = self.entries.popleft()
        rounds_s, took_s = self._rounds_s, now - oldest.appended_at
        self.round_s = rounds_s[-1] if rounds_s and rounds_s[-1] < took_s else took_s
        rounds_s.append(took_s)
        self._rounds_ended_at.append(now)
        while now - self._rounds_ended_at[0] > ROUNDS_KEPT_S:
            del rounds_s[0], self._rounds_ended_at[0]
        return oldest.entry if oldest.data == data else None

    @property
    def has_checkpoint(self) -> bool:
        """Whether one of the entries in flight is a checkpoint."""
        return any(isinstance(each.entry, Batch) and each.entry.is_checkpoint for each in self.entries)

    def opens_at(self) -> float:
        """Returns the time from which another entry may be appended, or infinity if one must be applied first."""
        if not self.entries:
            return -math.inf
        gap_s, newest = self._gap_s(), self.entries[-1]
        if gap_s == math.inf or len(self.entries) >= IN_FLIGHT_MAX or is_barrier(newest.entry):
            return math.inf
        return newest.appended_at + gap_s

    def _gap_s(self) -> float:
        """Returns the time between entries that spreads them over a round, or infinity if they should not overlap.

        The shortest recent round is used, because load lengthens some rounds, whereas distance lengthens all.
        """
        round_s = min(self._rounds_s, default=0.0)
        gap_s = max(round_s / IN_FLIGHT_MAX, GAP_MIN_S, GAP_SYNCS * self.sync_s)
        return gap_s if round_s >= ROUND_GAPS_MIN * gap_s else math.inf
