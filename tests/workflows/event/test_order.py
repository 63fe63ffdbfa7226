"""Tests that the jobs of one process and genome run in the order of their events, and wait as mere rows."""

import threading
from dataclasses import replace

import pytest

from lockd.workflows.databases import Address
from lockd.workflows.event import State, workflow
from lockd.workflows.jobs import State as EngineState
from lockd.workflows.jobs import WrongState
from lockd.workflows.jobs.claims import Claim
from tests.support.eventually import eventually
from tests.workflows.event.hives import Hive
from tests.workflows.event.progress import define, has_ended, is_now, says, submit

pytestmark = pytest.mark.slow


@pytest.fixture
def journal(events, tmp_path):
    """Defines the process `dump`, which waits for the file `go`, notes its job's id, and fails if `fail` exists."""
    wait = "until [ -e go ]; do sleep 0.02; done"
    define(events, "dump", f"cd {tmp_path}; {wait}; echo $EVENT_JOB >> journal; [ ! -e fail ]")
    (tmp_path / "journal").touch()
    return lambda: (tmp_path / "journal").read_text().split()


def leave_as(jobs, job, state, **values):
    """Stores what a worker of an earlier release, which claimed every job at once, has left behind."""
    claim = Claim(jobs.database, jobs.get("event", job.task).number, 1)
    claim.take(0)
    claim.write({"state": state, **values})


def test_events_run_in_order_after_a_restart_with_more_workers(events, serve, journal, tmp_path):
    first = serve(events)
    submitted = [submit(events, "dump", id=str(number)) for number in range(1, 5)]
    is_now(events, submitted[0], State.RUNNING)
    first.stop()
    (tmp_path / "go").touch()
    serve(events)
    serve(events)
    is_now(events, submitted[-1], State.COMPLETE)
    assert journal() == ["1", "2", "3", "4"]


def test_queued_job_has_no_thread_or_lock_and_says_what_it_waits_for(events, serve, jobs, journal, lockd_client):
    events.settings = replace(events.settings, commands_at_once=1)
    running, behind = submit(events, "dump", id="1"), submit(events, "dump", id="2")
    other = submit(events, "dump", "mus_musculus")
    serve(events)
    is_now(events, running, State.RUNNING)
    assert {holder.owner for holder in lockd_client.list()} == {f"event:{running.task}"}
    assert [each.name for each in threading.enumerate() if each.name.startswith("event-")] == [f"event-{running.task}"]
    behind, other = (events.get(job.process, job.id) for job in (behind, other))
    assert (behind.state, behind.waits_for) == (State.SUBMITTED, ("dump 1",))
    assert behind.message == "Waiting for dump 1 to end, which is ahead of it in the queue"
    assert (other.state, other.message) == (State.SUBMITTED, "Waiting for a free worker")


def test_added_worker_takes_a_queued_command(events, serve, journal):
    events.settings = replace(events.settings, commands_at_once=1)
    first, second = (submit(events, "dump", genome) for genome in "ab")
    serve(events)
    is_now(events, first, State.RUNNING)
    serve(events)
    is_now(events, second, State.RUNNING)


def test_job_whose_lock_someone_holds_leaves_its_slot_to_another(events, serve, journal, lockd_client, tmp_path):
    events.settings = replace(events.settings, commands_at_once=1)
    with lockd_client.lock("event:dump:a"):
        blocked, other = (submit(events, "dump", genome, id=genome) for genome in "ab")
        workers = serve(events)
        is_now(events, blocked, State.WAITING)
        is_now(events, other, State.RUNNING)
    eventually(lambda: workers.slots.returning)
    (tmp_path / "go").touch()
    is_now(events, blocked, State.COMPLETE)
    assert journal() == ["b", "a"]


def test_full_pipeline_delays_neither_commands_nor_another_pipeline(
    events, hive, serve, journal, tmp_path, monkeypatch
):
    monkeypatch.setattr(workflow, "AT_ONCE", 4)
    (tmp_path / "other.sqlite").touch()
    other = Hive(Address.of(f"sqlite:///{tmp_path}/other.sqlite"))
    define(events, "dump_peptide", hive=other.address)
    for genome in "abcde":
        submit(events, "assembled", genome)
    serve(events)
    eventually(lambda: list(hive.jobs().values()) == ["READY"] * 4 + ["SEMAPHORED"])
    submit(events, "dump_peptide")
    is_now(events, submit(events, "dump"), State.RUNNING)
    eventually(lambda: other.jobs() == {1: "READY"})


def test_newer_job_stays_queued_while_ehive_runs_the_job_of_a_dead_service(events, hive, serve, jobs, lockd_client):
    first_service = serve(events)
    first = submit(events, "assembled")
    eventually(lambda: hive.jobs() == {1: "READY"})
    first_service.stop()
    submit(events, "assembled")
    with lockd_client.lock(f"job:event:{first.task}"):  # keeps workers from resuming the job
        submit(events, "assembled", "mus_musculus")
        serve(events)
        eventually(lambda: hive.jobs()[3] == "READY")
        assert hive.jobs()[2] == "SEMAPHORED"
    hive.set(1, "DONE")
    eventually(lambda: hive.jobs()[2] == "READY")


def test_retry_of_an_older_job_is_refused_until_the_operator_accepts_the_order(events, serve, jobs, journal, tmp_path):
    for name in ("go", "fail"):
        (tmp_path / name).touch()
    serve(events)
    older = submit(events, "dump", id="1")
    has_ended(jobs, older)
    assert events.get("dump", "1").overtaken_by == ""
    (tmp_path / "fail").unlink()
    is_now(events, submit(events, "dump", id="2"), State.COMPLETE)
    assert events.get("dump", "1").overtaken_by == "2"
    with pytest.raises(WrongState, match="dump 1 is older than job 2, which has already run for homo_sapiens"):
        events.retry("dump", "1")
    events.retry("dump", "1", out_of_order=True)
    is_now(events, older, State.COMPLETE)
    assert journal() == ["1", "2", "1"]


