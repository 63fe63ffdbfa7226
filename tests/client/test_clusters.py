"""Tests a client whose endpoints lead to more than one cluster, or to a restored or a new one."""

import asyncio
import logging
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from lockd_client import (
    AsyncLockdClient,
    ClusterMismatch,
    LockdClient,
    LockLost,
    Outcome,
    SessionLost,
    Unavailable,
    Unsupported,
)
from lockd_client._engine.cluster_survey import OLDEST_VERSION
from lockd_client._engine.clusters import LONG_WAIT_S, RECHECK_MAX_S, SHORT_WAIT_S
from lockd_client._engine.leases import Lease
from lockd_client._engine.links import Log, UnaryCall
from lockd_client._engine.operation import Answer, Operation
from lockd_client._rpc import calls
from lockd_client._rpc.retry import Failure
from lockd_client.proto import lockd_pb2 as pb
from tests.client.engine_bench import GRANTED, Bench
from tests.client.fake_node import FakeNode
from tests.support.eventually import TIMEOUT_S, eventually

A, B, C = "aaaaaaaaaaaaaaaa", "bbbbbbbbbbbbbbbb", "cccccccccccccccc"
DOWN, SILENT = "down", "silent"


def node(cluster_id: str, *, up: str = "", down: str = "", **fields: Any) -> pb.StatusResponse:
    """Return a node's status. `up` and `down` are its peers, as letters that stand for endpoints."""
    peers = [pb.Peer(address=f"{each}:1", connected=each in up) for each in up + down]
    usual = {"node_id": 1, "leader_id": 1, "clock_ms": 1000, "machine_version": OLDEST_VERSION}
    merged: dict[str, Any] = usual | fields
    return pb.StatusResponse(cluster_id=cluster_id, peers=peers, **merged)


def old_node() -> pb.StatusResponse:
    return node(A, machine_version=13, version="0.20.0")


def restored(cluster_id: str, *ancestors: str, **fields: Any) -> pb.StatusResponse:
    return node(cluster_id, restored_from=ancestors, **fields)


class World(Bench):
    """An engine whose endpoints a:1, b:1 and so on answer by themselves, on a simulated clock."""

    def __init__(self, *nodes: pb.StatusResponse | str) -> None:
        self.nodes = dict(zip((f"{letter}:1" for letter in "abcde"), nodes, strict=False))
        super().__init__(*self.nodes)
        self.served: list[tuple[str, pb.Operation]] = []
        self.probed: list[str] = []
        self.warnings: list[str] = []

    def become(self, *nodes: pb.StatusResponse | str) -> None:
        """Restart the processes at the endpoints, which breaks all connections."""
        self.nodes = dict(zip(self.nodes, nodes, strict=True))
        for link in list(self.engine.links.all):
            self.break_off(link)

    def finish(self, operation: Operation) -> Any:
        """Run until the call has ended, and return its answer or its error."""
        while operation.result is None:
            self.step()
        self._do_actions()
        return operation.result.message if isinstance(operation.result, Answer) else operation.result

    def run_for(self, seconds: float) -> None:
        end = self.time + seconds
        while self.time < end:
            self.step(end)

    def step(self, until: float = float("inf")) -> None:
        is_busy = self._do_actions()
        for link in list(self.engine.links.all):
            status = self.nodes.get(link.endpoint, DOWN)
            if status == DOWN:
                self.engine.broken(link, self._refused(link.endpoint), self.time)
            elif not isinstance(status, str):
                for sent in self.out(link):
                    is_busy = True
                    self.say(link, self._answer(link.endpoint, status, sent))
        if not is_busy and not self.engine.links.actions:
            self.pass_time(max(0.001, min(self.engine.alarm, until) - self.time))

    def _do_actions(self) -> bool:
        actions = self.engine.take_actions()
        for action in actions:
            if isinstance(action, Log) and action.level >= logging.WARNING:
                self.warnings.append(action.message)
            elif isinstance(action, UnaryCall):
                self.probed.append(action.endpoint)
                status = self.nodes[action.endpoint]
                if status != SILENT:
                    answer = self._refused(action.endpoint) if status == DOWN else status
                    self.engine.returned(action.key, answer, self.time)
        return bool(actions)

    def _refused(self, endpoint: str) -> Failure:
        return Failure(endpoint=endpoint, code="UNAVAILABLE", details="connection refused", sent=False)

    def _answer(self, endpoint: str, status: pb.StatusResponse, sent: pb.Operation) -> pb.Result:
        what = sent.WhichOneof("what")
        if what == "status":
            return pb.Result(id=sent.id, status=status)
        self.served.append((endpoint, sent))
        answers: dict[Any, Any] = {
            "lock": GRANTED,
            "renew": pb.RenewResponse(outcome=pb.RENEWED, lease_remaining_ms=30_000),
            "keep_alive": pb.KeepAliveResponse(lease_remaining_ms=30_000),
            "unlock": pb.UnlockResponse(outcome=pb.RELEASED, released=True),
        }
        return pb.Result(**{"id": sent.id, str(what): answers[what]})

    def locks_at(self) -> str:
        """Take a lock, and return the letter of the endpoint that granted it."""
        result = self.finish(self.lock())
        if isinstance(result, Exception):
            raise result
        return self.served[-1][0][0]

    def hold(self, **which: int) -> Lease:
        lease = Lease(30, deadline=self.time + 30, sent=self.time, token=which.get("token", 0))
        lease.session_id = which.get("session_id", 0)
        self.engine.leases.keep(lease)
        return lease


