"""Tests Diagnose, which applies the checks of `lockd doctor` to a node and to the statuses that its peers sent."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import Any

import pytest

from lockd.diagnosis.findings import limits, unheard_leader
from lockd.raft.replica import Replica
from lockd.server.services import diagnosis
from lockd.server.services.status import ClusterService
from lockd_client._rpc.status import status_of
from lockd_client.proto import lockd_pb2 as pb
from tests.server.credentials import ADMIN, AUTH, CI, ask, bearer
from tests.support.node import Node, running

GIB = 1024**3


@pytest.fixture
def connected(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes the node report that it is connected to its peer, although its attempts to dial keep failing."""
    shared_status = ClusterService.shared_status

    def with_connected_peer(service: ClusterService) -> pb.StatusResponse:
        status = shared_status(service)
        status.peers[0].connected = True
        return status

    monkeypatch.setattr(ClusterService, "shared_status", with_connected_peer)


def beside_a_peer(scenario: Callable[[Node], Awaitable[None]]) -> None:
    """Runs a scenario on node 1 of two. The scenario plays the part of node 2."""

    async def go() -> None:
        async with running(leads=False, auth=AUTH) as node:
            await scenario(node)

    asyncio.run(go())


async def diagnose(node: Node, secret: str = ADMIN) -> Any:
    return await node.cluster.Diagnose(pb.DiagnoseRequest(), metadata=bearer(secret))


async def problems(node: Node, secret: str = ADMIN) -> str:
    return "\n".join(f"{each.about}: {each.what}" for each in (await diagnose(node, secret)).findings)


def hear(node: Node, **fields: Any) -> None:
    """Delivers a status of node 2, which is like this node's own except for the given fields."""
    status = pb.StatusResponse.FromString(node.replica._monitor._own_health())
    status.MergeFrom(pb.StatusResponse(node_id=2, **fields))
    node.replica._monitor._note_health(2, status.SerializeToString())


def test_cluster_diagnosis_reports_an_unreachable_peer_even_without_a_leader() -> None:
    async def scenario(node: Node) -> None:
        found = await diagnose(node)
        assert [each.node_id for each in found.nodes] == [1]
        (missing,) = (each for each in found.findings if "node 1 has no contact with node 2 at" in each.what)
        assert "peer port" in missing.advice

    beside_a_peer(scenario)


