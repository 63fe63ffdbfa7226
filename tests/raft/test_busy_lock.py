"""Tests that a request for a lock that has just been granted shares the log entry of that lock's release."""

import pytest
from msgspec.structs import replace

from lockd.machine import commands as c
from lockd.machine.outcomes import Granted
from lockd.raft.leader import FRESH_HOLD_MS, HELD_BACK_MAX
from lockd.raft.ticker import TICK_S
from tests.raft.cluster import HOP_S, WRITE_S, Cluster, Member, Proposal, acquire

ROUND_S = 4 * (HOP_S + WRITE_S)
"""The time within which a command that is not held back is applied."""


@pytest.fixture
def cluster(monkeypatch) -> Cluster:
    """A cluster in which the agent "first" has just been granted lock0, and whose next tick is far off."""
    cluster = Cluster(3)
    cluster.do(range(100, 102))
    for member in cluster.members.values():  # Each node opens its lease now, which takes an entry of its own.
        cluster.do(range(110 + member.id, 111 + member.id), through=member)
    cluster.run(0.2)
    leader = cluster.leader
    granted = leader.propose(lambda call: replace(acquire(call, 0), agent="first"))
    cluster.until(lambda: granted.outcome is not None)
    monkeypatch.setattr(leader.replica._ticker, "request_full", lambda: None)
    return cluster


def ask(member: Member, number: int, **fields) -> Proposal:
    fields = {"wants": (c.Want("lock0", c.Mode.EXCLUSIVE),), "wait_ms": -1} | fields
    return member.propose(lambda call: replace(acquire(call, number), **fields))


def release(member: Member) -> Proposal:
    [token] = member.replica.state.lock("lock0").holders
    return member.propose(lambda call: c.Release(call=call, request=acquire(call, 1000 + token).request, token=token))


def waiters(cluster: Cluster) -> int:
    return len(cluster.leader.replica.state.waiters)


@pytest.mark.parametrize("through_follower", [False, True])
def test_request_and_release_of_a_busy_lock_share_one_entry(cluster: Cluster, through_follower):
    leader = cluster.leader
    last = leader.replica.journal.last
    request = ask(cluster.followers[0] if through_follower else leader, 1)
    cluster.run(ROUND_S)
    release(leader)
    cluster.run(2 * ROUND_S)
    assert isinstance(request.outcome, Granted)
    assert leader.replica.journal.last == last + 1


def test_requests_that_are_held_back_keep_their_order(cluster: Cluster):
    first = ask(cluster.followers[0], 1)
    cluster.run(ROUND_S)
    second = ask(cluster.leader, 2)
    cluster.run(ROUND_S)
    release(cluster.leader)
    cluster.run(2 * ROUND_S)
    assert (type(first.outcome), second.outcome) == (Granted, None)


def test_request_joins_the_queue_at_the_next_tick_if_no_release_comes(cluster: Cluster, monkeypatch):
    ask(cluster.leader, 1)
    cluster.run(ROUND_S)
    assert waiters(cluster) == 0
    monkeypatch.undo()
    cluster.run(TICK_S + ROUND_S)
    assert waiters(cluster) == 1


@pytest.mark.parametrize("fields", [{"wait_ms": 0}, {"agent": "first"}, {"wants": (c.Want("free", c.Mode.EXCLUSIVE),)}])
def test_request_that_will_not_wait_is_answered_at_once(cluster: Cluster, fields):
    request = ask(cluster.leader, 1, **fields)
    cluster.run(ROUND_S)
    assert request.outcome is not None


def test_request_for_a_lock_that_was_granted_long_ago_joins_the_queue_at_once(cluster: Cluster):
    cluster.run(FRESH_HOLD_MS / 1000 + 0.001)
    ask(cluster.leader, 1)
    cluster.run(ROUND_S)
    assert waiters(cluster) == 1


def test_burst_of_requests_is_not_held_back(cluster: Cluster):
    for number in range(1, HELD_BACK_MAX + 2):
        ask(cluster.leader, number)
    cluster.run(2 * ROUND_S)
    assert waiters(cluster) >= HELD_BACK_MAX
