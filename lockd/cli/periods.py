"""Parses the times and periods that commands such as `lockd report` accept. All times of day are local."""

import time

import click

from lockd.cli import exits
from lockd.durations import parse_units
from lockd.escape import escaped

_TIMES = ("%H:%M", "%H:%M:%S")
_DATES = ("%Y-%m-%d", "%Y-%m-%d %H:%M", "%Y-%m-%d %H:%M:%S", "%Y-%m-%dT%H:%M", "%Y-%m-%dT%H:%M:%S")


class PointInTime(click.ParamType[float]):
    """Parses the argument of --at or --since into a Unix time."""

    name = "moment"

    def convert(self, value: str | float, param: click.Parameter | None, ctx: click.Context | None) -> float:
        return value if isinstance(value, float) else _required(value, time.time())


def moment(text: str, now: float) -> float | None:
    """Parses a duration before `now`, a time of day or a date into a Unix time. Returns None for other text.

    A time of day means its most recent occurrence.
    """
    if (ago := parse_units(text)) is not None:
        return max(1.0, now - ago)  # The protocol has no times before 1970, and 0 would mean "no limit".
    if date := _parsed(text, _DATES):
        return time.mktime(date)
    return max((each for each in _occurrences(text, now) if each <= now), default=None)


def period(since: str | None, until: str | None, now: float) -> tuple[float | None, float | None]:
    """Parses both ends of a period into Unix times, or exits if one is invalid.

    If the period would end before it begins, a time of day moves to the nearest day that puts them in order. So 22:00
    to 08:00 is the night that began most recently, even if it is not over yet.
    """
    start, end = (None if text is None else _required(text, now) for text in (since, until))
    if start is None or end is None or start < end:
        return start, end
    if later := [each for each in _occurrences(until or "", start) if each > start]:
        return start, min(later)
    return max((each for each in _occurrences(since or "", end) if each < end), default=start), end


def _required(text: str, now: float) -> float:
    found = moment(text, now)
    if found is None:
        what = "use a duration before now (90m, 2h, 3d), a time of day (03:00), or a date (2026-12-31 03:00)"
        exits.fail(f"{escaped(text)!r} is not a valid time: {what}", exits.DATA)
    return found


def _occurrences(text: str, around: float) -> list[float]:
    """Returns the Unix times of a time of day on the three days around a time, or nothing for other text."""
    then = _parsed(text, _TIMES)
    if then is None:
        return []
    year, month, day = time.localtime(around)[:3]
    return [time.mktime((year, month, day + days, *then[3:6], 0, 0, -1)) for days in (-1, 0, 1)]


def _parsed(text: str, forms: tuple[str, ...]) -> time.struct_time | None:
    for form in forms:
        try:
            return time.strptime(text, form)
        except ValueError:
            continue
    return None