@pytest.mark.usefixtures("connected")
def test_cluster_diagnosis_reports_a_peers_low_disk_space_expiring_certificate_and_clock_skew() -> None:
    async def scenario(node: Node) -> None:
        now_ms = int(time.time() * 1000)
        late = {"certificate_expires_ms": now_ms + 90_000_000, "unix_ms": now_ms + 3_700_000}
        hear(node, disk_bytes=100 * GIB, disk_free_bytes=GIB // 2, **late)
        found = await problems(node)
        assert "disks: node 2 has 512 MiB of 100 GiB free" in found
        assert "certificates: the certificate of node 2 expires in 1d0" in found
        assert "clocks: the clock of node 2 is 1h0" in found
        assert "no contact" not in found

    beside_a_peer(scenario)


@pytest.mark.usefixtures("connected")
def test_cluster_diagnosis_says_that_only_this_node_hears_no_leader() -> None:
    async def scenario(node: Node) -> None:
        hear(node, leader_id=2, role="leader")
        assert (await diagnose(node)).summary == "node 2 is the leader, but node 1 cannot hear it"
        assert node.daemon.services.diagnosis.peer_leaders() == {2: 2}

    beside_a_peer(scenario)


def test_doctor_reports_a_member_without_a_leader_only_if_the_leader_has_answered() -> None:
    leader, deaf, joining = (
        status_of(pb.StatusResponse(node_id=id, role=role, leader_id=leader_id))
        for id, role, leader_id in ((1, "leader", 1), (2, "follower", 0), (3, "joining", 0))
    )
    (finding,) = unheard_leader([leader, deaf, joining])
    assert finding.what == "node 2 hears no leader, although node 1 is the leader"
    assert list(unheard_leader([deaf, joining])) == []


@pytest.mark.usefixtures("connected")
def test_delayed_peer_message_is_not_reported_as_clock_skew() -> None:
    async def scenario(node: Node) -> None:
        hear(node)
        hear(node, unix_ms=int(time.time() * 1000) - 60_000)
        assert "clocks" not in await problems(node)

    beside_a_peer(scenario)


@pytest.mark.usefixtures("connected")
def test_cluster_diagnosis_hides_peer_totals_from_a_prefix_restricted_caller() -> None:
    async def scenario(node: Node) -> None:
        hear(node, held_locks=7, recently_refused={"waiters_per_name_max": 3})
        assert "waiters_per_name_max" in await problems(node)
        assert [(await diagnose(node, secret)).nodes[1].held_locks for secret in (CI, ADMIN)] == [0, 7]
        assert "waiters_per_name_max" not in str(await diagnose(node, CI))

    beside_a_peer(scenario)


@pytest.mark.usefixtures("connected")
def test_cluster_diagnosis_omits_an_unreadable_peer_status_and_reports_a_silent_peer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario(node: Node) -> None:
        for unusable in (b"", b"\xff"):
            hear(node)
            node.replica._monitor._note_health(2, unusable)
            assert len((await diagnose(node)).nodes) == 1
            assert "no contact" not in await problems(node)
        hear(node)
        assert (await diagnose(node)).nodes[0].peers[0].connected
        monkeypatch.setattr(diagnosis, "SILENT_AFTER_S", -1.0)
        assert "no contact with node 2" in await problems(node)
        assert not (await diagnose(node)).nodes[0].peers[0].connected

    beside_a_peer(scenario)


@pytest.mark.usefixtures("connected")
def test_status_that_a_slow_disk_has_held_up_is_not_taken_for_a_wrong_clock() -> None:
    async def scenario(node: Node) -> None:
        hear(node, unix_ms=int(1000 * (time.time() - 4)), write_max_us=4_000_000)
        assert "clocks" not in await problems(node)

    beside_a_peer(scenario)


@pytest.mark.usefixtures("connected")
def test_peer_is_not_silent_or_failed_while_slow_writes_hold_up_its_status(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(node: Node) -> None:
        service = node.daemon.services.diagnosis
        clock = SimpleNamespace(time=time.time, monotonic=lambda: 100.0)
        monkeypatch.setattr(diagnosis, "time", clock)
        hear(node, leader_id=2, write_max_us=3_000_000)
        clock.monotonic = lambda: 104.0
        assert service.serving_peers() == {2}
        clock.monotonic = lambda: 120.0
        assert service.serving_peers() == set()
        assert "no contact" in await problems(node)
        monkeypatch.setattr(Replica, "writing_s", 20.0)
        assert "no contact" not in await problems(node)

    beside_a_peer(scenario)


def test_cluster_diagnosis_suggests_raising_a_limit_only_if_it_is_configurable() -> None:
    status = status_of(pb.StatusResponse(node_id=1, recently_refused={"reports": 3, "searches": 3, "streams_max": 3}))
    reports, searches, streams = (finding.do for finding in limits([status]))
    assert reports == searches
    assert "cannot be raised" in reports
    assert "raise limits.streams_max in cluster.yml" in streams


async def test_diagnosis_counts_and_names_only_the_failed_jobs_that_the_caller_may_see() -> None:
    async with running(auth=AUTH) as node:
        for name in ("a", "b", "c", "ci/failed", "ci/fine"):
            granted = await ask(node, ADMIN, "Lock", name=name, mode=pb.ONCE, key="1", period_ms=86_400_000)
            await ask(node, ADMIN, "Unlock", token=granted.token, succeeded=name == "ci/fine")
        everything = (await diagnose(node)).jobs
        assert everything.failed == 4
        assert everything.overdue == 0
        assert [job.name for job in everything.examples] == ["a", "b", "c"]
        own = (await diagnose(node, CI)).jobs
        assert own.failed == 1
        assert [job.name for job in own.examples] == ["ci/failed"]
