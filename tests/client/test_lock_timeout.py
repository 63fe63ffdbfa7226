"""Checks that LockTimeout says who holds the lock."""

import asyncio
import pickle
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from lockd.testing import InProcessLockd
from lockd_client import AsyncLockdClient, LockTimeout


def refused(lock: Any) -> LockTimeout:
    with pytest.raises(LockTimeout) as raised, lock:
        pass
    return raised.value


def test_lock_timeout_names_the_holder_and_survives_pickling(lockd_server: InProcessLockd) -> None:
    client = lockd_server.client()
    held = client.try_lock("x", ttl=0, owner="ada@host1", reason="backup")
    lockd_server.advance(125)
    with ThreadPoolExecutor() as pool:
        pool.submit(client.lock("x").acquire)
        try:
            lockd_server.until_waiting("x")
            error = refused(client.lock("x", wait=0))
        finally:
            client.unlock(held.token)
    for each in (error, pickle.loads(pickle.dumps(error))):
        assert str(each) == "Lock 'x' is held by ada@host1 (backup) for 2m05s; 1 waiting."
        assert each.holder is not None
        assert (each.holder.owner, each.holder.token, each.waiters) == ("ada@host1", held.token, 1)


@pytest.mark.slow
def test_a_wait_that_times_out_names_the_holder(lockd_server: InProcessLockd) -> None:
    client = lockd_server.client()
    client.try_lock("x", ttl=0, owner="ada")
    lockd_server.advance(7200)
    with ThreadPoolExecutor() as pool:
        error = pool.submit(refused, client.lock("x", wait=60))
        lockd_server.until_waiting("x")
        lockd_server.advance(61)
        assert str(error.result(60)) == "Lock 'x' is held by ada for 2h01m."


def test_timeout_of_a_lock_set_names_the_held_lock(lockd_server: InProcessLockd) -> None:
    client = lockd_server.client()
    for owner in ("ada", "bob"):
        client.try_lock("y", ttl=0, shared=True, owner=owner)
    error = refused(client.lock_all(["x", "y"], wait=0))
    assert str(error) == "Lock 'y' is held by ada for 0s, and shared with others."
    assert [holder.owner for holder in error.holders] == ["ada", "bob"]


def test_timeout_during_a_lock_delay_reports_the_delay_and_no_holder(lockd_server: InProcessLockd) -> None:
    client = lockd_server.client()
    client.break_hold(client.try_lock("x", ttl=0, lock_delay=30).token, reason="stuck")
    error = refused(client.lock("x", wait=0))
    assert (str(error), error.holder) == ("Lock 'x' could not be acquired in time: a lock delay ends in 30s.", None)


def test_lock_timeout_error_says_so_if_the_same_lock_object_is_already_in_use(lockd_server: InProcessLockd) -> None:
    with lockd_server.client().lock("x", wait=0) as lock:
        assert str(refused(lock)) == "Lock 'x' could not be acquired in time: this lock object is already in use."


@pytest.mark.slow
def test_asyncio_lock_timeout_names_the_holder(lockd_server: InProcessLockd) -> None:
    client = lockd_server.client()
    held = client.try_lock("x", ttl=0, owner="ada")

    async def main() -> None:
        async with AsyncLockdClient(endpoints=client.endpoints) as other:
            lock = other.lock("x", wait=0)
            with pytest.raises(LockTimeout, match="^Lock 'x' is held by ada for 0s.$"):
                await lock.__aenter__()
            await other.unlock(held.token)
            assert await lock.acquire(blocking=False)

    asyncio.run(main())
