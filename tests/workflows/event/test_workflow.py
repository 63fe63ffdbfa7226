"""Tests that an event's jobs run one at a time for each process and genome, and are tracked until they end."""

import itertools
import json
from collections.abc import Iterator
from dataclasses import replace
from unittest.mock import ANY

import psutil
import pytest

from lockd.workflows.databases import stalls
from lockd.workflows.databases.mysql.connection import open_session
from lockd.workflows.event import Events, State, submit
from lockd.workflows.event.values import AlreadyRunning
from lockd.workflows.jobs import WrongState
from tests.support.eventually import eventually
from tests.workflows.databases.making import make_empty
from tests.workflows.event import worker
from tests.workflows.event.hives import Hive, write_lookups
from tests.workflows.event.progress import define, has_ended, is_now, messages

pytestmark = pytest.mark.slow

EVENT = {"type": "assembled", "genome": "homo_sapiens"}
DNA = "event:dump_dna:homo_sapiens"


@pytest.fixture
def done(hive: Hive) -> Iterator[list[int]]:
    """Runs a fake eHive worker, and yields the ids of the jobs that it has started, in order."""
    with worker.working(hive.address) as began:
        yield began


def test_ehive_job_is_tracked_until_it_completes(events, hive, serve, jobs, lockd_client):
    serve(events)
    (job,) = events.submit(EVENT)
    eventually(lambda: hive.jobs() == {1: "READY"})
    assert lockd_client.holders(DNA)[0].owner == f"event:{job.task}"
    hive.set(1, "RUN")
    is_now(events, job, State.RUNNING)
    funnel, parts = hive.fan_out(1, ["READY", "DONE"])
    hive.set(1, "DONE")
    eventually(lambda: events.get("dump_dna", "1").progress_total == 4)
    hive.execute("INSERT INTO result VALUES (1, :output)", output='{"files": 2, "at": "ftp://ada:S3cret@x/"}')
    for id in (*parts, funnel):
        hive.set(id, "DONE")
    done = is_now(events, job, State.COMPLETE)
    assert (done.progress_complete, done.output) == (4, {"files": 2, "at": "ftp://ada:***@x/"})
    assert done.completed
    eventually(lambda: not list(lockd_client.list()))


def test_retry_fails_if_a_new_pipeline_has_given_the_jobs_id_to_another_job(events, hive, serve, jobs):
    serve(events)
    (job,) = events.submit(EVENT)
    eventually(lambda: hive.jobs() == {1: "READY"})
    hive.set(1, "FAILED")
    eventually(lambda: jobs.get("event", job.task).state.is_final)
    hive.create_anew()
    hive.job("dump_dna", "DONE")
    events.retry(job.process, job.id)
    eventually(lambda: jobs.get("event", job.task).state.is_final)
    assert "no longer belongs to this event" in is_now(events, job, State.FAILED).message


def test_event_job_fails_with_the_error_of_a_nested_ehive_child_job(events, hive, serve, lockd_client):
    serve(events)
    (job,) = events.submit(EVENT)
    eventually(lambda: hive.jobs() == {1: "READY"})
    _, (part, _) = hive.fan_out(1, ["DONE", "RUN"])
    _, (lost, other) = hive.fan_out(part, ["RUN", "RUN"])
    hive.execute(
        "INSERT INTO log_message (job_id, msg, message_class) VALUES (:id, 'disk full', 'PIPELINE_ERROR')", id=lost
    )
    hive.set(lost, "FAILED")
    hive.set(1, "DONE")
    assert is_now(events, job, State.FAILED).message.startswith(
        f"job {lost} of part failed: disk full. eHive goes on, and the genome's next event waits. Running in eHive: "
    )
    assert lockd_client.is_locked(DNA)  # the remaining jobs may write to the same files as the next run
    for id in (3, 4, other):
        hive.set(id, "DONE")
    eventually(lambda: not lockd_client.is_locked(DNA))
    said = f"Event failed: job {lost} of part failed: disk full"
    eventually(lambda: events.get("dump_dna", "1").message == said)


