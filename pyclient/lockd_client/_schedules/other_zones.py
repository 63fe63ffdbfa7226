"""Compares a cron schedule with a run record that may come from a host in another time zone.

A key is a local time, so it means different moments in different zones. A record also has the moment at which its
period ends, which comes from the caller's schedule and not from any clock. So clock skew never looks like a zone.
"""

import time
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


def ended_before(schedule: "CronSchedule", period: Period, record: RunRecord) -> bool:
    """Returns whether the period of a record was over before this one began, whatever their keys are."""
    return record.next_due is not None and record.next_due <= _start(schedule, period)


def covers(schedule: "CronSchedule", period: Period, record: RunRecord) -> bool:
    """Returns whether the period of a record from another zone includes at least the first half of this one.

    It is false for periods of more than half a day. Their keys already identify the same run in all zones.
    """
    start = _start(schedule, period)
    return period.end - start <= DAY_S / 2 and (record.next_due or 0) >= (start + period.end) / 2


def key_in_this_zone(schedule: "CronSchedule", period: Period) -> str:
    """Returns the key for a period whose usual one was used earlier in another zone. It adds the time in UTC."""
    return period.key + time.strftime("/%H:%MZ", time.gmtime(_start(schedule, period)))


def _start(schedule: "CronSchedule", period: Period) -> int:
    return schedule.latest(int(period.end) - 1).moment
