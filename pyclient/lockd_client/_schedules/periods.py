"""Divides time into the periods of a scheduled job, and gives each period the key of its run record.

Hosts with different versions of the client must agree on the keys, so their format can never change.
"""

import os
import re
from bisect import bisect_left
from datetime import UTC, datetime, timedelta, tzinfo
from typing import NamedTuple

from lockd_client._arguments import invalid, seconds, wrong_type

MINUTE_S, HOUR_S, DAY_S, WEEK_S = 60, 3600, 86_400, 604_800

_UNITS = ((DAY_S, "d"), (HOUR_S, "h"), (MINUTE_S, "m"), (1, "s"))
_A_MONDAY = datetime.fromisoformat("2001-01-01")
_TZ_DIRS = ("/usr/share/zoneinfo", "/usr/lib/zoneinfo", "/usr/share/lib/zoneinfo", "/etc/zoneinfo", "/share/zoneinfo")
_UTC_NAMES = ("", "UTC", "GMT", "Etc/UTC", "Etc/GMT")
_POSIX_RULE = r"([A-Za-z]{3,}|<[-+A-Za-z0-9]{3,}>)[-+]?[0-9]"


class Period(NamedTuple):
    """One period, with its key and the Unix time at which it ends."""

    key: str
    end: float


class Schedule(NamedTuple):
    """A series of periods of `length` seconds. A `zone` of None stands for the system's time zone."""

    length: int
    zone: tzinfo | None = None

    @property
    def label(self) -> str:
        """The schedule as messages name it."""
        return f"every {in_units(self.length)}"

    @property
    def shortest_period(self) -> int:
        return self.length

    @property
    def uses_system_zone(self) -> bool:
        return self.zone is None and self.length > HOUR_S

    @property
    def unknown_zone(self) -> str:
        """The value of `TZ` if this schedule depends on it and the system does not know it, or an empty string."""
        return unknown_system_zone() if self.uses_system_zone else ""

    def period_at(self, moment: float) -> Period:
        """Returns the period that contains a Unix time.

        Like cron, this counts periods of up to an hour in elapsed time, and longer ones by the local calendar.
        """
        start = self._local_start(moment)
        return Period(self._key(start), first_reached(start + timedelta(seconds=self.length), self._zone, after=moment))

    def start_at(self, moment: float) -> int:
        """Returns the Unix time at which the period of `period_at()` begins."""
        return first_reached(self._local_start(moment), self._zone, after=moment - self.length - DAY_S)

    @property
    def _zone(self) -> tzinfo | None:
        return UTC if self.length <= HOUR_S else self.zone

    def _local_start(self, moment: float) -> datetime:
        local = local_time(moment, self._zone)
        return local - (local - _A_MONDAY) % timedelta(seconds=self.length)

    def _key(self, start: datetime) -> str:
        """Returns a key such as `2026-03-29/1d`. Keys sort by time, and differ between periods of different lengths."""
        if self.length >= DAY_S:
            time = start.date().isoformat()
        else:
            time = start.isoformat(timespec="seconds" if self.length % MINUTE_S else "minutes")
        return f"{time}{'Z' if self.length <= HOUR_S else ''}/{in_units(self.length)}"


def checked_schedule(every: float | timedelta, zone: str | tzinfo | None) -> Schedule:
    """Returns the schedule for the arguments `every` and `timezone`, or raises InvalidArgument."""
    length = seconds(every, "every", allow_zero=False)
    if not length.is_integer():
        raise invalid("every", f"must be a whole number of seconds, not {length}")
    if DAY_S % length and length != WEEK_S:
        raise invalid("every", f"must divide a day, as 5m and 6h do, or be a week (7d), not {in_units(length)}")
    return Schedule(int(length), checked_zone(zone))


def in_units(duration: float) -> str:
    """Formats seconds exactly, in the largest unit that divides them."""
    size, unit = next(((size, unit) for size, unit in _UNITS if not duration % size), _UNITS[-1])
    return f"{duration / size:.15g}{unit}"


def checked_zone(zone: object) -> tzinfo | None:
    """Returns the zone for the argument `timezone`, or raises InvalidArgument."""
    if zone is None or isinstance(zone, tzinfo):
        return zone
    if not isinstance(zone, str):
        raise wrong_type("timezone", "a str or a tzinfo", zone)
    if zone == "UTC":  # This one must work without a time zone database, which small containers lack.
        return UTC
    from zoneinfo import ZoneInfo  # Most programs start faster without it.

    try:
        return ZoneInfo(zone)
    except KeyError, ValueError, OSError:
        raise invalid(
            "timezone", f"must be UTC or a name in this host's tzdata, such as Europe/London, not {zone!r}"
        ) from None


def unknown_system_zone() -> str:
    """Returns the value of `TZ` if it is neither a zone in the system's database nor a rule such as `EST5`.

    The C library silently treats such a value as UTC.
    """
    value = os.environ.get("TZ", "")
    name = value.removeprefix(":")
    if name in _UTC_NAMES or re.match(_POSIX_RULE, name):
        return ""
    folders = (os.environ["TZDIR"],) if os.environ.get("TZDIR") else _TZ_DIRS
    return "" if any(os.path.isfile(os.path.join(folder, name)) for folder in folders) else value


def local_time(moment: float, zone: tzinfo | None) -> datetime:
    return datetime.fromtimestamp(int(moment), zone).replace(tzinfo=None)


def first_reached(local: datetime, zone: tzinfo | None, *, after: float) -> int:
    """Returns the first Unix time after `after` at which the zone's clocks reach or pass a local time.

    Daylight saving can skip or repeat that time. So this follows the clocks through each change of offset.
    """
    moment = int(after)
    while (left := int((local - local_time(moment, zone)).total_seconds())) > 0:
        if local_time(moment + left, zone) == local:
            return moment + left
        moment += _until_clock_change(moment, left, zone)
    return moment


def _until_clock_change(moment: int, within: int, zone: tzinfo | None) -> int:
    """Returns the seconds from `moment` to the change of the zone's offset that comes `within` that many seconds."""
    start = local_time(moment, zone)
    return bisect_left(
        range(within), True, key=lambda later: local_time(moment + later, zone) != start + timedelta(seconds=later)
    )
