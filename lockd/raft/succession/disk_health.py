"""Decides whether a node's disk is slow, by comparing its sync times with those of the other voters."""

from collections import deque
from collections.abc import Iterable

SYNCS_KEPT = 8

SLOW_RATIO, SLOW_MARGIN_S = 4.0, 0.01
"""A disk is far slower than another if its syncs take this many times as long, and also this much longer."""

QUICK_SYNC_S = SLOW_MARGIN_S / 5
"""A sync that takes at most this long cannot make a disk seem slow, even if all of it was CPU time."""

SLOW_FOR_S = 3.0
"""A disk counts as slow once it has been far slower than the quorum for this long, and for SYNCS_KEPT syncs."""


def is_far_slower(sync_s: float, other_s: float) -> bool:
    return sync_s > max(SLOW_RATIO * other_s, other_s + SLOW_MARGIN_S)


def keeps_up(sync_s: float, other_s: float) -> bool:
    """Returns whether a disk is clearly not slow. The limit is lower, so that a borderline disk keeps its verdict."""
    return sync_s <= max(SLOW_RATIO / 2 * other_s, other_s + SLOW_MARGIN_S / 2)


def quorum_sync_s(syncs_s: Iterable[float], voters: int) -> float | None:
    """Returns the sync time of the fastest quorum among these disks, or None if they are too few for a quorum."""
    ranked = sorted(syncs_s)
    return ranked[voters // 2] if len(ranked) > voters // 2 else None


class DiskHealth:
    """Tracks this node's latest sync times, and the verdict on them."""

    def __init__(self) -> None:
        self.is_slow = False
        self._latest: deque[float] = deque(maxlen=SYNCS_KEPT)
        self._count = self._quick_in_a_row = 0
        self._quorum_s = 0.0
        """The last known sync time of a quorum, by which a disk can recover while other nodes are down."""
        self._suspected: tuple[float, int] | None = None
        """The time and the number of syncs at which the disk became far slower than the quorum."""

    @property
    def needs_cpu_time(self) -> bool:
        """Whether to measure the next sync's CPU time, which costs four system calls.

        That is needless after a run of quick syncs. If the next one is long, `sync_s` leaves it out as the longest.
        """
        return self._quick_in_a_row < SYNCS_KEPT

    def note_sync(self, seconds: float, cpu_s: float = 0.0) -> None:
        """Records a sync that took `seconds`, of which `cpu_s` were spent on or waiting for a CPU."""
        self._quick_in_a_row = self._quick_in_a_row + 1 if seconds <= QUICK_SYNC_S else 0
        self._latest.append(max(0.0, seconds - cpu_s))
        self._count += 1

    @property
    def sync_s(self) -> float | None:
        """The mean of the latest syncs without the longest, or None before the second sync.

        A median would overlook a disk on which every third sync stalls.
        """
        usual = sorted(self._latest)[:-1]
        return sum(usual) / len(usual) if usual else None

    def judge(self, now: float, quorum_s: float | None) -> None:
        """Updates `is_slow`, given the sync time of a quorum of the other voters if there is one."""
        sync_s = self.sync_s or 0.0
        self._quorum_s = self._quorum_s if quorum_s is None else quorum_s
        if quorum_s is None or not is_far_slower(sync_s, quorum_s):
            self._suspected = None
            self.is_slow &= not keeps_up(sync_s, self._quorum_s)
            return
        since, count = self._suspected = self._suspected or (now, self._count)
        has_lasted = now - since >= SLOW_FOR_S and self._count - count >= SYNCS_KEPT
        self.is_slow |= has_lasted and is_far_slower(self._latest[-1], quorum_s)
