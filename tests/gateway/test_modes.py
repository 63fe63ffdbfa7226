"""Tests semaphores, tree locks, hand-overs and asks over HTTP, in the metrics, and through the compatibility APIs."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from typing import Any

import httpx
import pytest

from tests.gateway.compat import info, said
from tests.server.modes import AUTH, OPS, TEAM
from tests.support.metrics import metrics, until
from tests.support.node import running_with_http

FREEZE = {"name": "db/", "mode": "EXCLUSIVE_TREE", "owner": "ops", "reason": "disk swap"}


def over_http(scenario: Callable[[httpx.AsyncClient], Awaitable[None]], **options: Any) -> None:
    async def run() -> None:
        async with running_with_http(**options) as (_, http):
            await scenario(http)

    asyncio.run(run())


async def post(http: httpx.AsyncClient, path: str, **fields: Any) -> Any:
    response = await http.post(f"/v1/{path}", json=fields)
    assert response.status_code == 200, response.text
    return response.json()


@pytest.mark.slow
def test_semaphore_tree_lock_and_lock_handover_calls_over_http_appear_in_the_metrics():
    async def scenario(http: httpx.AsyncClient) -> None:
        assert (await post(http, "sizes", name="gpu/1", size=4))["previousSize"] == 0
        held = await post(http, "lock", name="gpu/1", mode="SLOTS", take=2)
        assert held["granted"][0]["heldSlots"] == [0, 1]
        wants = [{"name": "gpu/1", "mode": "SLOTS", "take": 3}, {"name": "db/", "mode": "SHARED_TREE"}]
        held = await post(http, "convert", token=held["token"], wants=wants)
        held = await post(http, "take-over", token=held["token"], ttlMs=600_000)
        assert (await post(http, "ask", token=held["token"], reason="deploy"))["outcome"] == "ASKED"
        assert (await http.get("/v1/sizes")).json()["sizes"] == [{"name": "gpu/1", "size": 4, "held": 3, "waiters": 0}]
        bad = await http.post("/v1/take-over", json={"token": held["token"]})
        assert (bad.status_code, bad.json()["reason"]) == (400, "INVALID_ARGUMENT")

        wants = [{"name": "gpu/1", "mode": "SLOTS", "take": 2}, {"name": "db/", "mode": "EXCLUSIVE_TREE"}]
        waiting = asyncio.ensure_future(post(http, "lock", wants=wants, waitMs=-1))
        found = await until(http, "lockd_tree_waiters", 1)
        assert found.by("lockd_slots_held", "name") == {"gpu/*": 3}
        assert found.by("lockd_slots_awaited", "name") == {"gpu/*": 2}
        assert found.by("lockd_semaphore_size", "semaphore") == {"gpu/1": 4}
        assert found.by("lockd_semaphore_used", "semaphore") == {"gpu/1": 3}
        assert (found.value("lockd_trees_held"), found.value("lockd_holds_asked")) == (1, 1)
        assert found.by("lockd_holds_replaced_total", "how") == {"converted": 1, "taken_over": 1}
        assert found.value("lockd_lock_events_total", event="asked") == 1
        assert found.value("lockd_lock_hold_seconds_count", name="gpu/*") == 1, "only the conversion ends a hold"
        assert found.value("lockd_calls_total", method="TakeOver", outcome="GRANTED") == 1
        await post(http, "unlock", token=held["token"])
        assert (await waiting)["acquired"]

    over_http(scenario)


def test_cancelling_a_completed_lock_takeover_returns_granted_with_its_fencing_token():
    async def scenario(http: httpx.AsyncClient) -> None:
        request = {"id": "b25l", "notAfterMs": 240_000}
        token = (await post(http, "lock", name="a"))["token"]
        taken = await post(http, "take-over", token=token, ttlMs=600_000, request=request)
        cancelled = await post(http, "cancel", request=request)
        assert (cancelled["outcome"], cancelled["token"]) == ("GRANTED", taken["token"])

    over_http(scenario)


def test_a_caller_with_prefixes_sees_only_its_own_semaphores_in_the_metrics():
    async def scenario(http: httpx.AsyncClient) -> None:
        http.headers["authorization"] = f"Bearer {OPS}"
        for name in ("db/team/gpu", "secret"):
            await post(http, "sizes", name=name, size=2)
            await post(http, "lock", name=name, mode="SLOTS")
        found = await metrics(http, {"authorization": f"Bearer {TEAM}"})
        assert found.by("lockd_slots_held", "name") == found.by("lockd_semaphore_used", "semaphore")
        assert found.by("lockd_semaphore_size", "semaphore") == {"db/team/gpu": 2}
        assert "lockd_trees_held" not in found.samples

    over_http(scenario, auth=AUTH)


def test_compatibility_apis_are_blocked_by_a_tree_lock_and_cannot_release_it():
    async def scenario(http: httpx.AsyncClient) -> None:
        token = (await post(http, "lock", **FREEZE, metadata={"terraform": json.dumps(info("one"))}))["token"]
        who = f"ops with fencing token {token}, as part of everything under db/ (disk swap)"
        assert (await http.get("/lock/db/a")).status_code == 200
        assert (await http.post("/lock/db/a")).status_code == 409
        status, body = await said(http, "DELETE", "/lock/db/a")
        assert (status, body["error"]) == (409, f"Held by {who}, not through this API")

        conflict = {"ID": f"none, it is held by {who}", "Who": "ops"}
        assert await said(http, "LOCK", "/terraform/db/a", json=info("one")) == (423, conflict)
        assert await said(http, "UNLOCK", "/terraform/db/") == (409, conflict)

        read = {"client_name": "me", "resource_uri": "db/a", "lock_type": "read"}
        status, body = await said(http, "POST", "/locks", json=read)
        assert status == 424
        assert f"write lock {token} of ops" in body["error"]
        (listed,) = (await http.get("/locks", params={"resource_uri": "db/a"})).json()
        assert (listed["resource_lock_id"], listed["client"]["name"]) == (int(token), "ops")
        status, body = await said(http, "DELETE", f"/locks/{token}")
        assert status == 424
        assert "covers everything under db/" in body["error"]

        assert (await post(http, "unlock", token=token))["released"]
        assert (await http.post("/locks", json=read)).status_code == 200

    over_http(scenario)


def test_the_compatibility_apis_cannot_get_around_a_semaphore():
    async def scenario(http: httpx.AsyncClient) -> None:
        token = (await post(http, "lock", name="gpu", mode="SLOTS", slots=8, owner="ann"))["token"]
        assert (await http.get("/lock/gpu")).status_code == 200
        assert (await http.post("/lock/gpu")).status_code == 409
        status, body = await said(http, "LOCK", "/terraform/gpu", json=info("one"))
        assert (status, body["ID"]) == (423, f"none, it is held by ann with fencing token {token}, as a semaphore")
        for lock_type in ("read", "write"):
            request = {"client_name": "me", "resource_uri": "gpu", "lock_type": lock_type}
            assert (await http.post("/locks", json=request)).status_code == 424
        assert [each["lock_type"] for each in (await http.get("/locks")).json()] == ["read"]

    over_http(scenario)
