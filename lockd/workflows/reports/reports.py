"""Logs reports at once, and queues those for RabbitMQ and email in the job database until they have been sent.

An outage of the broker or the mail server therefore delays no job, and no report is lost if the service is killed.
"""

import socket
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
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


class Reports(ReportSender):
    """Logs and delivers the reports of a service or worker. It is thread-safe."""

    def __init__(self, database: Database, common: CommonSettings) -> None:
        super().__init__(database, common)
        self._database, self._common = database, common
        self._for_amqp = partial(for_amqp, host=socket.gethostname())

    def prepare(self, job: Job, report: NewReport) -> NewReport:
        """Logs a report that is about to be stored with its job, and returns it with the messages to deliver."""
        self._log(job.kind, job.id, report.level, report.message)
        return replace(report, deliveries=self._deliveries(job, report))

    def reject(self, kind: str, spec: Mapping[str, Any], message: str) -> None:
        """Reports a rejected submission, which has no job. Raises DatabaseDown."""
        text = mask_passwords(message)
        self._log(kind, "", Level.ERROR, text)
        if self._common.report_server:
            content = self._for_amqp(kind=kind, id="", spec=spec, progress=(0, 0), level=Level.ERROR, message=text)
            with self._database.writing() as connection:
                enqueue_deliveries(connection, [Delivery("amqp", content)])

    def _log(self, kind: str, id: str, level: Level, message: str) -> None:
        getattr(log, _LOGGED[level])(message, kind=kind, job=id)

    def _deliveries(self, job: Job, report: NewReport) -> list[Delivery]:
        found = []
        about: dict[str, Any] = {"kind": job.kind, "id": job.id, "spec": job.spec, "message": report.message}
        if self._common.report_server:
            progress = job.progress_complete, job.progress_total
            found.append(Delivery("amqp", self._for_amqp(**about, progress=progress, level=report.level)))
        contact = job.labels.get("contact")
        if report.level is Level.ERROR and contact and self._common.smtp_server:
            found.append(Delivery("mail", for_mail(**about, to=contact)))
        return found
