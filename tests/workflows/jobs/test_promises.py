"""Tests that a job learns of the loss of a lock, and that nobody changes a job on outdated knowledge."""

import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from unittest.mock import Mock

import pytest

from lockd.workflows.jobs import DatabaseDown, Level, State, Submission, claims, locks
from lockd.workflows.jobs.backlog import Backlog
from lockd.workflows.jobs.locks import JobLocks, LocksLost
from lockd.workflows.steps import Failed, Place
from lockd_client import LockdClient
from lockd_client.errors import OutcomeUnknown
from lockd_client.locks import Lock
from tests.support.eventually import TIMEOUT_S


@pytest.fixture
def lost():
    return threading.Event()


@pytest.fixture
def job_locks(lockd_server, lost):
    """Yields the locks of a job that holds `target`."""
    with closing(JobLocks(lockd_server.client(), "job", lost.set)) as job_locks:
        assert job_locks.acquire_job_lock("job")
        assert job_locks.acquire({"target": False}, blocking=False)
        job_locks.check()
        yield job_locks


def test_job_is_interrupted_when_one_of_its_locks_is_broken(job_locks, lockd_client, lost):
    lockd_client.break_hold(lockd_client.holders("target")[0].token, reason="test", stop_within=0)
    assert lost.wait(TIMEOUT_S)
    assert job_locks.lease_remaining() == 0
    with pytest.raises(LocksLost):
        job_locks.check()
    with pytest.raises(LocksLost):
        job_locks.release(["target"])


def test_job_has_no_lease_left_if_a_lock_is_lost_without_a_time_to_stop(job_locks, lockd_client, lost, monkeypatch):
    monkeypatch.setattr(Lock, "time_to_stop", lambda _lock: None)
    lockd_client.break_hold(lockd_client.holders("target")[0].token, reason="test", stop_within=0)
    assert lost.wait(TIMEOUT_S)
    assert job_locks.lease_remaining() == 0


def test_check_finds_a_loss_that_only_the_cluster_knows_of(job_locks, lockd_server, monkeypatch):
    monkeypatch.setattr(locks, "CHECK_INTERVAL_S", -1)
    job_locks.check()
    lockd_server.expire("target")
    with pytest.raises(LocksLost):
        job_locks.check()


def test_job_keeps_its_locks_while_only_the_question_about_them_fails(job_locks, monkeypatch):
    monkeypatch.setattr(locks, "CHECK_INTERVAL_S", -1)
    monkeypatch.setattr(LockdClient, "check_token", Mock(side_effect=OutcomeUnknown))
    job_locks.check()
    assert job_locks.lease_remaining() > 0


def test_frequent_checks_ask_the_cluster_once_in_each_interval(job_locks, monkeypatch):
    clock = Mock(return_value=time.monotonic() + 10)
    question = Mock(return_value=True)
    monkeypatch.setattr(locks, "time", Mock(monotonic=clock))
    monkeypatch.setattr(LockdClient, "check_token", question)
    asked = []
    for _ in range(4):
        question.reset_mock()
        job_locks.check()
        asked.append(question.called)
        clock.return_value += 0.75 * locks.CHECK_INTERVAL_S
    assert asked == [True, False, True, False]


def test_second_worker_cannot_take_a_jobs_lock_until_the_first_has_closed(job_locks, lockd_client):
    with closing(JobLocks(lockd_client, "second", lambda: None)) as second:
        assert not second.acquire_job_lock("job")
        job_locks.close()
        assert second.acquire_job_lock("job")


@pytest.mark.slow
def test_job_that_is_asked_to_stop_has_only_that_long_and_confirms_it(job_locks, lockd_client, lost):
    token = lockd_client.holders("target")[0].token
    with ThreadPoolExecutor(1) as pool:
        breaking = pool.submit(lockd_client.break_hold, token, reason="test", stop_within=20)
        assert lost.wait(TIMEOUT_S)
        remaining = job_locks.lease_remaining()
        job_locks.close()
        assert breaking.result().confirmed
    assert 0 < remaining <= 20


@pytest.mark.slow
def test_lock_whose_release_failed_is_released_before_the_next_request(job_locks, lockd_client, monkeypatch):
    assert job_locks.acquire({"source": True}, blocking=False)
    with lockd_client.lock("source", shared=True, owner="reader"):
        with monkeypatch.context() as patch, pytest.raises(OutcomeUnknown):
            patch.setattr(Lock, "release", Mock(side_effect=OutcomeUnknown))
            job_locks.release(["source"])
        job_locks.keep({})
        assert [holder.owner for holder in lockd_client.holders("source")] == ["reader"]


