"""Prints the two tables of `lockd runs jobs`: the state of each job, and what became of its recent runs."""

import re
import time
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime
from typing import TYPE_CHECKING

from lockd.cli.output.runs import owner_of_job, state_of_job
from lockd.cli.output.terminal import print_table, print_wrapped
from lockd.cli.output.text import duration, local_time
from lockd.escape import escaped
from lockd.run.descriptions import describe_failure, describe_pause

if TYPE_CHECKING:
    from lockd_client import PeriodicJob
    from lockd_client._operator import ListedJob, RunCounts

_STATE_HEADINGS = ("NAME", "SCHEDULE", "STATE", "REASON", "ATTEMPTS", "LAST SUCCESS", "NEXT DUE", "BY")
_COUNT_HEADINGS = ("NAME", "SCHEDULE", "STATE", "OK", "FAILED", "SKIPPED", "MISSED", "TOOK", "USUAL", "SINCE", "NOTE")
_UTC_PERIOD_KEY = re.compile(r"(\d{4}-[-\dT:]+Z)/\d+[dhms]")


def print_states(jobs: Sequence[ListedJob]) -> None:
    """Prints the state of each job. A narrow terminal keeps the column that names the host of a failure."""
    spare = ("ATTEMPTS", "NEXT DUE") if any(each.job.failed for each in jobs) else ("BY", "ATTEMPTS")
    rows = map(_state_row, jobs)
    print_table(_STATE_HEADINGS, rows, flexible=("REASON", "NAME", "BY"), last_resort=("SCHEDULE", "BY"), spare=spare)


def print_counts(jobs: Sequence[tuple[PeriodicJob, RunCounts]]) -> None:
    """Prints the counts of each job. Each note follows the table once, however many jobs have it."""
    starts = defaultdict[str, list[float]](list)
    for _, counts in jobs:
        if counts.note:
            starts[counts.note].append(counts.since)
    marks = {note: f"[{number}]" for number, note in enumerate(starts, 1)}
    rows = (_count_row(job, counts, marks.get(counts.note, "")) for job, counts in jobs)
    print_table(_COUNT_HEADINGS, rows, flexible=("NAME",), spare=("SCHEDULE", "SINCE"), last_resort=("STATE",))
    if marks:
        print_wrapped("", *(f"{mark} {_counted_since(starts[note])} {escaped(note)}" for note, mark in marks.items()))


def _counted_since(starts: Sequence[float]) -> str:
    first, last = local_time(min(starts)), local_time(max(starts))
    return f"Counted since {first}." if first == last else f"Counted since a time between {first} and {last}."


def _count_row(job: PeriodicJob, counts: RunCounts, mark: str) -> tuple[str, ...]:
    return (
        escaped(job.name),
        _schedule(job),
        state_of_job(job),
        str(counts.succeeded),
        str(counts.failed),
        str(counts.skipped),
        f"{counts.missed}{'+' if counts.may_have_missed_more else ''}",
        "" if job.latest_duration is None else duration(job.latest_duration),
        "" if job.usual_duration is None else duration(job.usual_duration),
        mark and local_time(counts.since),
        mark,
    )


def _state_row(listed: ListedJob) -> tuple[str, ...]:
    job, success = listed.job, listed.job.last_success
    described = job.last_failure if job.failed and job.last_attempt.state == "running" else None
    return (
        escaped(job.name),
        _schedule(job),
        state_of_job(job) + (", may run again" if listed.may_run_again else ""),
        describe_pause(job.pause) if job.paused and job.pause else describe_failure(described or job.last_attempt),
        str(job.last_attempt.attempts),
        _minute(success.ended or success.began) if success else "never",
        _next_due(job),
        owner_of_job(job),
    )


def _schedule(job: PeriodicJob) -> str:
    from lockd_client._schedules.periods import in_units

    return escaped(job.schedule) or in_units(job.every)


def _next_due(job: PeriodicJob) -> str:
    """Says when a job is next due, in local time.

    With a period, that is when the next one starts. Only the key of a short period tells that, because the cluster
    does not know the time zone of a longer one. Either has started by `due_at`.
    """
    if job.paused:
        return "after the pause"
    has_skipped = job.pause is not None and (job.pause.until or 0) > job.last_attempt.began
    if job.every and not has_skipped and (key := _UTC_PERIOD_KEY.fullmatch(job.last_attempt.key)):
        with suppress(ValueError, OverflowError):  # Callers of the API choose their own keys.
            return _minute(datetime.fromisoformat(key[1]).timestamp() + job.every)
    return f"{'by ' if job.every else ''}{_minute(job.due_at)}" if job.due_at else ""


def _minute(unix_time: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M", time.localtime(unix_time))
