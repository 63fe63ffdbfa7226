"""Tests submitting, finding and deleting jobs, in each supported job database."""

import asyncio
import itertools
import stat
import threading
from contextlib import closing
from pathlib import Path

import pytest
from sqlalchemy import update

from lockd.serving.caller import Caller
from lockd.serving.errors import Refused
from lockd.workflows.jobs import (
    Database,
    DatabaseDown,
    IdConflict,
    Jobs,
    State,
    Submission,
    UnknownJob,
    WrongDatabase,
    tables,
)
from lockd.workflows.serving.job_api import JobApi
from tests.workflows.jobs.engines import JOBS_IN_SQLITE

SPEC = {"src_uri": "mysql://ada:s3cret@db/homo_sapiens_core_100_38", "nested": {"n": 1, "list": [1.5, None, "ä"]}}


def test_job_persists_after_its_database_is_reopened(address: str) -> None:
    first = Database(address)
    job = Jobs(first).submit("handover", Submission(SPEC, {"release": "100"}, id="a"))
    first.close()
    second = Database(address)
    assert Jobs(second).get("handover", "a") == job
    second.close()
    assert job.spec == SPEC
    assert job.state is State.QUEUED
    assert "s3cret" not in repr(job)


@JOBS_IN_SQLITE
def test_resubmitting_a_job_id_returns_the_existing_job_only_if_the_parameters_are_the_same(jobs: Jobs) -> None:
    job = jobs.submit("handover", Submission(SPEC, id="a"))
    assert jobs.submit("handover", Submission(SPEC, id="a")) == job
    with pytest.raises(IdConflict, match="a different job already has the id a"):
        jobs.submit("handover", Submission({"src_uri": "sqlite:////b"}, id="a"))
    jobs.submit("event", Submission(SPEC, id="a"))
    jobs.submit("handover", Submission(SPEC, id="A"))
    assert len(jobs.list().jobs) == 3


