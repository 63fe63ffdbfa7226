"""Submits, reads, cancels, retries and deletes jobs on behalf of the API. claims.py has the workers' side."""

import json
import re
import time
import uuid
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from sqlalchemy import ColumnElement, Connection, delete, false, func, insert, select, update
from sqlalchemy.exc import IntegrityError

from lockd.workflows.jobs import erasure, listing, receipts, tables, trace
from lockd.workflows.jobs.database import Database, retried_while_busy
from lockd.workflows.jobs.rows import CANCEL_REQUESTED, COLUMNS, HAS_ENDED, job_of
from lockd.workflows.jobs.tables import ID_MAX, LABEL_MAX
from lockd.workflows.jobs.texts import label_key, stored_message
from lockd.workflows.jobs.values import Job, Level, Page, Report, State, Submission
from lockd.workflows.memory import JobMemory, Values
from lockd.workflows.passwords import mask_passwords

PAGE_MAX = 1000
REPORTS_MAX = 1000  # the most reports that one call of Jobs.reports() returns
TRIES_MAX = 10
REVOKED = -1  # the fence of a job that was taken from its worker; 0 would mean that it never had one
MAIL = "mail"  # the delivery channel for email; unsent mail is deleted with its job

_ID = re.compile(rf"[A-Za-z0-9._@:+-]{{1,{ID_MAX}}}")
_jobs, _labels, _reports, _deliveries = tables.jobs, tables.labels, tables.reports, tables.deliveries


class UnknownJob(LookupError):
    """The requested job does not exist. It may have been deleted."""


class IdConflict(ValueError):
    """A different job has already been submitted with this id."""


class WrongState(Exception):
    """A request is not possible in the job's current state, such as retrying a running job. The message says why."""


