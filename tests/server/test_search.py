"""Tests Search, which sorts, filters and groups the current locks."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from lockd.server.services import search
from lockd_client.proto import lockd_pb2 as pb
from tests.server.calls import waiting
from tests.server.credentials import ADMIN, AUTH, CI, bearer
from tests.support.eventually import TIMEOUT_S
from tests.support.node import Node, Refusal, running

OWNERS = {
    "db/main": "ada@host1:4711",
    "ci/b/2": "bob@host2:1",
    "ci/a": "canada@host1:2",
    "ci/b/1": "ada@host2:3",
    "solo/only": "eve",
}


def with_locks(scenario: Callable[[Node], Awaitable[None]]) -> None:
    """Runs a scenario on a node where the locks in OWNERS are held, and two requests wait for ci/b/1."""

    async def go() -> None:
        async with running() as node:
            for name, owner in OWNERS.items():
                await node.lock(name, owner=owner, reason=f"for {name}", metadata={"large": "x"})
            tasks = [await waiting(node, "ci/b/1", count, owner="late@host3:9") for count in (1, 2)]
            await scenario(node)
            for task in tasks:
                task.cancel()

    asyncio.run(go())


async def names(node: Node, **fields: Any) -> list[str]:
    """Returns the names on all pages of a search, which it reads two rows at a time."""
    found, after = [], ""
    while True:
        page = await node.call("Search", limit=2, after=after, **fields)
        found += [row.name for row in page.rows]
        if not (after := page.next):
            assert page.total_rows == len(found)
            return found


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(search, "ROWS_PER_CHUNK", 2)


@pytest.mark.slow
def test_search_keeps_each_sort_order_across_pages() -> None:
    async def scenario(node: Node) -> None:
        by_owner = sorted(OWNERS, key=OWNERS.__getitem__)
        by_waiters = ["ci/b/1", "ci/a", "ci/b/2", "db/main", "solo/only"]
        by_age = [each.name for each in sorted((await node.call("List")).holders, key=lambda each: each.acquired_ms)]
        orders = {pb.ORDER_NAME: sorted(OWNERS), pb.ORDER_OWNER: by_owner, pb.ORDER_WAITERS: by_waiters}
        for order, expected in (orders | {pb.ORDER_AGE: by_age}).items():
            assert await names(node, order=order) == expected
            assert await names(node, order=order, reverse=True) == expected[::-1]

    with_locks(scenario)


@pytest.mark.slow
def test_lock_search_owner_filter_matches_a_user_or_a_host() -> None:
    async def scenario(node: Node) -> None:
        assert await names(node, owner="ada") == ["ci/b/1", "db/main"]
        assert await names(node, owner="ada@host1") == ["db/main"]
        assert await names(node, owner="@host1") == ["ci/a", "db/main"]
        assert await names(node, owner="late") == await names(node, only_awaited=True) == ["ci/b/1"]
        (awaited,) = (await node.call("Search", only_awaited=True)).rows
        assert (awaited.holder.owner, awaited.holders_count, awaited.waiters_count) == ("ada@host2:3", 1, 2)
        await node.call("OpenSession", ttl_ms=60_000, owner="ada@host1:4711")
        for part, count in (("ada", 1), ("@host1", 1), ("ad", 0)):
            assert len((await node.call("ListSessions", owner_part=part)).sessions) == count

    with_locks(scenario)


@pytest.mark.slow
def test_lock_search_result_shows_the_holder_that_matches_the_filter() -> None:
    async def scenario(node: Node) -> None:
        session = await node.open_session(60_000)
        await node.lock("read", mode=pb.SHARED, owner="first")
        await node.lock("read", mode=pb.SHARED, owner="second", session_id=session)
        for fields, owner in (({"mode": pb.ONLY_SHARED}, "first"), ({"session_id": session}, "second")):
            (row,) = (await node.call("Search", **fields)).rows
            assert (row.name, row.holders_count, row.holder.owner) == ("read", 2, owner)

    with_locks(scenario)


def test_lock_search_groups_names_by_the_first_path_segment_after_the_prefix() -> None:
    async def scenario(node: Node) -> None:
        found = await node.call("Search", group=True)
        assert [(row.name, row.locks, row.holders_count, row.waiters_count) for row in found.rows] == [
            ("ci/", 3, 3, 2),
            ("db/main", 1, 1, 0),
            ("solo/only", 1, 1, 0),
        ]
        oldest = found.rows[0].holder
        assert (found.total_locks, oldest.name, oldest.reason, dict(oldest.metadata)) == (5, "ci/b/2", "for ci/b/2", {})
        assert await names(node, group=True, prefix="ci/") == ["ci/a", "ci/b/"]

    with_locks(scenario)


@pytest.mark.slow
def test_invalid_lock_search_request_is_refused_with_the_field_name() -> None:
    async def scenario(node: Node) -> None:
        bad: list[dict[str, Any]] = [{"order": 9}, {"mode": 9}, {"limit": 1001}, {"prefix": "x" * 513}]
        bad += [{"owner": "x" * 257}]
        bad += [{"after": text} for text in ("x", "1", '[1, "by age"]', '["", 1]', "[" * 100_000)]
        for fields in bad:
            with pytest.raises(Refusal, match=f"INVALID_ARGUMENT.*{next(iter(fields))}"):
                await node.call("Search", **fields)
        with pytest.raises(Refusal, match=r"INVALID_ARGUMENT.*owner_part"):
            await node.call("ListSessions", owner_part="x" * 257)

    with_locks(scenario)


def test_lock_searches_run_one_at_a_time_and_are_refused_when_their_queue_is_full(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(search, "SEARCHES_MAX", 3)
    started: list[object] = []
    resume = asyncio.Event()

    async def paused(*arguments: object) -> list[object]:
        started.append(arguments)
        await resume.wait()
        return []

    monkeypatch.setattr(search, "_matching_locks", paused)

    async def scenario(node: Node) -> None:
        calls = [asyncio.ensure_future(node.call("Search")) for _ in range(4)]
        (refused,), admitted = await asyncio.wait(calls, timeout=TIMEOUT_S, return_when=asyncio.FIRST_COMPLETED)
        assert "LIMIT_REACHED: searches: 3 of 3 are in use" in str(refused.exception())
        assert len(started) == 1
        resume.set()
        await asyncio.gather(*admitted)
        await node.call("Search")
        assert len(started) == 4

    with_locks(scenario)


async def test_lock_search_returns_only_locks_within_the_callers_prefixes() -> None:
    async with running(auth=AUTH) as node:
        both = pb.LockRequest(wants=[pb.Want(name="ci/a"), pb.Want(name="cid/secret"), pb.Want(name="db/secret")])
        await node.locks.Lock(both, metadata=bearer(ADMIN))
        for prefix, expected in (("", ["ci/a"]), ("c", ["ci/a"]), ("db/", [])):
            found = await node.locks.Search(pb.SearchRequest(prefix=prefix, group=True), metadata=bearer(CI))
            assert ([row.name for row in found.rows], found.total_locks) == (expected, len(expected))
            assert "secret" not in str(found)


@pytest.mark.slow
def test_lock_search_reports_semaphore_sizes_and_blocking_tree_locks() -> None:
    async def scenario(node: Node) -> None:
        await node.call("SetSize", name="gpu", size=8)
        await node.lock("gpu", mode=pb.SLOTS, take=3)
        (gpu,) = (await node.call("Search", prefix="gpu", mode=pb.ONLY_SHARED)).rows
        assert (gpu.size, gpu.slots_held, list(gpu.holder.held_slots)) == (8, 3, [0, 1, 2])
        await node.lock("cold/", mode=pb.EXCLUSIVE_TREE, owner="ops")
        task = await waiting(node, "cold/a", 1)
        tree, frozen = (await node.call("Search", prefix="cold/a")).rows
        assert (tree.name, tree.holder.tree, tree.awaited_since_ms) == ("cold/", "cold/", 0)
        assert (frozen.name, frozen.holder.tree, frozen.holder.owner) == ("cold/a", "cold/", "ops")
        assert frozen.awaited_since_ms == (await node.get("cold/a")).waiters[0].since_ms
        task.cancel()

    with_locks(scenario)


async def test_lock_search_shows_a_lock_outside_the_callers_prefix_only_if_it_covers_that_prefix() -> None:
    async with running(auth=AUTH) as node:
        for name, mode, owner in (
            ("c", pb.SHARED, "secret"),
            ("c", pb.SHARED_TREE, "ops"),
            ("d", pb.SHARED_TREE, "secret"),
        ):
            await node.locks.Lock(pb.LockRequest(name=name, mode=mode, owner=owner), metadata=bearer(ADMIN))
        (row,) = (await node.locks.Search(pb.SearchRequest(), metadata=bearer(CI))).rows
        assert (row.name, row.holders_count, row.holder.owner) == ("c", 1, "ops")
