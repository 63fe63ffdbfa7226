"""Runs a service's jobs, either in threads of the service itself or in separate worker processes."""

import signal
import time
from typing import TYPE_CHECKING

import structlog

from lockd.workflows.jobs import Jobs, WorkerPool
from lockd.workflows.jobs.backlog import Entry
from lockd.workflows.reports import Reports
from lockd.workflows.settings import CommonSettings
from lockd.workflows.steps import Workflow

if TYPE_CHECKING:
    from lockd.workflows.jobs.broker import BrokerNotifier

log = structlog.get_logger("lockd.workflows")

_POLL_S = 0.1


def workers_of_service(
    jobs: Jobs, workflow: Workflow, common: CommonSettings, reports: Reports
) -> WorkerPool | BrokerNotifier:
    """Returns the component that gets a service's jobs run: a BrokerNotifier if there is a broker, or else a pool.

    It has not been started. Both types have start(), stop(timeout) and `problem`.
    """
    if common.broker_uri:
        from lockd.workflows.jobs.broker import BrokerNotifier

        return BrokerNotifier(jobs, workflow, common, prepare_report=reports.prepare)
    return WorkerPool(jobs, workflow, common, prepare_report=reports.prepare)


def run_worker(jobs: Jobs, workflow: Workflow, common: CommonSettings) -> None:
    """Runs a separate worker until SIGTERM or Ctrl-C. Call it in the main thread.

    Without a broker, the worker polls the job database.
    """
    reports = Reports(jobs.database, common)
    reports.start()
    try:
        if common.broker_uri:
            from lockd.workflows.jobs.broker import run_with_broker

            has_ended = run_with_broker(jobs, workflow, common, prepare_report=reports.prepare)
        else:
            workers = WorkerPool(jobs, workflow, common, prepare_report=reports.prepare, takes=Entry.is_runnable)
            has_ended = _run_until_signal(workers)
        if not has_ended:
            log.warning("a step did not stop in time; another worker will resume its job")
    finally:
        reports.stop()


def _run_until_signal(workers: WorkerPool) -> bool:
    """Runs the workers until SIGTERM or SIGINT, and returns whether all their steps stopped in time.

    The main thread polls, because a signal that another thread receives would not end its wait for an event. A handler
    that sets an event can also deadlock, if a second signal interrupts it.
    """
    received: list[int] = []
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda number, _frame: received.append(number))
    workers.start()
    log.info("working")
    while not received:
        time.sleep(_POLL_S)
    return workers.stop()
