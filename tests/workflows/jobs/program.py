"""A worker process for tests to kill: python -m tests.workflows.jobs.program service|worker SETTINGS.

SETTINGS is a JSON object with the fields of CommonSettings, and `notes`, a file that gets a line for each action.
"""

import json
import logging
import math
import os
import signal
import sys
from pathlib import Path

from lockd.logs.setup import configure_logging
from lockd.workflows.jobs import Database, Jobs, broker, locks, pool
from lockd.workflows.reports import Reports
from lockd.workflows.settings import CommonSettings
from lockd.workflows.steps import Run, Step, Workflow
from lockd.workflows.worker_main import run_worker, workers_of_service
from tests.support.eventually import eventually
from tests.workflows import short_ttl


def workflow(notes: Path) -> Workflow:
    """Returns a workflow whose steps write their actions to the notes file."""

    def note(run: Run, what: str) -> None:
        with notes.open("a") as file:
            file.write(f"{run.job_id} {what} {os.getpid()}\n")

    def first(run: Run) -> None:
        note(run, "first")

    def second(run: Run) -> None:
        run.lock(exclusive=[f"db/{run.spec.get('target', run.job_id)}"])
        note(run, "second")
        if run.recall("stays", run.spec.get("stays")):
            run.remember(stays=False)
            if name := run.spec.get("signal"):
                signal.raise_signal(signal.Signals[name])  # It is delivered to this thread.
            run.pause(600)

    def third(run: Run) -> None:
        note(run, "third")

    return Workflow("handover", tuple(Step(step.__name__, step) for step in (first, second, third)))


def main(role: str, settings: str) -> None:
    configure_logging("info", "json")
    logging.getLogger(__name__).info("program started")
    given = json.loads(settings)
    flow = workflow(Path(given.pop("notes")))
    broker.SEARCH_INTERVAL_S = given.pop("search_interval", broker.SEARCH_INTERVAL_S)
    locks.TTL_S = short_ttl.TTL_S
    pool.ORPHAN_SEARCH_S = 0
    common = CommonSettings.of(given, Path())
    jobs = Jobs(Database(common.jobs_uri))
    if role == "worker":
        run_worker(jobs, flow, common)
        return
    service = workers_of_service(jobs, flow, common, Reports(jobs.database, common))
    received: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, _frame: received.append(number))
    service.start()
    eventually(lambda: received, math.inf)
    service.stop()


if __name__ == "__main__":
    main(*sys.argv[1:])
