"""Counts the overdue and failed jobs for Diagnose. Every open console polls that, so healthy jobs are never visited."""

from collections.abc import Iterable
from itertools import islice

from lockd.machine import jobs
from lockd.machine.outcomes import JobPage
from lockd.machine.state import State
from lockd.server.services.runs import list_jobs_response
from lockd_client.proto import lockd_pb2 as pb

EXAMPLES = 3
"""A summary contains this many overdue jobs, and as many other failed ones."""


def summarize_jobs(state: State, prefixes: tuple[str, ...]) -> pb.JobSummary:
    """Returns the summary for a caller who is restricted to these prefixes, or who may see all jobs if it has none."""
    overdue_count = jobs.count_overdue(state)
    failed_count = jobs.count_failed(state)
    overdue: Iterable[str] = islice(jobs.in_overdue_order(state), overdue_count)
    failed: Iterable[str] = state.job_index.failed
    paused = [name for name in state.job_index.paused(state.scalars.clock_ms) if name.startswith(prefixes or "")]
    if prefixes:
        overdue = [name for name in overdue if name.startswith(prefixes)]
        failed = [name for name in failed if name.startswith(prefixes)]
        overdue_count = len(overdue)
        failed_count = len(failed)
    first_overdue = list(islice(overdue, EXAMPLES))
    first_failed = islice((name for name in failed if name not in first_overdue), EXAMPLES)
    examples = tuple(state.jobs[name] for name in (*first_overdue, *first_failed))
    page = JobPage(examples, overdue_ms=tuple(jobs.overdue_ms(state, job) for job in examples))
    listed = list_jobs_response(page, state.scalars.clock_ms)
    return pb.JobSummary(overdue=overdue_count, failed=failed_count, paused=len(paused), examples=listed["jobs"])
