"""Finds the periods for which a job with `--every` has no run record. A period is missed at the moment when it ends.

Periods of up to an hour are in UTC. Longer ones are local, and the node knows of their zone only that each run began
within its period. Such a period counts from the latest moment at which it can have ended.
"""

from bisect import bisect_left
from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

from lockd.machine.tables import Run
from lockd.server.run_counts.tally import (
    HOUR_MS,
    OFFSET_MAX_MS,
    OFFSET_MIN_MS,
    UNKNOWN_SCHEDULE,
    UNKNOWN_ZONE,
    Tally,
    time_in,
)
from lockd_client._schedules.periods import in_units


class _Mark(NamedTuple):
    start: int
    """The local time at which the run's period starts."""
    began: int


def count_periods(period: int, runs: Sequence[Run], complete_from: int, tally: Tally) -> int:
    """Adds the periods around these runs to a tally, unless they may have started before the records are complete.

    Returns the moment by which those that are left out have ended, or 0 if none of them is in the tally's span.
    """
    suffix = f"/{in_units(period / 1000)}"
    starts = [time_in(run.key) if run.key.endswith(suffix) else None for run in runs]
    if not runs or None in starts:
        tally.doubt = UNKNOWN_SCHEDULE
        return 0
    marks = sorted((start or 0, run.began_unix_ms) for start, run in zip(starts, runs, strict=True))
    gaps: list[tuple[_Mark | None, _Mark | None]] = [(None, _Mark(*marks[0])), (_Mark(*marks[-1]), None)]
    gaps += [(_Mark(*earlier), _Mark(*later)) for earlier, later in pairwise(marks) if later[0] - earlier[0] > period]
    return max(_count_gap(period, earlier, later, complete_from, tally) for earlier, later in gaps)


def _count_gap(period: int, earlier: _Mark | None, later: _Mark | None, complete_from: int, tally: Tally) -> int:
    marks = [each for each in (earlier, later) if each]
    lowest = highest = 0  # The possible offsets.
    if period > HOUR_MS:
        lowest = max(OFFSET_MIN_MS, *(each.start - each.began for each in marks))
        highest = max(lowest, min(OFFSET_MAX_MS, *(each.start + period - each.began for each in marks)))
    first = earlier.start + period if earlier else marks[0].start % period - period
    starts = range(first, later.start if later else tally.span.stop + highest, period)
    known = starts[bisect_left(starts, complete_from + highest) :]
    ends = range(known.start + period - 1, known.stop + period - 1, period)  # These are their last milliseconds.
    tally.add(tally.split(ends, lowest))
    if later is None and bisect_left(ends, tally.span.stop + highest) > bisect_left(ends, tally.span.stop + lowest):
        tally.doubt = UNKNOWN_ZONE
    unknown = starts[: len(starts) - len(known)]
    unknown_until = unknown[-1] + period - lowest if unknown else 0
    return unknown_until if unknown_until > tally.span.start else 0
