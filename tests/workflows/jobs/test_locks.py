"""Tests the locks that a job holds in lockd: their modes, their release, and recovery from lost replies."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from lockd.workflows.jobs.locks import JobLocks, LocksLost
from lockd.workflows.steps import Failed, TryAgain
from lockd_client import LockdClient
from lockd_client.errors import OutcomeUnknown
from tests.support.cluster import Cluster, running
from tests.support.eventually import TIMEOUT_S, eventually

pytestmark = pytest.mark.slow


class Deaf:
    """A client that loses the replies to its lock requests while `is_deaf` is set."""

    def __init__(self, client: LockdClient) -> None:
        self._client = client
        self.is_deaf = False

    def __getattr__(self, name: str) -> Any:
        return getattr(self._client, name)

    def lock_all(self, *arguments: Any, **options: Any) -> Any:
        lock = self._client.lock_all(*arguments, **options)
        acquire = lock.acquire

        def answer(blocking: bool) -> bool:
            acquired = acquire(blocking)
            if self.is_deaf:
                raise OutcomeUnknown
            return acquired

        lock.acquire = answer  # type: ignore[assignment,method-assign]  # simulates a lost connection
        return lock


@pytest.fixture
def deaf(cluster: Cluster) -> Iterator[Deaf]:
    """Yields a client that can lose replies, separate from the one with which the tests inspect locks."""
    with cluster.client() as client:
        yield Deaf(client)


@pytest.fixture
def job_locks(deaf: Deaf) -> Iterator[JobLocks]:
    job_locks = JobLocks(deaf, "handover:a", lambda: None)  # type: ignore[arg-type]  # it has all the methods that JobLocks calls
    assert job_locks.acquire_job_lock("job:handover:a")
    yield job_locks
    job_locks.close()


def take(job_locks: JobLocks, **names: bool) -> bool:
    """Acquires locks as a step does. Each keyword names a lock, and says whether it is shared."""
    missing = job_locks.keep(names)
    return not missing or job_locks.acquire(missing, blocking=False) or job_locks.acquire(missing, blocking=True)


def holds(client: LockdClient) -> list[str]:
    return [f"{holder.name} {holder.mode}" for holder in client.list() if not holder.name.startswith("job:")]


def test_jobs_shared_lock_is_upgraded_when_the_job_needs_exclusive_access(
    job_locks: JobLocks, client: LockdClient
) -> None:
    assert take(job_locks, a=True)
    assert take(job_locks, a=False)
    assert holds(client) == ["a EXCLUSIVE"]
    assert job_locks.keep({"a": True}) == {}


def test_job_lock_upgrade_is_blocked_by_another_shared_holder(job_locks: JobLocks, client: LockdClient) -> None:
    assert take(job_locks, a=True)
    with client.lock("a", shared=True):
        assert not job_locks.acquire(job_locks.keep({"a": False}), blocking=False)
    assert take(job_locks, a=False)


def test_job_gets_a_deadlock_error_if_it_upgrades_one_of_several_locks_acquired_together(job_locks: JobLocks) -> None:
    assert take(job_locks, a=True, b=False)
    with pytest.raises(Failed, match="deadlock: handover:a waits for a"):
        take(job_locks, a=False)


def test_pending_release_of_a_lock_is_cancelled_if_the_job_needs_the_lock_again(
    job_locks: JobLocks, client: LockdClient
) -> None:
    assert take(job_locks, a=True, b=False)
    job_locks.release(["b"])
    assert holds(client) == ["a SHARED", "b EXCLUSIVE"]
    assert job_locks.keep({"a": True, "b": False}) == {}
    job_locks.release(["a"])
    assert holds(client) == ["a SHARED", "b EXCLUSIVE"]
    job_locks.release(["b"])
    assert holds(client) == []


def test_job_can_retry_and_release_a_lock_whose_grant_response_was_lost(
    job_locks: JobLocks, deaf: Deaf, client: LockdClient
) -> None:
    assert take(job_locks, b=False)
    deaf.is_deaf = True
    with pytest.raises(OutcomeUnknown):
        take(job_locks, a=False)
    deaf.is_deaf = False
    assert holds(client) == ["a EXCLUSIVE", "b EXCLUSIVE"]
    assert take(job_locks, a=False)
    assert holds(client) == ["a EXCLUSIVE", "b EXCLUSIVE"]
    job_locks.check()
    job_locks.release(["a", "b"])
    assert holds(client) == []


def test_job_retrying_a_failed_lock_request_detects_that_a_lock_it_held_was_force_released(
    job_locks: JobLocks, deaf: Deaf, client: LockdClient
) -> None:
    assert take(job_locks, b=False)
    deaf.is_deaf = True
    with pytest.raises(OutcomeUnknown):
        take(job_locks, a=False)
    deaf.is_deaf = False
    client.break_hold(client.holders("b")[0].token, reason="a test", stop_within=0)
    with pytest.raises(LocksLost, match="The lock 'b' was lost"):
        take(job_locks, a=False)


def test_job_has_no_lease_left_once_one_of_its_locks_was_broken(job_locks: JobLocks, client: LockdClient) -> None:
    assert take(job_locks, a=False)
    assert job_locks.lease_remaining() > 0
    client.break_hold(client.holders("a")[0].token, reason="stuck", stop_within=0)
    eventually(lambda: job_locks.lease_remaining() == 0)


def test_job_confirms_a_break_that_outlasts_its_time_to_stop(job_locks: JobLocks, client: LockdClient) -> None:
    assert take(job_locks, a=False)
    with ThreadPoolExecutor(1) as pool:
        token = client.holders("a")[0].token
        breaking = pool.submit(client.break_hold, token, reason="stuck", stop_within=TIMEOUT_S)
        eventually(lambda: job_locks.loss)
        with job_locks.client._transport.locked_engine() as engine:
            engine.leases.taken[token].deadline = 0  # The job's time to stop ends before the node's, as it always does.
        assert job_locks.lease_remaining() == 0
        job_locks.close()
        assert breaking.result().confirmed


def test_job_is_told_to_retry_if_its_own_earlier_request_got_the_lock_without_its_knowledge(
    job_locks: JobLocks, deaf: Deaf, client: LockdClient
) -> None:
    """lockd grants the lock only after the job has asked which locks it holds."""
    late = deaf.lock_all([("a", False)], session=job_locks._session, owner="handover:a")
    assert late.acquire(False)
    with pytest.raises(TryAgain):
        take(job_locks, a=False)
    assert take(job_locks, a=False)
    eventually(lambda: holds(client) == ["a EXCLUSIVE"])


@pytest.mark.usefixtures("stall_free_clock")
def test_closing_a_jobs_locks_does_not_raise_while_lockd_is_down(tmp_path: Path) -> None:
    with running(tmp_path, 1) as cluster, cluster.client(timeout=1) as client:
        job_locks = JobLocks(client, "handover:a", lambda: None)
        assert take(job_locks, a=False)
        cluster.kill(1)
        job_locks.close()
        with pytest.raises(LocksLost):
            job_locks.check()


def test_job_that_closes_its_own_locks_is_not_told_that_it_lost_them(cluster: Cluster) -> None:
    losses: list[str] = []
    with cluster.client() as client:
        job_locks = JobLocks(client, "handover:a", lambda: losses.append("lost"))
        assert job_locks.acquire_job_lock("job:handover:closing")
        job_locks.close()
        eventually(lambda: client._transport.is_idle)
    assert losses == []
