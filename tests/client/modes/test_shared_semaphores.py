"""Tests one semaphore object that several threads or tasks use."""

import asyncio
import threading
from contextlib import AsyncExitStack, ExitStack

import pytest

from lockd_client import DeadlockError, InvalidArgument, LockLost, NotOwned, Slots
from lockd_client._holds.semaphore_base import LANES
from tests.support.eventually import TIMEOUT_S, async_eventually


def held(client):
    return sorted(slot for holder in client.holders("gpu") for slot in holder.held_slots)


@pytest.mark.parametrize("as_set", [False, True])
def test_threads_sharing_a_semaphore_object_each_see_their_own_slot(client, in_thread, as_set):
    gpus = client.lock_all([Slots("gpu", 3)]) if as_set else client.semaphore("gpu", slots=3)
    together = threading.Barrier(3, timeout=TIMEOUT_S)

    def job():
        with gpus as mine:
            together.wait()
            assert (gpus.slots, gpus.token) == (mine.slots, mine.token)
            return gpus.slots[0]

    jobs = [in_thread(job) for _ in range(6)]
    assert (sorted(job.result(TIMEOUT_S) for job in jobs), held(client)) == ([0, 0, 1, 1, 2, 2], [])


@pytest.mark.slow
@pytest.mark.anyio
async def test_tasks_sharing_a_semaphore_object_queue_a_limited_number_of_requests(lockd_server, other):
    async def job():
        async with gpus:
            assert gpus.slots not in used
            used.add(gpus.slots)
            await go.wait()
            used.remove(gpus.slots)

    async with lockd_server.async_client() as client:
        gpus, go, used = client.semaphore("gpu", slots=4), asyncio.Event(), set[object]()
        jobs = asyncio.gather(*(job() for _ in range(2 * LANES)))
        await async_eventually(lambda: (len(used), len(other.get("gpu").waiters)) == (4, LANES))
        go.set()
        await jobs
    assert held(other) == []


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 3])
def test_thread_holding_all_semaphore_slots_can_wait_for_another_thread_to_release_one(
    lockd_server, client, in_thread, size
):
    gpus = client.semaphore("gpu", slots=size)
    assert [gpus.acquire(blocking=False) for _ in range(size + 1)] == [True] * size + [False]
    for _ in range(2):
        in_thread(lambda: lockd_server.until_waiting("gpu") and gpus.release())
        assert gpus.acquire()
    for _ in range(size):
        in_thread(gpus.release).result(TIMEOUT_S)
    with pytest.raises(NotOwned):
        gpus.release()
    assert held(client) == []


@pytest.mark.anyio
async def test_task_keeps_its_own_semaphore_slot_when_acquire_and_release_are_shielded(lockd_server, other):
    async def job():
        await asyncio.shield(gpus.acquire())
        slots = gpus.slots
        await asyncio.shield(gpus.release())
        return slots

    async with lockd_server.async_client() as client:
        gpus = client.semaphore("gpu", slots=3)
        async with gpus:
            assert await asyncio.create_task(job()) == (1,)
            assert held(other) == [0]


def test_exit_stacks_release_their_own_semaphore_slots_in_any_order(client):
    gpus = client.semaphore("gpu", slots=2)
    with ExitStack() as first, ExitStack() as second:
        assert [stack.enter_context(gpus).slots for stack in (first, second)] == [(0,), (1,)]
        first.close()
        assert held(client) == [1]


@pytest.mark.slow
@pytest.mark.anyio
async def test_async_blocks_of_one_task_release_their_own_semaphore_slots_in_any_order(lockd_server, other):
    async with lockd_server.async_client() as client, AsyncExitStack() as stack:
        gpus = client.semaphore("gpu", slots=2)
        await stack.enter_async_context(gpus)
        async with gpus:
            await stack.aclose()
            assert held(other) == [1]
    assert held(other) == []


def test_inner_semaphore_block_frees_its_slot_on_each_turn_of_a_loop(client):
    gpus = client.semaphore("gpu", slots=2)
    with gpus:
        for _ in range(3):
            with gpus as inner:
                assert inner.slots == (1,)


def test_direct_exit_frees_the_callers_only_slot_and_otherwise_waits_for_the_last_exit(client, in_thread):
    def use_directly():
        slots = gpus.__enter__().slots
        gpus.__exit__(None, None, None)
        return slots

    gpus = client.semaphore("gpu", slots=4)
    with gpus:
        assert [gpus.__enter__().slots for _ in range(2)] == [(1,), (2,)]
        gpus.__exit__(None, None, None)
        assert in_thread(use_directly).result(TIMEOUT_S) == (3,)
        assert held(client) == [0, 1, 2]
        in_thread(lambda: gpus.__exit__(None, None, None)).result(TIMEOUT_S)
        assert held(client) == [0]


def test_semaphore_with_block_released_early_does_not_release_another_threads_slot(client, in_thread):
    def job():
        with gpus:
            gpus.release()

    gpus = client.semaphore("gpu", slots=2)
    with gpus:
        assert isinstance(in_thread(job).exception(TIMEOUT_S), NotOwned)
        assert held(client) == [0]


@pytest.mark.slow
def test_semaphore_with_block_that_exits_in_another_thread_releases_its_own_slot(client, in_thread):
    def dependency():
        with gpus as mine:
            yield mine.slots

    gpus, blocks = client.semaphore("gpu", slots=3), [dependency() for _ in range(3)]
    assert [next(block) for block in blocks] == [(0,), (1,), (2,)]
    for index, left in (1, [0, 2]), (0, [2]), (2, []):
        in_thread(blocks[index].close).result(TIMEOUT_S)
        assert held(client) == left


@pytest.mark.slow
def test_semaphore_keeps_all_its_slots_while_it_cannot_tell_which_one_another_thread_released(client, in_thread):
    gpus = client.semaphore("gpu", slots=2)
    assert [gpus.acquire() and gpus.slots for _ in range(2)] == [(0,), (1,)]
    for call in lambda: gpus.slots, lambda: gpus.token:
        with pytest.raises(InvalidArgument, match="independent=True"):
            in_thread(call).result(TIMEOUT_S)
    for left in [0, 1], []:
        in_thread(gpus.release).result(TIMEOUT_S)
        assert held(client) == left


@pytest.mark.slow
def test_nesting_more_with_blocks_than_a_semaphore_has_slots_raises_deadlock_error(client):
    gpus = client.semaphore("gpu", slots=2)
    with gpus, gpus, pytest.raises(DeadlockError), gpus:
        pass
    assert held(client) == []


@pytest.mark.slow
def test_losing_one_semaphore_slot_calls_on_lost_and_keeps_the_other_slots_held(lockd_server, client):
    gpus, lost = client.semaphore("gpu", slots=2), threading.Event()
    gpus.on_lost(lost.set)
    any_lost = gpus.lost
    with gpus:
        with pytest.raises(LockLost), gpus as second:
            lockd_server.lose(second)
        assert lost.wait(TIMEOUT_S)
        assert (gpus.owned, gpus.lost.is_set(), any_lost.is_set()) == (True, False, True)
