"""Tests that lockd leaves the unfinished eHive jobs of an event alone, waits for them, and says which they are."""

import pytest

from lockd.workflows.event import AlreadyRunning, State, ehive, tracking
from lockd.workflows.jobs import WrongState
from tests.support.eventually import eventually
from tests.workflows.event.progress import alerts, define, has_ended, is_now, messages, says, submit
from tests.workflows.event.worker import working
from tests.workflows.jobs.engines import HIVE_IN_SQLITE

pytestmark = pytest.mark.slow

LOCK = "event:dump_dna:homo_sapiens"


def test_job_fails_at_its_time_limit_while_ehive_goes_on_and_the_next_event_waits(
    events, either_hive, serve, jobs, lockd_client
):
    hive = either_hive
    define(events, "dump_dna", hive=hive.address, time_limit=0.01)
    job, following = (submit(events, "assembled") for _ in range(2))
    funnel, (running, ready) = hive.fan_out(1, ["READY", "READY"])
    hive.claim(running, worker=17)
    hive.set(1, "DONE")
    before = hive.jobs()
    serve(events)
    (alert,) = eventually(lambda: alerts(jobs, job))
    assert alert.startswith("dump_dna has exceeded its time limit of 0.0s. eHive goes on")
    assert f"job {running} of part on worker 17. `beekeeper.pl -url {hive.address} -killworker 17`" in alert
    assert f"Ready in eHive: job {ready} of part." in alert
    assert events.get(job.process, job.id).state is State.FAILED
    says(events, following, alert)
    for refused in (events.cancel, events.delete, events.retry):
        with pytest.raises(WrongState, match="-killworker 17"):
            refused(job.process, job.id)
    assert hive.jobs() == before

    for id in (running, ready):
        hive.set(id, "DONE")
    says(events, following, f"Waiting for a semaphore in eHive: job {funnel}.")
    assert lockd_client.holders(LOCK)[0].owner == f"event:{job.task}"
    assert alerts(jobs, job) == [alert]
    hive.set(funnel, "DONE")
    eventually(lambda: hive.jobs()[2] == "READY")


def test_retry_after_a_time_limit_records_the_success_and_submits_the_follow_up_events(events, hive, serve, jobs):
    define(events, "dump_dna", time_limit=0.01, events=("listed",))
    serve(events)
    job = submit(events, "assembled")
    is_now(events, job, State.FAILED)
    hive.execute("INSERT INTO result VALUES (1, :output)", output='{"files": 2}')
    hive.set(1, "DONE")
    says(events, job, "eHive has since finished, so a retry records the success")
    events.retry(job.process, job.id)
    assert is_now(events, job, State.COMPLETE).output == {"files": 2}
    assert hive.jobs() == {1: "DONE"}
    assert "Submitted the follow-up event listed" in messages(jobs, job)


def test_event_that_has_exceeded_its_time_limit_can_be_submitted_again_with_its_event_id(events, serve):
    define(events, "dump_dna", time_limit=0.01)
    serve(events)
    is_now(events, submit(events, "assembled", event_id=7), State.FAILED)
    assert submit(events, "assembled", event_id=7).id == "2"


def test_failed_job_whose_ready_jobs_find_no_worker_alerts_and_keeps_its_turn(events, hive, serve, jobs, monkeypatch):
    monkeypatch.setattr(tracking, "ALERT_AFTER_S", 0)
    job, _ = (submit(events, "assembled") for _ in range(2))
    hive.fan_out(1, ["FAILED", *["READY"] * 5])
    hive.set(1, "DONE")
    before = hive.jobs()
    serve(events)
    (alert,) = eventually(lambda: alerts(jobs, job))
    assert "Ready in eHive: job 5 of part, job 6 of part, job 7 of part and 2 more" in alert
    with pytest.raises(AlreadyRunning, match="-run -analyses_pattern part"):
        events.delete(job.process, job.id)
    assert hive.jobs() == before


def test_failed_job_can_be_retried_while_its_failure_blocks_its_ready_jobs(events, hive, serve, jobs):
    hive.wait_for("merge", "part")
    job, following = (submit(events, "assembled") for _ in range(2))
    failed = hive.job("part", "FAILED", led_by=1)
    blocked = hive.job("merge", "READY", led_by=1)
    hive.set(1, "DONE")
    hive.sync()
    serve(events)
    (alert,) = eventually(lambda: alerts(jobs, job))
    assert "A wait_for rule blocks merge until all jobs of part are done. Some have failed" in alert
    assert events.retry(job.process, job.id).state is State.SUBMITTED
    with working(hive.address) as started:
        is_now(events, job, State.COMPLETE)
        is_now(events, following, State.COMPLETE)
    assert started == [failed, blocked, 2]


def test_failed_job_does_not_end_between_the_end_of_a_fan_and_the_release_of_its_funnel(
    events, hive, serve, monkeypatch
):
    job = submit(events, "assembled")
    hive.job("part", "FAILED", led_by=1)
    funnel, _ = hive.fan_out(1, ["DONE"])
    hive.set(1, "DONE")
    read_states = ehive.read_states

    def read_and_release(*arguments):
        states = read_states(*arguments)
        hive.set(funnel, "READY")
        return states

    monkeypatch.setattr(ehive, "read_states", read_and_release)
    serve(events)
    says(events, job, f"Ready in eHive: job {funnel} of merge")


