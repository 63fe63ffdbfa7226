"""Finds the times of a cron schedule for which a job has no run record.

Each record gives the exact moment at which the following run is due. So the times in the gap between two records are
those from the moment that the earlier one gives up to the one that the later one gives, apart from the last.

Unless the schedule names its zone, the node knows that only from the records. A key is a local time, so the local time
that follows it and the record's moment give an offset. If the offsets on the two sides of a gap differ, the clocks have
changed at some time in it, and only what is true for all such times is counted. Before the first record and after the
last one, the offset of that record applies.
"""

from bisect import bisect_right
from collections.abc import Sequence
from itertools import pairwise
from operator import attrgetter

from lockd.machine.tables import Run
from lockd.server.run_counts.calendar import Calendar, Cron
from lockd.server.run_counts.tally import (
    DAY_MS,
    HOUR_MS,
    MINUTE_MS,
    OFFSET_MAX_MS,
    OFFSET_MIN_MS,
    OFFSET_STEP_MS,
    UNKNOWN_SCHEDULE,
    UNKNOWN_ZONE,
    Tally,
    time_in,
)

PROMPT_MS = 30_000
"""A run that begins this soon after a scheduled time is not for a later one, because those are a minute apart."""
EXTRA_RUN = "/manual-"
"""The key of a run of `lockd cron --run` contains this. Such a run does not stand for its scheduled time."""

GAP_WORK = 20

_OFFSETS = range(OFFSET_MIN_MS, OFFSET_MAX_MS + 1, OFFSET_STEP_MS)
_YEAR_9000_MS = 221_845_392_000_000


