"""The queue of reports that still have to be sent, in the job database.

Several processes may send from one queue. A sender leases a row by writing the current time to `taken_ms`, and the
others skip the row until the lease has expired. A postponed row has a lease that expires when its next attempt is due.
"""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

import structlog
from sqlalchemy import ColumnElement, Text, cast, delete, select, update

from lockd.workflows.jobs.database import Database
from lockd.workflows.jobs.rows import decoded
from lockd.workflows.jobs.store import MAIL, add_report, now_ms, set_aside_channel
from lockd.workflows.jobs.tables import deliveries, jobs
from lockd.workflows.jobs.values import Level

BATCH: Final = 100
LEASE_MS: Final = 60_000
RETRY_MIN_MS: Final = 2000
RETRY_MAX_MS: Final = 15 * 60_000
GIVE_UP_MS: Final = 7 * 86_400_000
SET_ASIDE_KEPT_MS: Final = 30 * 86_400_000

log = structlog.get_logger("lockd.workflows.reports")


class PermanentError(Exception):
    """This item can never be delivered. Other items are not affected."""


class TemporaryError(Exception):
    """The server has refused this item for now. Other items may still be accepted."""


class Item(NamedTuple):
    """One mail or RabbitMQ message."""

    id: int
    content: Mapping[str, Any]
    created_ms: int

    @property
    def is_expired(self) -> bool:
        return self.created_ms < now_ms() - GIVE_UP_MS


class Outbox:
    """The items of one delivery channel, `amqp` or `mail`. All methods raise DatabaseDown."""

    def __init__(self, database: Database, channel: str) -> None:
        self._database = database
        self.channel = channel

    def due(self) -> list[Item]:
        """Returns the oldest items that are neither leased nor postponed. Unreadable ones are set aside instead."""
        # The content is fetched as text. If the driver decoded it, one damaged row would fail the whole query.
        query = select(deliveries.c.id, cast(deliveries.c.content, Text), deliveries.c.created_ms).where(self._is_due())
        with self._database.reading() as connection:
            rows = connection.execute(query.order_by(deliveries.c.id).limit(BATCH)).all()
        items = []
        for id, text, created_ms in rows:
            if (content := decoded(text, dict)) is not None:
                items.append(Item(id, content, created_ms))
            else:
                log.error("a report cannot be read and was set aside", way=self.channel, id=id)
                self.set_aside(Item(id, {"stored": text}, created_ms), "its record in the job database cannot be read")
        return items

    def lease(self, item: Item) -> bool:
        """Reserves an item for this sender. Returns False if another sender was quicker."""
        query = update(deliveries).where(deliveries.c.id == item.id, self._is_due())
        with self._database.writing() as connection:
            return bool(connection.execute(query.values(taken_ms=now_ms())).rowcount)

    def renew(self, item: Item) -> None:
        """Extends the lease of an item that is still being sent."""
        self._set_lease(item, now_ms())

    def release(self, item: Item) -> None:
        """Makes a leased item due again, at its old position in the queue."""
        self._set_lease(item, 0)

    def postpone(self, item: Item) -> None:
        """Schedules another attempt. The delay grows with the item's age, which gives an exponential backoff."""
        now = now_ms()
        delay = min(max((now - item.created_ms) // 2, RETRY_MIN_MS), RETRY_MAX_MS)
        self._set_lease(item, now + delay - LEASE_MS)

    def remove(self, item: Item) -> None:
        """Deletes an item that has been delivered."""
        with self._database.writing() as connection:
            connection.execute(delete(deliveries).where(deliveries.c.id == item.id))

    def set_aside(self, item: Item, reason: str) -> None:
        """Takes an item out of the queue and keeps it with the reason. An undelivered mail is also noted on its job."""
        values = {"way": set_aside_channel(self.channel), "content": {**item.content, "error": reason}}
        query = update(deliveries).where(deliveries.c.id == item.id, deliveries.c.way == self.channel)
        with self._database.writing() as connection:
            if connection.execute(query.values(values)).rowcount and self.channel == MAIL:
                job = connection.scalar(select(jobs.c.number).where(jobs.c.number == item.content.get("job")))
                if job is not None:
                    add_report(connection, job, Level.WARN, f"The mail to the contact was not delivered: {reason}")

    def prune(self) -> None:
        """Deletes old items that were set aside."""
        is_old = deliveries.c.created_ms < now_ms() - SET_ASIDE_KEPT_MS
        with self._database.writing() as connection:
            connection.execute(delete(deliveries).where(deliveries.c.way == set_aside_channel(self.channel), is_old))

    def _is_due(self) -> ColumnElement[bool]:
        return (deliveries.c.way == self.channel) & (deliveries.c.taken_ms < now_ms() - LEASE_MS)

    def _set_lease(self, item: Item, taken_ms: int) -> None:
        with self._database.writing() as connection:
            connection.execute(update(deliveries).where(deliveries.c.id == item.id).values(taken_ms=taken_ms))
