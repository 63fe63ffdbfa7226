"""Works out when Debian's cron starts a job, by stepping through every minute as that daemon does.

It is the oracle for the client's schedules, so it shares no code with them and does not use cronsim.
"""

from collections.abc import Iterator
from datetime import datetime, timedelta
from functools import cache
from zoneinfo import ZoneInfo

ALIASES = {"@hourly": "0 * * * *", "@daily": "0 0 * * *", "@weekly": "0 0 * * 0", "@monthly": "0 0 1 * *"}
DAYS = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"]
MONTHS = ["", "jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"]
MINUTE = timedelta(minutes=1)


def values(field: str, low: int, high: int, names: list[str]) -> set[int]:
    found: set[int] = set()
    for item in field.lower().split(","):
        span, _, step = item.partition("/")
        ends = [low, high] if span == "*" else [names.index(n) if n in names else int(n) for n in span.split("-")]
        found.update(range(ends[0], ends[-1] + 1, int(step or 1)))
    return found


@cache
def clock_readings(zone: str, first: int, last: int) -> list[tuple[int, datetime, list[datetime]]]:
    """Returns the Unix time and local time of each minute, with the local minutes that it is the first to reach."""
    readings, reached = [], None
    for moment in range(first, last, 60):
        local = datetime.fromtimestamp(moment, ZoneInfo(zone)).replace(tzinfo=None)
        reached = reached or local - MINUTE
        new = []
        while reached < local:
            reached += MINUTE
            new.append(reached)
        readings.append((moment, local, new))
    return readings


def starts(expression: str, zone: str, first: int, last: int) -> Iterator[tuple[int, datetime]]:
    """Yields the Unix time of each start between two whole minutes, with the local time that it is for."""
    minute, hour, day, month, weekday = ALIASES.get(expression, expression).split()
    minutes, hours, days = values(minute, 0, 59, []), values(hour, 0, 23, []), values(day, 1, 31, [])
    months, weekdays = values(month, 1, 12, MONTHS), {each % 7 for each in values(weekday, 0, 7, DAYS)}
    combine = all if "*" in (day[0], weekday[0]) else any
    follows_clock = "*" in (minute[0], hour[0])

    def matches(local: datetime) -> bool:
        if local.minute not in minutes or local.hour not in hours or local.month not in months:
            return False
        return combine((local.day in days, local.isoweekday() % 7 in weekdays))

    for moment, local, new in clock_readings(zone, first, last):
        if due := [each for each in ([local] if follows_clock else new) if matches(each)]:
            yield moment, due[-1]