def test_retry_of_an_older_job_is_still_refused_after_the_newer_one_was_deleted(events, serve):
    older, newer = (submit(events, "listed", id=id) for id in "12")
    events.cancel(older.process, older.id)
    serve(events)
    is_now(events, newer, State.COMPLETE)
    events.delete(newer.process, newer.id)
    with pytest.raises(WrongState, match="list 1 is older than job 2"):
        events.retry(older.process, older.id)


def test_job_waits_for_one_that_has_failed_while_ehive_was_running_it(events, hive, serve, jobs):
    failed, following = (submit(events, "assembled") for _ in range(2))
    leave_as(jobs, failed, EngineState.FAILED, memory={"under_way": True}, ended_ms=1)
    hive.set(1, "RUN")
    serve(events)
    says(events, following, "Waiting for the remaining eHive jobs of dump_dna 1. Running in eHive: job 1 of dump_dna")
    child = hive.job("part", "READY", led_by=1)
    hive.set(1, "DONE")
    says(events, following, f"Ready in eHive: job {child} of part")
    assert hive.jobs() == {1: "DONE", 2: "SEMAPHORED", child: "READY"}
    hive.set(child, "DONE")
    eventually(lambda: hive.jobs()[2] == "READY")


def test_job_that_waits_for_the_ehive_jobs_of_a_failed_one_gives_way_to_its_retry(events, hive, serve, jobs):
    failed, following = (submit(events, "assembled") for _ in range(2))
    leave_as(jobs, failed, EngineState.FAILED, memory={"under_way": True}, ended_ms=1)
    _, (broken, _) = hive.fan_out(1, ["FAILED", "READY"])
    hive.set(1, "DONE")
    serve(events)
    says(events, following, "Waiting for the remaining eHive jobs")
    events.retry(failed.process, failed.id)
    eventually(lambda: hive.jobs()[broken] == "READY")
    assert hive.jobs()[2] == "SEMAPHORED"


def test_older_retry_waits_for_the_ehive_jobs_of_a_newer_job_that_is_retried_too(events, hive, serve, jobs):
    older, newer = (submit(events, "assembled") for _ in range(2))
    events.cancel(older.process, older.id)
    leave_as(jobs, newer, EngineState.FAILED, memory={"under_way": True}, ended_ms=1)
    hive.set(2, "RUN")
    for job in (newer, older):
        events.retry(job.process, job.id)
    serve(events)
    says(events, older, "Waiting for the remaining eHive jobs of dump_dna 2")
    assert hive.jobs() == {2: "RUN"}


def test_job_whose_retry_was_cancelled_still_counts_as_having_run(events, serve, jobs):
    older, newer = (submit(events, "listed", id=id) for id in "12")
    events.cancel(older.process, older.id)
    leave_as(jobs, newer, EngineState.FAILED, memory={"under_way": False}, ended_ms=1)
    events.retry(newer.process, newer.id)
    events.cancel(newer.process, newer.id)
    serve(events)
    has_ended(jobs, newer)
    with pytest.raises(WrongState, match="list 1 is older than job 2"):
        events.retry(older.process, older.id)


def test_retried_job_runs_before_a_newer_one_that_is_waiting_for_its_lock(
    events, serve, journal, lockd_client, tmp_path
):
    (tmp_path / "go").touch()
    older, newer = (submit(events, "dump", id=id) for id in "12")
    events.cancel("dump", "1")
    with lockd_client.lock("event:dump:homo_sapiens"):
        serve(events)
        is_now(events, newer, State.WAITING)
        events.retry("dump", "1")
        is_now(events, older, State.WAITING)
    is_now(events, newer, State.COMPLETE)
    assert journal() == ["1", "2"]


def test_job_that_an_earlier_release_has_passed_over_fails_instead_of_running_last(events, serve, jobs, journal):
    older, newer = (submit(events, "dump", id=id) for id in "12")
    leave_as(jobs, older, EngineState.WAITING)
    leave_as(jobs, newer, EngineState.SUCCEEDED, done=["process", "events"], ended_ms=1)
    serve(events)
    assert "because the newer job 2 has already run" in is_now(events, older, State.FAILED).message
    assert journal() == []


def test_command_that_an_earlier_release_started_too_soon_runs_again_in_its_turn(
    events, serve, jobs, journal, tmp_path
):
    (tmp_path / "go").touch()
    first, second, third = (submit(events, "dump", id=id) for id in "123")
    leave_as(jobs, first, EngineState.WAITING)
    leave_as(jobs, second, EngineState.WAITING)
    leave_as(jobs, third, EngineState.RUNNING, memory={"under_way": True})
    serve(events)
    is_now(events, third, State.COMPLETE)
    assert journal() == ["1", "2", "3"]


def test_job_that_ehive_is_running_ends_before_an_older_one_is_retried(events, hive, serve, jobs):
    older, newer = (submit(events, "assembled") for _ in range(2))
    events.cancel(older.process, older.id)
    first_service = serve(events)
    eventually(lambda: hive.jobs() == {2: "READY"})
    first_service.stop()
    assert events.retry(older.process, older.id, out_of_order=True).waits_for == ("dump_dna 2",)
    serve(events)
    hive.set(2, "DONE")
    eventually(lambda: hive.jobs() == {1: "READY", 2: "DONE"})
    assert jobs.get("event", newer.task).state is EngineState.SUCCEEDED
    hive.set(1, "DONE")
    is_now(events, older, State.COMPLETE)
