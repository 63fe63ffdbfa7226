"""Tests that a job learns of the loss of a lock, and that nobody changes a job on outdated knowledge."""

import threading
from contextlib import closing

import pytest

from lockd.workflows.jobs import State, Submission, claims, locks
from lockd.workflows.jobs.locks import JobLocks, LocksLost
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
    lockd_client.break_hold(lockd_client.holders("target")[0].token, reason="test")
    assert lost.wait(TIMEOUT_S)
    assert job_locks.lease_remaining() == 0
    with pytest.raises(LocksLost):
        job_locks.check()
    with pytest.raises(LocksLost):
        job_locks.release(["target"])


def test_check_finds_a_loss_that_only_the_cluster_knows_of(job_locks, lockd_server, monkeypatch):
    monkeypatch.setattr(locks, "CHECK_INTERVAL_S", -1)
    job_locks.check()
    lockd_server.expire("target")
    with pytest.raises(LocksLost):
        job_locks.check()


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
