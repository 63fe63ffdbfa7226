"""Counts the runs of a scheduled job that have succeeded, failed, been skipped or been missed since a moment.

A run that has a record counts if it has ended since that moment, or is still going. One without a record counts if it
was due since then, and if the records are known to be complete for that time.
"""

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import NamedTuple

from lockd.machine.state import State
from lockd.machine.status import RunState, run_state
from lockd.machine.tables import LATEST, Job, Run
from lockd.server.run_counts.calendar import Calendar
from lockd.server.run_counts.cron_gaps import CronGaps
from lockd.server.run_counts.period_gaps import count_periods
from lockd.server.run_counts.tally import DAY_MS, MINUTE_MS, Tally

RUNS_MAX = 7 * 24 * 60
"""At most this many records, waiting requests and scheduled times of one job are examined: a week of minutes."""
DAYS_MAX = 400
PAGE_WORK_MAX = 40_000
"""A page ends when it has taken as much work as examining this many records."""
JOB_WORK = 10

JUST_DUE_MS = MINUTE_MS
"""A time of a cron schedule is not missed until it is this old."""
EXPIRY_MARGIN_MS = 10_000
"""A record may expire this much early by this node's clock, because of skew and because a run can start early."""

NEW = "The job was not known earlier."
EXPIRED = "The run records go back no further."
TOO_MANY = "There are too many earlier runs to count."
EDITED = "The schedule was edited, and runs that were missed before that are not counted."
INCOMPLETE = "Runs from before the job was edited, forgotten or restored may be left out."


class RunCounts(NamedTuple):
    """Says what became of a job's runs. lockd.proto describes the fields."""

    succeeded: int
    failed: int
    skipped: int
    missed: int
    running: int
    since_unix_ms: int
    may_have_missed_more: bool
    note: str


class _Limit(NamedTuple):
    """Contains a moment before which something is not known, and the note that says why."""

    moment: int
    why: str


