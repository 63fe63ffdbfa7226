"""Tests InProcessLockd with asyncio clients, whose event loop must not be blocked while the clock advances."""

import asyncio

import pytest

from lockd.testing import InProcessLockd
from lockd_client import AsyncLockdClient, ClientClosed
from lockd_client.errors import LockLost

pytestmark = pytest.mark.slow


def test_advancing_the_fake_clock_from_asyncio_triggers_lock_renewals_expiries_and_grants(
    lockd_server, lockd_async_client
):
    async def main() -> None:
        lock = lockd_async_client.lock("a", ttl=30)
        await lock.acquire()
        await lockd_server.advance_async(600)
        assert lock.owned
        other = lockd_server.async_client().lock("a")
        waits = asyncio.create_task(other.acquire())
        await lockd_server.advance_async(0)
        assert not waits.done(), waits.result()
        assert len(lockd_server.waiters("a")) == 1, lockd_server.holders("a")
        lockd_server.partition(lockd_async_client)
        await lockd_server.advance_async(31)
        assert lock.lost.is_set()
        assert other.owned
        assert await waits

    asyncio.run(main())


def test_async_lock_wait_ends_when_the_manual_clock_reaches_its_timeout(lockd_server, lockd_async_client):
    async def main() -> None:
        await lockd_server.async_client().lock("a").acquire()
        waits = asyncio.create_task(lockd_async_client.lock("a").acquire(timeout=5))
        await lockd_server.advance_async(4.9)
        assert not waits.done()
        await lockd_server.advance_async(0.1)
        assert not await waits

    asyncio.run(main())


def test_a_task_that_is_cancelled_leaves_no_waiter_behind(lockd_server, lockd_async_client):
    async def main() -> None:
        await lockd_server.async_client().lock("a").acquire()
        waits = asyncio.create_task(lockd_async_client.lock("a").acquire())
        await lockd_server.advance_async(0)
        waits.cancel()
        await lockd_server.advance_async(0)
        assert lockd_server.waiters("a") == ()

    asyncio.run(main())


def test_advancing_the_test_clock_once_lets_all_waiting_asyncio_tasks_get_the_lock_in_order(
    lockd_server, lockd_async_client
):
    turns: list[int] = []

    async def take_turn(number: int) -> None:
        async with lockd_async_client.lock("a"):
            turns.append(number)

    async def main() -> None:
        await lockd_server.async_client().lock("a", ttl=30, auto_renew=False).acquire()
        tasks = [asyncio.create_task(take_turn(number)) for number in range(30)]
        await lockd_server.advance_async(30)
        assert turns == list(range(30))
        await asyncio.gather(*tasks)

    asyncio.run(main())


def test_async_client_recovers_after_a_partition_heals(lockd_server, lockd_async_client):
    async def main() -> None:
        assert not await lockd_async_client.is_locked("a")
        lockd_server.partition(lockd_async_client)
        await lockd_server.advance_async(100)
        lockd_server.heal(lockd_async_client)
        assert not await lockd_async_client.is_locked("a")

    asyncio.run(main())


def test_in_process_server_simulates_lock_loss_and_expiry_inside_an_event_loop(lockd_server, lockd_async_client):
    async def main() -> None:
        one, other = lockd_async_client.lock("a"), lockd_async_client.lock("b")
        await one.acquire()
        await other.acquire()
        lockd_server.lose(one)
        assert one.lost.is_set()
        lockd_server.expire("b")
        assert lockd_server.holders("b") == ()
        for lock in (one, other):
            with pytest.raises(LockLost):
                await lock.release()

    asyncio.run(main())


def test_blocking_and_asyncio_clients_keep_their_locks_when_a_coroutine_advances_the_fake_clock(
    lockd_server, lockd_client, lockd_async_client
):
    async def main() -> None:
        blocking, lock = lockd_client.lock("a"), lockd_async_client.lock("b")
        blocking.acquire()
        await lock.acquire()
        await lockd_server.advance_async(300)
        assert blocking.owned
        assert lock.owned

    asyncio.run(main())


def test_a_client_renews_its_locks_while_its_loop_is_not_running(lockd_server):
    with asyncio.Runner() as runner:
        client = AsyncLockdClient()
        lock = client.lock("a", ttl=30)
        runner.run(lock.acquire())
        lockd_server.advance(100)
        assert [holder.token for holder in lockd_server.holders("a")] == [lock.token]
        assert lock.owned
        runner.run(client.close())


def test_blocking_methods_of_the_test_server_raise_if_called_in_an_event_loop(lockd_server):
    async def main() -> None:
        with pytest.raises(RuntimeError, match="use await advance_async"):
            lockd_server.advance(1)
        with pytest.raises(RuntimeError, match=r"use await advance_async\(0\)"):
            lockd_server.until_waiting("a")

    asyncio.run(main())


def test_in_process_server_works_as_an_async_context_manager():
    async def main() -> None:
        async with InProcessLockd() as lockd:
            client = lockd.async_client()
            lock = client.lock("a")
            assert await lock.acquire()
        with pytest.raises(ClientClosed):
            await client.is_locked("a")

    asyncio.run(main(), debug=True)
