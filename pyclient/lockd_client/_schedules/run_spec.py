"""Validates the arguments that give a lock a run record."""

import math
from datetime import timedelta, tzinfo
from typing import TYPE_CHECKING, Final, NamedTuple

from lockd_client._arguments import checked_key, invalid, milliseconds, seconds, wrong_type
from lockd_client._schedules.periods import DAY_S, Period, Schedule, checked_schedule, in_units
from lockd_client.clock import now, unix_time
from lockd_client.proto import lockd_pb2

if TYPE_CHECKING:
    from lockd_client._schedules.cron import CronSchedule

ATTEMPTS_MAX = 2**32 - 1
LABEL_BYTES_MAX = 256
KEEP_MAX_S = 3650 * DAY_S
ALLOWANCE_MAX_S = DAY_S / 2
"""By default, a job is overdue at most this long after its scheduled time."""
TTL_S, SCHEDULED_TTL_MAX_S = 30.0, 300.0
"""The default TTL of a scheduled run is a quarter of its period, within these bounds. Other runs get the lower one."""
PUNCTUAL_S = 15 * 60
"""A run that starts at most this long after its scheduled time is not late."""
FORGET_COMMAND = "lockd runs forget"


class ScheduledRun(NamedTuple):
    """Identifies the run of a scheduled job that one acquisition is for."""

    period: Period
    key: str
    """The key of the run record, which is usually that of the period."""
    due: float
    """The reading of `now()` at which the period ends, and the next run is due."""
    gap: float
    """The length of the following period."""


class RunSpec:
    """Says which work a lock is for, by a fixed `key` or by a `schedule`. The constructor raises InvalidArgument."""

    ends_with_block: bool = True
    """False if the caller of `__enter__()` records the success itself, after any transaction has ended."""

    def __init__(
        self,
        key: str | None,
        *,
        every: float | timedelta | None,
        timezone: str | tzinfo | None,
        keep: float | timedelta | None,
        attempts: int | None,
        cron: str | None = None,
        overdue_after: float | timedelta | None = None,
        outage_limit: float | None = None,
        has_default_ttl: bool = False,
        scheduled_at: float = -math.inf,
        forget_command: str = FORGET_COMMAND,
        overlaps: bool = False,
        extra_run: str = "",
    ) -> None:
        if every is not None and cron is not None:
            raise invalid("every", "and cron cannot be combined")
        kind = "every" if every is not None else "cron" if cron is not None else ""
        if kind and key is not None:
            raise invalid("key", f"and {kind} cannot be combined: put the key into the name of a scheduled job")
        if not kind and (timezone is not None or overdue_after is not None):
            raise invalid("overdue_after" if timezone is None else "timezone", "requires every or cron")
        self.key: Final = "" if kind else checked_key(key)
        self.schedule: Final = _schedule_of(every, cron, timezone)
        self.keep: Final = _checked_keep(keep, self.schedule)
        self.attempts: Final = _checked_attempts(attempts)
        self.overdue_after: Final = _checked_duration(overdue_after, "overdue_after")
        """The seconds after which a run that is due counts as overdue, or 0 for the default."""
        self.outage_limit: Final = outage_limit
        """If set, a scheduled run tries for this many seconds to be queued, however long it may wait for the lock."""
        self.has_default_ttl: Final = has_default_ttl
        """Whether the caller gave no TTL, so that it may be changed to fit the cluster's limits."""
        self.scheduled_at: Final = scheduled_at
        """The Unix time for which `lockd cron` has started this run. A punctual run keeps that period if it is over."""
        self.forget_command: Final = forget_command
        """The command that warnings suggest, without its arguments."""
        self.overlaps: Final = overlaps
        """Whether the run shares its lock with those of other periods."""
        self.extra_run: Final = extra_run
        """The label that is added to the key of a run in addition to the scheduled one. Such a run ignores a pause."""

    @property
    def length(self) -> int:
        """The seconds in a period, or 0. Only `every` has periods of a fixed length."""
        return self.schedule.length if isinstance(self.schedule, Schedule) else 0

    @property
    def default_ttl(self) -> float:
        """The TTL if the caller gives none. It outlasts a short outage, and leaves another host time to take over."""
        return min(SCHEDULED_TTL_MAX_S, max(TTL_S, self.schedule.shortest_period / 4)) if self.schedule else TTL_S

    def current_run(self) -> ScheduledRun:
        """Returns the run for the period that this host's clock is in now."""
        assert self.schedule is not None
        moment = unix_time()
        reading = now()
        is_punctual = moment - self.scheduled_at <= PUNCTUAL_S
        period = self.schedule.period_at(self.scheduled_at if is_punctual else moment)
        return ScheduledRun(
            period,
            key=f"{period.key}/{self.extra_run}" if self.extra_run else period.key,
            due=reading + period.end - moment,
            gap=self.schedule.period_at(period.end).end - period.end,
        )

    def write(self, message: lockd_pb2.LockRequest, scheduled: ScheduledRun | None) -> None:
        """Adds these arguments to a request for an exclusive lock. `scheduled` is None for a fixed key."""
        message.mode = lockd_pb2.ONCE
        message.key = self.key if scheduled is None else scheduled.key
        message.keep_ms = milliseconds(self.keep)
        message.max_attempts = self.attempts
        message.period_ms = 1000 * self.length
        message.overlap = self.overlaps
        message.ignore_pause = bool(self.extra_run)
        if isinstance(self.schedule, Schedule):
            message.allowance_ms = milliseconds(self.overdue_after)
        elif self.schedule is not None:
            assert scheduled is not None
            left = max(0.0, scheduled.due - now())
            # The record must outlast the next period too, for hosts whose clocks are behind.
            message.keep_ms = milliseconds(min(KEEP_MAX_S, max(self.keep, DAY_S, left + scheduled.gap)))
            # The cluster needs the time of the next run to report the job as overdue.
            message.schedule = shortened(self.schedule.label)
            message.due_in_ms, message.due_unix_ms = _within_limits(left), milliseconds(scheduled.period.end)
            message.allowance_ms = _within_limits(self.overdue_after or min(scheduled.gap / 2, ALLOWANCE_MAX_S))