def connected(*nodes: pb.StatusResponse | str) -> World:
    world = World(*nodes)
    world.locks_at()
    return world


# ---- the first choice


@pytest.mark.parametrize("nodes", [[node(A)], [node(A, up="bc"), node(A), node(A)]])
def test_client_learns_the_id_of_a_healthy_cluster_without_extra_requests_or_delay(nodes: list[pb.StatusResponse]):
    world = connected(*nodes)
    assert (world.probed, world.warnings, world.time, world.engine.clusters.id) == ([], [], 100.0, A)


@pytest.mark.parametrize(
    ("nodes", "wait_s"),
    [
        ([node(A), node(A), DOWN], 0),
        ([node(A), node(A), SILENT], SHORT_WAIT_S),
        ([node(A, down="b"), SILENT], SHORT_WAIT_S),
        ([node(A), SILENT], LONG_WAIT_S),
    ],
)
def test_the_first_call_waits_briefly_for_endpoints_that_do_not_answer(nodes: list[Any], wait_s: float):
    world = connected(*nodes)
    assert world.time - 100 == pytest.approx(wait_s, abs=0.01)
    assert world.warnings == []


@pytest.mark.parametrize("stray", [node(B), node(B, leader_id=0)], ids=["leads", "leaderless"])
@pytest.mark.parametrize("place", range(3))
def test_client_warns_about_and_avoids_one_endpoint_of_three_that_is_in_another_cluster(
    place: int, stray: pb.StatusResponse
):
    nodes = [node(A), node(A)]
    nodes.insert(place, stray)
    world = connected(*nodes)
    assert [world.nodes[endpoint].cluster_id for endpoint, _ in world.served] == [A]  # type: ignore[union-attr]
    (warning,) = world.warnings
    assert f"{stray.cluster_id} at {'abc'[place]}:1" in warning
    assert warning.endswith(f"uses only cluster {A}")


def test_client_checks_the_cluster_id_with_other_nodes_if_the_first_node_reports_problems():
    problem = pb.Problem(kind="foreign_node", node_id=2)
    world = connected(node(B, up="bc", problems=[problem]), node(A), node(A))
    assert (world.engine.clusters.id, world.served[0][0]) == (A, "b:1")


