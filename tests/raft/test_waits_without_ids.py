"""Tests waits without a request ID while their nodes fail, on real replicas in simulated time."""

import pytest

from lockd.access.idless_calls import generate_request
from lockd.machine import commands as c
from lockd.machine.constants import VERSION
from lockd.machine.outcomes import Granted, Released
from lockd.raft.errors import WaitExpired, WaitWithdrawn
from lockd.raft.withdrawals import RECONNECT_WITHIN_S
from tests.raft.cluster import Cluster, Member, Proposal

WANTS = (c.Want("lock0", c.Mode.EXCLUSIVE),)
LONG_S = 60.0


@pytest.fixture
def cluster() -> Cluster:
    """Returns a cluster in which `lock0` is held with the fencing token 1."""
    cluster = Cluster(3)
    cluster.until(lambda: all(member.replica.state.scalars.version == VERSION for member in cluster.alive))
    cluster.do(range(1))
    return cluster


def wait(cluster: Cluster, node: Member, timeout_s: float = LONG_S) -> Proposal:
    """Queues a request without an ID or a TTL through this node."""
    queued = len(node.replica.state.waiters)
    proposal = node.propose(
        lambda call: c.Acquire(call=call, request=generate_request(call, "test", 0), wants=WANTS, wait_ms=-1), timeout_s
    )
    cluster.until(lambda: len(node.replica.state.waiters) > queued)
    cluster.run(0.1)
    return proposal


def release(cluster: Cluster, node: Member) -> None:
    proposal = node.propose(lambda call: c.Release(call=call, request=generate_request(call, "test", 0), token=1))
    cluster.until(lambda: isinstance(proposal.outcome, Released))


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_waiter_gets_the_lock_through_a_healthy_node(cluster: Cluster, role: str):
    waiting = wait(cluster, cluster.leader if role == "leader" else cluster.followers[0])
    release(cluster, cluster.leader)
    cluster.until(lambda: isinstance(waiting.outcome, Granted), within=0.1)


@pytest.mark.slow
@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("fault", ["killed", "isolated"])
def test_waiter_of_a_failed_node_is_never_granted(cluster: Cluster, role: str, fault: str):
    healthy = cluster.followers[0]
    failing = cluster.leader if role == "leader" else cluster.followers[1]
    wait(cluster, failing)
    behind = wait(cluster, healthy)
    if fault == "killed":
        failing.kill()
    else:
        cluster.isolate(failing)
    release(cluster, healthy)
    cluster.until(lambda: behind.outcome, within=12.0)
    assert isinstance(behind.outcome, Granted)
    assert behind.outcome.token == 2


def test_waiter_gets_the_lock_although_the_leader_dies_before_the_claim(cluster: Cluster):
    leader, follower = cluster.leader, cluster.followers[0]
    waiting = wait(cluster, follower)
    leader.propose(lambda call: c.Release(call=call, request=generate_request(call, "test", 0), token=1))
    cluster.until(lambda: not leader.replica.state.holds)
    assert waiting.outcome is None
    leader.kill()
    cluster.until(lambda: isinstance(waiting.outcome, Granted))


def test_stopping_node_withdraws_its_waiter_at_once(cluster: Cluster):
    follower = cluster.followers[0]
    waiting = wait(cluster, follower)
    follower.process.call(follower.replica.calls.end_waiting_calls)
    cluster.until(lambda: not cluster.leader.replica.state.waiters, within=RECONNECT_WITHIN_S / 4)
    assert isinstance(waiting.outcome, WaitWithdrawn)


def test_waiter_whose_deadline_has_passed_is_not_granted_although_its_withdrawal_is_late(cluster: Cluster):
    leader, follower = cluster.leader, cluster.followers[0]
    waiting = wait(cluster, follower, timeout_s=1.0)
    cluster.isolate(follower)
    cluster.until(lambda: isinstance(waiting.outcome, WaitExpired))
    release(cluster, leader)
    cluster.heal()
    cluster.until(lambda: not leader.replica.state.waiters)
    assert leader.replica.state.scalars.last_token == 1
