"""Jobs can be retried and cancelled, and one bad job does not hold up the others."""

import threading
from dataclasses import replace

import pytest
from sqlalchemy import text

from lockd.workflows.jobs import Backlog, Jobs, State, Submission, WrongState, claims
from lockd.workflows.jobs.claims import Cancelled, Claim, ClaimLost
from lockd.workflows.memory import JobMemory
from lockd.workflows.steps import Failed, Place, Run, Step, TryAgain, Workflow
from lockd_client import LockdClient
from tests.support.eventually import eventually
from tests.workflows.jobs.progress import Serve, ended, is_at, messages

pytestmark = pytest.mark.slow

KIND = "handover"


def test_queued_job_can_be_cancelled_and_retried_on_every_database_engine(jobs: Jobs) -> None:
    number = jobs.submit(KIND, Submission({"name": "Zoë 🧬"}, id="a")).number
    with pytest.raises(WrongState, match="handover a is queued; only a failed or cancelled"):
        jobs.retry(KIND, "a")

    job = jobs.cancel(KIND, "a", by="ada")
    assert (job.state, job.message) == (State.CANCELLED, "Handover cancelled by ada before it started")
    assert jobs.cancel(KIND, "a") == job
    assert not Backlog(jobs.database, KIND, lambda *_: Place()).read().entries
    with pytest.raises(ClaimLost):
        Claim(jobs.database, number, 1).take(0)

    job = jobs.retry(KIND, "a", by="bob", rewind=lambda job: replace(job, memory={"from": "start"}))
    assert (job.state, job.ended, job.memory) == (State.QUEUED, None, {"from": "start", "retries": 1})
    assert job.spec == {"name": "Zoë 🧬"}

    claim = Claim(jobs.database, number, 1)
    claim.take(0)
    assert jobs.cancel(KIND, "a").ended is None
    assert claims.jobs_to_stop(jobs.database, {number: 1}) == {number: True}
    with pytest.raises(Cancelled):
        claim.write({"state": State.SUCCEEDED})
    assert not claim.write({"state": State.CANCELLED, "ended_ms": 1}, also_cancelled=True)
    with pytest.raises(ClaimLost):
        claim.write({"state": State.QUEUED})
    jobs.delete(KIND, "a")
    assert jobs.list().jobs == ()


def test_retried_job_resumes_at_the_step_that_failed(local_jobs: Jobs, serve: Serve) -> None:
    calls: list[str] = []

    def first(run: Run) -> None:
        calls.append("first")

    def second(run: Run) -> None:
        calls.append("second")
        if not JobMemory(run).retries:
            raise Failed("the disk is full")

    serve(first, second)
    local_jobs.submit(KIND, Submission({}, id="a"))
    assert ended(local_jobs, "a").state is State.FAILED
    local_jobs.retry(KIND, "a", by="ada")
    assert ended(local_jobs, "a").state is State.SUCCEEDED
    assert calls == ["first", "second", "second"]
    assert messages(local_jobs, "a") == ["Handover failed: the disk is full", "Retry requested by ada"]
    for call in (local_jobs.retry, local_jobs.cancel):
        with pytest.raises(WrongState, match="succeeded"):
            call(KIND, "a")


@pytest.mark.parametrize("restart", [False, True])
def test_cancelled_job_is_rolled_back_and_stays_visible_as_cancelled(
    local_jobs: Jobs, serve: Serve, client: LockdClient, restart: bool
) -> None:
    def act(run: Run) -> None:
        run.lock(exclusive=["db/target"])
        run.pause(600)

    workflow = Workflow(KIND, (Step("act", act),), rollback=lambda run, _reason: run.report("rolled back"))
    workers = serve(workflow=workflow)
    local_jobs.submit(KIND, Submission({}, id="a"))
    eventually(lambda: client.is_locked("db/target"))
    if restart:
        workers.stop()
    local_jobs.cancel(KIND, "a", by="ada")
    if restart:
        serve(workflow=workflow)
    assert ended(local_jobs, "a").state is State.CANCELLED
    reports = messages(local_jobs, "a")
    if restart:
        assert reports.pop(0).startswith("Interrupted, because its worker was stopped or restarted")
    assert reports == ["Cancellation requested by ada", "rolled back", "Handover cancelled."]
    eventually(lambda: not list(client.list()))
    assert local_jobs.get(KIND, "a").ended is not None


