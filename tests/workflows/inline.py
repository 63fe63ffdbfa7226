"""Runs jobs with the real engine in the test's thread."""

from collections.abc import Callable
from types import SimpleNamespace

import pytest

from lockd.workflows.event import tracking
from lockd.workflows.jobs import Job, Jobs, context, executor
from lockd.workflows.jobs.claims import JobRef
from lockd.workflows.jobs.slots import Slots
from lockd.workflows.jobs.worker import Worker
from lockd.workflows.steps import Stopped, Workflow
from lockd_client import LockdClient
from tests.workflows.jobs.progress import take


def run_job(jobs: Jobs, client: LockdClient, workflow: Workflow, id: str, *, outage_max: float = 0) -> None:
    """Runs a job until it ends or is stopped, whether or not it has its turn."""
    worker = Worker(jobs.database, client, workflow, outage_max=outage_max, prepare_report=lambda _job, report: report)
    assert worker.work_on(JobRef(jobs.get(workflow.kind, id).number, workflow.kind, id), take(Slots(1, {})))


def idle() -> None:
    """Lets a wait pass without a change."""


class InlineWorker:
    """Runs one job at a time, on a clock that moves only while the job waits.

    `waiting` contains the job as it was stored during each wait of the latest run.
    """

    def __init__(self, jobs: Jobs, client: LockdClient) -> None:
        self.jobs = jobs
        self.client = client
        self.now = 1_000_000.0
        self.waiting: list[Job] = []

    def advance(self, seconds: float) -> None:
        self.now += seconds

    def work(self, workflow: Workflow, id: str, *meanwhile: Callable[[], object], outage_max: float = 0) -> None:
        """Runs a job, and calls one of `meanwhile` during each of its waits. The worker stops when none is left."""
        actions = list(meanwhile)
        self.waiting = []

        def wait(run: context.JobRun, seconds: float) -> None:
            if seconds:
                self.waiting.append(self.jobs.get(workflow.kind, id))
                if not actions:
                    raise Stopped("the worker is shutting down")
                self.advance(seconds)
                actions.pop(0)()
            run.check()

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(context.JobRun, "wait", wait)
            for module in (context, executor, tracking):
                patch.setattr(module, "time", SimpleNamespace(time=lambda: self.now, monotonic=lambda: self.now))
            run_job(self.jobs, self.client, workflow, id, outage_max=outage_max)
