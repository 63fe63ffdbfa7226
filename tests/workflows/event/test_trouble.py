"""Tests what an operator can see and do when a job hangs, fails or was cancelled."""

from collections import Counter

import pytest

from lockd.workflows import subprocesses
from lockd.workflows.event import State, ehive
from lockd.workflows.event.values import stored_states
from lockd.workflows.jobs import WrongState, erasure
from lockd.workflows.jobs.claims import Claim
from lockd.workflows.steps import TryAgain
from tests.support.eventually import eventually
from tests.workflows.event.progress import define, is_now, submit

pytestmark = pytest.mark.slow


def test_command_fails_at_its_time_limit_even_if_it_then_exits_with_0(events, serve):
    define(events, "hang", "trap 'exit 0' TERM; sleep 1000 & wait", time_limit=0.2)
    serve(events)
    assert "hang was stopped at its time limit" in is_now(events, submit(events, "hang"), State.FAILED).message


def test_running_and_cancelled_command_shows_its_latest_output(events, serve, monkeypatch):
    monkeypatch.setattr(subprocesses, "OUTPUT_INTERVAL_S", 0)
    define(events, "talk", "trap 'echo stopped >&2; exit' TERM; echo from ftp://ada:S3cret@x/; sleep 1000 & wait")
    serve(events)
    job = submit(events, "talk")
    shown = eventually(lambda: events.get(job.process, job.id).output)
    assert shown == {"stdout": "from ftp://ada:***@x/\n", "stderr": ""}
    events.cancel(job.process, job.id)
    assert is_now(events, job, State.CANCELLED).output == shown | {"stderr": "stopped\n"}


def test_cancelled_ehive_job_is_created_again_under_its_id_with_its_passwords(either_hive, events, serve):
    define(events, "dump_dna", hive=either_hive.address)
    job = submit(events, "assembled", uri="ftp://ada:S3cret@x/")
    events.cancel(job.process, job.id)
    assert either_hive.jobs() == {}
    events.retry(job.process, job.id)
    serve(events)
    eventually(lambda: either_hive.jobs() == {1: "READY"})
    assert "S3cret" in either_hive.execute("SELECT input_id FROM job")[0].input_id
    either_hive.set(1, "DONE")
    is_now(events, job, State.COMPLETE)


def test_job_whose_passwords_an_earlier_release_has_erased_cannot_be_retried(events, jobs, monkeypatch):
    job = submit(events, "listed", uri="ftp://ada:S3cret@x/")
    with monkeypatch.context() as patched:
        patched.setattr(erasure, "_IS_FINAL", True)
        events.cancel(job.process, job.id)
    with pytest.raises(WrongState, match="its passwords were erased. Submit it again"):
        events.retry(job.process, job.id)


def test_job_of_a_command_that_has_become_an_analysis_says_why_it_cannot_run(events, hive, serve):
    cancelled, queued = (submit(events, "listed", genome) for genome in "ab")
    events.cancel(cancelled.process, cancelled.id)
    define(events, "list", command=(), hive=hive.address, analysis="dump_dna")
    reason = "list was a command, but is now an analysis in eHive"
    with pytest.raises(WrongState, match=reason):
        events.retry(cancelled.process, cancelled.id)
    serve(events)
    assert reason in is_now(events, queued, State.FAILED).message


def test_job_of_an_analysis_that_has_become_a_command_says_why_it_cannot_run(events, serve):
    job = submit(events, "assembled")
    define(events, "dump_dna", "true")
    serve(events)
    assert "dump_dna was an analysis in eHive, but is now a command" in is_now(events, job, State.FAILED).message


@pytest.mark.parametrize(
    ("time_limit", "outage_max", "reason"), [(None, 0.05, "tried for"), (0.01, 1000, "time limit")]
)
def test_job_fails_if_its_pipeline_cannot_be_read_for_too_long(
    events, serve, monkeypatch, time_limit, outage_max, reason
):
    def unreachable(*_):
        raise TryAgain("the pipeline does not answer")

    monkeypatch.setattr(ehive, "read_states", unreachable)
    define(events, "dump_dna", time_limit=time_limit)
    serve(events, outage_max=outage_max)
    assert reason in is_now(events, submit(events, "assembled"), State.FAILED).message


def test_cancellation_needs_no_free_slot(events, hive, serve, jobs):
    _, claimed = (submit(events, "assembled", genome) for genome in "ab")
    Claim(jobs.database, jobs.get("event", claimed.task).number, 1).take(0)
    serve(events, at_once=1)
    eventually(lambda: hive.jobs()[1] == "READY")
    events.cancel(claimed.process, claimed.id)
    is_now(events, claimed, State.CANCELLED)


def test_each_job_is_listed_and_counted_under_the_state_that_it_shows(events, hive, serve, lockd_client):
    wanted = {
        "ready": State.SUBMITTED,
        "running": State.RUNNING,
        "failing": State.FAILED,
        "done": State.COMPLETE,
        "locked": State.WAITING,
        "cancelled": State.CANCELLED,
    }
    submitted = {genome: submit(events, "assembled", genome) for genome in wanted}
    ids = {genome: int(job.id) for genome, job in submitted.items()}
    submit(events, "assembled", "running")
    events.cancel("dump_dna", submitted["cancelled"].id)
    hive.fan_out(ids["failing"], ["FAILED", "RUN"])
    for genome, status in (("running", "RUN"), ("failing", "DONE"), ("done", "DONE")):
        hive.set(ids[genome], status)
    with lockd_client.lock("event:dump_dna:locked"):
        serve(events)
        for genome, state in wanted.items():
            is_now(events, submitted[genome], state)
        expected = Counter([*wanted.values(), State.SUBMITTED])
        assert events.counts() == expected
        for state in State:
            page = events.jobs.list(states=stored_states({state}))
            assert [events.view(job).state for job in page.jobs].count(state) == expected[state]


@pytest.mark.linux
@pytest.mark.parametrize(
    ("kill", "starts_max", "runs", "reason"),
    [
        ("sh -c 'kill 0'", 30, 1, "ended with signal 15"),
        ("kill $PPID", 30, 3, "it received SIGTERM (tried 3 times)"),
        ("kill $PPID", 2, 2, "was cut off 2 times"),
    ],
)
def test_command_that_always_stops_itself_fails_and_can_be_retried(
    events, serve, tmp_path, monkeypatch, kill, starts_max, runs, reason
):
    monkeypatch.setattr("lockd.workflows.event.workflow.STARTS_MAX", starts_max)
    define(events, "send", f"test -e {tmp_path}/fixed && exit; echo >> {tmp_path}/runs; {kill}; sleep 1000")
    serve(events)
    job = submit(events, "send")
    assert reason in is_now(events, job, State.FAILED).message
    assert (tmp_path / "runs").read_text() == "\n" * runs
    (tmp_path / "fixed").touch()
    events.retry(job.process, job.id)
    is_now(events, job, State.COMPLETE)