def shortened(label: str) -> str:
    """Returns the label of a schedule as the cluster stores it."""
    text = " ".join(label.split()).encode()
    return (text if len(text) <= LABEL_BYTES_MAX else text[: LABEL_BYTES_MAX - 3] + b"...").decode(errors="ignore")


def _within_limits(duration: float) -> int:
    """Converts a duration to milliseconds. The result is at least 1, because 0 means that a field is not set."""
    return max(1, milliseconds(min(duration, KEEP_MAX_S)))


def _schedule_of(
    every: float | timedelta | None, cron: str | None, timezone: str | tzinfo | None
) -> "Schedule | CronSchedule | None":
    if every is not None:
        return checked_schedule(every, timezone)
    if cron is None:
        return None
    from lockd_client._schedules.cron import checked_cron  # Most programs start faster without cronsim.

    return checked_cron(cron, timezone)


def _checked_duration(value: float | timedelta | None, name: str) -> float:
    """Returns an optional duration in seconds, or 0 for the default."""
    duration = 0.0 if value is None else seconds(value, name, allow_zero=False)
    if duration > KEEP_MAX_S:
        raise invalid(name, f"is {in_units(duration)}; it must be at most {in_units(KEEP_MAX_S)}")
    return duration


def _checked_keep(keep: float | timedelta | None, schedule: "Schedule | CronSchedule | None") -> float:
    duration = _checked_duration(keep, "keep")
    if isinstance(schedule, Schedule):
        if 0 < duration < 2 * schedule.length:  # Daylight saving and clock skew make a key outlast its period.
            raise invalid(
                "keep",
                f"is {in_units(duration)}; it must be at least two periods of {in_units(schedule.length)}, or the "
                "work could succeed twice in one period",
            )
    elif schedule is not None and 0 < duration < DAY_S:
        raise invalid("keep", f"is {in_units(duration)}; with a cron expression, it must be at least 1d")
    return duration


def _checked_attempts(attempts: object) -> int:
    if attempts is None:
        return 0
    if not isinstance(attempts, int) or isinstance(attempts, bool):
        raise wrong_type("attempts", "an int", attempts)
    if not 1 <= attempts <= ATTEMPTS_MAX:
        raise invalid("attempts", f"must be from 1 to {ATTEMPTS_MAX}, not {attempts}")
    return attempts
