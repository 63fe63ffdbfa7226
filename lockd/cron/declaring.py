"""Keeps the cluster's list of jobs in step with the scheduler's, so that it watches them even before they have run.

There is one rule: on loading, and then at intervals, the scheduler reads its jobs from the cluster, and declares those
that are missing or differ. What it remembers between checks only decides what it logs.
"""

import asyncio
import math
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cache
from itertools import batched

from lockd.cron.connection import Connection, describe_error
from lockd.cron.log import Log
from lockd.cron.timetable import Due, Timetable
from lockd.wording import counted, duration
from lockd_client import AsyncLockdClient, InvalidArgument, LimitReached, LockdError, PeriodicJob, PermissionDenied
from lockd_client._rpc import runs
from lockd_client._schedules.cron import CronSchedule, Occurrence
from lockd_client._schedules.other_schedules import differs, label_in
from lockd_client._schedules.run_spec import ALLOWANCE_MAX_S, KEEP_MAX_S, shortened
from lockd_client.clock import unix_time

CHECK_EVERY_S = 30.0
"""Two checks fit into the minute within which the manual promises a correction."""


class Declarer:
    """Checks and declares the jobs of a timetable in the background. No run waits for that."""

    def __init__(self, timetable: Timetable, connection: Connection, log: Log) -> None:
        self._timetable = timetable
        self._connection = connection
        self._log = log
        self._task: asyncio.Task[None] | None = None
        self._checked_at = -math.inf
        self._has_failed = False
        self._refused: set[str] = set()
        self._accepted: dict[str, tuple[str, float | None]] = {}
        """The schedule and the allowance in this host's file when the cluster last had exactly those, for each job."""
        self._disputes: set[tuple[str, str]] = set()
        """The name of each job that someone else has changed, with the difference that was logged."""

    def note_load(self) -> None:
        """Makes the next `poll()` start a check."""
        self._checked_at = -math.inf

    def poll(self) -> None:
        """Starts a check if it is time for one, unless the last is still going."""
        now = unix_time()
        if abs(now - self._checked_at) >= CHECK_EVERY_S and (self._task is None or self._task.done()):
            self._checked_at = now
            self._task = asyncio.create_task(self.check())

    def stop(self) -> None:
        if self._task:
            self._task.cancel()

    async def check(self) -> None:
        """Declares the jobs that the cluster lacks, or has with another schedule or allowance."""
        names = list(self._timetable.jobs)
        self._accepted = {name: self._accepted[name] for name in names if name in self._accepted}
        self._disputes = {dispute for dispute in self._disputes if dispute[0] in self._accepted}
        if not names:
            return
        problems: dict[str, str] = {}
        try:
            async with self._connection.client() as client:
                allowed = (await client.status()).prefixes or ("",)
                groups = defaultdict[str | None, list[str]](list)  # One call can mention only what the token covers.
                for name in names:
                    groups[next(filter(name.startswith, allowed), None)].append(name)
                for prefix, group in groups.items():
                    problems |= await self._correct(client, group, {} if prefix is None else await _read(client, group))
        except LockdError as error:
            if not self._has_failed:
                self._log.say(f"warning: cannot check its jobs, and keeps trying: {describe_error(error)}")
            self._has_failed = True
            return
        if self._has_failed:
            self._log.say("has now checked its jobs")
        self._has_failed = False
        self._report_refusals(names, problems)

    async def _correct(
        self, client: AsyncLockdClient, names: list[str], known: dict[str, PeriodicJob]
    ) -> dict[str, str]:
        """Declares those of these jobs that need it, and returns the reason for each one that is refused."""
        upcoming = self._timetable.upcoming  # The file may have been edited during the read.
        following = cache(CronSchedule.next)  # Many jobs share a schedule.
        missing, changed, lost, disputes = [], [], [], {}
        for due in filter(None, map(upcoming.get, names)):
            name, own, theirs = due.job.name, _declaration(due, following), known.get(due.job.name)
            was_accepted = self._accepted.get(name) == _terms(due)
            if theirs is None:
                missing.append(own)
                lost += [name] if was_accepted else []
            elif difference := _difference(own, theirs):
                if was_accepted and (name, difference) not in self._disputes:
                    disputes[name] = difference
                if not _is_equivalent(due, own, theirs):
                    changed.append(own)
            else:
                self._accepted[name] = _terms(due)
        problems: dict[str, str] = {}
        for declarations in (changed, missing):  # A limit refuses a whole call, but only if that has new jobs.
            for batch in batched(declarations, runs.DECLARATIONS_MAX, strict=False):
                problems |= await _declare(client, batch)
                self._accepted |= {
                    each.name: _terms(upcoming[each.name]) for each in batch if each.name not in problems
                }
        self._report_changes([name for name in lost if name not in problems], disputes)
        return problems

    def _report_changes(self, lost: list[str], disputes: dict[str, str]) -> None:
        """Says what has happened to jobs that the cluster had accepted. It warns of each difference only once."""
        if lost:
            self._log.say(
                f"declared {_some(lost)} again, which the cluster no longer had. To retire a job, first remove it from "
                "the crontab on all hosts"
            )
        if disputes:
            first, difference = next(iter(disputes.items()))
            others = f" (and differed for {counted(len(disputes) - 1, 'other job')})" if len(disputes) > 1 else ""
            self._log.say(
                f"warning: for {first}, the cluster had {difference}{others}. If another host still has that, give "
                "all hosts the same crontab"
            )
        self._disputes.update(disputes.items())

    def _report_refusals(self, names: list[str], problems: dict[str, str]) -> None:
        """Warns of each job only once, and says when the cluster has accepted it after all."""
        if new := [name for name in problems if name not in self._refused]:
            self._log.say(
                f"warning: cannot declare {_some(new)}, and keeps trying. Jobs are still started, but a new one is not "
                f"listed or watched before its first run: {problems[new[0]]}"
            )
        if accepted := self._refused.intersection(names) - problems.keys():
            self._log.say(f"has now declared {counted(len(accepted), 'job')}")
        self._refused = set(problems)


