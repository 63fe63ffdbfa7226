"""Tests that long responses come in pages of less than the 4 MiB that gRPC clients accept by default."""

import asyncio
import math
from collections.abc import AsyncIterator
from typing import Any

import grpc
import pytest

from lockd.config import Auth, DeclaredToken
from lockd.machine import outcomes as o
from lockd.machine.commands import RegistryKind, Role
from lockd.machine.tables import CycleLink
from lockd.server.services import paging, registry, tokens, translate
from lockd_client.proto import lockd_pb2 as pb
from tests.server.credentials import CI, ask, bearer, hashed
from tests.support.node import Node, Refusal, running

LARGE = {"note": "ü" * 30_000}
BYTES_MAX = 2 * paging.BYTES_MAX + 100_000
"""A response may have a full list of holds, a full list of waiters, and one entry beyond the limit."""


async def listed(node: Node, method: str = "List", limit: int = 1000, **fields: Any) -> AsyncIterator[Any]:
    after = ""
    while True:
        page = await node.call(method, after=after, limit=limit, **fields)
        assert page.ByteSize() < BYTES_MAX
        yield page
        after = page.next
        if not after:
            return


async def wait_for(node: Node, name: str, count: int, metadata: dict[str, str] = LARGE) -> list[asyncio.Task[Any]]:
    waiting = [asyncio.ensure_future(node.lock(name, wait_ms=-1, metadata=metadata)) for _ in range(count)]
    await node.waiters(name, count)
    return waiting


async def leave(waiting: list[asyncio.Task[Any]]) -> None:
    for task in waiting:
        task.cancel()
    await asyncio.gather(*waiting, return_exceptions=True)


@pytest.mark.slow
async def test_list_of_large_holds_is_paginated_by_size():
    async with running(metadata_bytes=65_536) as node:
        for number in range(100):
            await node.lock(f"l/{number:03}", metadata=LARGE)
        found = [page async for page in listed(node, with_waiters=True)]
        names = [holder.name for page in found for holder in page.holders]
        assert names == [f"l/{number:03}" for number in range(100)]
        assert 6 <= len(found) <= 8


@pytest.mark.slow
async def test_large_waiters_of_one_lock_are_paginated_by_size():
    async with running(metadata_bytes=65_536) as node:
        await node.lock("a", metadata=LARGE)
        waiting = await wait_for(node, "a", 80)
        await node.lock("b")
        found = await node.call("Get", name="a", limit=1000)
        assert found.ByteSize() < BYTES_MAX
        assert (found.waiters_count, [waiter.position for waiter in found.waiters]) == (80, list(range(17)))
        for pages in (listed(node, "Get", name="a"), listed(node, with_waiters=True)):
            rows = [row async for page in pages for row in (*page.holders, *page.waiters) if row.name == "a"]
            assert [row.position for row in rows[1:]] == list(range(80))
        assert [holder.name async for page in listed(node) for holder in page.holders] == ["a", "b"]
        await leave(waiting)


@pytest.mark.parametrize("ask", [{"method": "Get", "name": "a"}, {"with_waiters": True}], ids=["Get", "List"])
@pytest.mark.parametrize("limit", [1, 2, 5, 7])
async def test_pages_of_one_lock_contain_each_holder_and_waiter_once(ask, limit):
    async with running() as node:
        tokens = [(await node.lock("a", mode=pb.SHARED)).token for _ in range(4)]
        tokens.insert(0, (await node.lock("a", mode=pb.SHARED_TREE)).token)
        waiting = await wait_for(node, "a", 7, metadata={})
        pages = [page async for page in listed(node, limit=limit, **ask)]
        assert [holder.token for page in pages for holder in page.holders] == tokens
        assert [waiter.position for page in pages for waiter in page.waiters] == list(range(7))
        assert len(pages) == math.ceil(7 / limit)
        await leave(waiting)


async def test_request_for_a_tree_and_a_name_beneath_it_is_on_the_pages_as_both():
    wants = [pb.Want(name="a/", mode=pb.SHARED_TREE), pb.Want(name="a/b", mode=pb.SHARED)]
    async with running() as node:
        for _ in range(2):
            assert (await node.lock(wants=wants)).acquired
        whole = await node.get("a/b")
        assert len(whole.holders) == 4
        paged = [each async for page in listed(node, "Get", name="a/b", limit=1) for each in page.holders]
        assert [(each.token, each.tree) for each in paged] == [(each.token, each.tree) for each in whole.holders]


@pytest.mark.parametrize("ask", [{"method": "Get", "name": "a"}, {"method": "List"}], ids=["Get", "List"])
async def test_no_holder_is_skipped_if_earlier_ones_release_between_pages(ask):
    async with running() as node:
        tokens = [(await node.lock("a", mode=pb.SHARED)).token for _ in range(5)]
        seen = []
        async for page in listed(node, limit=2, **ask):
            for holder in page.holders:
                seen.append(holder.token)
                await node.unlock(token=holder.token)
        assert seen == tokens


