"""Tests one semaphore object that several threads or tasks use."""

import asyncio
import threading

import pytest

from lockd_client import DeadlockError, InvalidArgument, LockLost, NotOwned, Slots
from lockd_client._core.semaphore_base import LANES
from tests.client.modes.faults import WITHIN_S
from tests.support.eventually import async_eventually


def held(client):
    return sorted(slot for holder in client.holders("gpu") for slot in holder.held_slots)


@pytest.mark.parametrize("as_set", [False, True])
def test_threads_fill_all_slots_and_each_sees_its_own(client, in_thread, as_set):
    gpus = client.lock_all([Slots("gpu", 3)]) if as_set else client.semaphore("gpu", slots=3)
    together = threading.Barrier(3, timeout=WITHIN_S)

    def job():
        with gpus as mine:
            together.wait()
            assert (gpus.slots, gpus.token) == (mine.slots, mine.token)
            return gpus.slots[0]

    jobs = [in_thread(job) for _ in range(6)]
    assert (sorted(job.result(WITHIN_S) for job in jobs), held(client)) == ([0, 0, 1, 1, 2, 2], [])


@pytest.mark.anyio
async def test_many_tasks_fill_all_slots_with_a_limited_number_of_requests(lockd_server, other):
    async def job():
        async with gpus:
            assert gpus.slots not in used
            used.add(gpus.slots)
            await go.wait()
            used.remove(gpus.slots)

    async with lockd_server.async_client() as client:
        gpus, go, used = client.semaphore("gpu", slots=4), asyncio.Event(), set[object]()
        jobs = asyncio.gather(*(job() for _ in range(2 * LANES)))
        await async_eventually(lambda: (len(used), len(other.get("gpu").waiters)) == (4, LANES), WITHIN_S)
        go.set()
        await jobs
    assert held(other) == []


@pytest.mark.parametrize("size", [1, 3])
def test_dispatcher_waits_for_slots_that_other_threads_release(lockd_server, client, in_thread, size):
    gpus = client.semaphore("gpu", slots=size)
    assert [gpus.acquire(blocking=False) for _ in range(size + 1)] == [True] * size + [False]
    for _ in range(2):
        in_thread(lambda: lockd_server.until_waiting("gpu") and gpus.release())
        assert gpus.acquire()
    for _ in range(size):
        in_thread(gpus.release).result(WITHIN_S)
    with pytest.raises(NotOwned):
        gpus.release()
    assert held(client) == []


@pytest.mark.anyio
async def test_task_releases_the_slot_that_was_taken_just_before_it_was_created(lockd_server, other):
    async def job(go):
        await go.wait()
        await gpus.release()

    async with lockd_server.async_client() as client:
        gpus, events = client.semaphore("gpu", slots=3), [asyncio.Event() for _ in range(3)]
        jobs = [asyncio.create_task(job(go)) for go in events if await gpus.acquire()]
        for index, left in (1, [0, 2]), (2, [0]), (0, []):
            events[index].set()
            await jobs[index]
            assert held(other) == left


def test_block_that_ends_in_another_thread_releases_its_own_slot(client, in_thread):
    def dependency():
        with gpus as mine:
            yield mine.slots

    gpus, blocks = client.semaphore("gpu", slots=3), [dependency() for _ in range(3)]
    assert [next(block) for block in blocks] == [(0,), (1,), (2,)]
    for index, left in (1, [0, 2]), (0, [2]), (2, []):
        in_thread(blocks[index].close).result(WITHIN_S)
        assert held(client) == left


def test_other_thread_cannot_read_or_release_one_of_several_numbered_slots(client, in_thread):
    gpus = client.semaphore("gpu", slots=2)
    assert [gpus.acquire() and gpus.slots for _ in range(2)] == [(0,), (1,)]
    for call in gpus.release, lambda: gpus.slots, lambda: gpus.token:
        with pytest.raises(InvalidArgument, match="independent=True"):
            in_thread(call).result(WITHIN_S)
    assert held(client) == [0, 1]


def test_nested_blocks_that_need_more_slots_than_exist_are_a_deadlock(client):
    gpus = client.semaphore("gpu", slots=2)
    with gpus, gpus, pytest.raises(DeadlockError), gpus:
        pass
    assert held(client) == []


def test_losing_one_slot_runs_the_callback_and_spares_the_others(lockd_server, client):
    gpus, lost = client.semaphore("gpu", slots=2), threading.Event()
    gpus.on_lost(lost.set)
    with gpus:
        with pytest.raises(LockLost), gpus as second:
            lockd_server.lose(second)
        assert lost.wait(WITHIN_S)
        assert (gpus.owned, gpus.lost.is_set()) == (True, False)
