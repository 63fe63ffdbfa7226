"""Tests that lockd.v1 gives the same responses over HTTP, in JSON, as over gRPC."""

import asyncio
import json
from collections.abc import Coroutine
from typing import Any

import httpx
import pytest

from lockd.server.api import ROUTES
from lockd.serving.errors import Reason
from lockd.serving.http.problems import STATUS
from lockd_client.proto import lockd_pb2 as pb
from tests.gateway.web import serving
from tests.support.eventually import async_eventually


def run(test: Coroutine[Any, Any, None]) -> None:
    asyncio.run(test)


LEFT_TO_GRPC = {("LockService", "Stream"), ("ClusterService", "Backup")}


def test_every_grpc_method_has_an_http_route_unless_listed_as_grpc_only() -> None:
    calls = {
        (service.name, method.name) for service in pb.DESCRIPTOR.services_by_name.values() for method in service.methods
    }
    assert calls - {(route.service, route.call) for route in ROUTES} == LEFT_TO_GRPC


def test_every_error_reason_maps_to_an_http_status() -> None:
    assert set(STATUS) == set(Reason)


@pytest.mark.slow
def test_lock_can_be_acquired_read_and_released_over_http() -> None:
    async def go() -> None:
        async with serving() as (http, _):
            taken = await http.post("/v1/lock", json={"name": "db/main", "ttlMs": 120_000, "owner": "ann"})
            assert taken.status_code == 200
            token = taken.json()["token"]
            shown = (await http.get("/v1/locks/db%2Fmain")).json()["holders"]
            assert [(each["name"], each["owner"], each["token"]) for each in shown] == [("db/main", "ann", token)]
            again = await http.post("/v1/lock", json={"name": "db/main"})
            assert (again.status_code, again.json()["outcome"]) == (200, "HELD_BY_OTHER")
            assert (await http.post("/v1/unlock", json={"token": token})).json()["released"] is True
            assert (await http.get("/v1/is-locked", params={"name": "db/main"})).json()["isLocked"] is False

    run(go())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "name"),
    [
        ("mysql://u@h:3306/db", "mysql://u@h:3306/db"),
        ("mysql%3A%2F%2Fu%40h%3A3306%2Fdb", "mysql://u@h:3306/db"),
        ("a%252Fb", "a%2Fb"),
        ("%C3%A4%20%E2%82%AC", "ä €"),
        ("/absolute/path/", "/absolute/path/"),
        ("x%3Fy%23z", "x?y#z"),
        ("a+b", "a+b"),
    ],
)
def test_lock_name_is_decoded_correctly_from_the_url_path(path: str, name: str) -> None:
    async def go() -> None:
        async with serving() as (http, node):
            await node.lock(name)
            url = httpx.URL(str(http.base_url)).copy_with(raw_path=f"/v1/locks/{path}".encode())
            assert [each["name"] for each in (await http.get(url)).json()["holders"]] == [name]

    run(go())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("verb", "path", "body", "status", "said"),
    [
        ("GET", "/v1/locks/%FF", b"", 400, "the path is not valid UTF-8"),
        ("GET", "/v1/locks/a%0Ab", b"", 400, "name"),
        ("GET", "/v1/is-locked?name=%FF", b"", 400, "the query string is not valid UTF-8"),
        ("GET", "/v1/is-locked?nme=a", b"", 400, "'nme' is not a query parameter"),
        ("GET", "/v1/is-locked?name=a&name=b", b"", 400, "name is given twice"),
        ("GET", "/v1/locks?withWaiters=perhaps", b"", 400, "with_waiters must be true or false"),
        ("GET", "/v1/locks?mode=0", b"", 400, "mode must be one of ANY_MODE, "),
        ("GET", "/v1/locks?limit=-1", b"", 400, "limit"),
        ("GET", "/v1/locks?limit=100000", b"", 400, "limit"),
        ("POST", "/v1/lock", b'{"nme": "a"}', 400, "nme"),
        ("POST", "/v1/lock", b"[" * 50_000, 400, "not a valid LockRequest"),
        ("POST", "/v1/sessions/7/keep-alive", b"[]", 400, "not a valid KeepAliveRequest"),
        ("POST", "/v1/lock", b'["a"]', 400, "not a valid LockRequest"),
        ("POST", "/v1/lock", b'{"name": "\xff"}', 400, "not valid UTF-8"),
        ("POST", "/v1/lock", b'{"name": "a", "ttlMs": 1}', 400, "ttl_ms"),
        ("POST", "/v1/lock", b'{"reason": "' + b"a" * 70_000 + b'"}', 413, "message_bytes"),
        ("POST", "/v1/sessions/7/keep-alive", b"", 410, "session"),
        ("PUT", "/v1/lock", b"", 405, ""),
        ("GET", "/v1/nothing", b"", 404, ""),
    ],
)
def test_bad_request_gets_problem_details(verb: str, path: str, body: bytes, status: int, said: str) -> None:
    async def go() -> None:
        async with serving(message_bytes=65_536) as (http, _):
            url = httpx.URL(str(http.base_url)).copy_with(raw_path=path.encode())
            answer = await http.request(verb, url, content=body, headers={"content-type": "application/json"})
            assert answer.status_code == status
            assert answer.headers["content-type"] == "application/problem+json"
            assert answer.json()["status"] == status
            assert said in answer.json().get("detail", "")

    run(go())