class Jobs:
    """The thread-safe store of jobs. All methods raise DatabaseDown if the job database is unreachable."""

    def __init__(self, database: Database) -> None:
        self.database = database
        self._listeners: tuple[Callable[[Job], object], ...] = ()

    def on_submit(self, callback: Callable[[Job], object]) -> None:
        """Registers a callback for each job that this process submits or retries. It must return quickly."""
        self._listeners = (*self._listeners, callback)

    def submit(self, kind: str, submission: Submission) -> Job:
        """Stores a job durably, for a worker to run. Repeating a submission with the same id returns the existing job.

        Raises ValueError if the submission is invalid, or IdConflict if the id belongs to a job with another spec.
        """
        return self.submit_all(kind, [submission])[0]

    @retried_while_busy
    def submit_all(self, kind: str, submissions: Sequence[Submission]) -> tuple[Job, ...]:
        """Stores several jobs in one transaction, so that either all or none are submitted. See submit()."""
        wanted = [_validate(each) for each in submissions]
        for _ in range(TRIES_MAX):
            try:
                with self.database.writing() as connection:
                    _take_turn(connection)
                    new = _insert(connection, kind, wanted)
                    jobs = tuple(_get(connection, kind, each.id) for each in wanted)
            except IntegrityError:  # another caller has just submitted one of these ids
                continue
            for job in jobs:
                if job.id in new:
                    for listener in self._listeners:
                        listener(job)
            return jobs
        raise IdConflict(f"other callers keep submitting {', '.join(each.id for each in wanted)}")

    def get(self, kind: str, id: str) -> Job:
        """Returns the job with this id. Raises UnknownJob if there is none."""
        with self.database.reading() as connection:
            return _get(connection, kind, id)

    def list(
        self,
        *,
        kind: str | None = None,
        states: Collection[State] = (),
        labels: Mapping[str, listing.Wanted] | None = None,
        before: int = 0,
        limit: int = 100,
    ) -> Page:
        """Returns a page of up to `limit` jobs (1 to 1000), newest first.

        A job matches if it is in one of `states`, when any are given, and has all of `labels`. One whose stored state
        is unknown counts as FAILED. To get the next page, pass the `before` of this one.
        """
        if not 1 <= limit <= PAGE_MAX:
            raise ValueError(f"limit is {limit}; it must be 1 to {PAGE_MAX}")
        with self.database.reading() as connection:
            found = listing.newest(connection, kind, states, labels or {}, before=before, limit=limit + 1)
        return Page(tuple(found[:limit]), before=found[limit - 1].number if len(found) > limit else 0)

    def check_writable(self) -> None:
        """Takes the locks that a submission needs, and changes nothing. Raises DatabaseDown if it cannot get them."""
        with self.database.writing() as connection:
            _take_turn(connection)
            connection.execute(select(_jobs.c.number).where(_jobs.c.number == 0).with_for_update())
            connection.rollback()  # PostgreSQL would sync a commit to disk.

    def deleted_success(self, kind: str, request: str) -> str | None:
        """Returns the id of a job with this label `request` that succeeded and was then deleted, if there is one."""
        with self.database.reading() as connection:
            return receipts.find(connection, kind, request)

    def counts(self, kind: str) -> Mapping[State, int]:
        """Returns the number of jobs of a kind in each state."""
        query = select(_jobs.c.state, func.count()).where(_jobs.c.kind == kind).group_by(_jobs.c.state)
        with self.database.reading() as connection:
            found = {row[0]: row[1] for row in connection.execute(query)}
        counts = {state: found.pop(state, 0) for state in State}
        counts[State.FAILED] += sum(found.values())  # Their stored state is unknown.
        return counts

    def competitors(self, number: int, label: str, value: str) -> tuple[Job, ...]:
        """Returns the jobs with a label that may conflict with the order of the job `number`, oldest first.

        These are the older jobs that have not succeeded, and the newer ones that a worker has ever claimed.
        """
        is_older, is_newer = _jobs.c.number < number, _jobs.c.number > number
        is_wanted = (is_older & (_jobs.c.state != State.SUCCEEDED)) | (is_newer & (_jobs.c.fence != 0))
        with self.database.reading() as connection:
            key = label_key(connection, value)
            labelled = select(_labels.c.job).where(_labels.c.name == label, _labels.c.value == key)
            query = select(*COLUMNS).where(_jobs.c.number.in_(labelled), is_wanted)
            return tuple(sorted(map(job_of, connection.execute(query)), key=lambda job: job.number))

    def reports(self, kind: str, id: str, *, after: int = 0) -> tuple[Report, ...]:
        """Returns up to 1000 of a job's reports with ids greater than `after`, oldest first. Raises UnknownJob."""
        with self.database.reading() as connection:
            query = select(_reports).where(_reports.c.job == _get(connection, kind, id).number, _reports.c.id > after)
            return tuple(
                Report(id=row.id, level=Level(row.level), message=row.message, time=row.time_ms / 1000)
                for row in connection.execute(query.order_by(_reports.c.id).limit(REPORTS_MAX))
            )

    @retried_while_busy
    def annotate(self, kind: str, id: str, **values: Any) -> None:
        """Adds values to the memory of a job that has ended. It does nothing if the job is unfinished or gone."""
        with suppress(UnknownJob), self.database.writing() as connection:
            if _locked(connection, kind, id).has_ended and not (job := _get(connection, kind, id)).damage:
                update_job(connection, job.number, memory=trace.join({**job.memory, **values}, job.trace))

    @retried_while_busy
    def delete(self, kind: str, id: str) -> Job:
        """Deletes a job with its reports, and returns it as it was. Raises UnknownJob.

        A job that has started becomes CANCELLED first. Its worker stops before the next irreversible action, rolls the
        job back, and then removes it.
        """
        with self.database.writing() as connection:
            row = _locked(connection, kind, id)
            job = _get(connection, kind, id)
            if row.state == State.SUCCEEDED:
                receipts.add(connection, job)
            if row.fence == 0 or row.has_ended or row.state not in State.__members__:
                remove(connection, row.number)
            elif row.state != State.CANCELLED:
                update_job(connection, row.number, state=State.CANCELLED, waits_for=[], ended_ms=None)
        return job

    @retried_while_busy
    def cancel(self, kind: str, id: str, *, by: str = "") -> Job:
        """Stops a job and keeps its record and reports. `by` names the caller in the report.

        A job that no worker has started is CANCELLED at once. Any other job keeps its state until a worker has rolled
        back its unfinished work. Cancelling a job that is already cancelled, or about to fail, changes nothing.

        Raises UnknownJob, or WrongState if the job has succeeded or failed.
        """
        who = f" by {by}" if by else ""
        with self.database.writing() as connection:
            row = _locked(connection, kind, id)
            if row.state in (State.SUCCEEDED, State.FAILED):
                raise WrongState(f"{kind} {id} has already {row.state.lower()}, so it cannot be cancelled")
            if row.state != State.CANCELLED and row.failure is None:
                message, ended = f"Cancellation requested{who}", {}
                if row.fence == 0:
                    message = f"{kind.capitalize()} cancelled{who} before it started"
                    ended = {"state": State.CANCELLED, "ended_ms": now_ms()}
                update_job(connection, row.number, failure=CANCEL_REQUESTED, message=message, **ended)
                add_report(connection, row.number, Level.WARN, message)
            return _get(connection, kind, id)

    @retried_while_busy
    def retry(
        self,
        kind: str,
        id: str,
        *,
        by: str = "",
        rewind: Callable[[Job], Job] = lambda job: job,
        has_failed: Callable[[Job], bool] = lambda _job: False,
        spec_changes: Mapping[str, Any] | None = None,
    ) -> Job:
        """Queues a failed or cancelled job again. It resumes at its first unfinished step and keeps its reports.

        `by` names the caller in the report. `rewind` receives the job and returns it with the `done`, `memory` and
        `progress_complete` to resume from, for example without the id of a remote job that failed. It runs inside the
        transaction, so it must not block, and it may raise WrongState.

        `has_failed` says whether an unfinished job already counts as failed. Such a job is taken from its worker.
        `spec_changes` replaces fields of its spec.

        Raises UnknownJob, or WrongState if the job has not failed or been cancelled, or cannot be read.
        """
        with self.database.writing() as connection:
            row = _locked(connection, kind, id)
            job = _get(connection, kind, id)
            if job.damage:
                raise WrongState(f"{kind} {id} cannot be retried: {job.damage}. Delete it and submit it again")
            if not (row.has_ended or has_failed(job)) or job.state is State.SUCCEEDED:
                phrases = {State.CANCELLED: "is being deleted", State.SUCCEEDED: "has succeeded"}
                state = phrases.get(job.state, f"is {job.state.lower()}")
                raise WrongState(f"{kind} {id} {state}; only a failed or cancelled {kind} can be retried")
            if erasure.has_lost_passwords(connection, job):
                raise WrongState(f"{kind} {id} cannot be retried, because its passwords were erased. Submit it again")
            resumed = rewind(job)
            memory = Values(resumed.memory)
            JobMemory(memory).retries = JobMemory.of(job.memory).retries + 1
            message = f"Retry requested by {by}" if by else "Retry requested"
            update_job(
                connection,
                job.number,
                state=State.QUEUED,
                failure=None,
                fence=row.fence if row.has_ended else REVOKED,
                ended_ms=None,
                waits_for=[],
                message=message,
                done=[*resumed.done],
                memory=trace.join(memory, job.trace.only(resumed.done)),
                progress_complete=resumed.progress_complete,
                **({"spec": {**job.spec, **spec_changes}} if spec_changes else {}),
            )
            add_report(connection, job.number, Level.INFO, message)
            job = _get(connection, kind, id)
        for listener in self._listeners:
            listener(job)
        return job


