"""Decides which runs to start at a given time, and which were missed. It does no I/O and reads no clock."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

from lockd.cron.crontab import CrontabJob
from lockd.run.descriptions import describe_pause
from lockd.wording import duration
from lockd_client import PeriodicJob, RunRecord
from lockd_client._schedules.cron import Occurrence
from lockd_client._schedules.other_schedules import differs, label_in

ON_TIME_S = 60
"""A run that is at most this late is started even if catching up is turned off."""


class Due(NamedTuple):
    """Names one scheduled run of a job."""

    job: CrontabJob
    time: Occurrence


class Note(NamedTuple):
    """Contains a message about a job, such as why one of its runs is not started."""

    job: CrontabJob
    text: str


@dataclass(slots=True)
class _Entry:
    job: CrontabJob
    next: Occurrence
    earlier: Occurrence | None
    """The last scheduled time before the job was loaded. It is cleared once `catch_up()` has dealt with it."""
    started: Occurrence | None = None


class Timetable:
    """Tracks the next scheduled time of each job. A time that is at most `catch_up` seconds old is caught up on."""

    def __init__(self, catch_up: float) -> None:
        self._catch_up = catch_up
        self._entries: dict[str, _Entry] = {}
        self._now = 0.0

    @property
    def jobs(self) -> dict[str, CrontabJob]:
        return {name: entry.job for name, entry in self._entries.items()}

    @property
    def upcoming(self) -> dict[str, Due]:
        """The next run of each job, by its name."""
        return {name: Due(entry.job, entry.next) for name, entry in self._entries.items()}

    @property
    def undecided(self) -> list[str]:
        """The names of the jobs that await `catch_up()`."""
        return [name for name, entry in self._entries.items() if entry.earlier]

    @property
    def next_time(self) -> float:
        """The Unix time at which the next run is due."""
        return min((entry.next.moment for entry in self._entries.values()), default=float("inf"))

    def replace(self, jobs: Iterable[CrontabJob], now: float) -> Iterator[Note]:
        """Replaces all jobs. One that keeps its name and its schedule also keeps its place."""
        before, self._entries = self._entries, {}
        for job in jobs:
            entry, schedule = before.get(job.name), job.schedule
            if entry and (entry.job.schedule.fields, entry.job.schedule.zone) == (schedule.fields, schedule.zone):
                entry.job = job
            else:
                entry = _Entry(job, schedule.next(int(now)), earlier=schedule.latest(int(now)))
                yield Note(job, f"next due at {entry.next.key} ({schedule.label})")
            self._entries[job.name] = entry

    def advance(self, now: float, *, has_new_zone: bool = False) -> Iterator[Due | Note]:
        """Yields the runs that have become due since the last call, and a note for those that are too old."""
        has_gone_back, self._now = now < self._now, now
        for entry in self._entries.values():
            if entry.next.moment <= now:
                yield from self._take(entry, now)
            if entry.next.moment <= now or has_gone_back or has_new_zone:
                entry.next = entry.job.schedule.next(int(now))
            if has_new_zone and entry.job.schedule.uses_system_zone:  # A time may have moved into the past.
                entry.earlier = entry.job.schedule.latest(int(now))

    def catch_up(self, names: Iterable[str], known: Iterable[PeriodicJob], now: float) -> Iterator[Due | Note]:
        """Yields the runs from before these jobs were loaded that must be caught up on, given the cluster's jobs."""
        by_name = {each.name: each for each in known}
        for entry in filter(None, map(self._entries.get, names)):
            time, entry.earlier = entry.earlier, None
            if time:
                yield from self._catch_up_on(entry, time, by_name.get(entry.job.name), now)

    def _take(self, entry: _Entry, now: float) -> Iterator[Due | Note]:
        job, time = entry.job, entry.job.schedule.latest(int(now))
        why = "because it was paused or its clock jumped"
        if entry.next.moment < time.moment:
            yield Note(job, f"this host missed {_span(job, entry.next, time)}, {why}")
        if now - time.moment > max(self._catch_up, ON_TIME_S):
            yield Note(job, f"this host missed {time.key} by {duration(now - time.moment)}, {why}")
        elif time != entry.started:  # The clock may have gone back a little.
            entry.started = time
            yield Due(job, time)

    def _catch_up_on(
        self, entry: _Entry, time: Occurrence, known: PeriodicJob | None, now: float
    ) -> Iterator[Due | Note]:
        job, is_recent = entry.job, now - time.moment <= self._catch_up
        if known is None or not known.last_attempt.attempts:  # Until now, the system's cron may have run it.
            if is_recent:
                yield Note(job, f"{time.key} is not caught up on, because the cluster has never seen this job run")
            return
        last, success = known.last_attempt, known.last_success
        is_edited = differs(job.schedule, last)
        if success and _settles(success, job, time):
            return
        # After an edit, the last attempt stands for the nearest time of the new schedule.
        if is_edited and last.began > (job.schedule.latest(time.moment - 1).moment + time.moment) / 2:
            yield Note(job, f"{time.key} is not caught up on, because the job has just run as {label_in(last)!r}")
            return
        if known.due_at and known.due_at < time.moment and not is_edited:
            yield Note(job, f"no host ran {_span(job, job.schedule.latest(round(known.due_at)), time)}")
        is_running = last.key == time.key and last.running  # If that attempt fails, this host must take over.
        if not is_running and (pause := known.pause) and pause.since <= time.moment < (pause.until or 0):
            yield Note(job, f"{time.key} is not caught up on, because the job was {describe_pause(pause)}")
        elif (is_recent or is_running) and (entry.started is None or entry.started.moment < time.moment):
            entry.started = time
            yield Due(job, time)
        elif entry.started != time:
            age, what = duration(now - time.moment), "has not succeeded" if last.key == time.key else "was missed"
            yield Note(job, f"{time.key} is not caught up on, because it is {age} old. It {what}")


def _settles(success: RunRecord, job: CrontabJob, time: Occurrence) -> bool:
    """Returns whether a success was that of a scheduled time, or of a later one."""
    if success.next_due is not None and success.next_due <= time.moment:  # Its key may be from a zone further east.
        return False
    return success.key == time.key or (success.key > time.key and not differs(job.schedule, success))


def _span(job: CrontabJob, first: Occurrence, end: Occurrence) -> str:
    """Names the scheduled times from `first` up to, but not including, `end`."""
    last = job.schedule.latest(end.moment - 1)
    return first.key if last.moment <= first.moment else f"the times from {first.key} to {last.key}"
