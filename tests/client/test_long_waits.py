"""Tests that the log names a long wait for a lock, and its holder."""

import asyncio
import logging
from concurrent.futures import ThreadPoolExecutor

import pytest

from lockd_client import AsyncLockdClient, Slots, Tree
from tests.support.eventually import eventually


@pytest.fixture(autouse=True)
def _logs_info(caplog):
    caplog.set_level(logging.INFO, "lockd_client")


def waits_in(caplog):
    return [message for message in caplog.messages if message.startswith("waiting for")]


@pytest.mark.parametrize(
    ("wanted", "subject"),
    [
        (["a/b"], "'a/b'"),
        ([Slots("a/b", 2)], "'a/b'"),
        ([Tree("a/")], "'a/'"),
        (["_free", "a/b"], "'_free' and 1 more"),
    ],
)
def test_long_wait_is_logged_with_its_holder(lockd_server, lockd_client, caplog, wanted, subject):
    with ThreadPoolExecutor(1) as pool, lockd_client.lock("a/b", owner="ann", reason="backup"):
        pool.submit(lockd_client.lock_all(wanted).acquire)
        eventually(lambda: list(lockd_client.waiters("a/")))
        lockd_server.advance(4)
        assert waits_in(caplog) == []
        lockd_server.advance(20)
        eventually(lambda: waits_in(caplog))
    assert waits_in(caplog) == [f"waiting for the lock {subject}: 'a/b' is held by ann (backup)"]


async def test_long_wait_of_a_task_is_logged_with_its_holder(lockd_server, lockd_client, caplog):
    async with AsyncLockdClient(endpoints=lockd_client.endpoints) as client:
        async with client.lock("a", owner="ann"):
            waiter = asyncio.create_task(client.lock("a").acquire())
            await lockd_server.advance_async(20)
            await asyncio.to_thread(eventually, lambda: waits_in(caplog))
        await waiter
    assert waits_in(caplog) == ["waiting for the lock 'a': 'a' is held by ann"]