@pytest.mark.parametrize("nodes", [[node(A), node(B)], [node(A), node(B), DOWN], [node(A), node(B), node(C)]])
def test_calls_raise_cluster_mismatch_until_one_cluster_has_most_endpoints(nodes: list[Any]):
    world = World(*nodes)
    for _ in range(2):
        with pytest.raises(ClusterMismatch, match=f"cluster {A} at a:1 and to cluster {B} at b:1"):
            world.locks_at()
    assert world.served == []
    assert len(world.warnings) == 1
    assert world.time < 101
    world.become(*[node(A)] * len(nodes))
    assert world.locks_at()


def test_client_ignores_a_node_that_reports_being_in_a_different_cluster_than_its_peers():
    misplaced = node(B, leader_id=0, problems=[pb.Problem(kind="foreign_node", node_id=1)])
    world = connected(misplaced, node(A))
    assert world.engine.clusters.id == A
    assert f"cluster {B} at a:1" in world.warnings[0]
    with pytest.raises(ClusterMismatch, match="than its peers"):
        connected(misplaced)


def test_client_stops_taking_locks_once_most_endpoints_turn_out_to_be_in_another_cluster():
    world = connected(node(B), DOWN, DOWN)
    world.nodes |= {"b:1": node(A), "c:1": node(A)}
    lease = world.hold(token=7)
    world.run_for(RECHECK_MAX_S)
    with pytest.raises(ClusterMismatch, match=f"{A} at b:1, c:1"):
        world.locks_at()
    assert (lease.is_lost, {endpoint for endpoint, _ in world.served}) == (False, {"a:1"})


# ---- after a reconnect


@pytest.mark.parametrize(
    "nodes",
    [
        pytest.param([node(B), DOWN, DOWN], id="a stray node while ours are down"),
        pytest.param([node(B, down="bc"), SILENT, SILENT], id="it claims the others"),
        pytest.param([node(B, up="b"), node(B, up="a"), DOWN], id="the third may be ours"),
        pytest.param([node(B, leader_id=0)] * 3, id="a new cluster without a leader"),
    ],
)
def test_client_does_not_switch_clusters_while_its_own_may_still_exist(nodes: list[Any]):
    world = connected(node(A), node(A), node(A))
    world.served.clear()
    lease = world.hold(token=7)
    world.become(*nodes)
    with pytest.raises(ClusterMismatch, match=f"at a:1.*uses only cluster {A}"):
        world.locks_at()
    assert world.served == []
    world.pass_time(1)
    world.become(nodes[0], node(A), node(A))
    assert world.locks_at() != "a"
    assert lease.is_lost is False


def test_a_leader_address_that_leads_to_another_cluster_is_not_followed():
    world = World(node(A, leader_id=2, leader_address="z:1"))
    world.nodes["z:1"] = node(B)
    world.be_busy()
    assert [world.locks_at() for _ in range(3)] == ["a"] * 3


@pytest.mark.parametrize(
    "nodes",
    [[node(B)], [node(B)] * 3, [DOWN, node(B, down="x"), node(B, down="x")]],
    ids=["one", "three", "one of them is down"],
)
def test_client_does_not_send_old_fencing_tokens_or_session_ids_to_a_replacement_cluster(nodes: list[Any]):
    world = connected(*[node(A)] * len(nodes))
    world.served.clear()
    leases = [world.hold(token=7), world.hold(session_id=3)]
    world.pass_time(1)
    world.become(*nodes)
    unlock, keep_alive, lock = world.submit(calls.unlock(7)), world.submit(calls.keep_alive(3)), world.lock()
    assert world.finish(lock).acquired
    assert world.finish(unlock).outcome == pb.NOT_HELD
    assert isinstance(world.finish(keep_alive), SessionLost)
    assert [lease.is_lost for lease in leases] == [True, True]
    assert world.finish(world.submit(calls.unlock(7).issued_at(leases[0].opened))).outcome == pb.NOT_HELD
    world.run_for(60)
    assert [sent.WhichOneof("what") for _, sent in world.served] == ["lock"]
    assert f"instead of cluster {A}" in world.warnings[-1]


