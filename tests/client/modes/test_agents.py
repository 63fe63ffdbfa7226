"""Tests which holds count as a thread's or task's in deadlock detection."""

import asyncio
import gc
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.pool import ThreadPool

import anyio.to_thread
import pytest

from lockd_client import DeadlockError, InvalidArgument
from lockd_client._sync import reentrant_holds
from tests.client.modes.faults import Faults
from tests.support.eventually import TIMEOUT_S, async_eventually

KINDS = ["plain", "reentrant", "session"]


def new_lock(client, name, kind):
    return client.lock(
        name, reentrant=kind == "reentrant", session=client.open_session() if kind == "session" else None
    )


@pytest.mark.slow_but_first
@pytest.mark.parametrize("first", KINDS)
@pytest.mark.parametrize("second", KINDS)
def test_deadlock_is_found_across_kinds_of_locks(lockd_server, client, other, in_thread, first, second):
    def opposite():
        with new_lock(other, "b", first), new_lock(other, "a", second):
            pass

    with new_lock(client, "a", first):
        waiting = in_thread(opposite)
        lockd_server.until_waiting("a")
        with pytest.raises(DeadlockError, match="independent=True"):
            new_lock(client, "b", second).acquire()
    waiting.result(TIMEOUT_S)


@pytest.mark.slow
def test_reentrant_lock_holder_can_take_another_lock_under_a_pending_prefix_freeze(
    lockd_server, client, other, in_thread
):
    with client.lock("db/users", reentrant=True):
        freeze = in_thread(other.freeze, "db/", reason="disk swap")
        lockd_server.until_waiting("db/users")
        with client.lock("db/orders", wait=0):
            assert not freeze.done()
    assert freeze.result(TIMEOUT_S)


def test_thread_can_wait_for_a_lock_that_it_acquired_with_the_independent_option(lockd_server, client, in_thread):
    first = client.lock("a", independent=True)
    first.acquire()
    in_thread(lambda: lockd_server.until_waiting("a") and first.release())
    with client.lock("a") as second:
        assert second.owned


def test_lock_rejects_the_independent_and_reentrant_options_together(client):
    with pytest.raises(InvalidArgument, match="independent and reentrant"):
        client.lock("a", independent=True, reentrant=True)


@pytest.mark.anyio
@pytest.mark.parametrize("run", [asyncio.to_thread, anyio.to_thread.run_sync])
async def test_pool_thread_can_wait_for_a_lock_that_its_previous_job_took(lockd_server, client, run):
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    first, second = client.lock("a"), client.lock("a")
    await run(first.acquire)
    waiting = asyncio.ensure_future(run(second.acquire))
    await async_eventually(lambda: waiting.done() or client.get("a").waiters)
    first.release()
    assert await waiting


@pytest.mark.slow
@pytest.mark.anyio
@pytest.mark.parametrize("run", [asyncio.to_thread, anyio.to_thread.run_sync])
async def test_thread_pool_job_that_waits_for_a_lock_it_already_holds_raises_deadlock_error(client, run):
    def job():
        with client.lock("a"):
            client.lock("a").acquire()

    with pytest.raises(DeadlockError):
        await run(job)


@pytest.mark.slow
@pytest.mark.anyio
@pytest.mark.parametrize("run", [asyncio.to_thread, anyio.to_thread.run_sync])
@pytest.mark.parametrize("same_object", [False, True])
async def test_pool_job_cannot_reenter_a_lock_that_an_earlier_job_took(client, run, same_object, caplog):
    def reenter():
        with second, first:
            return first.token == second.token

    reentrant_holds._warn_once.cache_clear()
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    first = client.lock("a", reentrant=True)
    second = first if same_object else client.lock("a", reentrant=True)
    assert [await run(lock.acquire, False) for lock in (first, second, second)] == [True, False, False]
    await run(first.release)
    assert await run(reenter)
    assert caplog.text.count("cannot re-enter a lock that an earlier job acquired") == 1


@pytest.mark.slow
def test_multiprocessing_thread_pool_job_can_reenter_only_its_own_lock(client):
    def reenter():
        with second, first:
            return first.token == second.token

    first, second = (client.lock("a", reentrant=True) for _ in range(2))
    with ThreadPool(1) as pool:
        assert pool.map(lambda lock: lock.acquire(False), [first, second], chunksize=1) == [True, False]
        assert not pool.apply(first.acquire, [False])
        pool.apply(first.release)
        assert pool.apply(reenter)


@pytest.mark.slow
@pytest.mark.anyio
async def test_task_cancelled_while_taking_over_a_lock_can_then_acquire_it_without_a_deadlock_error(lockd_server):
    async with lockd_server.async_client() as client:
        async with client.lock("a") as lock:
            ticket = await lock.detach(600)
        faults, task = Faults(client), asyncio.current_task()
        faults.withholding.add("take_over")
        applied = asyncio.create_task(async_eventually(lambda: faults.responses("take_over")))
        applied.add_done_callback(lambda _: task and task.cancel())
        with pytest.raises(asyncio.CancelledError):
            await client.take_over(ticket).acquire()
        async with client.lock("a") as lock:
            assert lock.token > ticket


@pytest.mark.slow
@pytest.mark.anyio
@pytest.mark.parametrize("same_object", [False, True])
async def test_abandoned_async_generator_causes_no_deadlock(lockd_server, same_object):
    async def rows():
        async with lock:
            try:
                yield 1
            finally:
                for _ in range(5):  # The release follows some slow clean-up.
                    await client.status()

    async def pages():
        async for row in rows():
            yield row

    async with lockd_server.async_client() as client:
        lock = client.lock("a")
        async for _ in pages():
            break
        async with lock if same_object else client.lock("a") as again:
            assert again.owned


@pytest.mark.slow
def test_lock_held_by_an_abandoned_generator_can_be_acquired_again_without_a_deadlock(client, request):
    def rows(_cycle):
        with client.lock("a"):
            yield 1

    gc.disable()  # The client must collect the generator by itself.
    request.addfinalizer(gc.enable)
    cycle = list[object]()
    cycle.append(generator := rows(cycle))
    next(generator)
    del cycle, generator
    with client.lock("a") as lock:
        assert lock.owned
