"""Checks that the client frees gRPC's call objects without the help of the cyclic garbage collector.

The finalizer of a call takes a lock. In the last collection at exit, gRPC's threads are gone, and one of them may have
held that lock. The process would then hang.
"""

import asyncio
import gc
from collections.abc import Callable, Iterator
from contextlib import suppress

import grpc
import pytest

from lockd_client import AsyncLockdClient, LockdClient, LockdError
from lockd_client.proto import lockd_pb2
from tests.client.fake_node import Fail, FakeNode
from tests.support.eventually import TIMEOUT_S, async_eventually, eventually


@pytest.fixture
def uncollected() -> Iterator[None]:
    gc.collect()
    gc.disable()
    yield
    gc.enable()


def calls() -> set[int]:
    """Finds gRPC's call objects that are still alive. isinstance() would evaluate Django's lazy objects."""
    return {id(each) for each in gc.get_objects() if issubclass(type(each), grpc.Call)}


def watches(client: LockdClient) -> None:
    events = client.watch(from_revision=1)
    next(events)
    events.close()  # type: ignore[attr-defined]  # it is a generator


@pytest.mark.slow
@pytest.mark.parametrize("use", [lambda client: client.is_locked("a"), watches, lambda client: client.status()])
def test_grpc_calls_are_freed_after_the_client_closes(uncollected: None, use: Callable[[LockdClient], object]) -> None:
    with FakeNode() as node:
        node.state.events.append(lockd_pb2.Event(revision=1))
        before = calls()
        with LockdClient(port=node.port) as client:
            use(client)
        eventually(lambda: calls() <= before)


def test_failed_grpc_calls_are_freed_after_the_client_closes(uncollected: None) -> None:
    with FakeNode() as node:
        before = calls()
        with LockdClient(port=node.port, timeout=TIMEOUT_S) as client:
            client.is_locked("a")
            node.before.append(Fail(grpc.StatusCode.UNAVAILABLE))
            with suppress(LockdError):
                client.is_locked("a")
            with suppress(LockdError):
                client.status()
        with LockdClient(port=1, timeout=0.3) as nowhere, suppress(LockdError):
            nowhere.is_locked("a")
        eventually(lambda: calls() <= before)


@pytest.mark.slow
@pytest.mark.usefixtures("on_grpc_aio")
def test_an_asyncio_stream_that_was_closed_is_freed(uncollected: None) -> None:
    """Its connection stays open for as long as the call object exists."""

    def streams() -> set[int]:
        return {id(each) for each in gc.get_objects() if issubclass(type(each), grpc.aio.StreamStreamCall)}

    async def main() -> None:
        before = streams()
        async with AsyncLockdClient(port=node.port) as client:
            await client.is_locked("a")
            assert streams() - before
            with client._transport.locked_engine() as engine:
                engine.disconnect(0.0)
            await async_eventually(lambda: streams() <= before)

    with FakeNode() as node:
        asyncio.run(main())


@pytest.mark.slow
@pytest.mark.parametrize("is_cancelled", [False, True], ids=["closed", "cancelled"])
def test_asyncio_watch_that_has_ended_is_freed(uncollected: None, is_cancelled: bool) -> None:
    """Otherwise its connection stays open until the node closes it as idle, which gRPC reports on stderr."""

    def watches() -> set[int]:
        return {id(each) for each in gc.get_objects() if issubclass(type(each), (grpc.aio.UnaryStreamCall, grpc.Call))}

    async def follow(client: AsyncLockdClient, has_event: asyncio.Event) -> None:
        async for _ in client.watch(from_revision=1):
            has_event.set()
            if not is_cancelled:
                return

    async def main() -> None:
        async with AsyncLockdClient(port=node.port) as client:
            await client.status()
            before, has_event = watches(), asyncio.Event()
            task = asyncio.create_task(follow(client, has_event))
            await has_event.wait()
            task.cancel()
            await asyncio.wait([task])
            del task
            await async_eventually(lambda: watches() <= before)

    with FakeNode() as node:
        node.state.events.append(lockd_pb2.Event(revision=1))
        asyncio.run(main())
