"""Tests that a worker with an outdated fencing token changes nothing, in each supported job database."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from sqlalchemy import Connection, select, text

from lockd.workflows.jobs import DatabaseDown, Jobs, Level, State, Submission, UnknownJob, claims, store, tables
from lockd.workflows.jobs.claims import (
    Cancelled,
    Claim,
    ClaimLost,
    Delivery,
    JobRef,
    NewReport,
    jobs_to_stop,
    last_token,
)
from tests.workflows.jobs.engines import JOBS_IN_SQLITE


@pytest.fixture
def ref(jobs: Jobs) -> JobRef:
    job = jobs.submit("handover", Submission({"n": 1}, {"release": "100"}, id="a"))
    return JobRef(job.number, job.kind, job.id)


def taken(jobs: Jobs, ref: JobRef, token: int) -> Claim:
    claim = Claim(jobs.database, ref.number, token)
    claim.take(last_token(jobs.database, ref.number))
    return claim


def test_worker_cannot_update_a_job_after_another_worker_claims_it(jobs: Jobs, ref: JobRef) -> None:
    late = taken(jobs, ref, 5)
    late.write({"state": State.RUNNING, "done": ["first"]}, [NewReport(Level.INFO, "one")])
    assert jobs_to_stop(jobs.database, {ref.number: 5}) == {}
    present = taken(jobs, ref, 9)
    with pytest.raises(ClaimLost):
        late.write({"done": ["first", "second"]}, [NewReport(Level.INFO, "two")])
    present.write({"done": ["first", "other"]})
    job = jobs.get("handover", "a")
    assert (job.done, job.message) == (("first", "other"), "one")
    reports = [report.message.partition(",")[0] for report in jobs.reports("handover", "a")]
    assert reports == ["one", "Interrupted"]
    assert jobs_to_stop(jobs.database, {ref.number: 5}) == {ref.number: False}


def test_only_one_of_many_workers_claiming_a_job_concurrently_gets_it(jobs: Jobs, ref: JobRef) -> None:
    seen = last_token(jobs.database, ref.number)
    won: list[int] = []

    def take(token: int) -> None:
        try:
            Claim(jobs.database, ref.number, token).take(seen)
            won.append(token)
        except ClaimLost:
            return

    threads = [threading.Thread(target=take, args=(token,)) for token in range(1, 9)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert len(won) == 1
    assert last_token(jobs.database, ref.number) == won[0]


@JOBS_IN_SQLITE
def test_a_job_that_has_ended_cannot_be_claimed(jobs: Jobs, ref: JobRef) -> None:
    taken(jobs, ref, 1).write({"state": State.SUCCEEDED})
    with pytest.raises(ClaimLost):
        taken(jobs, ref, 2)


@JOBS_IN_SQLITE
def test_deleting_a_running_job_marks_it_cancelled_until_its_worker_removes_it(jobs: Jobs, ref: JobRef) -> None:
    claim = taken(jobs, ref, 1)
    claim.write({"state": State.RUNNING})
    jobs.delete("handover", "a")
    jobs.delete("handover", "a")
    assert jobs_to_stop(jobs.database, {ref.number: 1}) == {ref.number: True}
    with pytest.raises(Cancelled):
        claim.write({"state": State.RUNNING})
    assert claim.write({"state": State.FAILED, "memory": {"undone": True}}, also_cancelled=True)
    assert jobs.get("handover", "a").state is State.CANCELLED
    claim.remove()
    with pytest.raises(UnknownJob):
        jobs.get("handover", "a")


@JOBS_IN_SQLITE
def test_deleted_job_queues_no_mail(jobs: Jobs, ref: JobRef) -> None:
    claim = taken(jobs, ref, 1)
    jobs.delete("handover", "a")
    said = NewReport(Level.ERROR, "failed", [Delivery("amqp", {"n": 1}), Delivery("mail", {"to": "ada@example.org"})])
    assert claim.write({"state": State.FAILED}, [said], also_cancelled=True)
    with jobs.database.reading() as connection:
        assert connection.scalars(select(tables.deliveries.c.way)).all() == ["amqp"]


def test_deleting_a_job_deletes_its_unsent_mail(jobs: Jobs, ref: JobRef) -> None:
    other = jobs.submit("handover", Submission({}, id="b"))
    said = NewReport(Level.ERROR, "failed", [Delivery("amqp", {"n": 1}), Delivery("mail", {"to": "ada@example.org"})])
    for each in (ref, JobRef(other.number, "handover", "b")):
        taken(jobs, each, 1).write({"state": State.FAILED}, [said])
    jobs.delete("handover", "a")
    with jobs.database.reading() as connection:
        left = connection.execute(select(tables.deliveries.c.way, tables.deliveries.c.content)).all()
    mail = {"to": "ada@example.org", "job": other.number}
    assert sorted(map(tuple, left), key=str) == [("amqp", {"n": 1}), ("amqp", {"n": 1}), ("mail", mail)]


@JOBS_IN_SQLITE
def test_job_update_retried_after_a_lost_database_connection_is_applied_once(
    jobs: Jobs, ref: JobRef, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The connection breaks after the commit, so the writer cannot know that its change was made."""
    claim = taken(jobs, ref, 1)
    said = [NewReport(Level.INFO, "done", [Delivery("amqp", {"n": 1})])]

    writing = jobs.database.writing

    @contextmanager
    def broken() -> Iterator[Connection]:
        with writing() as connection:
            yield connection
        raise DatabaseDown("the connection was lost")

    with monkeypatch.context() as patched:
        patched.setattr(jobs.database, "writing", broken)
        with pytest.raises(DatabaseDown):
            claim.write({"done": ["first"]}, said)
    claim.write({"done": ["first"]}, said)
    claim.write({"done": ["first", "second"]}, said)
    assert [report.message for report in jobs.reports("handover", "a")] == ["done", "done"]
    assert jobs.get("handover", "a").done == ("first", "second")


