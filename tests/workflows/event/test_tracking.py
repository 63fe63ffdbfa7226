"""Tests when an event's job starts and ends in eHive, and what it reports, by changing the pipeline between polls."""

import json
from functools import partial

import pytest

from lockd.workflows.event import State, build_workflow, ehive, polling, service, tracking
from lockd.workflows.event.values import view_of
from lockd.workflows.steps import Failed, TryAgain
from tests.workflows.event.progress import alerts, define, messages, submit
from tests.workflows.inline import InlineWorker, idle

pytestmark = pytest.mark.slow


@pytest.fixture
def worker(jobs, lockd_client):
    return InlineWorker(jobs, lockd_client)


@pytest.fixture
def errors():
    """Returns a list of the errors that the next readings of the pipeline raise."""
    return []


@pytest.fixture
def work(events, worker, errors, monkeypatch):
    """Returns a function that runs a job like InlineWorker.work(). That returns the job if it has ended, or None."""

    def read(poller, _run, id, origin):
        if errors:
            raise errors.pop()
        return ehive.read_state(poller.address, id, origin)

    def work(job, *meanwhile):
        worker.work(build_workflow(events), job.task, *meanwhile, outage_max=10_000)
        stored = events.jobs.get("event", job.task)
        return view_of(stored) if stored.ended else None

    monkeypatch.setattr(polling.Poller, "read", read)
    return work


@pytest.fixture
def job(events):
    """Submits an event whose job in eHive has the id 1, and a time limit of an hour."""
    define(events, "dump_dna", time_limit=3600)
    return submit(events, "assembled")


def states(worker):
    return [view_of(each).state for each in worker.waiting]


def test_job_shows_each_state_of_its_pipeline_and_ends_with_its_output(job, work, worker, hive, jobs):
    hive.execute("INSERT INTO result VALUES (1, :output)", output='{"files": 7}')
    ended = work(job, partial(hive.set, 1, "RUN"), idle, partial(hive.set, 1, "DONE"))
    assert states(worker) == [State.SUBMITTED, State.RUNNING, State.RUNNING]
    assert ended.state is State.COMPLETE
    assert ended.output == {"files": 7}
    assert jobs.get("event", job.task).progress_complete == 1
    assert messages(jobs, job) == [
        "job 1 of dump_dna is submitted in eHive",
        "job 1 of dump_dna is running in eHive",
        "dump_dna has succeeded",
    ]


def test_success_warns_of_an_output_that_is_not_kept(job, work, hive, jobs, monkeypatch):
    monkeypatch.setattr(tracking, "OUTPUT_MAX", 10)
    hive.execute("INSERT INTO result VALUES (1, :output)", output=json.dumps("x" * 10))
    ended = work(job, partial(hive.set, 1, "DONE"))
    assert ended.state is State.COMPLETE
    assert ended.output is None
    assert messages(jobs, job)[-2] == "its output has 12 bytes and is stored only in eHive's table result"


def test_job_fails_if_ehive_reused_an_earlier_result_even_after_a_retry(job, work, hive, events):
    earlier = hive.job("part", "DONE")
    collision = f'Job( analysis_id=3, {{"number" => {earlier}}} ), possibly due to a collision'
    hive.execute(
        "INSERT INTO log_message (job_id, msg) VALUES (1, :text)",
        text=f"JobAdaptor failed to store the local {collision}",
    )
    ended = work(job, partial(hive.set, 1, "DONE"))
    assert ended.state is State.FAILED
    assert "-SET 'pipeline.hive_use_param_stack=1'" in ended.message
    events.retry(job.process, job.id)
    assert work(job).state is State.FAILED


def test_retry_resets_a_failed_job_only_once(job, work, hive, events, jobs):
    assert work(job, partial(hive.set, 1, "FAILED"), idle).state is State.FAILED
    assert len(alerts(jobs, job)) == 1
    events.retry(job.process, job.id)
    assert not work(job)
    assert hive.jobs() == {1: "READY"}
    assert "failed jobs reset in eHive: 1" in messages(jobs, job)
    hive.set(1, "FAILED")
    assert work(job, idle).state is State.FAILED


def test_failed_job_keeps_its_turn_while_ehive_goes_on_and_alerts_once_if_that_stalls(job, work, worker, hive, jobs):
    work(job)
    hive.set(1, "DONE")
    _, (_, running) = hive.fan_out(1, ["FAILED", "RUN"])
    assert not work(job, idle)
    assert states(worker) == [State.FAILED] * 2
    assert alerts(jobs, job) == []
    assert not work(job, partial(worker.advance, 301), idle)
    (alert,) = alerts(jobs, job)
    assert "of part failed. eHive goes on" in alert
    hive.set(running, "DONE")
    ended = work(job, idle)
    assert ended.state is State.FAILED
    assert ended.message.endswith("of part failed")