class CronGaps:
    """Adds the missed and skipped times of one job to a tally. The records are complete from `complete_from` on."""

    def __init__(self, label: str, complete_from: int, tally: Tally, calendar: Calendar) -> None:
        self._label = label
        self._complete_from = complete_from
        self._tally = tally
        self._span = tally.span
        self._calendar = calendar

    def count(self, runs: Sequence[Run], next_due: int) -> None:
        """Counts the gaps around the runs that have the schedule. If there is none, the first is due at `next_due`.

        The schedule is not even parsed if each run began when the one before it said that it would.
        """
        scheduled = sorted([run for run in runs if EXTRA_RUN not in run.key], key=attrgetter("next_due_unix_ms"))
        start = self._span.start
        if not (next_due and all(map(attrgetter("next_due_unix_ms"), runs))):  # The API does not require these.
            self._tally.doubt = UNKNOWN_SCHEDULE
        elif scheduled:
            first, last = scheduled[0], scheduled[-1]
            if min(first.next_due_unix_ms, first.began_unix_ms) > start:
                self._count_before(first)
            for earlier, later in pairwise(scheduled):
                due, began = earlier.next_due_unix_ms, later.began_unix_ms
                if began >= due + PROMPT_MS and began > start and later.next_due_unix_ms > max(due, start):
                    self._count_gap(due, earlier, later)
            self._count_gap(last.next_due_unix_ms, last, None)
        elif runs:
            self._count_all(runs[0])
        else:
            self._count_gap(next_due, None, None)

    def _count_gap(self, due: int, earlier: Run | None, later: Run | None) -> None:
        """Counts the times from the moment `due`, which an earlier run or the job gives, up to any later run."""
        if due >= self._span.stop:
            return
        ends = earlier and earlier.key, later and (later.key, later.next_due_unix_ms)
        key = self._label, self._span, self._tally.pause, due, ends
        if (part := self._calendar.gaps.get(key)) is None:
            part = self._calendar.gaps[key] = Tally(span=self._span, pause=self._tally.pause)
            gaps = CronGaps(self._label, self._complete_from, part, self._calendar)
            self._calendar.work += GAP_WORK
            if earlier and later:
                gaps._count_between(earlier, later)
            else:
                gaps._count_from(due, earlier)
        self._tally.include(part)

    def _count_before(self, run: Run) -> None:
        if (cron := self._cron()) is None:
            return
        if cron.zoned:
            self._add_zoned(cron, self._span.start, run)
            return
        local, offset = time_in(run.key), self._offset_of(cron, run)
        if local is None or offset is None:
            self._tally.doubt = UNKNOWN_SCHEDULE if local is None else UNKNOWN_ZONE
            return
        # If the clocks changed before the following run, the offset must not put this one after its own start.
        offset = max(offset, -((run.began_unix_ms + MINUTE_MS - local) // OFFSET_STEP_MS) * OFFSET_STEP_MS)
        times = self._local_times(cron, self._span.start + offset, local)
        result = self._tally.split(times, offset)
        if not times or self._is_unaffected(cron, self._span.start, local - offset, offset, offset + HOUR_MS):
            self._tally.add(result)
            return
        # An earlier change of the clocks may have removed times, or may make one whose record is lost look missed.
        certain = [time for time in times if time - offset >= self._complete_from + HOUR_MS]
        self._tally.add(result, _less(self._tally.split(certain, offset), _most_lost(cron, certain, local, HOUR_MS)))

    def _count_between(self, earlier: Run, later: Run) -> None:
        due = earlier.next_due_unix_ms
        if (cron := self._cron()) is None:
            return
        if cron.zoned:
            self._add_zoned(cron, due, later)
            return
        first, last = time_in(earlier.key), time_in(later.key)
        old, new = self._offset_of(cron, earlier), self._offset_of(cron, later)
        if first is None or last is None:
            self._tally.doubt = UNKNOWN_SCHEDULE
        elif old is None or new is None:
            self._tally.doubt = UNKNOWN_ZONE
        elif old == new:
            self._tally.add(self._tally.split(self._local_times(cron, first + 1, last), old))
        elif self._is_unaffected(cron, due, later.next_due_unix_ms, old, new):
            times = self._local_times(cron, due + new, last)
            self._tally.add(self._tally.split(times, new))
        else:
            self._count_across_change(cron, first, last, old, new)

    def _count_across_change(self, cron: Cron, first: int, last: int, old: int, new: int) -> None:
        """Counts the times between two local ones, each of which may have the old offset or the new one."""
        tally, times = self._tally, self._local_times(cron, first + 1, last)
        is_sure = is_fixed = cron.local.is_fixed
        missed = skipped = 0
        for time in times:
            result = tally.split([time], old)
            # The earlier record gives the moment of the first of these.
            if result == tally.split([time], new) or (is_fixed and time == self._calendar.after(cron.local, first)):
                missed += result[0]
                skipped += result[1]
            else:
                is_sure = False
        self._calendar.work += 4 * len(times)
        lost = 0 if is_fixed and new < old else _most_lost(cron, times, last, max(HOUR_MS, abs(new - old)))
        tally.add(_less((missed, skipped), lost))
        if lost or not is_sure:
            tally.doubt = UNKNOWN_ZONE

    def _count_from(self, due: int, run: Run | None) -> None:
        """Counts the times from the moment `due` on. `run` is the one that has given that moment."""
        tally, stop = self._tally, self._span.stop
        if (cron := self._cron()) is None:
            tally.add(tally.split([due]))
        elif cron.zoned:
            tally.add(tally.split(self._calendar.between(cron.zoned, max(due, self._span.start), stop)))
        elif run and (offset := self._offset_of(cron, run)) is not None:
            tally.add(tally.split(self._local_times(cron, due + offset, stop + offset), offset))
        else:
            self._count_in_any_zone(cron, due)

    def _count_in_any_zone(self, cron: Cron, due: int) -> None:
        """Counts the times from the moment `due` on, for each offset with which that is a scheduled time."""
        tally, calendar = self._tally, self._calendar
        matching = [time - due for time in calendar.between(cron.local, due + _OFFSETS.start, due + _OFFSETS.stop)]
        offsets = [each for each in matching if each in _OFFSETS] or matching  # The clocks may have skipped that time.
        if not offsets:
            tally.add(tally.split([due]))
            tally.doubt = UNKNOWN_ZONE
            return
        from_due = Tally(span=range(max(due, self._span.start), self._span.stop), pause=tally.pause)
        times = self._local_times(cron, due + offsets[0], self._span.stop + offsets[-1])
        tally.add(*[from_due.split(times, offset) for offset in offsets])
        calendar.work += 2 * len(offsets)

    def _count_all(self, extra_run: Run) -> None:
        """Counts all times of a job that has had only extra runs."""
        if (cron := self._cron()) is None:
            return
        tally, (start, stop) = self._tally, (self._span.start, self._span.stop)
        if cron.zoned:
            tally.add(tally.split(self._calendar.between(cron.zoned, start, stop)))
        elif (offset := self._offset_of(cron, extra_run)) is None:
            tally.doubt = UNKNOWN_ZONE
        else:
            tally.add(tally.split(self._local_times(cron, start + offset, stop + offset), offset))

    def _add_zoned(self, cron: Cron, start: int, run: Run) -> None:
        """Counts the moments from `start` up to that of a run."""
        assert cron.zoned is not None
        stop = min(run.next_due_unix_ms, self._span.stop)
        moments = self._calendar.between(cron.zoned, max(start, self._span.start), stop)
        if moments and self._calendar.after(cron.zoned, moments[-1]) >= run.next_due_unix_ms:
            moments.pop()
        self._tally.add(self._tally.split(moments))

    def _cron(self) -> Cron | None:
        if (cron := self._calendar.cron(self._label)) is None:
            self._tally.doubt = UNKNOWN_SCHEDULE
        return cron

    def _offset_of(self, cron: Cron, run: Run) -> int | None:
        """Returns the offset that a record gives. It can be any other if the clocks skip or repeat the next time."""
        if (local := time_in(run.key)) is None or not 0 <= local < _YEAR_9000_MS:
            return None
        offset = self._calendar.after(cron.local, local) - run.next_due_unix_ms
        return offset if OFFSET_MIN_MS <= offset <= OFFSET_MAX_MS else None

    def _local_times(self, cron: Cron, start: int, stop: int) -> list[int]:
        """Returns the local times from `start` up to `stop`, apart from those that no offset brings into the span."""
        start, stop = max(start, self._span.start + OFFSET_MIN_MS), min(stop, self._span.stop + OFFSET_MAX_MS)
        return self._calendar.between(cron.local, start, stop)

    def _is_unaffected(self, cron: Cron, start: int, stop: int, *offsets: int) -> bool:
        """Returns whether the same moments from `start` up to `stop` are due with any of these offsets."""
        start, stop = max(start, self._span.start - DAY_MS), min(stop, self._span.stop + DAY_MS)
        first, *others = (
            [time - offset for time in self._calendar.between(cron.local, start + offset, stop + offset)]
            for offset in offsets
        )
        return not cron.local.is_fixed and all(each == first for each in others)


def _most_lost(cron: Cron, times: Sequence[int], following: int, jump: int) -> int:
    """Returns how many of these local times can have had no run of their own, if the clocks have jumped forward.

    Fixed times that the clocks skip become one run, which may be that of the `following` time. Others are dropped.
    """
    times, length = ([*times, following], jump) if cron.local.is_fixed else (times, jump - 1)
    most = max((bisect_right(times, time + length) - place for place, time in enumerate(times)), default=0)
    return most - cron.local.is_fixed


def _less(counts: tuple[int, int], lost: int) -> tuple[int, int]:
    return max(0, counts[0] - lost), max(0, counts[1] - lost)