def test_job_of_a_duplicate_event_is_queued_behind_the_earlier_job_until_that_one_ends(
    events, hive, serve, lockd_client
):
    serve(events)
    (first,) = events.submit(EVENT)
    eventually(lambda: hive.jobs() == {1: "READY"})
    (second,) = events.submit(EVENT)
    (mouse,) = events.submit(EVENT | {"genome": "mus_musculus"})
    assert is_now(events, second, State.SUBMITTED).waits_for == (f"{first.process} {first.id}",)
    eventually(lambda: hive.jobs() == {1: "READY", 2: "SEMAPHORED", 3: "READY"})
    hive.set(1, "DONE")
    eventually(lambda: hive.jobs()[2] == "READY")
    for id in (2, 3):
        hive.set(id, "DONE")
    for job in (first, second, mouse):
        is_now(events, job, State.COMPLETE)


def test_event_job_reports_the_output_or_error_of_its_ehive_pipeline(either_hive, jobs, lockd_client, serve, tmp_path):
    events = Events(write_lookups(tmp_path, either_hive), jobs, lockd_client)
    serve(events)
    with worker.working(either_hive.address):
        (good,) = events.submit(EVENT | {"parts": 3, "comment": "é" * 300})
        (bad,) = events.submit(EVENT | {"parts": 3, "fails": 3, "genome": "mus_musculus"})
        assert is_now(events, good, State.COMPLETE).output == {"done_by": ANY}
        assert "cannot open part 3: No space left on device" in is_now(events, bad, State.FAILED).message


def test_ehive_pipeline_runs_for_one_genome_never_overlap(events, hive, serve, done):
    for _ in "12":
        serve(events)
    roots = [events.submit(EVENT | {"parts": 2})[0] for _ in range(4)]
    roots += events.submit(EVENT | {"parts": 3, "fails": 2})
    for job in roots[:-1]:
        assert is_now(events, job, State.COMPLETE).progress_total == 4
    assert "No space left on device" in is_now(events, roots[-1], State.FAILED).message
    led_by = {row.job_id: row.prev_job_id for row in hive.execute("SELECT job_id, prev_job_id FROM job")}

    def root(id: int) -> int:
        return root(led_by[id]) if led_by[id] else id

    runs = [id for id, _ in itertools.groupby(map(root, done))]
    assert runs == [int(job.id) for job in roots]


def test_job_completes_after_a_pipeline_outage(events, hive, serve, jobs, tmp_path):
    serve(events)
    (job,) = events.submit(EVENT)
    eventually(lambda: hive.jobs() == {1: "READY"})
    path, kept, unreadable = tmp_path / "hive.sqlite", tmp_path / "kept", tmp_path / "unreadable"
    kept.hardlink_to(path)
    unreadable.symlink_to(tmp_path)  # Opening a directory fails with "unable to open database file".
    unreadable.replace(path)  # This is atomic, because the job would fail if it found no file at all.
    eventually(lambda: any("Retrying process" in message for message in messages(jobs, job)))
    kept.replace(path)
    hive.set(1, "DONE")
    is_now(events, job, State.COMPLETE)


def test_event_job_passes_the_event_to_its_subprocess_and_stores_the_output(events, serve):
    serve(events)
    (job,) = events.submit(EVENT | {"type": "listed"})
    done = is_now(events, job, State.COMPLETE)
    assert done.output
    assert done.output["exit_status"] == 0
    assert json.loads(done.output["stdout"]) == EVENT | {"type": "listed"}
    assert done.output["stderr"] == f"listed homo_sapiens list {job.id}\n"


def test_a_command_that_fails_is_a_failed_job(events, serve):
    serve(events)
    (job,) = events.submit(EVENT | {"type": "broken"})
    done = is_now(events, job, State.FAILED)
    assert done.message == "Event failed: fail ended with exit status 3: cannot write to ftp://ada:***@x/"
    assert done.output
    assert done.output["exit_status"] == 3


