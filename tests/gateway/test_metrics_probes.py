"""Tests the liveness and readiness probes, /livez and /readyz."""

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from lockd.config import Auth
from lockd.metrics.health import all_pass
from tests.support.eventually import async_eventually
from tests.support.node import running_with_http


@pytest.mark.parametrize("host", ["lockd.default.svc.cluster.local:2081", "10.1.2.3", "evil.example", ""])
@pytest.mark.parametrize("auth", [None, Auth()])
async def test_health_probes_accept_any_host_header_and_need_no_access_token(host: str, auth: Auth | None):
    async with running_with_http(auth=auth) as (_, http):
        for path in ("/livez", "/readyz"):
            answer = await http.get(path, headers={"Host": host})
            assert answer.status_code == 200, answer.text
            assert answer.json()["status"] == "ok"


async def test_node_without_a_leader_is_live_but_not_ready():
    async with running_with_http(leads=False) as (_, http):
        assert (await http.get("/livez")).status_code == 200
        answer = await http.get("/readyz")
        assert answer.status_code == 503
        failed = {name for name, said in answer.json()["checks"].items() if said != "ok"}
        assert failed == {"store", "leader"}


async def test_a_node_that_stops_is_not_ready():
    async with running_with_http() as (node, _):
        health = node.services.health
        assert all_pass(health.ready())
        node.stop()
        await async_eventually(lambda: health.ready()["running"])
        assert all_pass(health.live())


async def test_a_leader_that_reaches_only_a_learner_is_not_ready():
    async with running_with_http() as (node, _):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(node.replica.members, "others", frozenset({2, 3}))
            patch.setattr(node.replica, "connected", {4})
            assert "reaches only 1 of 3 nodes" in node.services.health.ready()["leader"]


async def test_node_with_an_expired_certificate_is_not_ready():
    async with running_with_http() as (node, _):
        health: Any = node.services.health
        for days, is_ready in ((1, True), (-1, False)):
            health._expires = lambda days=days: datetime.now(UTC) + timedelta(days=days)
            assert all_pass(health.ready()) == is_ready
