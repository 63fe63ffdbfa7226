"""Checks that reads cost what they show, and that oversized requests are refused before they are converted."""

import asyncio
import hashlib
from unittest.mock import Mock

import pytest

from lockd.config import Auth, DeclaredToken
from lockd.machine import queries
from lockd.server.api import ROUTES
from lockd.server.services import overview, search, translate
from lockd.serving.http import messages
from lockd_client import AsyncLockdClient
from lockd_client.proto import lockd_pb2 as pb
from tests.support.node import Refusal, running, running_with_http

pytestmark = pytest.mark.anyio

POSTS = [route for route in ROUTES if route.verb == "POST"]


@pytest.fixture
def spy(monkeypatch):
    def install(module, name):
        monkeypatch.setattr(module, name, mock := Mock(wraps=getattr(module, name)))
        return mock

    return install


def waits(name, count):
    return [pb.Operation(id=n + 1, lock=pb.LockRequest(name=name, wait_ms=-1, owner=f"job{n}")) for n in range(count)]


@pytest.mark.slow
async def test_callers_role_is_checked_before_the_http_request_body_is_converted(spy):
    tokens = tuple(
        DeclaredToken(name=role, role=role, prefixes=(), sha256=hashlib.sha256(10 * role.encode()).digest())
        for role in ("read", "admin")
    )
    converted, headers = spy(messages, "from_json"), {"Authorization": f"Bearer {10 * 'read'}"}
    async with running_with_http(auth=Auth(tokens=tokens)) as (_, http):
        for route in POSTS:
            response = await http.post(route.template.format(session_id=1), json={}, headers=headers)
            assert response.status_code == 403, route
    assert not converted.called


async def test_http_api_rejects_oversized_json_lists_before_converting_them_to_protobuf(spy):
    converted = spy(messages, "from_json")
    async with running_with_http() as (_, http):
        for path, field, value in (
            ("convert", "wants", [{"name": "a"}] * 5000),
            ("lock", "metadata", dict.fromkeys(range(5000), "")),
            ("unlock", "request", {"answered": [{}] * 5000}),
            ("tokens", "prefixes", ["a\\"] * 5000),
        ):
            response = await http.post(f"/v1/{path}", json={"owner": "me", field: value})
            assert response.status_code == 400
            assert f"{field} has too many items" in response.json()["detail"]
    assert not converted.called


async def test_largest_valid_request_is_accepted_and_listed():
    wants = [{"name": str(n) + '",{[\\' * 100, "mode": "SLOTS", "take": 1, "slots": 2} for n in range(64)]
    metadata = {chr(48 + n // 64) + chr(48 + n % 64): "" for n in range(2048)}
    async with running_with_http() as (_, http):
        assert (await http.post("/v1/lock", json={"wants": wants, "metadata": metadata})).json()["acquired"]
        assert (await http.get("/v1/locks?limit=1")).json()["holders"][0]["metadata"] == metadata


@pytest.mark.slow
async def test_grpc_request_with_too_many_items_in_a_field_is_refused_before_it_is_processed(spy):
    digested = spy(translate, "digest")
    async with running() as node:
        with pytest.raises(Refusal, match="wants has 5000 names; it must have 1 to 64"):
            await node.lock(wants=[{"name": "a"}] * 5000)
        with pytest.raises(Refusal, match="answered has 5000 ranges; the limit is 64"):
            await node.lock("a", request={"client": bytes(16), "sequence": 1, "answered": [{}] * 5000})
        with pytest.raises(Refusal, match="metadata has 40000 entries"):
            await node.lock("a", metadata={str(n): "" for n in range(40_000)}, request={"id": b"1"})
    assert not digested.called


async def test_listing_or_searching_locks_does_not_build_details_for_every_waiter_in_a_long_queue(spy):
    async with running() as node:
        await node.lock("a")
        async with node.stream(*waits("a", 200)):
            await node.waiters("a", 200)
            described, searched = spy(queries, "_waiter_info"), spy(search, "owner_matches")
            visited = spy(overview, "_lock_of")
            assert (await node.call("List", with_waiters=True, owner="job199")).waiters[0].position == 199
            assert (await node.call("Search")).rows[0].waiters_count == 200
            assert (await node.call("ListAwaited")).locks[0].waiters_count == 200
            assert (described.call_count, searched.call_count, visited.call_count) == (1, 1, 1)


async def test_filtered_listing_continues_on_the_next_page_after_a_long_queue(monkeypatch):
    monkeypatch.setattr(queries, "ROWS_PER_PAGE", 5)
    async with running() as node:
        await node.lock("a")
        await node.lock("b", owner="me")
        async with node.stream(*waits("a", 5)):
            await node.waiters("a", 5)
            first = await node.call("List", with_waiters=True, owner="me")
            second = await node.call("List", with_waiters=True, owner="me", after=first.next)
            assert (list(first.holders), [each.name for each in second.holders]) == ([], ["b"])


@pytest.mark.slow
async def test_explain_finds_holders_at_the_end_of_a_long_queue_without_listing_it(spy):
    async with running() as node, AsyncLockdClient(port=node.daemon.port) as client:
        await node.lock("licence")
        async with node.stream(*waits("licence", 300)):
            await node.waiters("licence", 300)
            tasks = []
            for n in range(3):
                await node.lock("gpu", mode=pb.SHARED, owner="outer", agent=f"run/{n}")
                tasks.append(asyncio.ensure_future(node.lock("licence", owner="inner", agent=f"run/{n}", wait_ms=-1)))
                await node.waiters("licence", 301 + n)
            described = spy(queries, "_waiter_info")
            found = await client.explain("gpu")
            assert ([each.waits.position for each in found.chain], found.is_whole) == ([300, 301, 302], True)
            assert described.call_count == len(found.chain[0].lock.waiters) + 1 + 3  # One looks past the page.
            for task in tasks:
                task.cancel()


async def test_brief_status_response_has_the_leader_but_omits_the_member_list():
    async with running() as node, node.stream(pb.Operation(id=1, status={"brief": True})) as stream:
        status = (await stream.result()).status
        assert (status.leader_id, status.node_id, list(status.members)) == (1, 0, [])
