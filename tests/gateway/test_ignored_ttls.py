"""Tests the warning about HTTP lock requests that name a TTL where lockd reads none."""

import pytest
from structlog.testing import capture_logs

from tests.support.node import running_with_http

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/lock/a?ttl=60", None),
        ("/lock/a", {"TTL": "60s"}),
        ("/api/lock", {"name": "a", "ttlMs": 60_000}),
        ("/locks", {"client_name": "ann", "resource_uri": "a", "lock_type": "write", "ttl_ms": 60_000}),
        ("/terraform/a?ttl=60", {"ID": "one"}),
        ("/v1/lock?ttlMs=60000", {"name": "a"}),
    ],
)
async def test_request_with_an_ignored_ttl_succeeds_and_is_logged_once(path, body):
    async with running_with_http() as (_, http):
        with capture_logs() as logs:
            response = await http.post(path, json=body)
            await http.post("/lock/another?ttl=60")

    assert response.status_code == 200
    (warning,) = [line for line in logs if "ttlMs in the body of POST /v1/lock" in line["event"]]
    assert warning["log_level"] == "warning"
    assert warning["path"] == path.partition("?")[0]


async def test_requests_without_an_ignored_ttl_succeed_without_a_warning():
    requests = [
        ("/v1/lock?_=17", b'{"name": "a", "ttlMs": 60000}'),
        ("/lock", b'{"name": "ttl", "throttle": 5}'),
        ("/lock/b?ttl=0", b'{"ttl": null}'),
        ("/lock/c?%ff=ttl", b"ttl \xff"),
        ("/lock/d", b'["ttl"]'),
        ("/lock/e", b"[" * 20_000 + b"ttl"),
    ]
    async with running_with_http() as (_, http):
        with capture_logs() as logs:
            for path, body in requests:
                response = await http.post(path, content=body, headers={"content-type": "application/json"})
                assert response.status_code == 200

    assert not [line for line in logs if "ttlMs" in line["event"]]