def _take_turn(connection: Connection) -> None:
    """Excludes other submissions, so that no job becomes visible before one with a lower number."""
    connection.execute(select(tables.schema).with_for_update())


def _locked(connection: Connection, kind: str, id: str) -> Any:
    """Returns a job's control columns and locks its row until the transaction ends. Raises UnknownJob."""
    query = select(_jobs.c.number, _jobs.c.state, _jobs.c.fence, _jobs.c.failure, HAS_ENDED.label("has_ended"))
    row = connection.execute(query.where(_has_id(kind, id)).with_for_update()).one_or_none()
    if row is None:
        raise UnknownJob(f"there is no job {id}")
    return row


def update_job(connection: Connection, number: int, **values: Any) -> None:
    for column in ("message", "failure"):
        if values.get(column):
            values[column] = stored_message(connection, values[column])
    connection.execute(update(_jobs).where(_jobs.c.number == number).values(**values, **change_columns()))
    if values.get("ended_ms"):
        erasure.erase_if_final(connection, number)


def _validate(submission: Submission) -> Submission:
    """Validates a submission, generates an id if it has none, and normalizes its spec to JSON. Raises ValueError."""
    id = submission.id or str(uuid.uuid4())
    if not _ID.fullmatch(id):
        raise ValueError(f"id is {id!r}; it must have 1 to {ID_MAX} letters, digits and ._@:+-")
    for name, value in submission.labels.items():
        if not 0 < len(value) <= LABEL_MAX:
            raise ValueError(f"{name} has {len(value)} characters; it must have 1 to {LABEL_MAX}")
    return replace(submission, id=id, spec=json.loads(json.dumps(submission.spec, allow_nan=False)))