def _some(names: Sequence[str]) -> str:
    return names[0] if len(names) == 1 else f"{names[0]} and {counted(len(names) - 1, 'other job')}"


def _terms(due: Due) -> tuple[str, float | None]:
    return due.job.schedule.label, due.job.options.overdue_after


def _declaration(due: Due, following: Callable[[CronSchedule, int], Occurrence]) -> runs.Declaration:
    job, moment = due.job, due.time.moment
    gap = min(KEEP_MAX_S, following(job.schedule, moment).moment - moment)
    return runs.Declaration(
        name=job.name,
        schedule=shortened(job.schedule.label),
        due_at=moment,
        due_in=min(KEEP_MAX_S, max(0.0, moment - unix_time())),
        gap=gap,
        allowance=job.options.overdue_after or min(gap / 2, ALLOWANCE_MAX_S),
    )


def _difference(own: runs.Declaration, theirs: PeriodicJob) -> str:
    """Describes what the cluster has in place of a declaration, or returns an empty string if it has the same."""
    if theirs.schedule != own.schedule:
        return f"the schedule {theirs.schedule or label_in(theirs.last_attempt)!r} instead of {own.schedule!r}"
    if _has_other_allowance(own, theirs):
        return f"--overdue-after {duration(theirs.allowance)} instead of {duration(own.allowance)}"
    return ""


def _has_other_allowance(own: runs.Declaration, theirs: PeriodicJob) -> bool:
    """Returns whether the cluster has another allowance for the same run, in its whole milliseconds.

    If it expects another run, as for a job that is late, it would ignore the allowance. The next attempt then sets it.
    """
    return theirs.due_at == own.due_at and theirs.allowance > 0 and abs(theirs.allowance - own.allowance) >= 0.001


def _is_equivalent(due: Due, own: runs.Declaration, theirs: PeriodicJob) -> bool:
    """Returns whether the cluster expects what it should, although the schedule or its zone is spelled differently."""
    schedule = due.job.schedule
    if not (theirs.schedule and theirs.due_at) or _has_other_allowance(own, theirs):
        return False
    is_own_time = schedule.latest(int(theirs.due_at)).moment == theirs.due_at
    return is_own_time and not differs(schedule, replace(theirs.last_attempt, schedule=theirs.schedule, every=0))


async def _read(client: AsyncLockdClient, names: Sequence[str]) -> dict[str, PeriodicJob]:
    """Returns the cluster's jobs that have these names. A name that it refuses is left out, and hides no others."""
    try:
        return {job.name: job for job in await client._transport.run(runs.jobs_named(names))}  # noqa: SLF001 - not public
    except InvalidArgument:
        half = len(names) // 2
        return await _read(client, names[:half]) | await _read(client, names[half:]) if half else {}


async def _declare(client: AsyncLockdClient, jobs: Sequence[runs.Declaration]) -> dict[str, str]:
    """Declares some jobs, and returns the reason for each one that is refused. An invalid one keeps no others out."""
    try:
        return await client._transport.run(runs.declare_jobs(jobs))  # noqa: SLF001 - this call is not public
    except InvalidArgument as error:
        if len(jobs) == 1:
            return {jobs[0].name: str(error)}
        half = len(jobs) // 2
        return await _declare(client, jobs[:half]) | await _declare(client, jobs[half:])
    except (PermissionDenied, LimitReached) as error:
        return dict.fromkeys((job.name for job in jobs), describe_error(error))
