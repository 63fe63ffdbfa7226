"""Tests the liveness and readiness probes, /livez and /readyz."""

from datetime import UTC, datetime, timedelta
from typing import Any

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc

from lockd.config import Auth
from lockd.machine.members import Configuration
from lockd.raft.replica import Replica
from lockd.raft.succession.policy import Fitness
from lockd.serving.health import all_pass
from tests.support.eventually import TIMEOUT_S, async_eventually
from tests.support.node import HOST, running_with_http


@pytest.mark.slow_but_first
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
            patch.setattr(node.replica._members, "others", frozenset({2, 3}))
            patch.setattr(node.replica, "_connected", {4})
            assert "reaches only 1 of 3 nodes" in node.services.health.ready()["leader"]


async def test_node_with_an_expired_certificate_is_not_ready():
    async with running_with_http() as (node, _):
        health: Any = node.services.health
        for days, is_ready in ((1, True), (-1, False)):
            health._expires = lambda days=days: datetime.now(UTC) + timedelta(days=days)
            assert all_pass(health.ready()) == is_ready


@pytest.mark.parametrize(
    ("writing_s", "is_ready", "is_live"), [(3.5, True, True), (6, False, True), (61, False, False)]
)
async def test_slow_write_fails_no_probe_but_one_that_hangs_does(monkeypatch, writing_s, is_ready, is_live):
    async with running_with_http() as (node, _):
        monkeypatch.setattr(Replica, "writing_s", writing_s)
        assert all_pass(node.services.health.ready()) == is_ready
        assert all_pass(node.services.health.live()) == is_live


GOOD, SLOW, LAGGING = Fitness(), Fitness(is_slow=True), Fitness(can_lead=False)


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("voters", "reports", "is_ready"),
    [
        (3, {2: GOOD, 3: GOOD}, False),
        (3, {2: GOOD}, True),
        (3, {2: GOOD, 3: SLOW}, True),
        (3, {2: GOOD, 3: LAGGING}, True),
        (3, {2: GOOD, 4: GOOD}, True),  # Node 4 is a learner.
        (5, {2: GOOD, 3: GOOD, 4: GOOD, 5: SLOW}, False),
        (5, {2: GOOD, 3: GOOD, 4: SLOW}, True),
    ],
)
async def test_node_with_a_slow_disk_is_unready_only_while_a_quorum_of_the_others_is_healthy(
    voters: int, reports: dict[int, Fitness], is_ready: bool
):
    async with running_with_http() as (node, _):
        members, succession, ids = node.replica._members, node.replica._succession, frozenset(range(1, voters + 1))
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(members, "config", Configuration(dict.fromkeys(ids, 0)))
            patch.setattr(members, "others", ids - {1})
            patch.setattr(node.replica, "_connected", set(reports))
            patch.setattr(succession, "reports", {1: SLOW, **reports})
            assert not node.services.health.ready()["disk"]
            patch.setattr(succession.disk, "is_slow", True)
            assert ("slow disk" not in node.services.health.ready()["disk"]) == is_ready
            assert not node.services.health.serving()["disk"], "systemd would time out while it starts the node"
            assert all_pass(node.services.health.live())


async def test_http_and_grpc_probes_both_fail_for_a_slow_disk(monkeypatch: pytest.MonkeyPatch):
    async with running_with_http() as (node, http), grpc.aio.insecure_channel(f"{HOST}:{node.port}") as channel:
        monkeypatch.setattr(node.services.health, "needlessly_slow", lambda: "it is slow")
        answer = await http.get("/readyz")
        assert (answer.status_code, answer.json()["checks"]["disk"]) == (503, "it is slow")
        stub: Any = health_pb2_grpc.HealthStub(channel)
        watch = stub.Watch(health_pb2.HealthCheckRequest(), timeout=TIMEOUT_S)
        while (await watch.read()).status != health_pb2.HealthCheckResponse.NOT_SERVING:
            pass
        monkeypatch.undo()
        assert (await watch.read()).status == health_pb2.HealthCheckResponse.SERVING
