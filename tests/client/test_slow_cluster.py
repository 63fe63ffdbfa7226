"""Checks that a call uses its timeout while the cluster is slow, and still leaves a node that has failed."""

import math
from collections.abc import Callable
from typing import Any

import pytest

from lockd_client import OutcomeUnknown, Unavailable
from lockd_client._engine.operation import Operation, ignore_result
from lockd_client._holds.lock_calls import lock
from lockd_client._rpc import calls, methods
from lockd_client._rpc.calls import Call
from lockd_client._rpc.retry import ATTEMPT_S
from lockd_client._rpc.retry_window import RetryWindow
from lockd_client.proto import lockd_pb2 as pb
from tests.client.engine_bench import WANTS
from tests.client.scripted_cluster import NODES, SILENT, VOTERS, Client

KINDS: dict[str, Callable[[], Call[Any]]] = {
    "streamed": lambda: calls.is_locked("a"),
    "unary": lambda: Call(methods.LIST_RUNS, pb.ListRunsRequest()),
}
each_kind = pytest.mark.parametrize("kind", KINDS)
each_list_of_endpoints = pytest.mark.parametrize("endpoints", [VOTERS, VOTERS[:1]], ids=["three", "one"])


def connected(endpoints: tuple[str, ...] = VOTERS) -> Client:
    client = Client(endpoints=endpoints)
    client.call()
    client.sent.clear()
    return client


def start(client: Client, call: Call[Any], timeout: float = 10) -> Operation:
    call.timeout = timeout
    return client.engine.submit(call, ignore_result, client.time)


@each_kind
@each_list_of_endpoints
@pytest.mark.parametrize(("timeout", "commit_s"), [(10, 3), (10, 8.5), (45, 40)])
def test_call_is_sent_once_and_answered_if_its_commit_fits_into_its_timeout(
    kind: str, endpoints: tuple[str, ...], timeout: float, commit_s: float
) -> None:
    client = connected(endpoints)
    client.log_s = commit_s
    assert client.finish(start(client, KINDS[kind](), timeout)) < commit_s + 0.1
    assert len(client.sent) == 1
    assert client.probed == []


@each_kind
@each_list_of_endpoints
def test_call_is_sent_once_if_all_nodes_suddenly_respond_late(kind: str, endpoints: tuple[str, ...]) -> None:
    client = connected(endpoints)
    client.response_s = dict.fromkeys(NODES, 5.0)
    assert client.finish(start(client, KINDS[kind]())) < 5.1
    assert len(client.sent) == 1


@each_list_of_endpoints
@pytest.mark.parametrize("response_s", [3, 8])
def test_new_client_uses_the_first_connection_that_opens_late(endpoints: tuple[str, ...], response_s: float) -> None:
    client = Client(endpoints=endpoints)
    client.response_s = dict.fromkeys(NODES, response_s)
    assert client.finish(start(client, calls.is_locked("a"), 20)) < 2 * response_s + 0.1
    assert client.sent == [("a:1", "is_locked")]
    assert len(client.engine.links.all) == 1


def test_waiter_keeps_its_request_at_its_node_while_all_nodes_respond_late() -> None:
    client, call = connected(), lock(WANTS, wait=math.inf)
    call.retry_window = RetryWindow(math.inf)
    client.response_s = dict.fromkeys(NODES, 4.0)
    waiter = start(client, call)
    client.run(60)
    assert waiter.is_parked
    assert waiter.attempts <= 2, "an idle client moves once, to spread the load"


def test_pings_for_a_late_call_become_rarer() -> None:
    client = connected()
    client.log_s = 40
    client.finish(start(client, calls.is_locked("a"), 45))
    assert client.pings < 20


@each_kind
@pytest.mark.parametrize("fault", ["frozen", "cut off", "stalled"])
@pytest.mark.parametrize("leader", ["a:1", "c:1"], ids=["leader", "follower"])
def test_call_with_a_long_timeout_leaves_a_failed_node_within_two_seconds(kind: str, fault: str, leader: str) -> None:
    client = connected()
    client.leader = leader
    if fault == "frozen":
        client.response_s["a:1"] = SILENT
    elif fault == "cut off":
        client.cut_off("a:1")
    else:
        client.partitioned = client.stalled = {"a:1"}
    client.elect("c:1", after=0.9)
    assert client.finish(start(client, KINDS[kind](), 3600)) < 2.05


