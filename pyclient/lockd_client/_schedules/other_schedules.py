"""Compares a job's schedule with the one in a run record, which differs after an edit or if two jobs share a name."""

from contextlib import suppress
from typing import TYPE_CHECKING

from lockd_client._schedules.periods import Schedule, checked_zone, in_units
from lockd_client.errors import InvalidArgument
from lockd_client.runs import RunRecord

if TYPE_CHECKING:
    from lockd_client._schedules.cron import CronSchedule


def label_in(record: RunRecord) -> str:
    """Returns the schedule of a record for a message. It is empty if the record does not say."""
    return f"every {in_units(record.every)}" if record.every else record.schedule


def differs(schedule: "Schedule | CronSchedule", record: RunRecord) -> bool:
    """Returns whether a record is known to have another schedule.

    Equivalent spellings are the same schedule. The zone does not count, because the keys do not name it.
    """
    if isinstance(schedule, Schedule) or record.every:
        return label_in(record) not in ("", schedule.label)
    is_shortened = record.schedule.endswith("...") and schedule.label.startswith(record.schedule[:-3])
    if record.schedule in ("", schedule.label) or is_shortened:
        return False
    other = _cron_in(record, schedule)
    return other is None or not other.has_same_times(schedule)


def stands_in(schedule: "Schedule | CronSchedule", success: RunRecord, moment: float) -> bool:
    """Returns whether a job's last success had another schedule, which is not due again yet at a Unix time."""
    if not differs(schedule, success):
        return False
    other = Schedule(int(success.every), schedule.zone) if success.every >= 1 else _cron_in(success, schedule)
    return other is not None and other.period_at(moment).key <= success.key


def _cron_in(record: RunRecord, schedule: "Schedule | CronSchedule") -> "CronSchedule | None":
    """Parses the label in a record, or returns None if it is no cron expression.

    If the label names a zone that this host does not know, the zone of `schedule` is used.
    """
    from lockd_client._schedules.cron import checked_cron, split_label  # Most programs start faster without cronsim.

    expression, zone_name = split_label(record.schedule)
    zone = schedule.zone
    with suppress(InvalidArgument):
        zone = checked_zone(zone_name or None)
    try:
        return checked_cron(expression, zone)
    except InvalidArgument:
        return None
