"""Counts the scheduled times for which a job has no run record."""

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import lru_cache

MINUTE_MS, HOUR_MS, DAY_MS = 60_000, 3_600_000, 86_400_000
OFFSET_MIN_MS, OFFSET_MAX_MS = -12 * HOUR_MS, 14 * HOUR_MS
OFFSET_STEP_MS = 15 * MINUTE_MS
"""The offset of every zone is a multiple of this."""

UNKNOWN_SCHEDULE = "The node cannot read the job's schedule or its keys, so more runs may have been missed."
UNKNOWN_ZONE = "More runs may have been missed, depending on the job's time zone and on when its clocks changed."


@dataclass(slots=True, kw_only=True)
class Tally:
    """Counts the moments in `span` at which a run was due, as skipped if they are in `pause`, and else as missed."""

    span: range
    pause: range
    missed: int = 0
    skipped: int = 0
    doubt: str = ""
    """Why there may have been more such moments."""

    def split(self, moments: Sequence[int], offset: int = 0) -> tuple[int, int]:
        """Returns how many of these ascending times are missed and skipped, if they are local times with an offset."""
        paused = range(max(self.span.start, self.pause.start), min(self.span.stop, self.pause.stop))
        due, skipped = (
            max(0, bisect_left(moments, each.stop + offset) - bisect_left(moments, each.start + offset))
            for each in (self.span, paused)
        )
        return due - skipped, skipped

    def add(self, *possible: tuple[int, int]) -> None:
        """Adds the missed and skipped runs that are certain, given all results of `split()` that the facts allow."""
        self.missed += min(missed for missed, _ in possible)
        self.skipped += min(skipped for _, skipped in possible)
        if len(set(possible)) > 1:
            self.doubt = UNKNOWN_ZONE

    def include(self, other: Tally) -> None:
        self.missed += other.missed
        self.skipped += other.skipped
        self.doubt = other.doubt or self.doubt


@lru_cache(maxsize=4096)  # Jobs that are due together have the same keys.
def time_in(key: str) -> int | None:
    """Returns the local time with which the key of a scheduled run begins. A caller of the API may use other keys."""
    try:
        return 1000 * int(datetime.fromisoformat(key.partition("/")[0]).replace(tzinfo=UTC).timestamp())
    except ValueError:
        return None
