"""Delivers the reports of jobs to the log, to RabbitMQ and by email."""

from lockd.workflows.reports.reports import Reports

__all__ = ["Reports"]