@JOBS_IN_SQLITE
def test_update_that_follows_a_cancellation_is_not_mistaken_for_a_repetition(jobs, ref):
    claim = taken(jobs, ref, 1)
    jobs.cancel("handover", "a")
    claim.write({"memory": {"undone": True}}, also_cancelled=True)
    assert jobs.get("handover", "a").memory == {"undone": True}


def test_update_that_a_cancellation_has_refused_is_applied_when_the_rollback_repeats_it(jobs, ref):
    claim = taken(jobs, ref, 1)
    jobs.cancel("handover", "a")
    with pytest.raises(Cancelled):
        claim.write({"memory": {"undone": True}})
    claim.write({"memory": {"undone": True}}, also_cancelled=True)
    assert jobs.get("handover", "a").memory == {"undone": True}


@JOBS_IN_SQLITE
def test_worker_cannot_update_a_job_that_a_retry_has_taken_from_it(jobs, ref):
    claim = taken(jobs, ref, 5)
    jobs.retry("handover", "a", has_failed=lambda _job: True)
    with pytest.raises(ClaimLost):
        claim.write({"state": State.FAILED})


def rows_are_locked(jobs, table):
    """Returns whether another transaction has locked all rows of a table, without waiting for it."""
    with jobs.database.writing() as connection:
        return not connection.execute(text(f"SELECT * FROM {table.name} FOR UPDATE SKIP LOCKED")).all()


@pytest.mark.parametrize("address", ["postgresql", "mariadb"], indirect=True)  # SQLite locks the whole database.
@pytest.mark.parametrize("writer", ["worker", "request"])
def test_job_stays_locked_between_its_check_and_its_update(jobs, ref, monkeypatch, writer):
    """Otherwise a writer that pauses there would overwrite a worker that has claimed the job since."""
    claim = taken(jobs, ref, 5)
    assert not rows_are_locked(jobs, tables.jobs)
    locked = []
    for module in (claims, store):
        monkeypatch.setattr(module, "update_job", lambda *_, **__: locked.append(rows_are_locked(jobs, tables.jobs)))
    if writer == "worker":
        claim.write({"state": State.RUNNING})
    else:
        jobs.cancel("handover", "a")
    assert locked == [True]


@pytest.mark.parametrize("address", ["postgresql", "mariadb"], indirect=True)
def test_submission_excludes_other_submissions_until_it_is_committed(jobs, monkeypatch):
    """Otherwise a worker could see a newer job, and start it, before an older one of the same queue."""
    assert not rows_are_locked(jobs, tables.schema)
    locked = []
    insert = store._insert

    def insert_and_look(*arguments):
        new = insert(*arguments)
        locked.append(rows_are_locked(jobs, tables.schema))
        return new

    monkeypatch.setattr(store, "_insert", insert_and_look)
    jobs.submit("handover", Submission({}))
    assert locked == [True]


def test_success_is_remembered_after_its_job_is_deleted(local_jobs):
    """Otherwise submitting the same list again would repeat a finished handover."""
    job = local_jobs.submit("handover", Submission({}, {"request": "digest"}))
    taken(local_jobs, JobRef(job.number, job.kind, job.id), 1).write({"state": State.SUCCEEDED})
    local_jobs.delete("handover", job.id)
    assert local_jobs.deleted_success("handover", "digest") == job.id
