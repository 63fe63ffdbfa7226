"""Checks that the clients which one test leaves open cannot disturb the next."""

import asyncio
import gc

import pytest

from lockd_client import AsyncLockdClient, LockdClient
from tests.client.fake_node import FakeNode
from tests.support.client_time import LONG_TTL_S
from tests.support.leftover_clients import new_clients_disconnected, open_transports


def drop_blocking_holder(endpoint):
    assert LockdClient(endpoints=[endpoint]).lock("a", ttl=LONG_TTL_S).acquire()


def drop_asyncio_holder(endpoint):
    async def acquire():
        assert await AsyncLockdClient(endpoints=[endpoint]).lock("a", ttl=LONG_TTL_S).acquire()

    asyncio.run(acquire())


def has_active_client(endpoint):
    engines = [each.engine for each in open_transports() if endpoint in each.engine.links.picker.endpoints]
    return any(engine.has_work or engine.links.all for engine in engines)


@pytest.mark.parametrize("drop_holder", [drop_blocking_holder, drop_asyncio_holder])
def test_garbage_collected_client_stops_reconnecting_when_its_test_ends(drop_holder):
    with new_clients_disconnected(), FakeNode() as node:
        drop_holder(node.endpoint)
        gc.collect()
        assert has_active_client(node.endpoint)
    assert not has_active_client(node.endpoint)


def test_client_of_a_wider_fixture_keeps_its_lock_when_a_test_ends():
    with FakeNode() as node, LockdClient(endpoints=[node.endpoint]) as client, client.lock("a", ttl=LONG_TTL_S) as lock:
        with new_clients_disconnected():
            assert client.is_locked("a")
        assert lock.owned


def test_client_that_a_framework_keeps_works_in_the_next_test():
    with FakeNode() as node:
        with new_clients_disconnected():
            client = LockdClient(endpoints=[node.endpoint])
            assert not client.is_locked("a")
        with client, client.lock("a", ttl=LONG_TTL_S):
            assert client.is_locked("a")