def _insert(connection: Connection, kind: str, submissions: Sequence[Submission]) -> set[str]:
    """Inserts the jobs that do not exist yet, and returns their ids. Raises IdConflict or IntegrityError."""
    new: set[str] = set()
    for each in submissions:
        query = select(*COLUMNS).where(_jobs.c.kind == kind, _jobs.c.id == each.id)
        # In MySQL, a transaction that only reads at first would deadlock with a rewrite of the table.
        present = connection.execute(query.with_for_update()).one_or_none()
        if present is not None:
            if job_of(present).spec not in (each.spec, mask_passwords(each.spec)):  # passwords may have been erased
                raise IdConflict(f"a different job already has the id {each.id}")
            continue
        now = now_ms()
        row = {
            "kind": kind,
            "id": each.id,
            "spec": each.spec,
            "labels": dict(each.labels),
            "state": State.QUEUED,
            "done": [],
            "waits_for": [],
            "memory": {},
            "progress_total": each.progress_total,
            "created_ms": now,
            "changed_ms": now,
        }
        key = connection.execute(insert(_jobs).values(row)).inserted_primary_key
        assert key is not None
        rows = [
            {"name": name, "value": label_key(connection, value), "job": key[0]} for name, value in each.labels.items()
        ]
        if rows:
            connection.execute(insert(_labels), rows)
        new.add(each.id)
    return new


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def change_columns() -> dict[str, Any]:
    """Returns the column values that every update of a job sets: the time of the change and the next revision."""
    return {"changed_ms": now_ms(), "revision": _jobs.c.revision + 1}


def set_aside_channel(channel: str) -> str:
    """Returns the value of the `way` column under which a delivery channel's undeliverable reports are kept."""
    return f"{channel}:failed"


def remove(connection: Connection, number: int) -> None:
    """Deletes a job with its labels, its reports, and its mail that is still queued or was set aside."""
    is_mail = _deliveries.c.way.in_((MAIL, set_aside_channel(MAIL)))
    mails = connection.execute(select(_deliveries.c.id, _deliveries.c.content).where(is_mail))
    if unsent := [id for id, content in mails if content.get("job") == number]:
        connection.execute(delete(_deliveries).where(_deliveries.c.id.in_(unsent)))
    connection.execute(delete(_reports).where(_reports.c.job == number))
    erasure.remove_row(connection, number)


def add_report(connection: Connection, number: int, level: Level, message: str) -> None:
    row = {"job": number, "level": level, "message": stored_message(connection, message), "time_ms": now_ms()}
    connection.execute(insert(_reports).values(row))


def _has_id(kind: str, id: str) -> ColumnElement[bool]:
    """Matches one job. An invalid id matches none: MySQL would ignore trailing spaces, and PostgreSQL refuse NUL."""
    return (_jobs.c.kind == kind) & (_jobs.c.id == id) if _ID.fullmatch(id) else false()


def _get(connection: Connection, kind: str, id: str) -> Job:
    row = connection.execute(select(*COLUMNS).where(_has_id(kind, id))).one_or_none()
    if row is None:
        raise UnknownJob(f"there is no job {id}")
    return job_of(row)