class RunCounter:
    """Counts the runs in the `since_ms` before the Unix time `now`, for the jobs of one page."""

    def __init__(self, state: State, now: int, since_ms: int) -> None:
        self._state = state
        self._now = now
        self._requested = max(0, now - since_ms)
        self._calendar = Calendar()
        self._work = 0

    @property
    def is_exhausted(self) -> bool:
        """Whether the page must end, so that it does not hold up the node's other calls."""
        return self._work + self._calendar.work >= PAGE_WORK_MAX

    def count(self, job: Job) -> RunCounts:
        records, last_examined = self._records_of(job)
        keep_ms = min([run.keep_ms for run in (job.last, *records)])
        reach = self._reach(job, records, keep_ms, last_examined)
        since, why = reach if reach.moment > self._requested else (self._requested, "")
        runs, change = self._with_present_schedule(job, records)
        complete_from = max(reach.moment, change.moment)
        may_have_missed_more = change.moment > since

        tally = Tally(span=range(max(since, complete_from), self._now), pause=self._pause_of(job))
        if job.period_ms:
            unknown_until = count_periods(job.period_ms, runs, complete_from, tally)
            if unknown_until and change.moment > reach.moment:
                may_have_missed_more = True
            elif unknown_until and reach.why == EXPIRED:
                since, why = min(unknown_until, self._now), EXPIRED
        else:
            expiring = self._now - keep_ms if job.has_run and job.last.began_unix_ms > self._now - keep_ms else -LATEST
            tally.span = range(max(tally.span.start, expiring + EXPIRY_MARGIN_MS), self._now - JUST_DUE_MS)
            CronGaps(job.schedule, complete_from, tally, self._calendar).count(runs, job.due_unix_ms)

        recent = [run for run in records if run.ended_unix_ms >= since or not run.ended_unix_ms]
        others = [run_state(run) for run in recent if not run.succeeded]
        skipped, running = others.count(RunState.SKIPPED), others.count(RunState.RUNNING)
        return RunCounts(
            succeeded=len(recent) - len(others),
            failed=len(others) - skipped - running,
            skipped=skipped + tally.skipped,
            missed=tally.missed,
            running=running,
            since_unix_ms=since,
            may_have_missed_more=may_have_missed_more or bool(tally.doubt),
            note=" ".join(filter(None, (why, change.why if may_have_missed_more else "", tally.doubt))),
        )

    def _records_of(self, job: Job) -> tuple[list[Run], Run | None]:
        """Returns a job's records in the requested time and the one before those, and the last if there are too many.

        They are in the order in which the runs first began, so an old one that overlaps others can have ended recently.
        """
        listed = self._state.run_index.named(job.name, RUNS_MAX)
        self._work += JOB_WORK + len(listed)
        records = [run for run in listed if run.schedule or run.period_ms]
        size, requested = len(records), self._requested
        while size and 0 < records[size - 1].ended_unix_ms < requested:
            size -= 1
        return records[: size + 1], listed[-1] if len(listed) == RUNS_MAX else None

    def _reach(self, job: Job, records: Sequence[Run], keep_ms: int, last_examined: Run | None) -> _Limit:
        """Returns how far back a job's runs can be counted."""
        oldest = min([run.began_unix_ms for run in records], default=self._now)
        limits = [_Limit(min(job.since_unix_ms, oldest), NEW)]
        if job.has_run:
            # Older records may have been kept for less time than the present ones, though hardly less than the default.
            surely_kept_ms = min(keep_ms, max(DAY_MS, 2 * job.period_ms))
            last_active = 1 + (job.last.ended_unix_ms or job.last.began_unix_ms)  # No later record can have expired.
            kept_from = min(self._now - surely_kept_ms, max(oldest, self._now - keep_ms), last_active)
            if kept_from > limits[0].moment:
                limits.append(_Limit(kept_from, EXPIRED))
        if last_examined:
            limits.append(_Limit(last_examined.began_unix_ms, TOO_MANY))
        is_long = self._now - max(self._requested, max(limits).moment) > RUNS_MAX * MINUTE_MS
        if is_long and job.schedule and (cron := self._calendar.cron(job.schedule)):
            limits.append(_Limit(self._now - DAY_MS * min(DAYS_MAX, RUNS_MAX // cron.times_per_day), TOO_MANY))
        return max(limits)

    def _with_present_schedule(self, job: Job, records: Sequence[Run]) -> tuple[list[Run], _Limit]:
        """Returns all known runs with the job's present schedule, and the moment from which none of those is lost."""
        known = [*records, job.last] if job.has_run else records
        schedule, period_ms = job.schedule, job.period_ms
        runs = [run for run in known if run.schedule == schedule and run.period_ms == period_ms]
        change = _Limit(max(job.recorded_since_unix_ms, job.since_unix_ms), INCOMPLETE)
        if not job.has_run and job.last.began_unix_ms > job.since_unix_ms:  # That is when its schedule was edited.
            change = _Limit(max(change.moment, job.last.began_unix_ms), EDITED)
        elif len(runs) < len(known):
            other = max(run.began_unix_ms for run in known if (run.schedule, run.period_ms) != (schedule, period_ms))
            following = min((run.began_unix_ms for run in runs if run.began_unix_ms > other), default=job.due_unix_ms)
            if change.moment < other:  # Before version 15, the time of an edit is not stored.
                change = _Limit(following, EDITED)
            elif change.moment <= following:
                change = _Limit(change.moment, EDITED)
        runs += [run for run in self._waiting(job.name) if (run.schedule, run.period_ms) == (schedule, period_ms)]
        return runs, change

    def _waiting(self, name: str) -> Iterator[Run]:
        """Yields the runs that are waiting for a job's lock, as if they began now."""
        for key in islice(self._state.lock(name).queue, RUNS_MAX):
            waiter = self._state.waiters[key]
            self._work += 1
            if once := waiter.once:
                text, _, due_unix_ms, _ = waiter.schedule or ("", 0, 0, 0)
                yield Run(
                    name=name,
                    key=once.key,
                    began_unix_ms=self._now,
                    period_ms=once.period_ms,
                    schedule=text,
                    next_due_unix_ms=due_unix_ms,
                )

    def _pause_of(self, job: Job) -> range:
        if job.pause is None:
            return range(0)
        is_going = job.pause_at(self._state.scalars.clock_ms) is not None  # An outage may have extended it.
        return range(job.pause.since_unix_ms, LATEST if is_going else job.pause.until_unix_ms)
