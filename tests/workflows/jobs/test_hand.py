"""Tests the locks that a job holds in lockd: their modes, their release, and recovery from lost replies."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from lockd.workflows.jobs.locks import Deadlock, JobLocks, LocksLost
from lockd.workflows.steps import TryAgain
from lockd_client import LockdClient
from lockd_client.errors import OutcomeUnknown
from tests.support.cluster import Cluster, running
from tests.support.eventually import eventually

SOON_S = 20.0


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
def hand(deaf: Deaf) -> Iterator[JobLocks]:
    hand = JobLocks(deaf, "handover:a", lambda: None)  # type: ignore[arg-type]  # it has all the methods that JobLocks calls
    assert hand.acquire_job_lock("job:handover:a")
    yield hand
    hand.close()


def take(hand: JobLocks, **names: bool) -> bool:
    """Acquires locks as a step does. Each keyword names a lock, and says whether it is shared."""
    missing = hand.keep(names)
    return not missing or hand.acquire(missing, blocking=False) or hand.acquire(missing, blocking=True)


def holds(client: LockdClient) -> list[str]:
    return [f"{holder.name} {holder.mode}" for holder in client.list() if not holder.name.startswith("job:")]


def test_a_shared_lock_does_not_do_for_an_exclusive_one(hand: JobLocks, client: LockdClient) -> None:
    assert take(hand, a=True)
    assert take(hand, a=False)
    assert holds(client) == ["a EXCLUSIVE"]
    assert hand.keep({"a": True}) == {}


def test_a_lock_that_others_share_is_waited_for(hand: JobLocks, client: LockdClient) -> None:
    assert take(hand, a=True)
    with client.lock("a", shared=True):
        assert not hand.acquire(hand.keep({"a": False}), blocking=False)
    assert take(hand, a=False)


def test_what_was_taken_together_with_another_lock_is_not_freed_for_a_stronger_one(hand: JobLocks) -> None:
    assert take(hand, a=True, b=False)
    with pytest.raises(Deadlock, match="handover:a waits for a"):
        take(hand, a=False)


def test_a_lock_that_waits_for_others_to_be_freed_is_kept(hand: JobLocks, client: LockdClient) -> None:
    assert take(hand, a=True, b=False)
    hand.release(["b"])
    assert holds(client) == ["a SHARED", "b EXCLUSIVE"]
    assert hand.keep({"a": True, "b": False}) == {}
    hand.release(["a"])
    assert holds(client) == ["a SHARED", "b EXCLUSIVE"]
    hand.release(["b"])
    assert holds(client) == []


def test_what_lockd_gave_without_being_heard_is_in_nobodys_way(hand: JobLocks, deaf: Deaf, client: LockdClient) -> None:
    assert take(hand, b=False)
    deaf.is_deaf = True
    with pytest.raises(OutcomeUnknown):
        take(hand, a=False)
    deaf.is_deaf = False
    assert holds(client) == ["a EXCLUSIVE", "b EXCLUSIVE"]
    assert take(hand, a=False)
    assert holds(client) == ["a EXCLUSIVE", "b EXCLUSIVE"]
    hand.check()
    hand.release(["a", "b"])
    assert holds(client) == []


def test_after_trouble_a_broken_lock_is_found_before_another_is_taken(
    hand: JobLocks, deaf: Deaf, client: LockdClient
) -> None:
    assert take(hand, b=False)
    deaf.is_deaf = True
    with pytest.raises(OutcomeUnknown):
        take(hand, a=False)
    deaf.is_deaf = False
    client.break_hold(client.holders("b")[0].token, reason="a test")
    with pytest.raises(LocksLost, match="b may have been lost"):
        take(hand, a=False)


def test_what_arrives_late_costs_a_retry(hand: JobLocks, deaf: Deaf, client: LockdClient) -> None:
    """lockd grants the lock only after the job has asked which locks it holds."""
    late = deaf.lock_all([("a", False)], session=hand._session, owner="handover:a")
    assert late.acquire(False)
    with pytest.raises(TryAgain):
        take(hand, a=False)
    assert take(hand, a=False)
    eventually(lambda: holds(client) == ["a EXCLUSIVE"], SOON_S)


def test_it_lets_go_without_lockd(tmp_path: Path) -> None:
    with running(tmp_path, 1) as cluster, cluster.client(timeout=1) as client:
        hand = JobLocks(client, "handover:a", lambda: None)
        assert take(hand, a=False)
        cluster.kill(1)
        hand.close()
        with pytest.raises(LocksLost):
            hand.check()
