"""Checks when and where an asyncio client runs callbacks, which must not depend on its transport."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import closing
from contextvars import ContextVar

import pytest

from lockd_client import AsyncLockdClient
from lockd_client.proto import lockd_pb2
from tests.client.fake_node import FakeNode
from tests.support.eventually import async_eventually, eventually

REQUEST = ContextVar("request", default="none")


@pytest.fixture
def node() -> Iterator[FakeNode]:
    with FakeNode() as node:
        yield node


async def held(client: AsyncLockdClient, name: str = "a"):
    lock = client.lock(name, ttl=600)
    await lock.acquire()
    return lock


def lose(*locks) -> None:
    """Makes the client lose these locks together in another thread, as if that had read a node's notices."""

    def handle_notices() -> None:
        with locks[0]._transport.locked_engine() as engine:
            engine.leases.handle_notices([lockd_pb2.Notice(token=lock.token) for lock in locks], 0)

    thread = threading.Thread(target=handle_notices)
    thread.start()
    thread.join()


async def test_callbacks_of_different_locks_run_in_the_order_of_their_events(node: FakeNode) -> None:
    async with AsyncLockdClient(node.endpoint) as client:
        locks, called = [await held(client, f"a{number}") for number in range(20)], []
        for number, lock in enumerate(locks):
            lock.on_state(lambda _, number=number: called.append(("state", number)))
            lock.on_lost(lambda number=number: called.append(("lost", number)))
        lose(*locks)
        await async_eventually(lambda: len(called) == 40)
    assert called == [(kind, number) for number in range(20) for kind in ("state", "lost")]


def test_callback_runs_if_the_lock_is_lost_in_the_last_step_of_run_until_complete(node: FakeNode) -> None:
    client, called = AsyncLockdClient(node.endpoint), threading.Event()

    async def main() -> None:
        lock = await held(client)
        lock.on_lost(called.set)
        lose(lock)

    with closing(asyncio.new_event_loop()) as loop:
        loop.run_until_complete(main())
    assert called.is_set()
    asyncio.run(client.close())


async def test_callback_does_not_see_the_context_of_the_task_that_scheduled_it(node: FakeNode) -> None:
    async with AsyncLockdClient(node.endpoint) as client:
        REQUEST.set("first")
        lock, seen = await held(client), []
        lose(lock)
        lock.on_lost(lambda: seen.append(REQUEST.get()))
        assert await async_eventually(lambda: seen) == ["none"]


async def test_failed_callback_is_reported_to_the_loop_and_the_next_one_runs(node: FakeNode) -> None:
    loop, reported, called = asyncio.get_running_loop(), [], asyncio.Event()
    handler = loop.get_exception_handler()
    loop.set_exception_handler(lambda _, context: reported.append(context["message"]))
    async with AsyncLockdClient(node.endpoint) as client:
        lock = await held(client)
        lock.on_lost(lambda: 1 / 0)
        lock.on_lost(called.set)
        lose(lock)
        await called.wait()
    loop.set_exception_handler(handler)
    assert reported == ["a callback of a lock failed"]


def test_callback_runs_on_its_loop_if_the_lock_is_lost_just_before_that_loop_ends(node: FakeNode) -> None:
    client, called_in = AsyncLockdClient(node.endpoint), []

    async def main() -> None:
        lock = await held(client)
        lock.on_lost(lambda: called_in.append(threading.current_thread()))
        lose(lock)

    asyncio.run(main())
    assert called_in == [threading.current_thread()]
    asyncio.run(client.close())


async def test_callback_of_another_loop_runs_while_the_first_loop_is_blocked(node: FakeNode) -> None:
    async with AsyncLockdClient(node.endpoint) as client:
        lock, is_ready = await held(client), threading.Event()

        async def in_other_loop() -> None:
            called = asyncio.Event()
            lock.on_lost(called.set)
            is_ready.set()
            await called.wait()

        thread = threading.Thread(target=asyncio.run, args=(in_other_loop(),), daemon=True)
        thread.start()
        eventually(is_ready.is_set)
        lose(lock)
        eventually(lambda: not thread.is_alive())


@pytest.mark.slow
async def test_watch_behind_wanted_starts_while_the_loop_is_blocked(node: FakeNode) -> None:
    async with AsyncLockdClient(node.endpoint) as client:
        lock = await held(client)
        assert not lock.wanted.is_set()
        eventually(lambda: node.calls(lockd_pb2.WatchRequest))
