"""Collects the gauges of run records and scheduled jobs from the replicated state, without scanning the records."""

from collections.abc import Callable, Iterator
from itertools import islice

from prometheus_client.core import GaugeMetricFamily as Gauge

from lockd.machine.jobs import count_failed, count_overdue, in_overdue_order, overdue_ms
from lockd.machine.state import State
from lockd.machine.status import job_status

JOBS_MAX = 200
"""This many scheduled jobs get series of their own: those that became overdue first, or will do so next. So do as many
of those that have failed, and of those that are paused.
"""


def totals(state: State, runs_max: int) -> Iterator[Gauge]:
    """Yields the cluster-wide gauges."""
    yield Gauge("lockd_run_records", "Run records in the cluster.", len(state.runs))
    yield Gauge("lockd_run_records_max", "Number of run records at which new keys are refused.", runs_max)
    yield Gauge("lockd_run_records_size_bytes", "Estimated memory of run records and scheduled jobs.", state.run_bytes)
    yield Gauge("lockd_periodic_jobs", "Scheduled jobs in the cluster.", len(state.jobs))
    yield Gauge("lockd_periodic_jobs_overdue", "Scheduled jobs that are overdue.", count_overdue(state))
    yield Gauge("lockd_periodic_jobs_failed", "Scheduled jobs whose last finished attempt failed.", count_failed(state))
    paused = state.job_index.paused(state.scalars.clock_ms)
    yield Gauge("lockd_periodic_jobs_paused", "Scheduled jobs that are paused.", len(paused))


def jobs(state: State, can_see: Callable[[str], bool]) -> Iterator[Gauge]:
    """Yields the gauges of the scheduled jobs that the caller may see."""
    overdue = _job_gauge("overdue_seconds", "How long a scheduled job has been overdue, or 0.")
    failed = _job_gauge("failed", "1 if the last finished attempt of a scheduled job failed, and otherwise 0.")
    paused = _job_gauge("paused", "1 if a scheduled job is paused, and otherwise 0.")
    due = _job_gauge("next_due_timestamp_seconds", "When the next run of a scheduled job is due, in Unix time.")
    success = _job_gauge(
        "last_success_timestamp_seconds", "When a scheduled job last succeeded, in Unix time, or 0 if it never has."
    )
    duration = _job_gauge(
        "latest_duration_seconds", "How long the latest finished attempt of a scheduled job took, whatever its result."
    )
    groups = in_overdue_order(state), state.job_index.failed, state.job_index.paused(state.scalars.clock_ms)
    names = {name for each in groups for name in islice(filter(can_see, each), JOBS_MAX)}
    for name in sorted(names):
        job = state.jobs[name]
        status = job_status(job, overdue_ms(state, job), state.scalars.clock_ms)
        overdue.add_metric([name], status.overdue_by_ms / 1000)
        failed.add_metric([name], status.has_failed)
        paused.add_metric([name], status.is_paused)
        due.add_metric([name], job.due_unix_ms / 1000)
        success.add_metric([name], job.success.ended_unix_ms / 1000 if job.success else 0)
        if (duration_ms := job.latest_duration_ms) is not None:
            duration.add_metric([name], duration_ms / 1000)
    yield from (overdue, failed, paused, due, success, duration)


def _job_gauge(suffix: str, documentation: str) -> Gauge:
    return Gauge(f"lockd_periodic_job_{suffix}", documentation, labels=["name"])
