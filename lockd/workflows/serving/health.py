"""Tracks the health of a workflow service and exports its metrics.

Dependencies are polled in the background, so that health checks are answered at once.
"""

import asyncio
import math
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Executor
from dataclasses import dataclass, replace
from typing import Any

import structlog
from prometheus_client.core import GaugeMetricFamily as Gauge
from prometheus_client.core import InfoMetricFamily as Info
from prometheus_client.core import Metric
from prometheus_client.registry import Collector
from sqlalchemy.exc import DBAPIError

from lockd import __version__
from lockd.serving.caller import Caller
from lockd.serving.health import Checks
from lockd.serving.metrics.calls import CallMetrics
from lockd.serving.metrics.families import by_label, call_counts, dropped_log_lines, histogram, render
from lockd.workflows.jobs import DatabaseDown, Jobs, State
from lockd.workflows.jobs.retry import describe_error
from lockd.workflows.serving.callers import Callers

log = structlog.get_logger("lockd.workflows")

POLL_S = 2.0
STUCK_AFTER_S = 10.0  # A check of the job database that takes this long counts as failed until it ends.


@dataclass(frozen=True, slots=True)
class _Status:
    counts: Mapping[State, int]
    shown_counts: Mapping[str, int]
    database: str
    """The job database's error, or an empty string if it is healthy."""
    problem: str


class ServiceHealth:
    """Provides the liveness checks, readiness checks and metrics of one workflow service."""

    def __init__(
        self, kind: str, jobs: Jobs, problem: Callable[[], str], calls: CallMetrics, threads: Executor, callers: Callers
    ) -> None:
        """Creates the monitor. `problem` returns the reason why jobs cannot run, or "", and may block."""
        self._kind, self._jobs, self._problem, self._threads = kind, jobs, problem, threads
        self._callers = callers
        self.calls = calls
        self.is_stopping = False
        self.certificate_expires = math.inf
        self.lockd_console = ""
        """The URL of lockd's own console, to which the service's pages link, if it is known."""
        self.own_console = ""
        """The URL of this service's console, once it listens. The jobs that a handover overlaps link to it."""
        self.public_url = ""
        """The setting of that name."""
        self.count_shown: Callable[[], Mapping[str, int]] = dict
        """Counts the jobs by the states of the service's API, if those are not the job engine's. It may block."""
        self.latest = _Status({}, {}, "it has not been checked yet", "")
        self._check: asyncio.Future[_Status] | None = None

    async def watch(self) -> None:
        """Refreshes the health status every POLL_S seconds until it is cancelled."""
        while True:
            await self.refresh()
            await asyncio.sleep(POLL_S)

    async def refresh(self) -> None:
        """Checks the service's dependencies, or waits a while longer for a check that has not ended yet."""
        self._check = self._check or asyncio.get_running_loop().run_in_executor(self._threads, self._poll)
        await asyncio.wait([self._check], timeout=STUCK_AFTER_S)
        if self._check.done():
            status = self._check.result()
            self._check = None
        else:
            uri = self._jobs.database.safe_uri
            status = self._failed(f"the job database {uri} does not answer, or is locked by another transaction")
        if status.problem != self.latest.problem:
            if status.problem:
                log.warning("jobs are blocked", reason=status.problem)
            else:
                log.info("jobs are no longer blocked")
        self.latest = status

    def _poll(self) -> _Status:
        try:
            counts, shown = self._jobs.counts(self._kind), self.count_shown()
            self._jobs.check_writable()
        except DatabaseDown as error:
            return self._failed(str(error))
        except DBAPIError as error:  # For example, a table is missing while a backup is being restored.
            return self._failed(
                f"the job database {self._jobs.database.safe_uri} cannot be used: {describe_error(error)}"
            )
        return _Status(counts, shown, "", self._problem())

    def _failed(self, reason: str) -> _Status:
        return replace(self.latest, database=reason, problem=reason)

    @property
    def problem(self) -> str:
        """The reason why jobs cannot run, or an empty string if they can."""
        return self.latest.problem

    def status_for(self, caller: Caller) -> dict[str, Any]:
        """Returns the fields that the StatusResponse of both services has, except the numbers of jobs."""
        return {
            "version": __version__,
            "identity": caller.identity,
            "caller_role": self._callers.role(caller).name,
            "trouble": self.problem,
            "lockd_console": self.lockd_console,
        }

    # ---- the interface that lockd.serving.http.monitoring uses

    def live(self) -> Checks:
        return {"event loop": ""}

    def ready(self) -> Checks:
        """Returns the readiness checks. lockd need only have answered once, since jobs can then be submitted."""
        return {
            "running": "the service is stopping" if self.is_stopping else "",
            "database": self.latest.database,
            "authentication": "" if self._callers.can_admit else "lockd has not said yet whether it requires tokens",
        }

    def text(self, accepted: str, credential: str) -> tuple[bytes, str]:
        """Returns the metrics and their media type. A caller with prefixes gets no totals, which count others' jobs."""
        has_totals = not self._callers.prefixes(Caller("", None, "", credential))
        return render(_Families(self._kind, self, has_totals), accepted)


class _Families(Collector):
    def __init__(self, kind: str, health: ServiceHealth, has_totals: bool) -> None:
        self._kind, self._health, self._has_totals = kind, health, has_totals

    def collect(self) -> Iterator[Metric]:
        health = self._health
        yield Info(
            "lockd_workflow",
            "The kind of this service, and its lockd version.",
            {"kind": self._kind, "version": __version__},
        )
        yield Gauge(
            "lockd_workflow_stuck",
            "1 while jobs cannot run, for example because lockd is down.",
            bool(health.problem),
        )
        yield dropped_log_lines()
        if health.certificate_expires < math.inf:
            yield Gauge(
                "lockd_certificate_expiry_timestamp_seconds",
                "When the service's certificate expires, in Unix time.",
                health.certificate_expires,
            )
        if not self._has_totals:
            return
        jobs = {str(state): count for state, count in health.latest.counts.items()}
        yield by_label(Gauge, "lockd_workflow_jobs", "Jobs of this service, by state.", "state", jobs)
        yield call_counts("Finished calls, by method and by outcome or error reason.", health.calls)
        yield histogram("lockd_call_duration_seconds", "Duration of answered calls.", "method", health.calls.durations)