@pytest.mark.slow
def test_job_names_the_owner_that_it_would_wait_for_and_detects_a_deadlock_with_it(job_locks, lockd_server):
    def read_and_write(other):
        other.acquire({"source": True}, blocking=False)
        other.acquire({"target": False}, blocking=True)

    with ThreadPoolExecutor(1) as pool, closing(JobLocks(lockd_server.client(), "other", lambda: None)) as other:
        pool.submit(read_and_write, other)
        lockd_server.until_waiting("target")
        assert job_locks.blockers({"source": False}) == ("other",)
        assert job_locks.blockers({"source": True}) == ()
        with pytest.raises(Failed, match="would cause a deadlock"):
            job_locks.acquire({"source": False}, blocking=True)


def running_job(jobs, id):
    """Submits a job, and returns the claim of the worker that runs it."""
    claim = claims.Claim(jobs.database, jobs.submit("handover", Submission({}, {}, id=id)).number, 1)
    claim.take(0)
    claim.write({"state": State.RUNNING})
    return claim


def test_replaced_worker_can_neither_remove_its_job_nor_change_its_marks(local_jobs):
    replaced = running_job(local_jobs, "a")
    job, _ = claims.Claim(local_jobs.database, replaced.number, 2).take(1)
    with pytest.raises(claims.ClaimLost):
        replaced.set_mark(job, "copy", None)
    with pytest.raises(claims.ClaimLost):
        replaced.remove()
    assert local_jobs.get("handover", "a").state is State.RUNNING


def test_only_jobs_that_are_named_and_unchanged_are_queued_again(local_jobs):
    idle, finished, _ = (running_job(local_jobs, id) for id in "abc")
    revisions = {idle.number: local_jobs.get("handover", "a").revision}
    revisions[finished.number] = local_jobs.get("handover", "b").revision
    finished.write({"state": State.SUCCEEDED, "ended_ms": 1})
    claims.queue_again(local_jobs.database, revisions)
    assert [local_jobs.get("handover", id).state for id in "abc"] == [State.QUEUED, State.SUCCEEDED, State.RUNNING]


def test_warning_reaches_only_its_queued_job_and_only_once(local_jobs):
    job, _ = (local_jobs.submit("handover", Submission({}, {}, id=id)) for id in "ab")
    for _attempt in range(2):
        claims.warn_queued(local_jobs.database, claims.JobRef(job.number, job.kind, job.id), "no datachecks")
    assert len(local_jobs.reports("handover", "a")) == 1
    assert ["no datachecks" in local_jobs.get("handover", id).message for id in "ab"] == [True, False]


@pytest.mark.slow
def test_queued_job_shows_why_it_cannot_start_but_not_a_warning_of_its_interrupted_step(jobs, monkeypatch):
    monkeypatch.setattr("lockd.workflows.jobs.store.now_ms", itertools.count(1).__next__)
    backlog = Backlog(jobs.database, "handover", lambda *_: Place())
    claim = running_job(jobs, "a")
    claim.write({}, [claims.NewReport(Level.WARN, "The server is slow")])
    claim.write({"state": State.QUEUED})
    assert backlog.explain(jobs.get("handover", "a")).message == "Waiting for a free worker"
    claims.warn_queued(jobs.database, claims.JobRef(claim.number, "handover", "a"), "an outage")
    assert backlog.explain(jobs.get("handover", "a")).message == "Waiting to start: an outage"


def test_claim_of_a_cancelled_job_does_not_report_that_its_worker_has_died(local_jobs):
    first = running_job(local_jobs, "a")
    local_jobs.cancel("handover", "a")
    claims.Claim(local_jobs.database, first.number, first.token + 1).take(first.token)
    assert [each.message for each in local_jobs.reports("handover", "a")] == ["Cancellation requested"]


def test_final_write_whose_reply_was_lost_can_be_repeated_but_nothing_can_follow_it(local_jobs, monkeypatch):
    claim = running_job(local_jobs, "a")
    writing = local_jobs.database.writing

    @contextmanager
    def losing_the_reply():
        with writing() as connection:
            yield connection
        raise DatabaseDown("the connection was lost")

    final = {"state": State.FAILED, "ended_ms": 1}, [claims.NewReport(Level.ERROR, "failed")]
    for broken in (Mock(side_effect=DatabaseDown("no connection")), losing_the_reply):
        with monkeypatch.context() as patch, pytest.raises(DatabaseDown):
            patch.setattr(local_jobs.database, "writing", broken)
            claim.write(*final)
    claim.write(*final)
    assert len(local_jobs.reports("handover", "a")) == 1
    with pytest.raises(claims.ClaimLost):
        claim.write({"state": State.QUEUED})


def test_revision_of_a_job_changes_only_with_that_job(local_jobs):
    both = [running_job(local_jobs, id) for id in "ab"]
    before = [claims.revision_of(local_jobs.database, each.number) for each in both]
    both[0].write({"message": "copying"})
    assert claims.revision_of(local_jobs.database, both[0].number) != before[0]
    assert claims.revision_of(local_jobs.database, both[1].number) == before[1]