def test_call_leaves_a_silent_connection_to_a_node_that_the_others_still_follow() -> None:
    client = connected()
    client.response_s["a:1"] = SILENT
    assert client.finish(start(client, calls.is_locked("a"), 3600)) < ATTEMPT_S + 0.05


def test_call_gets_past_two_nodes_that_are_cut_off_together() -> None:
    client = connected()
    client.cut_off("a:1", "b:1")
    client.elect("c:1", after=0.9)
    assert client.call() < 2.5
    assert client.sent == [("a:1", "is_locked"), ("c:1", "is_locked")]


def test_late_call_leaves_a_node_that_fails_after_it_has_answered_pings() -> None:
    client = connected()
    client.partitioned = {"a:1"}
    operation = start(client, calls.is_locked("a"), 30)
    client.run(3)
    client.response_s["a:1"] = SILENT
    client.elect("c:1")
    assert client.finish(operation) < 3 + ATTEMPT_S


def test_call_leaves_a_failed_node_although_later_calls_use_another() -> None:
    client = connected()
    client.partitioned, client.slow_node, client.leader = {"a:1"}, "a:1", "c:1"
    operation = start(client, calls.is_locked("a"), 30)
    client.run(0.5)
    assert client.node == "c:1"
    client.response_s["a:1"] = SILENT
    assert client.finish(operation) < ATTEMPT_S


def test_call_stays_at_its_node_during_an_election() -> None:
    client = connected()
    client.leader, client.log_s = "", 6.0
    client.elect("b:1", after=4.99)
    client.call()
    assert len(client.sent) == 1


def test_lock_request_certainly_has_no_effect_if_the_quorum_was_lost_while_the_client_was_idle() -> None:
    client = connected()
    client.leader, client.partitioned = "", set(NODES)
    operation = start(client, lock(WANTS, wait=0))
    client.run(10)
    assert isinstance(operation.result, Unavailable)
    assert not isinstance(operation.result, OutcomeUnknown)


def test_call_tries_another_node_before_its_timeout_if_its_own_only_seems_to_work() -> None:
    client = connected()
    client.partitioned = {"a:1"}
    assert client.call() < 10


@pytest.mark.parametrize("commit_s", [3, 6])
def test_each_renewal_is_sent_once_while_commits_are_slow(commit_s: float) -> None:
    client = Client()
    client.hold(30)
    client.sent.clear()
    client.log_s = commit_s
    client.run(105)
    assert [method for _, method in client.sent] == ["renew"] * 10
    assert client.states == []


@pytest.mark.parametrize(
    ("round_trip_s", "slow_node", "leader_s", "node"),
    [(0.01, "", 0.001, "a:1"), (1, "", 0.001, "c:1"), (0.01, "a:1", 0.001, "c:1"), (1, "", SILENT, "a:1")],
    ids=["fast", "slow link", "slow disk", "unreachable leader"],
)
def test_first_call_goes_to_the_leader_if_that_is_much_quicker_than_through_a_follower(
    round_trip_s: float, slow_node: str, leader_s: float, node: str
) -> None:
    client = Client()
    client.leader, client.round_trip_s, client.slow_node = "c:1", round_trip_s, slow_node
    client.response_s["c:1"] = leader_s
    assert client.call() < 0.3
    assert client.sent == [(node, "is_locked")]


def test_idle_holders_stay_spread_over_the_nodes_while_links_are_slow() -> None:
    nodes = set()
    for client in map(Client, range(8)):
        client.round_trip_s = 1
        client.hold()
        client.run(60)
        assert len(client.opened) <= 2
        nodes.add(client.node)
    assert len(nodes) > 1


def test_short_lease_survives_a_node_that_answers_pings_but_commits_nothing() -> None:
    client = Client()
    client.hold(6)
    client.sent.clear()
    client.partitioned = {"a:1"}
    while not client.sent:
        client.run(0.01)
    client.run(1.3)
    assert [node for node, _ in client.sent] == ["a:1", "b:1"]
