"""What workers do with the rows of jobs. store.py has what everybody else does.

A worker holds the job's lock, and writes with its fencing token. The row keeps the token of the last worker, and each
change is made where that is still the writer's: a worker that is late changes nothing.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from sqlalchemy import Connection, insert, select, update

from lockd.workflows.jobs import tables
from lockd.workflows.jobs.database import Database
from lockd.workflows.jobs.rows import CANCEL_REQUESTED, COLUMNS, HAS_ENDED, job_of
from lockd.workflows.jobs.store import BEGUN, MAIL, add_report, changed, milliseconds, remove
from lockd.workflows.jobs.values import Job, Level, State

_jobs = tables.jobs


class Ref(NamedTuple):
    """What a worker has to know of a job to take its lock."""

    number: int
    kind: str
    id: str


class Taken(Exception):
    """The job is gone, or another worker's."""


class Cancelled(Exception):
    """The job has been cancelled or deleted."""


@dataclass(frozen=True, slots=True)
class Delivery:
    """What is to be sent elsewhere once the change is on disk. way: `amqp` or MAIL."""

    way: str
    content: Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class Said:
    level: Level
    message: str
    deliveries: Sequence[Delivery] = ()

    def without_mail(self) -> "Said":
        return replace(self, deliveries=[each for each in self.deliveries if each.way != MAIL])


def queued(database: Database, kind: str, limit: int, without: Collection[int]) -> list[Ref]:
    """The oldest first, without these numbers."""
    return _refs(database, kind, (State.QUEUED,), without, limit)


def begun(database: Database, kind: str, without: Collection[int]) -> list[Ref]:
    """Jobs that some worker has, or had when it was killed. There are no more than workers can have."""
    return _refs(database, kind, BEGUN, without)


def _refs(
    database: Database, kind: str, states: Collection[State], without: Collection[int], limit: int | None = None
) -> list[Ref]:
    query = select(_jobs.c.number, _jobs.c.kind, _jobs.c.id).where(_jobs.c.kind == kind, _jobs.c.state.in_(states))
    query = query.where(~HAS_ENDED)
    if without:
        query = query.where(_jobs.c.number.not_in(without))
    with database.reading() as connection:
        return [Ref(*row) for row in connection.execute(query.order_by(_jobs.c.number).limit(limit))]


def lost_to(database: Database, tokens: Mapping[int, int]) -> dict[int, bool]:
    """Returns the jobs that their workers must stop, given each job's number and its worker's fencing token.

    The value is True if the job was cancelled or deleted, and False if it is gone or belongs to another worker.
    """
    query = select(_jobs.c.number, _jobs.c.fence, _jobs.c.state, _jobs.c.failure).where(_jobs.c.number.in_(tokens))
    with database.reading() as connection:
        rows = {row.number: row for row in connection.execute(query)}
    found: dict[int, bool] = {}
    for number, token in tokens.items():
        row = rows.get(number)
        if row is None or row.fence != token:
            found[number] = False
        elif _must_stop(row):
            found[number] = True
    return found


def _must_stop(row: Any) -> bool:
    return bool(row.state == State.CANCELLED or row.failure == CANCEL_REQUESTED)


class Claim:
    """The right of one worker to change one job. In the hands of one thread at a time."""

    def __init__(self, database: Database, number: int, token: int) -> None:
        self.number, self.token = number, token
        self._database = database
        self._revision = 0
        self._in_doubt: object = None  # the last change, where the database did not answer whether it was made

    def take(self, highest: int) -> tuple[Job, str | None]:
        """The job, and why it has to fail where that is known already. highest: the token that seen_token() gave.

        Raises Taken where another worker came meanwhile, or where the job has ended.
        """
        mine = (_jobs.c.number == self.number) & (_jobs.c.fence == highest)
        with self._database.writing() as connection:
            if not connection.execute(update(_jobs).where(mine, ~HAS_ENDED).values(fence=self.token)).rowcount:
                raise Taken
            row = connection.execute(select(*COLUMNS, _jobs.c.failure).where(_jobs.c.number == self.number)).one()
        self._revision = row.revision
        return job_of(row), row.failure

    def write(self, values: Mapping[str, Any], said: Sequence[Said] = (), *, also_cancelled: bool = False) -> bool:
        """Changes the job, and keeps the reports, in one transaction. May be called again after DatabaseDown.

        With `also_cancelled`, the write also applies to a job that has been cancelled or deleted. A deleted job stays
        CANCELLED without an end time, sends no mail, and makes this method return True.

        Raises Taken, Cancelled, DatabaseDown.
        """
        wanted = (dict(values), tuple(said))
        in_doubt, self._in_doubt = self._in_doubt, wanted
        if said:
            values = {**values, "message": said[-1].message}
        with self._database.writing() as connection:
            row = self._own(connection)
            is_deleted = row.state == State.CANCELLED and not row.has_ended
            is_done = in_doubt == wanted and row.revision == self._revision + 1 and not is_deleted
            if row.has_ended and not is_done:
                raise Taken
            if _must_stop(row) and not also_cancelled:
                raise Cancelled
            if is_deleted:
                values = {name: value for name, value in values.items() if name not in ("state", "ended_ms")}
                said = [each.without_mail() for each in said]
            if not is_done:
                connection.execute(update(_jobs).where(_jobs.c.number == self.number).values(**values, **changed()))
                for each in said:
                    add_report(connection, self.number, each.level, each.message)
                    deliver(connection, each.deliveries, self.number)
            revision = row.revision if is_done else row.revision + 1
        self._revision, self._in_doubt = revision, None
        return is_deleted

    def remove(self) -> None:
        """Forgets a job that was deleted. Raises Taken, DatabaseDown."""
        with self._database.writing() as connection:
            self._own(connection)
            remove(connection, self.number)

    def _own(self, connection: Connection) -> Any:
        """The row, locked until the transaction ends. Raises Taken."""
        query = select(_jobs.c.fence, _jobs.c.revision, _jobs.c.state, _jobs.c.failure, HAS_ENDED.label("has_ended"))
        row = connection.execute(query.where(_jobs.c.number == self.number).with_for_update()).one_or_none()
        if row is None or row.fence != self.token:
            raise Taken
        return row


def seen_token(database: Database, number: int) -> int:
    """That of the last worker that had the job. Raises Taken where it is gone."""
    with database.reading() as connection:
        token = connection.scalar(select(_jobs.c.fence).where(_jobs.c.number == number))
    if token is None:
        raise Taken
    return int(token)


def deliver(connection: Connection, deliveries: Sequence[Delivery], number: int = 0) -> None:
    """number: of the job that they are about; 0: of none."""
    for each in deliveries:
        content = {**each.content, "job": number} if each.way == MAIL else dict(each.content)
        row = {"way": each.way, "content": content, "created_ms": milliseconds()}
        connection.execute(insert(tables.deliveries).values(row))


def tell_queued(database: Database, refs: Sequence[Ref], message: str) -> None:
    """Says why nobody begins with these jobs. What was said last is not said again."""
    with database.writing() as connection:
        for ref in refs:
            waits = (_jobs.c.number == ref.number) & (_jobs.c.state == State.QUEUED) & (_jobs.c.message != message)
            if connection.execute(update(_jobs).where(waits).values(message=message, **changed())).rowcount:
                add_report(connection, ref.number, Level.WARN, message)
