"""Tests that a program is refused the locks of the `lockd run` around it, and can still wait for any other."""

import json
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from lockd_client import AsyncLockdClient, DeadlockError, Slots, Tree
from tests.support.eventually import eventually


@pytest.fixture
def enclose(lockd_client, monkeypatch):
    """Returns a function that acquires locks as `lockd run` does, and makes this process its command."""

    def acquire(*items, session=None, agent=None):
        lock = lockd_client.lock_all(items, independent=True)
        assert lock.acquire()
        holder = lockd_client.get(lock.names[0][0]).holders[-1]
        parent = {"session": session or os.getsid(0), "marker": "", "holds": [[agent or holder.agent, lock.token]]}
        monkeypatch.setenv("LOCKD_PARENT_RUN", json.dumps(parent))
        return lock

    return acquire


@pytest.mark.parametrize(
    ("held", "wanted"),
    [
        ("a", ["a"]),
        ("a", ["free", "a"]),
        (("a", True), ["a"]),
        ("a/b", [Tree("a/")]),
        (Tree("a/"), ["a/b"]),
        (Slots("a", 1), [Slots("a", 1)]),
    ],
)
def test_wait_for_a_lock_of_the_enclosing_run_raises_deadlock_error(lockd_client, enclose, held, wanted):
    enclose(held)
    with pytest.raises(DeadlockError, match=r"^Waiting .* the `lockd run` around this program holds 'a.* in both\.$"):
        lockd_client.lock_all(wanted).acquire()


async def test_asyncio_wait_for_a_lock_of_the_enclosing_run_raises_deadlock_error(lockd_client, enclose):
    enclose("a")
    async with AsyncLockdClient(endpoints=lockd_client.endpoints) as client:
        with pytest.raises(DeadlockError):
            await client.lock("a").acquire()


@pytest.mark.parametrize(("held", "wanted"), [("a", "b"), (("a", True), ("a", True)), (Slots("a", 2), Slots("a", 2))])
def test_lock_that_fits_beside_the_enclosing_run_is_granted(lockd_client, enclose, held, wanted):
    enclose(held)
    assert lockd_client.lock_all([wanted]).acquire()


def test_try_for_the_lock_of_the_enclosing_run_returns_false(lockd_client, enclose):
    enclose("a")
    assert not lockd_client.lock("a").acquire(blocking=False)


def is_granted_after_release(client, wanted, holder):
    with ThreadPoolExecutor(1) as pool:
        acquired = pool.submit(wanted.acquire)
        eventually(lambda: acquired.done() or client.get("a").waiters)
        holder.release()
        return acquired.result()


def test_program_waits_for_a_slot_that_another_holder_can_free(lockd_client, enclose):
    other = lockd_client.semaphore("a", slots=2, independent=True)
    assert other.acquire()
    enclose(Slots("a", 2))
    assert is_granted_after_release(lockd_client, lockd_client.semaphore("a", slots=2), other)


@pytest.mark.parametrize("difference", [{"session": -1}, {"agent": "run/other"}], ids=["daemon", "another cluster"])
def test_program_waits_for_a_holder_that_does_not_wait_for_it(lockd_client, enclose, difference):
    holder = enclose("a", **difference)
    assert is_granted_after_release(lockd_client, lockd_client.lock("a"), holder)


def test_program_that_outlived_its_run_waits_for_the_next_holder(lockd_client, enclose):
    enclose("a").release()
    holder = lockd_client.lock("a", independent=True)
    assert holder.acquire()
    assert is_granted_after_release(lockd_client, lockd_client.lock("a"), holder)
