"""Helpers that run the report senders and inspect their queues."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from sqlalchemy import func, select

from lockd.workflows.jobs import Database, tables
from lockd.workflows.reports import Reports
from lockd.workflows.settings import CommonSettings


def waiting(database: Database) -> int:
    with database.reading() as connection:
        return connection.scalar(select(func.count()).where(tables.deliveries.c.way.in_(("amqp", "mail")))) or 0


def set_aside(database: Database, way: str) -> list[dict[str, Any]]:
    query = select(tables.deliveries.c.content).where(tables.deliveries.c.way == f"{way}:failed")
    with database.reading() as connection:
        return list(connection.scalars(query.order_by(tables.deliveries.c.id)))


@contextmanager
def sending(database: Database, **settings: Any) -> Iterator[Reports]:
    reports = Reports(database, CommonSettings.of(settings, Path()))
    reports.start()
    try:
        yield reports
    finally:
        reports.stop()
