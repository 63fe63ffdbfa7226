"""Tests that a job learns of the loss of a lock, whatever it is doing."""

import threading
from contextlib import closing

import pytest

from lockd.workflows.jobs import locks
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
