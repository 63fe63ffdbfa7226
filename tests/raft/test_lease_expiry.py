"""Checks in simulated time that leases expire within the limits of docs/guarantees.md."""

import pytest
from msgspec.structs import replace

from lockd.machine.constants import CLEARED_PER_ENTRY
from tests.raft.cluster import Cluster, acquire

pytestmark = pytest.mark.slow

TTL_S = 3
LATE_S = 0.5


@pytest.mark.parametrize("kill_after_s", [None, 0.39, 0.75, 1.5, 1.95, 2.25])
def test_lease_expires_at_most_half_a_second_late_plus_the_time_without_a_leader(kill_after_s):
    cluster = Cluster()
    leader, election_s = cluster.leader, 0.0
    sent = cluster.world.now
    leader.propose(lambda call: replace(acquire(call, 0), ttl_ms=1000 * TTL_S))

    def is_held_on_each_node():
        return [bool(member.replica.state.holds) for member in cluster.alive]

    cluster.until(lambda: all(is_held_on_each_node()))
    if kill_after_s:
        cluster.run(kill_after_s)
        killed = cluster.world.now
        leader.kill()
        assert cluster.leader is not leader  # This waits for the election.
        election_s = cluster.world.now - killed
    cluster.until(lambda: not all(is_held_on_each_node()))
    assert cluster.world.now - sent >= TTL_S
    cluster.until(lambda: not any(is_held_on_each_node()))
    assert cluster.world.now - sent <= TTL_S + LATE_S + election_s


def test_lease_expires_on_time_under_a_new_leader_of_a_cluster_that_is_older_than_the_ttl():
    cluster = Cluster()
    first = cluster.leader
    cluster.run(2 * TTL_S)
    cluster.do(range(1))
    first.kill()
    leader = cluster.leader
    state = leader.replica.state
    sent = cluster.world.now
    leader.propose(lambda call: replace(acquire(call, 1), ttl_ms=1000 * TTL_S))
    cluster.until(lambda: len(state.holds) == 2)
    cluster.until(lambda: len(state.holds) == 1)
    assert TTL_S <= cluster.world.now - sent <= TTL_S + LATE_S


def test_caller_waits_for_no_entry_that_only_removes_expired_locks():
    cluster = Cluster()
    leader, count = cluster.leader, 12 * CLEARED_PER_ENTRY
    state, journal = leader.replica.state, leader.replica.journal
    for _ in range(count):
        leader.propose(lambda call: replace(acquire(call, count + 10 + call.number), ttl_ms=1000 * TTL_S))
    cluster.until(lambda: len(state.holds) == count)
    cluster.until(lambda: len(state.holds) < count)
    cluster.do(range(count, count + 1))
    last = journal.last
    cluster.do(range(count + 1, count + 4))
    assert len(state.holds) > 4
    assert journal.last - last <= 4  # One of them may be a tick's.
    cluster.until(lambda: len(state.holds) == 4)