def test_unreadable_jobs_fail_without_blocking_others(local_jobs: Jobs, serve: Serve) -> None:
    damage = {"spec": '{"cut', "memory": "[]", "done": "[" * 100_000, "state": "UNHEARD_OF"}
    for column, value in damage.items():
        local_jobs.submit(KIND, Submission({}, id=column))
        with local_jobs.database.writing() as connection:
            connection.execute(text(f"UPDATE lockd_jobs SET {column} = :value WHERE id = '{column}'"), {"value": value})
    local_jobs.submit(KIND, Submission({}, id="good"))

    def act(run: Run) -> None:
        assert run.job_id == "good"

    serve(act, at_once=1)
    assert ended(local_jobs, "good").state is State.SUCCEEDED
    assert len(local_jobs.list().jobs) == 5
    assert local_jobs.counts(KIND)[State.SUCCEEDED] == 1
    eventually(lambda: local_jobs.counts(KIND)[State.FAILED] == len(damage))
    assert {job.id for job in local_jobs.list(states=[State.FAILED]).jobs} == set(damage)
    for column in damage:
        job = ended(local_jobs, column)
        assert job.state is State.FAILED
        assert f"cannot be read ({column})" in job.message
        with pytest.raises(WrongState, match="cannot be read"):
            local_jobs.retry(KIND, column)
        local_jobs.delete(KIND, column)
    assert [job.id for job in local_jobs.list().jobs] == ["good"]


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (PermissionError(13, "Permission denied", "/staging"), "[Errno 13] Permission denied: '/staging'"),
        (Failed("half \ud800 a character, and \0"), "half \\ud800 a character, and \\x00"),
    ],
)
def test_a_permanent_error_fails_the_job_at_once(local_jobs: Jobs, serve: Serve, error: Exception, reason: str) -> None:
    def act(run: Run) -> None:
        raise error

    serve(act)
    local_jobs.submit(KIND, Submission({}, id="a"))
    assert ended(local_jobs, "a").state is State.FAILED
    assert messages(local_jobs, "a") == [f"Handover failed: {reason}"]


def test_job_fails_if_its_progress_cannot_be_recorded(local_jobs: Jobs, serve: Serve) -> None:
    with local_jobs.database.writing() as connection:
        connection.exec_driver_sql(
            "CREATE TRIGGER refuse BEFORE UPDATE OF done ON lockd_jobs BEGIN SELECT RAISE(ABORT, 'no'); END"
        )

    def act(run: Run) -> None:
        pass

    serve(act)
    local_jobs.submit(KIND, Submission({}, id="a"))
    job = ended(local_jobs, "a")
    assert job.state is State.FAILED
    assert "its progress could not be recorded: IntegrityError" in job.message


def test_job_in_retry_backoff_lets_another_job_run_without_exceeding_the_concurrency_limit(
    local_jobs: Jobs, serve: Serve
) -> None:
    other_started, release = threading.Event(), threading.Event()
    order: list[str] = []

    def act(run: Run) -> None:
        if run.job_id == "other":
            other_started.set()
            release.wait(60)
        elif not other_started.is_set():
            raise TryAgain("the server is down")
        order.append(run.job_id)

    workers = serve(act, at_once=1)
    local_jobs.submit(KIND, Submission({}, id="flaky"))
    is_at(local_jobs, "flaky", State.RETRYING)
    local_jobs.submit(KIND, Submission({}, id="other"))
    assert other_started.wait(60)
    eventually(lambda: workers.slots.returning)  # the backoff is over
    release.set()
    assert ended(local_jobs, "flaky").state is State.SUCCEEDED
    assert order == ["other", "flaky"]
