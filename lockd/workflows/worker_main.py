"""Who works off a service's jobs: threads of the service itself, or, with a broker, workers elsewhere."""

import signal
import threading
from types import FrameType
from typing import TYPE_CHECKING

import structlog

from lockd.workflows.jobs import Jobs, Workers
from lockd.workflows.reports import Reports
from lockd.workflows.settings import Common
from lockd.workflows.steps import Workflow

if TYPE_CHECKING:
    from lockd.workflows.jobs.broker import Announcer

log = structlog.get_logger("lockd.workflows")


def workers_of_service(jobs: Jobs, workflow: Workflow, common: Common, reports: Reports) -> "Workers | Announcer":
    """Not started yet. Both have start(), stop(timeout), is_alive and trouble."""
    if common.broker_uri:
        from lockd.workflows.jobs.broker import Announcer

        return Announcer(jobs, [workflow], common)
    return Workers(jobs, [workflow], common, tell=reports.tell)


def work_until_stopped(jobs: Jobs, workflow: Workflow, common: Common) -> None:
    """A worker beside the service, until SIGTERM or Ctrl-C. For the main thread.

    Without a broker it looks for jobs in the database by itself.
    """
    if common.jobs_uri.startswith("sqlite"):
        log.warning(
            "this worker has the jobs of its own machine alone, since they are in SQLite; for others, set jobs_uri to "
            "the PostgreSQL, MySQL or MariaDB of the service",
            jobs=jobs.database.shown,
        )
    reports = Reports(jobs.database, common)
    reports.start()
    try:
        if common.broker_uri:
            from lockd.workflows.jobs.broker import work_for_broker

            has_ended = work_for_broker(jobs, workflow, common, tell=reports.tell)
        else:
            has_ended = _work(Workers(jobs, [workflow], common, tell=reports.tell))
        if not has_ended:
            log.warning("a step did not end in time; its job goes on with another worker")
    finally:
        reports.stop()


def _work(workers: Workers) -> bool:
    ends = threading.Event()

    def end(_number: int, _frame: FrameType | None) -> None:
        ends.set()

    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, end)
    workers.start()
    log.info("working")
    ends.wait()
    return workers.stop()