@pytest.mark.parametrize("first_job", ["DONE", "READY"])
def test_job_with_ready_descendants_cannot_be_cancelled_and_names_them(events, hive, first_job):
    job = submit(events, "assembled")
    hive.set(1, first_job)  # It is ready again if its worker has died after creating a job.
    hive.job("part", "READY", led_by=1)
    with pytest.raises(AlreadyRunning, match="Ready in eHive: .*job 2 of part. `beekeeper.pl"):
        events.cancel(job.process, job.id)
    assert hive.jobs() == {1: first_job, 2: "READY"}


def test_cancelled_retry_keeps_the_finished_work_for_the_next_retry(events, hive, serve, jobs, lockd_client):
    job = submit(events, "assembled")
    _, (_, failed) = hive.fan_out(1, ["DONE", "FAILED"])
    hive.set(1, "DONE")
    before = hive.jobs()
    serve(events)
    has_ended(jobs, job)
    with lockd_client.lock(LOCK):
        events.retry(job.process, job.id)
        events.cancel(job.process, job.id)
        has_ended(jobs, job)
    assert hive.jobs() == before
    events.retry(job.process, job.id)
    eventually(lambda: hive.jobs() == before | {failed: "READY"})


def test_job_that_is_cancelled_just_after_ehive_has_finished_does_not_run_again_in_a_retry(events, hive, serve):
    job = submit(events, "assembled")
    hive.set(1, "DONE")
    events.cancel(job.process, job.id)
    events.retry(job.process, job.id)
    serve(events)
    is_now(events, job, State.COMPLETE)


def test_job_fails_if_an_operator_has_discarded_one_of_its_ehive_jobs(events, hive, serve):
    job = submit(events, "assembled")
    hive.set(1, "DONE")
    hive.job("part", "READY", led_by=1)
    hive.execute("UPDATE job SET status = 'DONE'")
    serve(events)
    assert "marked 1 of its eHive jobs as done by hand" in is_now(events, job, State.FAILED).message


@pytest.mark.parametrize(
    ("rules", "can_queue"),
    [
        ({"merge": "part"}, True),
        ({"dump_peptide": "dump_dna"}, True),
        ({"merge": "dump_dna"}, False),
        ({"merge": "?logic_name=dump_dna"}, False),
        ({"merge": "dump_peptide", "dump_peptide": "dump_dna"}, False),
    ],
)
def test_queued_event_has_an_ehive_job_unless_that_would_deadlock_the_pipeline(events, hive, rules, can_queue):
    for analysis, awaited in rules.items():
        hive.wait_for(analysis, awaited)
    assert [submit(events, "assembled").id for _ in range(2)] == ["1", "2"]
    assert hive.jobs() == ({1: "SEMAPHORED", 2: "SEMAPHORED"} if can_queue else {})


@pytest.mark.parametrize("events_before_the_rule", [0, 3])
@HIVE_IN_SQLITE
def test_queued_events_run_in_order_in_a_pipeline_that_waits_for_its_first_analysis(
    events, either_hive, serve, events_before_the_rule
):
    define(events, "dump_dna", hive=either_hive.address)
    submitted = [submit(events, "assembled", parts=1) for _ in range(events_before_the_rule)]
    either_hive.wait_for("merge", "dump_dna")
    submitted += [submit(events, "assembled", parts=1) for _ in range(3 - events_before_the_rule)]
    serve(events)
    with working(either_hive.address) as started:
        for job in submitted:
            is_now(events, job, State.COMPLETE)
    assert started[::3] == [1, 2, 3]


def test_job_that_is_cancelled_just_before_its_ehive_job_is_created_leaves_nothing_behind(
    events, hive, serve, monkeypatch
):
    hive.wait_for("merge", "dump_dna")
    job = submit(events, "assembled")
    restore = ehive.restore

    def cancel_and_restore(*arguments):
        events.cancel(job.process, job.id)
        return restore(*arguments)

    monkeypatch.setattr(ehive, "restore", cancel_and_restore)
    serve(events)
    is_now(events, job, State.CANCELLED)
    assert hive.jobs() == {}


@pytest.mark.parametrize(
    ("table", "column", "value"),
    [
        ("analysis_stats", "is_excluded", 1),
        ("analysis_base", "analysis_capacity", 0),
        ("analysis_base", "hive_capacity", 0),
    ],
)
def test_job_of_a_stopped_analysis_shows_the_command_that_resumes_it(events, hive, serve, table, column, value):
    hive.execute(f"ALTER TABLE {table} ADD {column} INTEGER DEFAULT {value}")
    job = submit(events, "assembled")
    hive.fan_out(1, ["READY"])
    hive.set(1, "DONE")
    serve(events)
    advice = f"{column}={1 - value}'"
    says(events, job, f"-SET 'analysis[part].{advice}")
    with pytest.raises(AlreadyRunning, match=advice):
        events.delete(job.process, job.id)
