"""Validates the arguments that give a lock a run record."""

import math
from datetime import timedelta, tzinfo
from typing import TYPE_CHECKING

from lockd_client._arguments import checked_key, milliseconds, seconds, wrong_type
from lockd_client._schedules.periods import DAY_S, Period, Schedule, checked_schedule, in_units
from lockd_client.clock import now, unix_time
from lockd_client.errors import InvalidArgument
from lockd_client.proto import lockd_pb2

if TYPE_CHECKING:
    from lockd_client._schedules.cron import CronSchedule

ATTEMPTS_MAX = 2**32 - 1
KEEP_MAX_S = 3650 * DAY_S
ALLOWANCE_MAX_S = DAY_S / 2
"""By default, a job is overdue at most this long after its scheduled time."""
TTL_S, SCHEDULED_TTL_MAX_S = 30.0, 300.0
"""The default TTL of a scheduled run is a quarter of its period, within these bounds. Other runs get the lower one."""
PUNCTUAL_S = 15 * 60
"""A run that starts at most this long after its scheduled time is not late."""


class RunSpec:
    """Says which work a lock is for, by a fixed `key` or by a `schedule`. The constructor raises InvalidArgument."""

    ends_with_block = True
    """This is false if the caller of `__enter__()` records the success itself, after any transaction has ended."""
    due = 0.0
    """The reading of `now()` at which the current period ends, and the next run is due."""
    outage_limit: float | None = None
    """If set, a scheduled run tries for this many seconds to be queued, however long it may wait for the lock."""
    has_default_ttl = False
    """Whether the caller gave no TTL, so that it may be changed to fit the cluster's limits."""
    scheduled_at = -math.inf
    """The Unix time for which `lockd cron` has started this run. A punctual run keeps that period if it has ended."""
    forget_command = "lockd runs forget"
    """The command that warnings suggest, without its arguments."""
    overlaps = False
    """Whether the run shares its lock with those of other periods."""
    extra_run = ""
    """If this is a run in addition to the scheduled one, the label that is added to its key."""
    overdue_after = 0.0
    """The seconds after which a run that is due counts as overdue, or 0 for the default."""
    _end = 0.0  # The Unix time at which the current period ends.
    _gap = 0.0  # The length of the period that follows the current one.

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
    ) -> None:
        if every is not None and cron is not None:
            raise InvalidArgument("every and cron cannot be combined")
        kind = "every" if every is not None else "cron" if cron is not None else ""
        if kind and key is not None:
            raise InvalidArgument(f"key and {kind} cannot be combined: put the key into the name of a scheduled job")
        if not kind and (timezone is not None or overdue_after is not None):
            raise InvalidArgument(f"{'overdue_after' if timezone is None else 'timezone'} requires every or cron")
        self.key = "" if kind else checked_key(key)
        self.schedule: Schedule | CronSchedule | None = None
        if every is not None:
            self.schedule = checked_schedule(every, timezone)
        elif cron is not None:
            from lockd_client._schedules.cron import checked_cron  # Most programs start faster without cronsim.

            self.schedule = checked_cron(cron, timezone)
        self.keep = _checked_keep(keep, self.length)
        if cron is not None and 0 < self.keep < DAY_S:
            raise InvalidArgument(f"keep is {in_units(self.keep)}; with a cron expression, it must be at least 1d")
        self.attempts = _checked_attempts(attempts)
        self.overdue_after = _checked_duration(overdue_after, "overdue_after")

    @property
    def length(self) -> int:
        """The seconds in a period, or 0. Only `every` has periods of a fixed length."""
        return self.schedule.length if isinstance(self.schedule, Schedule) else 0

    @property
    def default_ttl(self) -> float:
        """The TTL if the caller gives none. It outlasts a short outage, and leaves another host time to take over."""
        return min(SCHEDULED_TTL_MAX_S, max(TTL_S, self.schedule.shortest_period / 4)) if self.schedule else TTL_S

    def enter_period(self) -> Period:
        """Makes later requests refer to the period that this host's clock is in now, and returns that period."""
        assert self.schedule is not None
        moment, reading = unix_time(), now()
        period = self.schedule.period_at(self.scheduled_at if moment - self.scheduled_at <= PUNCTUAL_S else moment)
        self.key, self._end, self.due = period.key, period.end, reading + period.end - moment
        if self.extra_run:
            self.key += f"/{self.extra_run}"
        self._gap = self.schedule.period_at(period.end).end - period.end
        return period

    def write(self, message: lockd_pb2.LockRequest) -> None:
        """Adds these arguments to a request for an exclusive lock. With a schedule, call `enter_period()` first."""
        message.mode, message.key = lockd_pb2.ONCE, self.key
        message.keep_ms, message.max_attempts = milliseconds(self.keep), self.attempts
        message.period_ms = 1000 * self.length
        message.overlap = self.overlaps
        if isinstance(self.schedule, Schedule):
            message.allowance_ms = milliseconds(self.overdue_after)
        elif self.schedule is not None:
            from lockd_client._schedules.next_run import NextRun

            left = max(0.0, self.due - now())
            # The record must outlast the next period too, for hosts whose clocks are behind.
            message.keep_ms = milliseconds(min(KEEP_MAX_S, max(self.keep, DAY_S, left + self._gap)))
            allowance = self.overdue_after or min(self._gap / 2, ALLOWANCE_MAX_S)
            NextRun(self.schedule.label, self._end, allowance).write(message, unix_now=self._end - left)


def _checked_duration(value: float | timedelta | None, name: str) -> float:
    """Returns an optional duration in seconds, or 0 for the default."""
    duration = 0.0 if value is None else seconds(value, name, allow_zero=False)
    if duration > KEEP_MAX_S:
        raise InvalidArgument(f"{name} is {in_units(duration)}; it must be at most {in_units(KEEP_MAX_S)}")
    return duration


def _checked_keep(keep: float | timedelta | None, period: int) -> float:
    duration = _checked_duration(keep, "keep")
    if 0 < duration < 2 * period:  # Daylight saving and clock skew make a key last longer than its period.
        raise InvalidArgument(
            f"keep is {in_units(duration)}; it must be at least two periods of {in_units(period)}, or the work could "
            "succeed twice in one period"
        )
    return duration


def _checked_attempts(attempts: object) -> int:
    if attempts is None:
        return 0
    if not isinstance(attempts, int) or isinstance(attempts, bool):
        raise wrong_type("attempts", "an int", attempts)
    if not 1 <= attempts <= ATTEMPTS_MAX:
        raise InvalidArgument(f"attempts must be from 1 to {ATTEMPTS_MAX}, not {attempts}")
    return attempts
