"""Tests `List()`, and the errors for mixing up the calls that take a name with those that take a token."""

import inspect
from contextlib import suppress
from typing import Any

import pytest

from lockd_client import AsyncLockdClient, InvalidArgument, LockdClient
from lockd_client._rpc import calls, listings
from lockd_client.proto.lockd_pb2 import ListResponse


def test_list_names_each_held_lock_once_and_in_order(lockd_client: LockdClient) -> None:
    assert lockd_client.List() == []
    assert lockd_client.Lock("plain")
    assert lockd_client.try_lock("shared", ttl=0, shared=True)
    assert lockd_client.try_lock("shared", ttl=0, shared=True)
    assert lockd_client.try_lock("db/", ttl=0, tree=True)
    with lockd_client.lock_all(["b", "a"]), lockd_client.semaphore("gpu", slots=4, take=2):
        assert lockd_client.List() == ["a", "b", "db/", "gpu", "plain", "shared"]
    assert lockd_client.List() == ["db/", "plain", "shared"]


async def test_both_clients_list_every_page_once(lockd_client: LockdClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(calls, "PAGE", 2)
    monkeypatch.setattr(listings, "PAGE", 1)
    names = list("abcdefghijk")
    with lockd_client.lock_all(names):
        assert [holder.name for holder in lockd_client.list()] == names
        assert lockd_client.List() == names
        async with AsyncLockdClient(endpoints=lockd_client.endpoints) as client:
            assert [holder.name async for holder in client.list()] == names


def test_listing_fetches_a_page_ahead_only_after_its_first() -> None:
    pages = listings.Pages("", "", None, waiters=False)
    asked: list[list[str]] = []
    while pages.has_more:
        asked.append([])
        flow = pages.read()
        with suppress(StopIteration):
            call: Any = next(flow)
            while True:
                asked[-1].append(call.message.after)
                call = flow.send(ListResponse(next={"": "a", "a": "b", "b": "c", "c": ""}[call.message.after]))
    assert asked == [[""], ["a", "b"], ["c"], []]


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
