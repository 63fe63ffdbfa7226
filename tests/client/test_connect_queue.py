"""Checks that the clients of an overloaded event loop take turns at connecting."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from lockd_client import AsyncLockdClient
from lockd_client._async.connect_queue import CONNECTING_MAX, ConnectQueue
from lockd_client._engine.engine import Engine
from lockd_client._engine.operation import Link
from tests.client.fake_node import FakeNode


def test_limit_on_concurrent_connection_attempts_applies_per_endpoint():
    queue, started = ConnectQueue(), list[Link]()
    *first, waiting, closed = (Link("a:1", is_stream=True, time=0) for _ in range(CONNECTING_MAX + 2))
    elsewhere = Link("b:1", is_stream=True, time=0)
    for link in (*first, waiting, closed, elsewhere):
        queue.add(link, started.append)
    queue.discard(closed)
    assert started == [*first, elsewhere]
    for link in first:
        queue.discard(link)
    assert started == [*first, elsewhere, waiting]


@pytest.mark.anyio
@pytest.mark.usefixtures("on_grpc_aio")
async def test_many_async_clients_on_an_overloaded_event_loop_all_manage_to_connect(monkeypatch):
    monkeypatch.setattr(Engine, "is_lagging", True)
    monkeypatch.setattr(Engine, "note_lag", lambda *_: None)
    async with AsyncExitStack() as stack:
        port = stack.enter_context(FakeNode()).port
        clients = [
            await stack.enter_async_context(AsyncLockdClient(port=port, timeout=60)) for _ in range(2 * CONNECTING_MAX)
        ]
        assert not any(await asyncio.gather(*(client.is_locked("a") for client in clients)))
