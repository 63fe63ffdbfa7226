"""Runs a service's jobs, either in threads of the service itself or in separate worker processes."""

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
    """Returns the component that gets a service's jobs run: a BrokerNotifier if there is a broker, or else a pool.

    It has not been started. Both types have start(), stop(timeout), `is_alive` and `problem`.
    """
    if common.broker_uri:
        from lockd.workflows.jobs.broker import Announcer

        return Announcer(jobs, [workflow], common)
    return Workers(jobs, [workflow], common, tell=reports.tell)


def work_until_stopped(jobs: Jobs, workflow: Workflow, common: Common) -> None:
    """Runs a separate worker until SIGTERM or Ctrl-C. Call it in the main thread.

    Without a broker, the worker polls the job database.
    """
    if common.jobs_uri.startswith("sqlite"):
        log.warning(
            "this worker sees only the jobs of its own machine, because they are in SQLite; set jobs_uri to "
            "the service's PostgreSQL, MySQL or MariaDB database",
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
            log.warning("a step did not stop in time; another worker will resume its job")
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