def test_pending_lock_request_is_resent_with_a_new_expiry_time_when_the_cluster_is_replaced():
    world = connected(node(A, clock_ms=10**9))
    operation = world.lock()
    world.out()
    world.become(node(B))
    assert world.finish(operation).acquired
    assert world.served[-1][1].lock.request.not_after_ms == 241_000


@pytest.mark.parametrize(
    "nodes",
    [
        pytest.param([restored(B, A)] * 3, id="all nodes"),
        pytest.param([DOWN, SILENT, restored(B, A)], id="as one node"),
        pytest.param([restored(C, B, A)] * 3, id="twice"),
        pytest.param([node(A, leader_id=0), restored(B, A), restored(B, A)], id="an old disk came back"),
    ],
)
def test_client_keeps_its_leases_when_switching_to_a_cluster_restored_from_backup(nodes: list[Any]):
    world = connected(node(A), node(A), node(A))
    leases = [world.hold(token=7), world.hold(session_id=3)]
    world.become(*nodes)
    world.run_for(60)
    assert ([lease.is_lost for lease in leases], world.engine.clusters.id) == ([False, False], nodes[-1].cluster_id)
    assert world.finish(world.submit(calls.unlock(7).issued_at(leases[0].opened))).released


def test_client_switches_to_a_second_cluster_restored_from_the_same_backup():
    world = connected(restored(B, A))
    lease = world.hold(token=7)
    world.become(restored(C, A))
    world.run_for(60)
    assert (lease.is_lost, world.engine.clusters.id) == (False, C)


@pytest.mark.parametrize("leader_id", [1, 0], ids=["with a leader", "in an election"])
def test_client_does_not_switch_to_a_restored_cluster_while_the_original_is_running(leader_id: int):
    world = connected(node(A), node(A), node(A))
    world.become(restored(B, A), node(A, leader_id=leader_id), node(A, leader_id=leader_id))
    world.finish(world.lock())
    assert world.engine.clusters.id == A
    assert world.served[-1][0] != "a:1"


def test_client_does_not_fail_over_to_a_lone_restored_node_that_ran_beside_the_original_cluster():
    world = World(node(A), node(A), restored(B, A))
    assert world.locks_at() != "c"
    world.become(DOWN, DOWN, restored(B, A))
    assert isinstance(world.finish(world.lock()), Exception)
    assert world.engine.clusters.id == A


def test_lease_from_a_restored_cluster_is_lost_when_the_client_switches_to_the_original_cluster():
    world = connected(restored(B, A))
    lease = world.hold(token=7)
    world.become(node(A))
    world.run_for(60)
    assert (lease.is_lost, world.engine.clusters.id) == (True, A)


# ---- old nodes


def test_client_sends_nothing_to_nodes_older_than_0_21_and_names_the_upgrade_step():
    world = World(old_node(), old_node(), DOWN)
    with pytest.raises(Unsupported, match=r"runs lockd 0\.20\.0.*Upgrade the cluster first"):
        world.locks_at()
    assert world.served == []


def test_client_passes_over_an_old_node_if_another_endpoint_works():
    assert World(old_node(), node(A), node(A)).locks_at() != "a"


# ---- nodes without an ID


def test_client_keeps_its_lease_when_its_cluster_gets_an_id_during_restarts():
    world = connected(node(""), node(""), DOWN)
    lease = world.hold(token=7)
    for nodes in ([DOWN, node(""), node("")], [node(A), node(""), node(A)], [node(A)] * 3):
        world.become(*nodes)
        assert world.locks_at()
        world.run_for(20)
    assert (lease.is_lost, world.warnings, world.engine.clusters.id) == (False, [], A)


def test_client_does_not_mistake_another_clusters_node_for_one_of_its_own_that_has_got_an_id():
    world = connected(node(""), node(""), node(""))
    world.become(node(""), node(B), node(""))
    assert world.locks_at() != "b"
    world.run_for(60)
    assert world.engine.clusters.id == ""


