"""Tests that a program can end its waits for locks, and still finish the work that it has begun."""

import asyncio
import threading
from typing import Any

import pytest

from lockd_client import ClientClosed, WaitCancelled, current_lock
from lockd_client._async import any_loop
from tests.support.eventually import TIMEOUT_S, async_eventually

WAITS = {
    "lock": lambda client: client.lock("a").acquire(),
    "block with a limit": lambda client: client.lock("a", wait=600).__enter__(),
    "re-entrant": lambda client: client.lock("a", reentrant=True).acquire(),
    "semaphore": lambda client: client.semaphore("a", slots=1).acquire(),
    "freeze": lambda client: client.freeze("a", reason="test"),
    "synchronized": lambda client: client.synchronized("a")(print)(),
    "run_once": lambda client: client.run_once("a", key="v1")(print)(),
    "scheduled": lambda client: client.run_once("a", cron="@yearly")(print)(),
}


@pytest.mark.slow_but_first
@pytest.mark.parametrize("kind", WAITS)
def test_cancel_waits_ends_present_and_later_waits(client, other, lockd_server, in_thread, kind):
    with other.lock("a"):
        waiting = in_thread(WAITS[kind], client)
        lockd_server.until_waiting("a")
        client.cancel_waits()
        assert isinstance(waiting.exception(TIMEOUT_S), WaitCancelled)
        with pytest.raises(WaitCancelled):
            WAITS[kind](client)
        assert not lockd_server.waiters("a")
    assert not other.is_locked("a")


@pytest.mark.slow
def test_cancel_waits_ends_a_wait_during_an_outage(other, lockd_server, in_thread):
    client = lockd_server.client()
    with other.lock("a"):
        waiting = in_thread(client.lock("a").acquire)
        lockd_server.until_waiting("a")
        lockd_server.partition(client)
        client.cancel_waits()
        assert isinstance(waiting.exception(TIMEOUT_S), WaitCancelled)


@pytest.mark.slow
def test_locks_are_still_renewed_and_free_ones_acquired_after_cancel_waits(client, other, lockd_server):
    with client.lock("a", ttl=10) as lock:
        client.cancel_waits()
        lockd_server.advance(30)
        with client.lock("b"), other.lock("c"):
            assert not client.lock("c").acquire(blocking=False)
        lock.check()


@pytest.mark.slow
def test_running_function_can_still_wait_for_another_lock(client, other, lockd_server, in_thread):
    @client.synchronized("job")
    def job() -> str:
        for name in "ab":
            with client.lock(name):
                pass
        return "done"

    with other.lock("b", independent=True):
        with other.lock("a"):
            result = in_thread(job)
            lockd_server.until_waiting("a")
            client.cancel_waits()
        lockd_server.until_waiting("b")
    assert result.result(TIMEOUT_S) == "done"


def test_cancel_waits_ends_the_wait_for_a_shared_lock_object(client, in_thread):
    with client.lock("a") as lock:
        waiting = in_thread(lock.acquire)
        client.cancel_waits()
        assert isinstance(waiting.exception(TIMEOUT_S), WaitCancelled)


@pytest.mark.slow
def test_close_lets_a_running_job_record_its_success(other, lockd_server, in_thread):
    client, started, may_end = lockd_server.client(), threading.Event(), threading.Event()

    @client.run_once("a", key="v1", ttl=10)
    def job() -> None:
        started.set()
        assert may_end.wait(TIMEOUT_S)
        current_lock().check()

    working = in_thread(job)
    assert started.wait(TIMEOUT_S)
    waiting = in_thread(job)
    lockd_server.until_waiting("a")
    client.close()
    assert isinstance(waiting.exception(TIMEOUT_S), ClientClosed)
    with pytest.raises(ClientClosed):
        client.synchronized("b")(print)()
    lockd_server.advance(30)
    may_end.set()
    working.result(TIMEOUT_S)
    assert other.run_record("a", "v1").succeeded
    with pytest.raises(ClientClosed):
        client.is_locked("a")


@pytest.mark.slow
@pytest.mark.anyio
async def test_asyncio_close_ends_waits_and_lets_a_running_job_finish(lockd_server, monkeypatch):
    monkeypatch.setattr(any_loop, "POLL_S", 0.01)
    client, may_end = lockd_server.async_client(), asyncio.Event()
    locks: list[Any] = []

    @client.run_once("a", key="v1")
    async def job() -> None:
        locks.append(current_lock())
        await may_end.wait()

    working = asyncio.create_task(job())
    await async_eventually(lambda: locks)
    waiting = [asyncio.create_task(job()), asyncio.create_task(locks[0].acquire())]
    await async_eventually(lambda: lockd_server.waiters("a"))
    await client.close()
    assert [type(each) for each in await asyncio.gather(*waiting, return_exceptions=True)] == [WaitCancelled] * 2
    may_end.set()
    await working
    assert lockd_server.client().run_record("a", "v1").succeeded
    with pytest.raises(ClientClosed):
        await client.is_locked("a")
