"""Turns a cron expression into periods, each of which lasts from one scheduled time to the next.

cronsim finds the local times that match. This module places them in the time zone, because cronsim cannot use the
system's zone, and misses some times where the clocks change by half an hour.

Hosts with different versions of the client must agree on the keys, so their format can never change.
"""

import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta, tzinfo
from functools import lru_cache
from heapq import heappop, heappush
from itertools import pairwise
from typing import NamedTuple

from cronsim import CronSim, CronSimError

from lockd_client._arguments import invalid, wrong_type
from lockd_client._schedules.periods import DAY_S, Period, checked_zone, first_reached, local_time, unknown_system_zone
from lockd_client.clock import unix_time
from lockd_client.errors import InvalidArgument

EARLY_S = 5
"""A start up to this many seconds before a scheduled time counts as that time."""
EXPRESSION_MAX = 256

_NAMES = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
_FIELDS = {
    "minute": "0 to 59",
    "hour": "0 to 23",
    "day of the month": "1 to 31",
    "month": "1 to 12 or jan to dec",
    "day of the week": "0 to 7 or sun to sat",
}
_MONTH_LENGTHS = (31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31)
_VALUE = "([0-9]+|[a-z]{3})"
_TERM = re.compile(rf"{_VALUE}|(\*|{_VALUE}-{_VALUE})(/[0-9]+)?")
"""Matches one item of a list in Debian's syntax. cronsim also accepts extensions that differ between its versions."""
_STEP_IN_ONE_VALUE = re.compile(r"\b0*(\w+)-0*\1/0*[1-9][0-9]*")
"""Matches a range such as `5-5/10`, which cronsim 2.7 reads as `5-59/10`."""
_UNTIL_SUNDAY = re.compile(r"\b(mon|tue|wed|thu|fri|sat|0*[1-7])-sun\b")
"""Matches a range such as `sat-sun`, in which Sunday is day 7 and not day 0."""
_EPOCH = datetime.fromisoformat("1970-01-01")


class Occurrence(NamedTuple):
    """One scheduled time. Several local times can be due at the same moment if the clocks skip them."""

    moment: int
    local: datetime
    is_repeated: bool = False

    @property
    def key(self) -> str:
        return self.local.isoformat(timespec="minutes") + ("/repeated" if self.is_repeated else "")


class CronSchedule(NamedTuple):
    """The times that match five cron `fields`, which the user wrote as `text`. A `zone` of None is the system's."""

    text: str
    fields: str
    zone: tzinfo | None = None

    @property
    def label(self) -> str:
        """The schedule as operators see it in the list of jobs."""
        return self.text if self.zone is None else f"{self.text} {self.zone}"

    @property
    def uses_system_zone(self) -> bool:
        return self.zone is None

    @property
    def unknown_zone(self) -> str:
        """The value of `TZ` if this schedule depends on it and the system does not know it, or an empty string."""
        return unknown_system_zone() if self.uses_system_zone else ""

    @property
    def has_every_weekday(self) -> bool:
        """Whether the day-of-week field matches all seven days, however it is written."""
        found = CronSim(self.fields, _EPOCH)
        return all(_has_weekday(found, weekday) for weekday in range(7))

    @property
    def shortest_period(self) -> int:
        """The fewest seconds between two scheduled times, but at most an hour."""
        found = CronSim(self.fields, _EPOCH)
        times = sorted(60 * hour + minute for hour in found.hours for minute in found.minutes)
        return 60 * min(60, *(later - earlier for earlier, later in pairwise([*times, times[0] + 24 * 60])))

    @property
    def times_per_day(self) -> int:
        """The number of local times that match on a day on which any does."""
        found = CronSim(self.fields, _EPOCH)
        return len(found.hours) * len(found.minutes)

    @property
    def is_fixed(self) -> bool:
        """Whether each time is due once however the clocks change. As in Debian's cron, others follow the clocks."""
        return not any(field.startswith("*") for field in self.fields.split()[:2])

    def has_same_times(self, other: CronSchedule) -> bool:
        """Returns whether both expressions match the same local times."""
        return self.fields == other.fields or _matches(self.fields) == _matches(other.fields)

    def start_at(self, moment: float) -> int:
        """Returns the Unix time at which the period of `period_at()` begins."""
        return self.latest(int(moment) + EARLY_S).moment

    def period_at(self, moment: float) -> Period:
        """Returns the period of the latest scheduled time, for a run that starts at a Unix time."""
        start = int(moment) + EARLY_S
        return Period(self.latest(start).key, self.next(start).moment)

    def latest(self, moment: int) -> Occurrence:
        """Returns the last occurrence at or before a Unix time."""
        # If the clocks have just gone back, later local times than the present one are already in the past.
        highest = moment + max(self._offset(moment), self._offset(moment - DAY_S))
        found: list[Occurrence] = []
        for occurrences in self._occurrences(highest + 60, reverse=True):
            found += [each for each in occurrences if each.moment <= moment]
            if occurrences[-1].moment <= moment:
                return max(found)
        raise self._never_matches()

    def next(self, moment: int) -> Occurrence:
        """Returns the first occurrence after a Unix time."""
        lowest = moment + min(self._offset(moment), self._offset(moment + DAY_S))
        found: list[Occurrence] = []
        for occurrences in self._occurrences(lowest, reverse=False):
            found += [each for each in occurrences if each.moment > moment]
            if occurrences[0].moment > moment:
                return min(found)
        raise self._never_matches()

    def moments_after(self, moment: int) -> Iterator[int]:
        """Yields the moments that repeated calls of `next()` would give, but several times faster."""
        lowest = moment + min(self._offset(moment), self._offset(moment + DAY_S))
        pending: list[int] = []
        for occurrences in self._occurrences(lowest, reverse=False):
            for each in occurrences:
                heappush(pending, each.moment)
            while pending and pending[0] <= occurrences[0].moment:
                if (found := heappop(pending)) > moment:
                    moment = found
                    yield moment

    def _occurrences(self, start: int, *, reverse: bool) -> Iterator[list[Occurrence]]:
        """Yields the one or two occurrences of each matching local time beyond `start`, in local seconds since 1970."""
        is_fixed = self.is_fixed
        for local in CronSim(self.fields, _EPOCH + timedelta(seconds=start), reverse=reverse):
            as_utc = int(local.replace(tzinfo=UTC).timestamp())
            candidates = sorted({as_utc - self._offset(as_utc + side) for side in (-DAY_S, DAY_S)})
            moments = [each for each in candidates if local_time(each, self.zone) == local]
            if is_fixed:
                yield [
                    Occurrence(moments[0] if moments else first_reached(local, self.zone, after=candidates[0]), local)
                ]
            elif moments:
                yield [Occurrence(each, local, is_repeated=each != moments[0]) for each in moments]

    def _offset(self, moment: int) -> int:
        return int((local_time(moment, self.zone) - _EPOCH).total_seconds()) - moment

    def _never_matches(self) -> InvalidArgument:
        return invalid("cron", f"is {self.text!r}, which never matches")


