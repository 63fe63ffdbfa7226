"""Tells which part of the past a node's history covers, and converts between the cluster's clock and Unix time."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from itertools import accumulate, pairwise
from typing import Literal, NamedTuple

from lockd.history.recorder import WALL_DRIFT_MS
from lockd.history.records import (
    DROPPED,
    FOREVER,
    HOUR_MS,
    MINUTE_MS,
    OUTAGES,
    WALL,
    Outage,
    Periods,
    decode_number,
    decode_outage,
    decode_periods,
    number_key,
    number_of,
    part_key,
)
from lockd.history.view import HistoryView


class Unknown(NamedTuple):
    """A period on the cluster's clock, including both its ends, in which notable rows may be missing."""

    from_ms: int
    until_ms: int
    reason: Literal["expired", "missing", "dropped"]
    """The rows were too old, this node never had them or an older release pruned them, or they did not fit."""


class Downtime:
    """Measures the outages within a range of Unix time. The cluster's clock leaves them out.

    Those that are not certain are ignored.
    """

    def __init__(self, outages: Iterable[Outage], from_unix_ms: int, until_unix_ms: int) -> None:
        lengths = [
            (outage.clock_ms, min(outage.until_unix_ms, until_unix_ms) - max(outage.from_unix_ms, from_unix_ms))
            for outage in outages
            if outage.is_certain and outage.from_unix_ms < until_unix_ms and outage.until_unix_ms > from_unix_ms
        ]
        self._times = [clock_ms for clock_ms, _ in lengths]
        self._sums = [0, *accumulate(length_ms for _, length_ms in lengths)]

    def between(self, began_ms: int, ended_ms: int) -> int:
        """Returns the length of the outages between two times on the cluster's clock."""
        if not self._times:
            return 0
        return self._sums[bisect_right(self._times, ended_ms)] - self._sums[bisect_right(self._times, began_ms)]


class Calendar:
    """Converts between the cluster's clock and Unix time, using the readings of the leaders' wall clocks.

    The cluster's clock stands still while there is no leader, so a range of Unix times can map to a single instant.
    """

    def __init__(self, view: HistoryView, now_unix_ms: int) -> None:
        """Loads the readings. If there are none, the last log entry is taken to be from `now_unix_ms`."""
        readings = [(at, at + offset) for at, offset in _corrected(_offsets(view)).items()]
        readings = readings or [(view.head.clock_ms, now_unix_ms)]
        self._starts = [clock_ms for clock_ms, _ in readings]
        self._offsets = [unix_ms - clock_ms for clock_ms, unix_ms in readings]
        # A wall clock can drift back, so the running maximum is needed to keep this list sorted.
        ends = (unix_ms + following - clock_ms for (clock_ms, unix_ms), (following, _) in pairwise(readings))
        self._unix_ends = list(accumulate(ends, max))

    def unix_ms(self, clock_ms: int) -> int:
        """Returns the Unix time of a time on the cluster's clock."""
        return max(0, clock_ms + self._offsets[max(0, bisect_right(self._starts, clock_ms) - 1)])

    def clock_ms(self, unix_ms: int) -> int:
        """Returns the earliest time on the cluster's clock at which this Unix time was reached. It may be negative."""
        index = bisect_left(self._unix_ends, unix_ms)
        clock_ms = unix_ms - self._offsets[index]
        return max(clock_ms, self._starts[index]) if index else clock_ms