@pytest.mark.parametrize(("secrets", "seen"), [(None, "a,b,c"), ((), ",,c"), (("HIVE_PASSWORD",), "a,,c")])
def test_command_inherits_only_the_secrets_that_its_process_lists(events, serve, monkeypatch, secrets, seen):
    for name, value in (("HIVE_PASSWORD", "a"), ("LOCKD_TOKEN2", "b"), ("DUMP_FOLDER", "c")):
        monkeypatch.setenv(name, value)
    lookups = events.settings.lookups
    command = ("sh", "-c", "echo $HIVE_PASSWORD,$LOCKD_TOKEN2,$DUMP_FOLDER")
    process = replace(lookups.processes["list"], command=command, secrets=secrets)
    events.settings = replace(events.settings, lookups=replace(lookups, processes={"list": process}))
    serve(events)
    (job,) = events.submit(EVENT | {"type": "dumped"})
    assert is_now(events, job, State.COMPLETE).output == {"exit_status": 0, "stdout": f"{seen}\n", "stderr": ""}


def test_command_without_secrets_inherits_a_token_that_its_output_does_not_show(events, serve, monkeypatch):
    monkeypatch.setenv("GITHUB_TOKEN", "Z" * 40)
    monkeypatch.setenv("SORT_KEY", "name")
    define(events, "print", "echo ${#GITHUB_TOKEN} $GITHUB_TOKEN by $SORT_KEY", secrets=())
    serve(events)
    (job,) = events.submit(EVENT | {"type": "print"})
    assert is_now(events, job, State.COMPLETE).output == {"exit_status": 0, "stdout": "40 *** by name\n", "stderr": ""}


def test_stored_output_of_a_command_has_none_of_the_services_secrets(events, serve, jobs, monkeypatch, tmp_path):
    monkeypatch.setenv("API_KEY", "ZZ-key")
    (tmp_path / "token").write_text("ZZ-token\n")
    events.settings = replace(events.settings, values={"event_token_file": str(tmp_path / "token")})
    define(events, "print", f"echo $API_KEY S3cret $(cat {tmp_path}/token) >&2; exit 1", secrets=("API_KEY",))
    serve(events)
    (job,) = events.submit(EVENT | {"type": "print"})
    has_ended(jobs, job)
    stored = jobs.get("event", job.task)
    assert stored.memory["output"]["stderr"] == "*** *** ***\n"
    assert stored.message.endswith(": *** *** ***")


def test_blocked_ehive_database_is_reported_as_a_stall(
    mariadb, new_name, tmp_path, jobs, lockd_client, serve, monkeypatch
):
    monkeypatch.setattr(stalls, "STALLED_AFTER_S", 0.3)
    monkeypatch.setattr(stalls, "POLL_S", 0.1)
    hive = Hive(make_empty(mariadb.with_name(new_name())))
    events = Events(write_lookups(tmp_path, hive), jobs, lockd_client)
    (job,) = events.submit(EVENT)
    with open_session(hive.address) as other:
        other("LOCK TABLES job WRITE")
        serve(events)
        eventually(lambda: "Another connection is blocking it" in jobs.get("event", job.task).message)
    eventually(lambda: any(message.endswith(" has ended") for message in messages(jobs, job)))


def test_event_service_runs_no_more_subprocesses_at_once_than_configured(events, serve, tmp_path):
    events.settings = replace(events.settings, commands_at_once=2)
    serve(events)
    fields = {"type": "counted", "folder": str(tmp_path)}
    jobs = [events.submit(EVENT | fields | {"genome": f"g{number}"})[0] for number in range(4)]
    most = [is_now(events, job, State.COMPLETE).output for job in jobs]
    assert max(int(output["stdout"]) for output in most if output) == 2


def test_deleting_an_event_job_removes_its_ehive_job_and_releases_its_lock(events, hive, serve, jobs, lockd_client):
    serve(events)
    events.submit(EVENT)
    eventually(lambda: hive.jobs() == {1: "READY"})
    events.delete("dump_dna", "1")
    assert hive.jobs() == {}
    eventually(lambda: not list(lockd_client.list()))
    eventually(lambda: not jobs.list().jobs)


