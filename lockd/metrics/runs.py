"""Collects the gauges of run records and periodic jobs from the replicated state, without scanning the records."""

from collections.abc import Callable, Iterator
from itertools import islice

from prometheus_client.core import GaugeMetricFamily as Gauge

from lockd.machine.state import State

JOBS_MAX = 200
"""At most this many periodic jobs get series of their own: those that became overdue first, or will do so next."""


def totals(state: State, runs_max: int, unix_ms: int) -> Iterator[Gauge]:
    """Yields the cluster-wide gauges."""
    overdue = state.job_index.count_overdue(unix_ms)
    yield Gauge("lockd_run_records", "Run records in the cluster.", len(state.runs))
    yield Gauge("lockd_run_records_max", "Number of run records at which new keys are refused.", runs_max)
    yield Gauge("lockd_run_records_size_bytes", "Estimated memory of run records and periodic jobs.", state.run_bytes)
    yield Gauge("lockd_periodic_jobs", "Periodic jobs in the cluster.", len(state.jobs))
    yield Gauge("lockd_periodic_jobs_overdue", "Periodic jobs that are overdue.", overdue)


def jobs(state: State, can_see: Callable[[str], bool], unix_ms: int) -> Iterator[Gauge]:
    """Yields the gauges of the periodic jobs that the caller may see."""
    overdue = Gauge(
        "lockd_periodic_job_overdue_seconds", "How long a periodic job has been overdue, or 0.", labels=["name"]
    )
    success = Gauge(
        "lockd_periodic_job_last_success_timestamp_seconds",
        "When a periodic job last succeeded, in Unix time, or 0 if it never has.",
        labels=["name"],
    )
    for job in islice((state.jobs[name] for _, name in state.job_index.by_overdue if can_see(name)), JOBS_MAX):
        overdue.add_metric([job.name], max(0, unix_ms - job.overdue_unix_ms) / 1000)
        success.add_metric([job.name], job.success.ended_unix_ms / 1000 if job.success else 0)
    yield from (overdue, success)
