"""Looks up the times of cron schedules. They are cached, because jobs share schedules and consoles ask repeatedly."""

from array import array
from bisect import bisect_left
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC
from functools import lru_cache
from typing import NamedTuple

from lockd.server.run_counts.tally import DAY_MS, Tally
from lockd_client._schedules.cron import CronSchedule, checked_cron, split_label
from lockd_client._schedules.periods import checked_zone
from lockd_client.errors import InvalidArgument

CACHED_MAX = 4_000_000
"""The cache is emptied when it has taken this much work to fill. It then has at most about 15 MiB."""

SEARCH_WORK, TIME_WORK = 100, 8
"""The work of starting a search in a schedule, and of finding one time. Examining a run record is one unit of work."""
COPIES_PER_WORK = 32


class Cron(NamedTuple):
    """Contains the schedule that a label describes."""

    local: CronSchedule
    """The schedule in UTC, whose moments are the local times of any other zone."""
    zoned: CronSchedule | None
    """The schedule in its own zone, if the label names one that this node knows."""
    times_per_day: int


class _Day(NamedTuple):
    moments: Sequence[int]
    following: int
    """The next day on which the schedule has a time."""


class _Cache:
    def __init__(self) -> None:
        self.days: dict[tuple[CronSchedule, int], _Day] = {}
        self.work = 0


_cache = _Cache()


class Calendar:
    """Answers the questions of one page about schedules, and adds up the work that this has taken."""

    def __init__(self) -> None:
        self.work = 0
        self.gaps: dict[tuple[object, ...], Tally] = {}
        """The gaps that have been counted. An outage leaves the same one in all jobs that share a schedule."""

    def cron(self, label: str) -> Cron | None:
        """Returns the schedule with this label, or None if that is no cron expression."""
        misses = _parse.cache_info().misses
        cron = _parse(label)
        self.work += 2 * SEARCH_WORK * (_parse.cache_info().misses - misses)
        return cron

    def between(self, schedule: CronSchedule, start: int, stop: int) -> list[int]:
        """Returns the scheduled moments from `start` up to, but not including, `stop`."""
        found: list[int] = []
        number = max(0, start // DAY_MS)
        while start < stop and number * DAY_MS < stop:
            moments, number = self._day(schedule, number)
            found += moments[bisect_left(moments, start) : bisect_left(moments, stop)]
            self.work += 1
        self.work += len(found) // COPIES_PER_WORK
        return found

    def after(self, schedule: CronSchedule, moment: int) -> int:
        """Returns the first scheduled moment after this one."""
        moments, following = self._day(schedule, moment // DAY_MS)
        place = bisect_left(moments, moment + 1)
        return moments[place] if place < len(moments) else self._day(schedule, following).moments[0]

    def _day(self, schedule: CronSchedule, number: int) -> _Day:
        if (day := _cache.days.get((schedule, number))) is None:
            day = _search(schedule, number)
            work = SEARCH_WORK + TIME_WORK * len(day.moments)
            if _cache.work > CACHED_MAX:
                _cache.days, _cache.work = {}, 0
            _cache.days[schedule, number] = day
            _cache.work += work
            self.work += work
        return day


def _search(schedule: CronSchedule, number: int) -> _Day:
    moments = array("q")
    upcoming = schedule.moments_after(number * DAY_MS // 1000 - 1)
    while (moment := 1000 * next(upcoming)) // DAY_MS == number:
        moments.append(moment)
    return _Day(moments, moment // DAY_MS)


@lru_cache(maxsize=16_384)
def _parse(label: str) -> Cron | None:
    expression, zone_name = split_label(label)
    if label.endswith("..."):  # It was too long, and the client has shortened it.
        return None
    try:
        local = checked_cron(expression, UTC)
    except InvalidArgument:
        return None
    zoned = None
    with suppress(InvalidArgument):
        zoned = local._replace(zone=checked_zone(zone_name)) if zone_name else None
    return Cron(local, zoned, local.times_per_day)
