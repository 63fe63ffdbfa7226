"""Tests `List()`, and the errors for mixing up the calls that take a name with those that take a token."""

import inspect
from typing import Any

import pytest

from lockd_client import AsyncLockdClient, InvalidArgument, LockdClient


def test_list_names_each_held_lock_once_and_in_order(lockd_client: LockdClient) -> None:
    assert lockd_client.List() == []
    assert lockd_client.Lock("plain")
    assert lockd_client.try_lock("shared", ttl=0, shared=True)
    assert lockd_client.try_lock("shared", ttl=0, shared=True)
    assert lockd_client.try_lock("db/", ttl=0, tree=True)
    with lockd_client.lock_all(["b", "a"]), lockd_client.semaphore("gpu", slots=4, take=2):
        assert lockd_client.List() == ["a", "b", "db/", "gpu", "plain", "shared"]
    assert lockd_client.List() == ["db/", "plain", "shared"]


def test_unlock_with_a_name_names_the_call_that_takes_one(lockd_client: Any) -> None:
    assert lockd_client.Lock("a")
    with pytest.raises(InvalidArgument, match=r"token must be an int, not str: .* Unlock\(name\)"):
        lockd_client.unlock("a")
    assert lockd_client.Unlock("a")


async def test_asyncio_client_lists_names_and_explains_the_same_mistake(lockd_client: LockdClient) -> None:
    client: Any = AsyncLockdClient(endpoints=lockd_client.endpoints)
    async with client:
        assert inspect.iscoroutinefunction(client.Lock)
        assert await client.Lock("a")
        with pytest.raises(InvalidArgument, match=r"Unlock\(name\)"):
            await client.unlock("a")
        assert await client.List() == ["a"]


def test_lock_accepts_all_its_arguments_as_keywords(lockd_client: LockdClient) -> None:
    assert LockdClient.Lock(self=lockd_client, name="report")
