"""Tests the Go lockd's REST API with the requests that its existing clients send."""

import asyncio

import pytest

from lockd_client.proto import lockapi_pb2
from tests.gateway.compat import said
from tests.gateway.web import serving

pytestmark = pytest.mark.slow

CONFLICT = (409, {"error": "Lock conflict"})
NOT_FOUND = (404, {"error": "Not Found"})


async def test_go_lockd_api_accepts_the_lock_name_in_the_url_path() -> None:
    async with serving() as (http, _):
        for verb, expected in [
            ("GET", NOT_FOUND),
            ("DELETE", NOT_FOUND),
            ("POST", (200, {})),
            ("POST", CONFLICT),
            ("GET", (200, {})),
            ("DELETE", (200, {})),
            ("DELETE", NOT_FOUND),
        ]:
            assert await said(http, verb, "/lock/foo") == expected


@pytest.mark.parametrize("base", ["/api", ""])
async def test_go_lockd_api_accepts_the_lock_name_in_a_json_field(base: str) -> None:
    async with serving() as (http, _):
        body = {"json": {"name": "Foo"}}
        assert await said(http, "GET", f"{base}/lock?name=Foo") == NOT_FOUND
        assert await said(http, "POST", f"{base}/lock", **body) == (200, {})
        assert await said(http, "POST", f"{base}/lock", **body) == CONFLICT
        assert await said(http, "GET", f"{base}/lock?name=Foo") == (200, {})
        assert await said(http, "POST", f"{base}/unlock", **body) == (200, {})
        assert await said(http, "POST", f"{base}/unlock", **body) == (409, {"error": "Not locked"})


@pytest.mark.parametrize(
    ("path", "name"),
    [
        ("a%2Fb", "a/b"),
        ("a/b/", "a/b/"),
        ("mysql://u@h:3306/db", "mysql://u@h:3306/db"),
        ("%E6%97%A5%E6%9C%AC", "日本"),
        ("100%25", "100%"),
        ("a+b%20c", "a+b c"),
        ("a%2F..%2Fb", "a/../b"),
    ],
)
async def test_lock_name_in_an_http_url_refers_to_the_same_lock_as_in_grpc(path: str, name: str) -> None:
    async with serving() as (http, node):
        assert await said(http, "POST", f"/lock/{path}") == (200, {})
        assert (await node.get(name)).holders_count == 1
        assert (await node.lockapi.Unlock(lockapi_pb2.LockName(name=name))).success
        assert await said(http, "GET", f"/lock/{path}") == NOT_FOUND


@pytest.mark.parametrize(
    ("verb", "path", "body", "status", "error"),
    [
        ("POST", "/lock/", b"", 400, "name"),
        ("POST", "/lock/a%0Ab", b"", 400, "name"),
        ("POST", "/lock/" + "a" * 513, b"", 400, "name"),
        ("POST", "/lock/%FF", b"", 400, "the path is not valid UTF-8"),
        ("GET", "/lock/%C3", b"", 400, "the path is not valid UTF-8"),
        ("GET", "/api/lock?name=%FF", b"", 400, "the query string is not valid UTF-8"),
        ("GET", "/api/lock", b"", 400, "the query parameter name is missing"),
        ("GET", "/api/lock?name=a&name=b", b"", 400, "name is given twice"),
        ("GET", "/api/lock?nme=a", b"", 400, "'nme' is not a query parameter"),
        ("POST", "/api/lock", b"", 400, "the body is not valid JSON"),
        ("POST", "/api/lock", b"{}", 400, "name is missing"),
        ("POST", "/api/lock", b"[]", 400, "the body must be a JSON object"),
        ("POST", "/api/lock", b'{"name": 7}', 400, "name must be a string"),
        ("POST", "/api/lock", b'{"name": "\\ud800"}', 400, "name is not valid Unicode"),
        ("POST", "/api/lock", b'{"name": "\xff"}', 400, "the body is not valid UTF-8"),
        ("POST", "/api/lock", b"[" * 50_000, 400, "the body is not valid JSON"),
    ],
)
def test_invalid_go_lockd_api_request_gets_a_descriptive_error(
    verb: str, path: str, body: bytes, status: int, error: str
) -> None:
    async def go() -> None:
        async with serving() as (http, _):
            headers = {"content-type": "application/json"}
            found, answer = await said(http, verb, path, content=body, headers=headers)
            assert (found, answer["reason"]) == (status, "INVALID_ARGUMENT")
            assert error in answer["error"]

    asyncio.run(go())


async def test_non_json_body_returns_415() -> None:
    async with serving() as (http, _):
        status, answer = await said(http, "POST", "/api/lock", data={"name": "a"})
        assert status == 415
        assert "application/json" in answer["error"]


@pytest.mark.parametrize("ttl_ms", [0, 10_000])
async def test_go_lockd_api_unlock_of_a_native_api_lock_returns_409_with_its_holder(ttl_ms: int) -> None:
    async with serving() as (http, node):
        token = (await node.lock("a", ttl_ms=ttl_ms, owner="ann")).token
        status, answer = await said(http, "DELETE", "/lock/a")
        assert status == 409
        assert "ann" in answer["error"]
        assert [(each["owner"], each["token"]) for each in answer["holders"]] == [("ann", str(token))]
        assert (await said(http, "POST", "/api/unlock", json={"name": "a"}))[0] == 409
        assert (await node.get("a")).holders_count == 1


async def test_request_without_a_leader_returns_503() -> None:
    async with serving(leads=False, default_deadline_ms=200) as (http, _):
        for verb in ("GET", "POST", "DELETE"):
            status, answer = await said(http, verb, "/lock/a")
            assert (status, answer["reason"]) == (503, "NO_LEADER")
