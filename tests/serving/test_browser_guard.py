"""Tests which HTTP requests are accepted, depending on their access token, host name and origin."""

import hashlib
from collections.abc import Mapping

import pytest

from lockd.config import Auth, DeclaredToken
from tests.gateway.web import serving

pytestmark = pytest.mark.slow

SECRET = "a" * 40
READER = DeclaredToken(name="reader", role="read", prefixes=("a/",), sha256=hashlib.sha256(SECRET.encode()).digest())


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({}, 200),
        ({"Host": "localhost:2081"}, 200),
        ({"Host": "DB1"}, 200),
        ({"Host": "[::1]:2081"}, 200),
        ({"Host": "evil.example"}, 421),
        ({"Host": "evil.example", "Authorization": "Bearer x"}, 421),
        ({"Host": "127.0.0.1.evil.example"}, 421),
        ({"Host": "localhost:2081", "Origin": "http://localhost:2081"}, 200),
        ({"Host": "localhost", "Origin": "https://localhost"}, 200),
        ({"Host": "localhost:2081", "Origin": "http://localhost:8000"}, 403),
        ({"Origin": "null"}, 403),
        ({"Origin": "http://evil.example"}, 403),
        ({"Origin": "https://console.example"}, 200),
        ({"Origin": "https://console.example.evil.example"}, 403),
    ],
)
async def test_browser_requests_from_untrusted_sites_cannot_lock(headers: Mapping[str, str], status: int) -> None:
    async with serving(origins=("https://console.example",)) as (http, node):
        answer = await http.post("/v1/lock", json={"name": "a"}, headers=headers)
        assert answer.status_code == status
        assert (await node.get("a")).holders_count == (status == 200)


async def test_cors_preflight_allows_only_listed_origins() -> None:
    async with serving(origins=("https://console.example",)) as (http, _):
        asked = {"Origin": "https://console.example", "Access-Control-Request-Method": "POST"}
        assert (await http.options("/v1/lock", headers=asked)).headers["access-control-allow-origin"]
        asked["Origin"] = "https://other.example"
        assert "access-control-allow-origin" not in (await http.options("/v1/lock", headers=asked)).headers


async def test_http_enforces_the_role_and_prefixes_of_a_token() -> None:
    async with serving(auth=Auth(tokens=(READER,))) as (http, _):
        known = {"Authorization": f"Bearer {SECRET}"}
        assert (await http.get("/v1/locks/a/x")).status_code == 401
        assert (await http.get("/v1/locks/a/x", headers={"Authorization": "Bearer " + "b" * 40})).status_code == 401
        assert (await http.get("/v1/locks/a/x", headers=known)).status_code == 200
        assert (await http.get("/v1/locks/b/x", headers=known)).status_code == 403
        assert (await http.post("/v1/lock", json={"name": "a/x"}, headers=known)).status_code == 403
        assert (await http.get("/v1/watch?prefix=b/", headers=known)).status_code == 403
