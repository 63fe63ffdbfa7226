"""Logs reports at once, and queues those for RabbitMQ and email in the job database until they have been sent.

An outage of the broker or the mail server therefore delays no job, and no report is lost if the service is killed.
"""

import socket
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import structlog

from lockd.workflows.jobs.claims import Delivery, NewReport, enqueue_deliveries
from lockd.workflows.jobs.database import Database
from lockd.workflows.jobs.values import Job, Level
from lockd.workflows.passwords import mask_passwords
from lockd.workflows.reports.formats import for_amqp, for_mail
from lockd.workflows.reports.sender import ReportSender
from lockd.workflows.settings import CommonSettings

log = structlog.get_logger("lockd.workflows.reports")

_LOGGED = {Level.INFO: "info", Level.WARN: "warning", Level.ERROR: "error"}


class Reports:
    """Logs and delivers the reports of a service or worker. It is thread-safe.

    start() begins sending the queued reports, including those that an earlier process left behind.
    """

    def __init__(self, database: Database, common: CommonSettings) -> None:
        self._database, self._common = database, common
        self._host = socket.gethostname()
        self._sender = ReportSender(database, common)

    def start(self) -> None:
        self._sender.start()

    def stop(self) -> None:
        """Stops sending. Unsent reports stay in the queue for the next process."""
        self._sender.stop()

    def prepare(self, job: Job, report: NewReport) -> NewReport:
        """Logs a report that is about to be stored with its job, and returns it with the messages to deliver."""
        self._log(job.kind, job.id, report.level, report.message)
        return replace(report, deliveries=self._deliveries(job, report))

    def reject(self, kind: str, spec: Mapping[str, Any], message: str) -> None:
        """Reports a rejected submission, which has no job. Raises DatabaseDown."""
        text = mask_passwords(message)
        self._log(kind, "", Level.ERROR, text)
        if self._common.report_server:
            with self._database.writing() as connection:
                enqueue_deliveries(connection, [self._for_amqp(kind, "", spec, (0, 0), Level.ERROR, text)])

    def _log(self, kind: str, id: str, level: Level, message: str) -> None:
        getattr(log, _LOGGED[level])(message, kind=kind, job=id)

    def _deliveries(self, job: Job, report: NewReport) -> list[Delivery]:
        found = []
        if self._common.report_server:
            progress = job.progress_complete, job.progress_total
            found.append(self._for_amqp(job.kind, job.id, job.spec, progress, report.level, report.message))
        contact = job.labels.get("contact")
        if report.level is Level.ERROR and contact and self._common.smtp_server:
            mail = for_mail(kind=job.kind, id=job.id, spec=job.spec, to=contact, message=report.message)
            found.append(Delivery("mail", mail))
        return found

    def _for_amqp(
        self, kind: str, id: str, spec: Mapping[str, Any], progress: tuple[int, int], level: Level, message: str
    ) -> Delivery:
        content = for_amqp(
            kind=kind, id=id, spec=spec, progress=progress, level=level, message=message, host=self._host
        )
        return Delivery("amqp", content)