def test_concurrent_submissions_of_one_id_create_one_job(jobs: Jobs) -> None:
    numbers: list[int] = []
    threads = [
        threading.Thread(target=lambda: numbers.append(jobs.submit("handover", Submission(SPEC, id="a")).number))
        for _ in range(8)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert len(numbers) == 8
    assert len(set(numbers)) == 1


def test_submitting_a_batch_of_jobs_stores_all_of_them_or_none(jobs: Jobs) -> None:
    heard: list[str] = []
    jobs.on_submit(lambda job: heard.append(job.id))
    jobs.submit("event", Submission({"n": 2}, id="b"))
    with pytest.raises(IdConflict):
        jobs.submit_all("event", [Submission({"n": 1}, id="a"), Submission({"n": 3}, id="b")])
    assert [job.id for job in jobs.list().jobs] == ["b"]
    both = jobs.submit_all("event", [Submission({"n": 1}, id="a"), Submission({"n": 2}, id="b")])
    assert [job.id for job in both] == ["a", "b"]
    assert heard == ["b", "a"]
    assert jobs.counts("event")[State.QUEUED] == 2
    assert jobs.counts("event")[State.FAILED] == 0


@pytest.mark.parametrize("id", ["a b", "a/b", "ä", "x" * 129])
def test_invalid_job_id_is_refused(local_jobs: Jobs, id: str) -> None:
    with pytest.raises(ValueError, match="letters, digits"):
        local_jobs.submit("handover", Submission(SPEC, id=id))


@JOBS_IN_SQLITE
def test_job_list_is_paginated_newest_first(jobs: Jobs) -> None:
    for number in range(7):
        jobs.submit("handover", Submission({"n": number}, {"release": f"{number % 2}", "who": "ada"}, id=f"{number}"))
    jobs.submit("event", Submission({}, id="other"))
    found, before = [], 0
    for _ in itertools.count():
        page = jobs.list(kind="handover", before=before, limit=3)
        found += [job.id for job in page.jobs]
        before = page.before
        if not before:
            break
    assert found == ["6", "5", "4", "3", "2", "1", "0"]
    odd = jobs.list(kind="handover", labels={"release": "1", "who": "ada"}, limit=2)
    assert [job.id for job in odd.jobs] == ["5", "3"]
    rest = jobs.list(labels={"release": "1"}, before=odd.before)
    assert [job.id for job in rest.jobs] == ["1"]
    assert rest.before == 0
    assert jobs.list(labels={"release": "2"}).jobs == ()


@JOBS_IN_SQLITE
def test_job_list_filters_by_several_states(jobs: Jobs) -> None:
    states = [State.QUEUED, State.FAILED, State.SUCCEEDED, State.FAILED, State.QUEUED]
    for number, state in enumerate(states):
        jobs.submit("handover", Submission({}, id=f"{number}"))
        with jobs.database.writing() as connection:
            connection.execute(update(tables.jobs).where(tables.jobs.c.id == f"{number}").values(state=state))
    page = jobs.list(states=[State.FAILED, State.SUCCEEDED], limit=2)
    assert [job.id for job in page.jobs] == ["3", "2"]
    assert [job.id for job in jobs.list(states=[State.FAILED, State.SUCCEEDED], before=page.before).jobs] == ["1"]


@JOBS_IN_SQLITE
def test_deleted_job_is_unknown_and_its_id_can_be_reused(jobs: Jobs) -> None:
    jobs.submit("handover", Submission(SPEC, {"release": "100"}, id="a"))
    jobs.delete("handover", "a")
    with pytest.raises(UnknownJob):
        jobs.get("handover", "a")
    with pytest.raises(UnknownJob):
        jobs.delete("handover", "a")
    assert jobs.list(labels={"release": "100"}).jobs == ()
    assert jobs.submit("handover", Submission({}, id="a")).spec == {}


def test_job_update_stream_ends_when_the_job_is_deleted(local_jobs: Jobs) -> None:
    jobs, caller = local_jobs, Caller("", None, "", "")
    jobs.submit("handover", Submission(SPEC, id="a"))

    async def watch(desk: JobApi) -> None:
        updates = desk.watch(caller, "handover", "a")
        job, _ = await anext(updates)
        assert job.state is State.QUEUED
        jobs.delete("handover", "a")
        assert [job.state async for job, _ in updates] == [State.CANCELLED]
        with pytest.raises(Refused, match="there is no job a"):
            await anext(desk.watch(caller, "handover", "a"))

    with closing(JobApi(jobs)) as desk:
        asyncio.run(watch(desk))


def test_sqlite_job_database_is_created_with_mode_0600(tmp_path: Path) -> None:
    path = tmp_path / "new" / "jobs.db"
    Database(f"sqlite:///{path}").close()
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


@pytest.mark.parametrize(
    ("address", "message"),
    [
        ("jobs.db", "is not a valid URI"),
        ("oracle://a:s3cret@b/c", "not oracle"),
        ("sqlite://", "must name a file"),
        ("sqlite:////proc/none/jobs.db", "/proc/none/jobs.db: "),
    ],
)
def test_invalid_job_database_uri_is_refused_without_showing_its_password(address: str, message: str) -> None:
    with pytest.raises(WrongDatabase, match=message) as caught:
        Database(address)
    assert "s3cret" not in str(caught.value)


@JOBS_IN_SQLITE
def test_job_database_with_a_newer_schema_version_is_refused(address: str) -> None:
    database = Database(address)
    with database.writing() as connection:
        connection.execute(update(tables.schema).values(version=99))
    database.close()
    with pytest.raises(WrongDatabase, match="version 99"):
        Database(address)


@pytest.mark.slow
def test_an_unreachable_server_is_reported_without_its_password() -> None:
    with pytest.raises(DatabaseDown, match="does not answer") as caught:
        Database("postgresql://ada:s3cret@127.0.0.1:1/jobs")
    assert "s3cret" not in str(caught.value)
