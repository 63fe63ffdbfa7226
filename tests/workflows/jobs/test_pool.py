"""Tests that the worker pool runs each job once, with its steps in order, under locks and despite transient errors."""

import threading
from collections.abc import Callable
from typing import Any

import pytest

from lockd.workflows.jobs import Jobs, State, Submission, UnknownJob
from lockd.workflows.steps import Failed, Run, Step, Stopped, TryAgain, Workflow
from lockd_client import LockdClient
from tests.support.cluster import Cluster
from tests.support.eventually import eventually
from tests.workflows.jobs.progress import Serve, ended, is_at, messages


@pytest.mark.slow
def test_job_steps_run_in_order_and_can_read_values_saved_by_earlier_steps(
    local_jobs: Jobs, serve: Serve, client: LockdClient
) -> None:
    held: list[str] = []

    def first(run: Run) -> None:
        run.lock(shared=["db/a"], exclusive=["db/b"])
        run.remember(target=run.spec["name"].upper())
        run.progress(1, 2)
        run.report("half done, by mysql://ada:s3cret@db/x")

    def second(run: Run) -> None:
        held.extend(sorted(f"{holder.name} {holder.mode} {holder.owner}" for holder in client.list()))
        run.unlock("db/a", "db/b")
        held.append(f"{client.is_locked('db/a')}")
        run.report(f"{run.recall('target')} is there")

    serve(first, second)
    local_jobs.submit("handover", Submission({"name": "x"}, id="a"))
    job = ended(local_jobs, "a")
    assert (job.state, job.done, job.memory) == (State.SUCCEEDED, ("first", "second"), {"target": "X"})
    assert (job.progress_complete, job.progress_total) == (1, 2)
    assert messages(local_jobs, "a") == ["half done, by mysql://ada:***@db/x", "X is there"]
    assert held == [
        "db/a SHARED handover:a",
        "db/b EXCLUSIVE handover:a",
        "job:handover:a EXCLUSIVE handover:a",
        "False",
    ]
    eventually(lambda: not list(client.list()))


@pytest.mark.slow
def test_workers_of_several_services_run_each_job_once(local_jobs: Jobs, serve: Serve) -> None:
    did: list[str] = []

    def work(run: Run) -> None:
        did.append(run.job_id)

    for _ in range(3):
        serve(work)
    for number in range(30):
        local_jobs.submit("handover", Submission({}, id=f"{number}"))
    eventually(lambda: local_jobs.counts("handover")[State.SUCCEEDED] == 30)
    assert sorted(did, key=int) == [f"{number}" for number in range(30)]


@pytest.mark.slow
def test_waiting_job_names_the_holder_of_the_lock_that_it_needs(
    local_jobs: Jobs, serve: Serve, client: LockdClient
) -> None:
    goes_on = threading.Event()

    def copy(run: Run) -> None:
        run.lock(exclusive=["db/target"])
        while not goes_on.is_set():
            run.pause(0.01)

    serve(copy)
    local_jobs.submit("handover", Submission({}, id="first"))
    eventually(lambda: client.is_locked("db/target"))
    local_jobs.submit("handover", Submission({}, id="second"))
    waiting = is_at(local_jobs, "second", State.WAITING)
    assert waiting.waits_for == ("handover:first",)
    assert waiting.message == "Waiting for db/target, held by handover:first"
    goes_on.set()
    assert ended(local_jobs, "second").state is State.SUCCEEDED
    assert ended(local_jobs, "second").waits_for == ()


@pytest.mark.slow
def test_worker_retries_a_job_step_after_a_transient_error(local_jobs: Jobs, serve: Serve) -> None:
    tries: list[int] = []

    def ask(run: Run) -> None:
        tries.append(1)
        if len(tries) == 1:
            raise ConnectionResetError(104, "Connection reset by peer")
        if len(tries) == 2:
            raise TryAgain("503 from http://ada:s3cret@copy/")

    serve(ask)
    local_jobs.submit("handover", Submission({}, id="a"))
    assert ended(local_jobs, "a").state is State.SUCCEEDED
    assert messages(local_jobs, "a") == [
        "Retrying ask: [Errno 104] Connection reset by peer",
        "Retrying ask: 503 from http://ada:***@copy/",
    ]


@pytest.mark.slow
def test_job_fails_with_the_cause_if_a_service_it_needs_stays_unavailable_for_too_long(
    local_jobs: Jobs, serve: Serve
) -> None:
    def ask(run: Run) -> None:
        raise TryAgain("the copy service does not answer")

    serve(ask, outage_max=0.5)
    local_jobs.submit("handover", Submission({}, id="a"))
    job = ended(local_jobs, "a")
    assert job.state is State.FAILED
    assert job.message.startswith("Handover failed: the copy service does not answer (tried for ")


def test_an_internal_error_is_reported_without_its_message(local_jobs: Jobs, serve: Serve) -> None:
    def ask(run: Run) -> None:
        raise KeyError("s3cret")

    serve(ask)
    local_jobs.submit("handover", Submission({}, id="a"))
    message = ended(local_jobs, "a").message
    assert "KeyError in ask" in message
    assert "s3cret" not in message


def undoing(act: Callable[[Run], None], client: LockdClient, undone: list[Any]) -> Workflow:
    """Returns a workflow whose rollback records its reason and the held locks, and fails transiently the first time."""

    def undo(run: Run, reason: str) -> None:
        undone.append((reason, client.is_locked("db/target")))
        run.check()
        if len(undone) == 1:
            raise ConnectionResetError
        run.remember(undone=True)

    return Workflow("handover", (Step("act", act),), rollback=undo)