def unknown(view: HistoryView, prefixes: tuple[str, ...], from_ms: int = 0) -> list[Unknown]:
    """Returns the periods from this time on that are not fully known for these prefixes, in order of their starts."""
    summary = view.summary
    found = [Unknown(gap.from_ms, gap.until_ms, "missing") for gap in summary.gaps]
    if summary.expired_ms:
        found.append(Unknown(0, summary.expired_ms, "expired"))
    dropped: Periods = []
    for name, part in summary.parts_under(prefixes).items():
        if part.dropped_ms and part.dropped_ms >= from_ms:
            table = part_key(DROPPED, name)
            records = view.scan(table, number_key(table, max(0, from_ms) // HOUR_MS))
            dropped = merged(dropped + [period for _, data in records for period in decode_periods(data)])
    found += [Unknown(*period, "dropped") for period in dropped]
    return sorted(each for each in found if each.until_ms >= from_ms)


def merged(periods: Periods) -> Periods:
    """Joins the periods that are less than a minute apart, which limits their number."""
    joined: Periods = []
    for from_ms, until_ms in sorted(periods):
        if joined and from_ms < joined[-1][1] + MINUTE_MS:
            joined[-1] = joined[-1][0], max(until_ms, joined[-1][1])
        else:
            joined.append((from_ms, until_ms))
    return joined


def routine_since_ms(view: HistoryView, prefixes: tuple[str, ...]) -> int:
    """Returns the time after which no routine row with these prefixes has been replaced by totals, or 0."""
    return max([part.counted_ms for part in view.summary.parts_under(prefixes).values()], default=0)


def complete_since_ms(view: HistoryView, prefixes: tuple[str, ...] = ("",)) -> int:
    """Returns the time after which no row of any kind with these prefixes is missing, or 0 if none is."""
    summary = view.summary
    dropped = [part.dropped_ms for part in summary.parts_under(prefixes).values()]
    return max(summary.expired_ms, routine_since_ms(view, prefixes), *dropped, *[gap.until_ms for gap in summary.gaps])


def outages(view: HistoryView) -> list[Outage]:
    """Returns the outages that have ended, oldest first.

    Older releases recorded none. For their time, every jump between two readings of the wall clock is a possible one.
    """
    found = {number_of(key): decode_outage(data) for key, data in view.scan(OUTAGES)}
    recorded = _offsets(view)
    offsets = _corrected(recorded)
    for before, at in pairwise(offsets):
        was_corrected = (offsets[before], offsets[at]) != (recorded[before], recorded[at])
        needs_estimate = was_corrected if at in found else at <= view.summary.refusals_since_ms
        if needs_estimate:
            is_same_jump = offsets[at] - offsets[before] == recorded[at] - recorded[before]
            if (outage := found.pop(at, None)) and is_same_jump:
                start = outage.from_unix_ms + offsets[at] - recorded[at]
                found[at] = Outage(at, start, start + outage.duration_ms, outage.is_certain)
            elif offsets[at] - offsets[before] > WALL_DRIFT_MS:
                found[at] = Outage(at, at + offsets[before], at + offsets[at], is_certain=False)
    return [outage for _, outage in sorted(found.items()) if outage.duration_ms]


def _offsets(view: HistoryView) -> dict[int, int]:
    """Returns how far the leader's wall clock was ahead of the cluster's clock at each reading."""
    readings = [(number_of(key), decode_number(data)) for key, data in view.scan(WALL)]
    return {clock_ms: unix_ms - clock_ms for clock_ms, unix_ms in readings if unix_ms}


def _corrected(recorded: dict[int, int]) -> dict[int, int]:
    """Corrects the offsets of wall clocks that were wrong.

    A true offset only grows, with each outage. Where one falls, the clock either before or after was wrong. The present
    clock is trusted, and otherwise the one that was in use for longer.
    """
    times, offsets = [*recorded, FOREVER], list(recorded.values())
    for index in range(1, len(offsets)):
        before, after = offsets[index - 1], offsets[index]
        if before - after > WALL_DRIFT_MS:
            first, end, middle = index - 1, index + 1, (before + after) // 2
            while first and offsets[first - 1] > middle:
                first -= 1
            while end < len(offsets) and offsets[end] < middle:
                end += 1
            if times[index] - times[first] < times[end] - times[index]:
                offsets[first:index] = [offset - before + after for offset in offsets[first:index]]
            else:
                offsets[index:end] = [offset - after + before for offset in offsets[index:end]]
    return dict(zip(recorded, offsets, strict=True))