@pytest.mark.slow
def test_disconnected_http_caller_leaves_the_queue() -> None:
    async def go() -> None:
        async with serving() as (http, node):
            await node.lock("a")
            waits = asyncio.ensure_future(http.post("/v1/lock", json={"name": "a", "waitMs": -1}))
            await node.waiters("a", 1)
            waits.cancel()
            await node.waiters("a", 0)

    run(go())


@pytest.mark.slow
def test_watch_resumes_after_last_event_id() -> None:
    async def go() -> None:
        async with serving() as (http, node):
            first = (await node.lock("job/1")).token
            async with http.stream("GET", "/v1/watch", params={"prefix": "job/", "fromRevision": 1}) as answer:
                assert answer.headers["content-type"].startswith("text/event-stream")
                lines = answer.aiter_lines()
                id, data = await anext(lines), await anext(lines)
                assert [each["token"] for each in json.loads(data.removeprefix("data: "))["events"]] == [str(first)]
            second = (await node.lock("job/2")).token
            last = id.removeprefix("id: ")
            async with http.stream("GET", "/v1/watch?prefix=job/", headers={"Last-Event-ID": last}) as answer:
                data = [line async for line in _first(answer, 2)][1]
                assert [each["token"] for each in json.loads(data.removeprefix("data: "))["events"]] == [str(second)]

    run(go())


async def _first(answer: httpx.Response, count: int) -> Any:
    async for line in answer.aiter_lines():
        yield line
        count -= 1
        if not count:
            return


@pytest.mark.slow
def test_watch_from_a_compacted_revision_returns_410() -> None:
    async def go() -> None:
        async with serving(events_kept_max=1) as (http, node):
            for name in "abc":
                await node.lock(name)
            answer = await http.get("/v1/watch", params={"fromRevision": 1})
            assert (answer.status_code, answer.json()["reason"]) == (410, "COMPACTED")

    run(go())


@pytest.mark.slow
def test_disconnected_watchers_do_not_count_towards_the_limit() -> None:
    async def go() -> None:
        async with serving(watchers_max=2) as (http, _):

            async def watch() -> Any:
                async with http.stream("GET", "/v1/watch") as answer:
                    return answer.status_code == 200

            for _ in range(5):
                assert await async_eventually(watch)

    run(go())


@pytest.mark.slow
def test_request_without_a_leader_returns_503_with_retry_after() -> None:
    async def go() -> None:
        async with serving(leads=False, default_deadline_ms=200) as (http, _):
            answer = await http.post("/v1/lock", json={"name": "a"})
            assert (answer.status_code, answer.json()["reason"]) == (503, "NO_LEADER")
            assert answer.headers["retry-after"]

    run(go())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "allowed"),
    [("/v1/registry", "GET, HEAD, POST"), ("/v1/sessions/7/keep-alive", "POST"), ("/v1/lock", "POST")],
)
def test_wrong_method_returns_405_with_all_allowed_methods(path: str, allowed: str) -> None:
    async def go() -> None:
        async with serving() as (http, _):
            answer = await http.patch(path)
            assert (answer.status_code, answer.headers["allow"]) == (405, allowed)

    run(go())


@pytest.mark.slow
@pytest.mark.anyio
async def test_a_request_for_another_cluster_changes_nothing() -> None:
    async with serving() as (http, _):
        token = (await http.post("/v1/lock", json={"name": "job"})).json()["token"]
        refused = await http.post("/v1/unlock", json={"token": token}, headers={"Lockd-Cluster-Id": "0123456789abcdef"})
        assert (refused.status_code, refused.json()["reason"]) == (503, "CLUSTER_MISMATCH")
        assert (await http.get("/v1/locks/job")).json()["holders"]