def test_time_limit_counts_across_workers_and_a_retry_records_a_late_success(job, work, worker, hive, events, jobs):
    work(job, partial(hive.set, 1, "RUN"))
    worker.advance(3590)
    assert not work(job, partial(worker.advance, 10), idle)
    assert states(worker) == [State.RUNNING, State.FAILED, State.FAILED]
    (alert,) = alerts(jobs, job)
    assert "time limit of 1h00m. eHive goes on" in alert
    hive.set(1, "DONE")
    ended = work(job)
    assert ended.state is State.FAILED
    assert "eHive has since finished" in ended.message
    events.retry(job.process, job.id)
    assert work(job).state is State.COMPLETE


@pytest.mark.parametrize("is_overdue", [False, True])
def test_outage_of_the_pipeline_ends_a_job_only_at_its_time_limit(job, work, worker, errors, is_overdue):
    work(job)
    worker.advance(3600 if is_overdue else 3500)
    errors.append(TryAgain("down"))
    assert bool(work(job, idle)) is is_overdue


@pytest.fixture
def untracked(job, work, hive, errors):
    """Returns a job that has failed because its pipeline could not be read, while eHive still runs it."""
    ended = work(job, partial(hive.set, 1, "RUN"), partial(errors.append, Failed("access denied")))
    assert ended.state is State.FAILED
    return job


def test_next_job_waits_for_the_work_that_a_failed_one_has_left_in_ehive(untracked, work, worker, hive, events):
    newer = submit(events, "assembled")
    assert not work(newer, idle, idle)
    assert "Waiting for the remaining eHive jobs of dump_dna 1" in worker.waiting[-1].message
    assert hive.jobs() == {1: "RUN", 2: "SEMAPHORED"}
    work(newer, partial(hive.set, 1, "DONE"))
    assert hive.jobs() == {1: "DONE", 2: "READY"}


def test_waiting_job_gives_way_to_the_retry_of_an_older_one(untracked, work, hive, events):
    def retry():
        hive.set(1, "FAILED")
        events.retry(untracked.process, untracked.id)

    assert not work(submit(events, "assembled"), retry)
    assert hive.jobs()[2] == "SEMAPHORED"


def test_job_that_is_under_way_ends_before_an_older_one_is_run_again(job, work, hive, events):
    work(job, partial(hive.set, 1, "FAILED"), idle)
    newer = submit(events, "assembled")
    work(newer)
    events.retry(job.process, job.id, out_of_order=True)
    assert not work(job)
    assert hive.jobs() == {1: "FAILED", 2: "READY"}
    assert work(newer, partial(hive.set, 2, "DONE")).state is State.COMPLETE
    assert work(job, partial(hive.set, 1, "DONE")).state is State.COMPLETE


def test_retry_that_a_newer_job_has_overtaken_in_the_meantime_does_not_start(job, work, hive, events, jobs):
    events.cancel(job.process, job.id)
    work(submit(events, "assembled"), partial(hive.set, 2, "DONE"))
    jobs.retry("event", job.task)
    assert "the newer job 2 has already run" in work(job).message


def test_retry_of_a_cancelled_job_creates_it_again_in_ehive(job, work, hive, events):
    events.cancel(job.process, job.id)
    assert hive.jobs() == {}
    events.retry(job.process, job.id)
    assert work(job, partial(hive.set, 1, "DONE")).state is State.COMPLETE


def test_job_that_an_operator_has_removed_from_ehive_fails(job, work, hive):
    ehive.remove(hive.address, 1)
    assert work(job, idle).state is State.FAILED
    assert hive.jobs() == {}


def test_job_counts_as_cancelled_if_its_cancellation_reaches_ehive_first(job, work, hive, jobs):
    ended = work(job, partial(ehive.remove, hive.address, 1), partial(jobs.cancel, "event", job.task))
    assert ended.state is State.CANCELLED


def test_queued_job_that_deadlocks_the_pipeline_is_withdrawn_until_its_turn(job, work, worker, hive, events, jobs):
    newer = submit(events, "assembled")

    def block():
        hive.set(1, "DONE")
        hive.job("part", "READY", led_by=1)
        hive.wait_for("part", "dump_dna")
        hive.sync()

    work(job, partial(hive.set, 1, "RUN"), block)
    assert "wait_for" in worker.waiting[-1].message
    assert hive.jobs() == {1: "DONE", 3: "READY"}
    assert alerts(jobs, job) == []
    hive.set(3, "DONE")
    assert work(job).state is State.COMPLETE
    work(newer)
    assert hive.jobs()[2] == "READY"


@pytest.mark.parametrize(("status", "left"), [("SEMAPHORED", {}), ("RUN", {1: "RUN"})])
def test_expression_that_an_earlier_release_accepted_is_withdrawn_unless_it_runs(
    work, hive, events, monkeypatch, status, left
):
    monkeypatch.setattr(service, "check_for_ehive", lambda _event: None)
    job = submit(events, "assembled", note="#expr(1)expr#")
    hive.set(1, status)
    assert bool(work(job)) is not bool(left)
    assert hive.jobs() == left


def test_job_whose_analysis_has_become_a_command_is_left_by_workers_and_failed_by_the_service(job, work, events, jobs):
    spec = jobs.get("event", job.task).spec
    assert not build_workflow(events).place_of(job.task, spec, {}).obstacle
    define(events, "dump_dna", "true")
    assert build_workflow(events).place_of(job.task, spec, {}).obstacle
    assert "is now a command" in work(job).message
