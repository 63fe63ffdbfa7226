"""Compares a cron schedule with a run record that may come from a host in another time zone.

A key is a local time, so it means different moments in different zones. A record also has the moment at which its
period ends, which comes from the caller's schedule and not from any clock. So clock skew never looks like a zone.
"""

import time
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from lockd_client._schedules.other_schedules import differs
from lockd_client._schedules.periods import DAY_S, Period
from lockd_client.runs import RunRecord

if TYPE_CHECKING:
    from lockd_client._schedules.cron import CronSchedule


def is_from_other_zone(schedule: "CronSchedule", record: RunRecord) -> bool:
    """Returns whether a record has the same times as a schedule, but is known to count them in another zone."""
    if record.next_due is None or differs(schedule, record):
        return False
    last_second = round(record.next_due) - 1
    has_same_end = schedule.next(last_second).moment == last_second + 1
    return not (has_same_end and record.key.startswith(schedule.latest(last_second).key))


def is_for_earlier_time(schedule: "CronSchedule", period: Period, record: RunRecord) -> bool:
    """Returns whether the record with a period's key is for an earlier run, in a zone further east.

    That is so if its period was over before this one began. The last period before a gap in the schedule is long, so it
    is also enough that the zones are as far apart as this time and the one before it.
    """
    if record.next_due is None:
        return False
    start = _start(schedule, period)
    if record.next_due <= start:
        return True
    interval = start - schedule.latest(start - 1).moment
    return interval <= min(DAY_S / 2, period.end - record.next_due) and is_from_other_zone(schedule, record)


def for_same_time(schedule: "CronSchedule", period: Period, records: Iterable[RunRecord]) -> Iterator[RunRecord]:
    """Yields the records from other zones whose scheduled time is within half a period of this one.

    The shorter of the two periods counts. If both exceed half a day, their keys already identify the run in all zones.
    """
    start = _start(schedule, period)
    for record in records:
        if record.next_due is None or record.next_due <= start or not is_from_other_zone(schedule, record):
            continue
        length = _length(schedule, record)
        shorter = min(length, period.end - start)
        if shorter <= DAY_S / 2 and -shorter / 2 <= record.next_due - length - start < shorter / 2:
            yield record


def has_taken_turn(other: RunRecord, own: RunRecord, max_attempts: int) -> bool:
    """Returns whether a run for the same time in another zone rules out the attempt that this host was granted.

    Of two runs that overlap, the one that began first goes on.
    """
    if other.succeeded or other.is_final:
        return True
    if other.running:
        return (other.began, other.key) < (own.began, own.key)
    return 0 < max_attempts < own.attempts + other.attempts - (other.failure == "not_started")


def key_in_this_zone(schedule: "CronSchedule", period: Period) -> str:
    """Returns the key for a period whose usual one was used earlier in another zone. It adds the time in UTC."""
    return period.key + time.strftime("/%H:%MZ", time.gmtime(_start(schedule, period)))


def _start(schedule: "CronSchedule", period: Period) -> int:
    return schedule.latest(int(period.end) - 1).moment


def _length(schedule: "CronSchedule", record: RunRecord) -> float:
    """Returns the length of a record's period, from the local time in its key. It is 0 if the key has none."""
    try:
        local = datetime.fromisoformat(record.key.partition("/")[0])
    except ValueError:  # Another client may make up its own keys.
        return 0
    # Daylight saving changes on other dates in other zones, so it is left out.
    moment = int(local.replace(tzinfo=UTC).timestamp())
    return schedule._replace(zone=UTC).next(moment).moment - moment