def test_client_learns_a_cluster_id_that_is_assigned_after_it_connects():
    world = World(node("", leader_id=0))
    operation = world.lock()
    world.step()
    world.nodes["a:1"] = node(A)
    world.finish(operation)
    world.run_for(0.01)
    assert world.engine.clusters.id == A


def test_client_does_not_use_a_node_that_has_no_cluster_id_yet():
    """It may be an emptied node of our cluster, or the first moment of a new cluster."""
    world = connected(node(A))
    world.become(node(""))
    with pytest.raises(Unavailable, match="no leader"):
        world.locks_at()
    assert (len(world.served), world.warnings, world.engine.clusters.id) == (1, [], A)


def test_forked_child_stays_bound_to_its_parents_cluster():
    world = connected(node(A), node(A))
    world.engine.reset_after_fork()
    world.become(node(B), DOWN)
    with pytest.raises(ClusterMismatch):
        world.locks_at()


# ---- both clients, over real connections


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


@pytest.mark.slow
def test_client_with_endpoints_of_two_clusters_uses_the_majority_cluster_and_raises_on_a_tie(
    stack: ExitStack, caplog: pytest.LogCaptureFixture
):
    stray, *ours = (stack.enter_context(FakeNode(cluster_id=each)) for each in (B, A, A))
    endpoints = [each.endpoint for each in (stray, *ours)]

    async def take(endpoints: list[str]) -> str:
        async with AsyncLockdClient(endpoints=endpoints) as client:
            await client.try_lock("asyncio", ttl=0)
            return client.cluster_id

    with LockdClient(endpoints=endpoints) as client:
        assert client.cluster_id == ""
        client.try_lock("blocking", ttl=0)
        assert (client.cluster_id, asyncio.run(take(endpoints))) == (A, A)
    eventually(lambda: sum(f"{B} at {stray.endpoint}" in each for each in caplog.messages) == 2)
    with pytest.raises(ClusterMismatch, match=f"{B} at .*{A} at"), LockdClient(endpoints=endpoints[:2]) as client:
        client.Lock("by name")
    with pytest.raises(ClusterMismatch):
        asyncio.run(take(endpoints[:2]))
    assert stray.holds == {}


def test_releasing_a_lock_of_a_replaced_cluster_does_not_release_another_holders(stack: ExitStack):
    """The new cluster counts tokens from 1 again."""
    old = stack.enter_context(FakeNode(cluster_id=A))
    client = stack.enter_context(LockdClient(endpoints=[old.endpoint], timeout=TIMEOUT_S))
    first, second = client.lock("first", ttl=0), client.lock("second", ttl=0)
    assert (first.acquire(), second.acquire()) == (True, True)
    old.stop()
    new = stack.enter_context(FakeNode(port=old.port, cluster_id=B))
    with LockdClient(endpoints=[new.endpoint], timeout=TIMEOUT_S) as other:
        assert [other.try_lock(name, ttl=0).token for name in "xy"] == [first.token, second.token]
    with pytest.raises(LockLost):
        first.release()
    assert not second.owned
    with pytest.raises(LockLost):
        second.release()
    assert client.try_lock("x", ttl=0).outcome is Outcome.HELD_BY_OTHER
    assert (new.calls(pb.UnlockRequest), client.cluster_id) == ([], B)


def test_unlock_by_name_does_not_release_the_same_token_in_a_new_cluster(stack: ExitStack):
    old = stack.enter_context(FakeNode(cluster_id=A))
    client = stack.enter_context(LockdClient(endpoints=[old.endpoint], timeout=TIMEOUT_S))
    assert client.Lock("a", ttl=600)
    old.stop()
    new = stack.enter_context(FakeNode(port=old.port, cluster_id=B))
    other = stack.enter_context(LockdClient(endpoints=[new.endpoint], timeout=TIMEOUT_S))
    assert other.Lock("a", ttl=600)
    assert client.IsLocked("a")  # The client has now switched clusters.
    assert not client.Unlock("a")
    assert other.Unlock("a")