@pytest.mark.slow
def test_failed_job_still_holds_its_locks_during_its_rollback(
    local_jobs: Jobs, serve: Serve, client: LockdClient
) -> None:
    def act(run: Run) -> None:
        run.lock(exclusive=["db/target"])
        raise Failed("the source has no tables")

    undone: list[Any] = []
    serve(workflow=undoing(act, client, undone))
    local_jobs.submit("handover", Submission({}, id="a"))
    job = ended(local_jobs, "a")
    assert (job.state, job.message) == (State.FAILED, "Handover failed: the source has no tables")
    assert undone == [("the source has no tables", True)] * 2
    eventually(lambda: not list(client.list()))


@pytest.mark.slow
def test_a_deleted_running_job_is_rolled_back_and_removed(local_jobs: Jobs, serve: Serve, client: LockdClient) -> None:
    def act(run: Run) -> None:
        run.lock(exclusive=["db/target"])
        while True:
            run.pause(60)

    undone: list[Any] = []
    serve(workflow=undoing(act, client, undone))
    local_jobs.submit("handover", Submission({}, id="a"))
    eventually(lambda: client.is_locked("db/target"))
    local_jobs.delete("handover", "a")
    assert local_jobs.get("handover", "a").state is State.CANCELLED
    eventually(lambda: not local_jobs.list().jobs)
    assert undone == [("it was cancelled", True)] * 2
    eventually(lambda: not list(client.list()))


@pytest.mark.slow
def test_deleting_a_job_that_waits_for_a_lock_removes_the_job_and_its_lock_request(
    local_jobs: Jobs, serve: Serve, client: LockdClient
) -> None:
    def act(run: Run) -> None:
        run.lock(exclusive=["db/target"])

    serve(act)
    with client.lock("db/target"):
        local_jobs.submit("handover", Submission({}, id="a"))
        is_at(local_jobs, "a", State.WAITING)
        local_jobs.delete("handover", "a")
        eventually(lambda: not local_jobs.list().jobs)
        with pytest.raises(UnknownJob):
            local_jobs.get("handover", "a")
        assert not list(client.waiters())


@pytest.mark.slow
def test_job_step_is_stopped_and_run_again_after_losing_its_lock(
    local_jobs: Jobs, serve: Serve, client: LockdClient
) -> None:
    stopped: list[str] = []

    def act(run: Run) -> None:
        run.lock(exclusive=["db/target"])
        run.remember(tries=run.recall("tries", 0) + 1)
        if run.recall("tries") > 1:
            return
        try:
            while True:
                run.pause(0.1)
        except Stopped as error:
            stopped.append(str(error))
            raise

    serve(act)
    local_jobs.submit("handover", Submission({}, id="a"))
    eventually(lambda: local_jobs.get("handover", "a").memory)
    client.break_hold(client.holders("db/target")[0].token, reason="a test", stop_within=0)
    assert ended(local_jobs, "a").state is State.SUCCEEDED
    assert len(stopped) == 1


@pytest.mark.slow
def test_a_clean_stop_releases_the_locks_and_the_job_resumes(
    local_jobs: Jobs, serve: Serve, client: LockdClient
) -> None:
    begun: list[str] = []

    def first(run: Run) -> None:
        begun.append("first")

    def second(run: Run) -> None:
        begun.append("second")
        run.lock(exclusive=["db/target"])
        if begun.count("second") == 1:
            run.pause(600)

    workers = serve(first, second)
    local_jobs.submit("handover", Submission({}, id="a"))
    eventually(lambda: client.is_locked("db/target"))
    assert workers.stop()
    assert not workers._thread.is_alive()
    assert local_jobs.get("handover", "a").state is State.QUEUED
    assert not list(client.list())
    serve(first, second)
    assert ended(local_jobs, "a").state is State.SUCCEEDED
    assert begun == ["first", "second", "second"]


@pytest.mark.slow
def test_a_deadlock_fails_one_of_the_jobs(local_jobs: Jobs, serve: Serve, client: LockdClient) -> None:
    both = threading.Barrier(2)

    def act(run: Run) -> None:
        run.lock(shared=[run.spec["from"]])
        both.wait(60)
        run.lock(exclusive=[run.spec["to"]])

    serve(act)
    local_jobs.submit("handover", Submission({"from": "db/a", "to": "db/b"}, id="a"))
    local_jobs.submit("handover", Submission({"from": "db/b", "to": "db/a"}, id="b"))
    jobs = [ended(local_jobs, id) for id in ("a", "b")]
    assert sorted(job.state for job in jobs) == [State.FAILED, State.SUCCEEDED]
    (message,) = (job.message for job in jobs if job.state is State.FAILED)
    assert "would cause a deadlock: handover:" in message


@pytest.mark.slow
@pytest.mark.usefixtures("impatient_clients")
def test_job_stays_queued_while_lockd_is_down_and_its_status_says_how_to_start_lockd(
    local_jobs: Jobs, serve: Serve, cluster: Cluster
) -> None:
    def act(run: Run) -> None:
        run.report("done")

    cluster.kill(1)
    try:
        workers = serve(act)
        local_jobs.submit("handover", Submission({}, id="a"))
        job = eventually(lambda: job if (job := local_jobs.get("handover", "a")).message else None)
        assert job is not None
        assert job.state is State.QUEUED
        assert "start it with `lockd serve`" in job.message
        assert "start it with `lockd serve`" in workers.problem
    finally:
        cluster.start(1)
    assert ended(local_jobs, "a").message == "done"
    eventually(lambda: not workers.problem)