def checked_cron(expression: object, zone: str | tzinfo | None) -> CronSchedule:
    """Returns the schedule for the arguments `cron` and `timezone`, or raises InvalidArgument."""
    if not isinstance(expression, str):
        raise wrong_type("cron", "a str", expression)
    text = " ".join(expression.split())
    return _parse_cached(text, zone) if zone is None or isinstance(zone, str) else _parse(text, zone)


def split_label(label: str) -> tuple[str, str]:
    """Returns the expression in a schedule's label, and the name of its zone, which may be empty."""
    words, count = label.split(), 1 if label.startswith("@") else len(_FIELDS)
    return " ".join(words[:count]), " ".join(words[count:])


def _parse(text: str, zone: str | tzinfo | None) -> CronSchedule:
    if len(text) > EXPRESSION_MAX:
        raise invalid("cron", f"has {len(text)} characters; the limit is {EXPRESSION_MAX}")
    fields = _NAMES.get(text, text).split()
    if len(fields) != len(_FIELDS):
        raise invalid(
            "cron", f"must have five fields ({', '.join(_FIELDS)}) or be one of {', '.join(_NAMES)}, not {text!r}"
        )
    fields[-1] = _UNTIL_SUNDAY.sub(r"\1-7", fields[-1].lower()) if fields[-1].isascii() else fields[-1]
    for place, field in enumerate(fields):
        _check_field(place, field)
    schedule = CronSchedule(text, _STEP_IN_ONE_VALUE.sub(r"\1", " ".join(fields).lower()), checked_zone(zone))
    try:
        schedule.next(int(unix_time()))
    except CronSimError:  # Each field is valid, but none of the months has such a day.
        raise schedule._never_matches() from None
    return schedule


_parse_cached = lru_cache(maxsize=64)(_parse)
"""A crontab's line is checked twice. A tzinfo cannot be a key, because some are not hashable."""


def _matches(fields: str) -> tuple[object, ...]:
    """Returns the minutes, the hours and the days that an expression matches, in a form that ignores its spelling."""
    found, days_and_weekdays = CronSim(fields, _EPOCH), fields.split()[2::2]
    combine = all if any(field.startswith("*") for field in days_and_weekdays) else any
    days = {
        (month, day, weekday)
        for month in found.months
        for day in range(1, _MONTH_LENGTHS[month - 1] + 1)
        for weekday in range(7)
        if combine((day in found.days, _has_weekday(found, weekday)))
    }
    return found.minutes, found.hours, days


def _has_weekday(found: CronSim, weekday: int) -> bool:
    return weekday in found.weekdays or weekday + 7 in found.weekdays  # Sunday is both 0 and 7.


@lru_cache(maxsize=1024)  # The jobs of a crontab share most of their fields.
def _check_field(place: int, field: str) -> None:
    if field.isascii() and all(map(_TERM.fullmatch, field.lower().split(","))):
        try:
            CronSim(" ".join(field if each == place else "*" for each in range(len(_FIELDS))), _EPOCH)
        except CronSimError:
            pass
        else:
            return
    name, values = list(_FIELDS.items())[place]
    raise invalid(
        "cron",
        f"has an invalid {name}, {field!r}: use *, values from {values}, ascending ranges (1-5), lists (1,3) "
        "or steps (*/2, 1-5/2)",
    )