def test_deleting_an_event_job_ends_its_subprocess_and_releases_its_lock(events, serve, jobs, lockd_client, tmp_path):
    serve(events)
    (job,) = events.submit(EVENT | {"type": "endless", "file": str(tmp_path / "pid")})
    pid = eventually(lambda: (tmp_path / "pid").exists() and (tmp_path / "pid").read_text())
    events.delete("sleep", job.id)
    eventually(lambda: not psutil.pid_exists(int(pid)))
    eventually(lambda: not list(lockd_client.list()))


def test_cancelled_event_job_stops_and_remains_visible_as_cancelled(events, hive, serve, lockd_client, tmp_path):
    serve(events)
    (command,) = events.submit(EVENT | {"type": "endless", "file": str(tmp_path / "pid")})
    (pipeline,) = events.submit(EVENT)
    pid = eventually(lambda: (tmp_path / "pid").exists() and (tmp_path / "pid").read_text())
    eventually(lambda: hive.jobs() == {1: "READY"})
    hive.set(1, "RUN")
    with pytest.raises(AlreadyRunning):
        events.cancel(pipeline.process, pipeline.id)
    hive.set(1, "READY")
    for job in (command, pipeline):
        events.cancel(job.process, job.id)
        assert [step.done for step in is_now(events, job, State.CANCELLED).steps] == [False, False]
    assert hive.jobs() == {}
    assert not psutil.pid_exists(int(pid))
    eventually(lambda: not list(lockd_client.list()))


def test_retried_event_job_resets_its_failed_ehive_jobs_only_after_acquiring_its_lock(
    events, hive, serve, jobs, lockd_client
):
    serve(events)
    (job,) = events.submit(EVENT)
    eventually(lambda: hive.jobs() == {1: "READY"})
    with pytest.raises(WrongState, match="dump_dna 1 has not failed; only a failed or cancelled job"):
        events.retry("dump_dna", "1")
    funnel, (failed, running) = hive.fan_out(1, ["FAILED", "RUN"])
    hive.set(1, "DONE")
    is_now(events, job, State.FAILED)
    with pytest.raises(WrongState, match="still has jobs in eHive that may run"):
        events.retry("dump_dna", "1")
    with pytest.raises(WrongState, match="was not started by an event"):
        events.retry("dump_dna", str(failed))
    hive.set(running, "DONE")
    has_ended(jobs, job)
    with lockd_client.lock(DNA):
        assert events.retry("dump_dna", "1").state is State.SUBMITTED
        is_now(events, job, State.WAITING)
        assert hive.jobs()[failed] == "FAILED"
    eventually(lambda: hive.jobs() == {1: "DONE", funnel: "SEMAPHORED", failed: "READY", running: "DONE"})
    for id in (failed, funnel):
        hive.set(id, "DONE")
    is_now(events, job, State.COMPLETE)


def test_retrying_a_failed_event_job_runs_its_command_again(events, serve, jobs):
    serve(events)
    (job,) = events.submit(EVENT | {"type": "broken"})
    has_ended(jobs, job)
    assert events.retry(job.process, job.id, by="ann", request_id="r1").output is None
    has_ended(jobs, job)
    assert events.retry(job.process, job.id, request_id="r1").state is State.FAILED
    assert messages(jobs, job).count("fail is running") == 2
    assert "Retry requested by ann" in messages(jobs, job)


def test_nan_in_ehive_job_output_is_returned_as_a_string(events, hive, serve):
    serve(events)
    (job,) = events.submit(EVENT)
    hive.execute("INSERT INTO result VALUES (1, :output)", output='{"mean": NaN}')
    hive.set(1, "DONE")
    assert is_now(events, job, State.COMPLETE).output == {"mean": "NaN"}


def test_stored_event_containing_an_executable_expression_fails_without_starting_an_ehive_job(
    events, hive, serve, jobs
):
    (stored,) = submit.create_jobs(jobs, "old", EVENT | {"a": "#expr(1)expr#"}, events.settings.lookups.of("assembled"))
    serve(events)
    assert "eHive would evaluate" in is_now(events, events.view(stored), State.FAILED).message
    assert hive.jobs() == {}