async def test_page_of_names_has_five_for_each_row_and_no_holders():
    names = [f"n/{number:02}" for number in range(12)]
    async with running() as node:
        for _ in range(2):
            await node.lock(wants=[pb.Want(name=name, mode=pb.SHARED) for name in names])
        pages = [page async for page in listed(node, limit=1, names_only=True)]
        assert [page.names for page in pages] == [names[:5], names[5:10], names[10:]]
        assert not any(page.holders for page in pages)


def test_page_of_long_names_ends_at_its_limit_in_bytes():
    names = tuple(f"{number:04}{'ü' * 254}" for number in range(5000))
    page = translate.list_response(o.HoldPage((), names=names), clock_ms=1)
    assert page["names"] == names[: paging.BYTES_MAX // 512]
    assert page["next"] == page["names"][-1]


async def test_names_continue_after_a_lock_whose_holders_were_split():
    """During an upgrade, a client can get one page from a node that ignores `names_only`."""
    async with running() as node:
        for name in "aab":
            await node.lock(name, mode=pb.SHARED)
        first = await node.call("List", limit=1)
        assert (await node.call("List", after=first.next, names_only=True)).names == ["b"]


@pytest.mark.parametrize("other", [{"with_waiters": True}, {"token": 1}], ids=["with_waiters", "token"])
async def test_list_of_names_refuses_what_needs_details(other):
    async with running() as node:
        with pytest.raises(Refusal, match="names_only cannot be combined with with_waiters or token"):
            await node.call("List", names_only=True, **other)


async def test_list_of_names_stays_within_the_prefixes_of_a_token():
    auth = Auth(tokens=(DeclaredToken(name="ci", role="lock", prefixes=("ci/",), sha256=hashed(CI)),))
    async with running(auth=auth) as node:
        await ask(node, CI, "Lock", name="ci/a")
        assert (await ask(node, CI, "List", prefix="ci/", names_only=True)).names == ["ci/a"]
        with pytest.raises(Refusal, match="ci/"):
            await ask(node, CI, "List", names_only=True)


@pytest.mark.parametrize("after", ["a", "\x1f1.2.3", "\x1f1.2.3." + "9" * 30, "a\x1f1.2.3.4"])
async def test_get_refuses_a_malformed_after(after):
    async with running() as node:
        with pytest.raises(Refusal, match="after must be the `next` value of an earlier Get"):
            await node.call("Get", name="a", after=after)


@pytest.mark.slow
async def test_pages_of_a_large_lock_set_contain_every_name():
    async with running(metadata_bytes=65_536) as node:
        wants = [pb.Want(name=f"s/{number:02}") for number in range(64)]
        token = (await node.lock(wants=wants, metadata=LARGE)).token
        found = [page async for page in listed(node, token=token)]
        assert [holder.name for page in found for holder in page.holders] == [want.name for want in wants]


def test_access_token_and_registry_lists_are_paginated_by_size():
    prefixes = tuple(f"{number:0512}" for number in range(64))
    same: Any = {"name": "ci", "role": Role.LOCK, "prefixes": prefixes, "created_ms": 0, "created_by": "ops"}
    shown = tuple(o.CredentialInfo(id=id, **same) for id in range(1, 101))
    answer = tokens.list_tokens_response(o.Credentials(shown, next=100), 1)
    assert (answer["next"], len(answer["tokens"])) == (31, 31)
    entries = tuple((id, "é" * 256) for id in range(1, 10_001))
    answer = registry.list_registered_response(o.Registered(RegistryKind.CLIENT, entries), 1)
    assert pb.ListRegisteredResponse(**answer).ByteSize() < BYTES_MAX
    assert answer["next"] == answer["entries"][-1].id == len(answer["entries"]) < 10_000


def test_long_deadlock_cycle_is_truncated_to_fit_the_response():
    cycle = tuple(CycleLink(owner="o" * 256, session=1, agent="a" * 128, name="n" * 512) for _ in range(10_000))
    answer = pb.LockResponse(**translate.lock_response(o.Deadlock(cycle), 1))
    assert answer.ByteSize() < BYTES_MAX
    assert answer.cycle


@pytest.mark.parametrize("letter", ["a", "ü", "\U0001f512"])
async def test_permission_error_with_many_long_prefixes_reaches_the_client(letter: str):
    prefixes = tuple(f"{number:02}" + letter * (500 // len(letter.encode())) for number in range(64))
    auth = Auth(tokens=(DeclaredToken(name="ci", role="lock", prefixes=prefixes, sha256=hashed(CI)),))

    async with running(auth=auth) as node:
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await node.locks.Lock(pb.LockRequest(name=letter * 100), metadata=bearer(CI))
        assert (refused.value.code().name, Refusal(refused.value).reason) == ("PERMISSION_DENIED", "PERMISSION_DENIED")
        assert (refused.value.details() or "").startswith(f"'{letter * 100}' is outside the prefixes of ci: '00")
        assert await ask(node, CI, "Status")
