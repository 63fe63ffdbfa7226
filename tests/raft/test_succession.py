"""Tests automatic transfers of leadership between real replicas in simulated time."""

from dataclasses import replace
from functools import partial
from itertools import count

import pytest

from lockd.machine.outcomes import Granted
from lockd.raft.engine.messages import TimeoutNow
from lockd.raft.peer_messages import PeerStatus
from lockd.raft.settings import Preferences
from lockd.raft.succession.policy import Reason
from tests.raft.cluster import HOP_S, Cluster

pytestmark = pytest.mark.slow

numbers = count()


def work(cluster, seconds, every_s=0.25):
    """Acquires locks through all nodes in turn, and checks that every request is granted."""
    proposals = []
    for turn in range(int(seconds / every_s)):
        proposals.append(cluster.acquire(next(numbers), cluster.alive[turn % len(cluster.alive)]))
        cluster.run(every_s)
    cluster.until(lambda: all(proposal.outcome for proposal in proposals))
    assert {type(proposal.outcome) for proposal in proposals} == {Granted}


def prefer(member, priority=1):
    member.replica.succession.preferences = Preferences({member.id: priority})


@pytest.mark.parametrize("sync_s", [0.03, 0.2])
def test_leader_with_a_slow_disk_transfers_leadership_once_despite_its_priority(sync_s):
    cluster = Cluster()
    slow, term = cluster.leader, cluster.leader.replica.engine.term
    prefer(slow)
    slow.disk.write_s = sync_s
    work(cluster, 6)
    assert cluster.leader is not slow
    assert slow.replica.succession.transfers == {Reason.SLOW_DISK: 1}
    assert f"gave up leadership because its disk is slow: a sync takes {sync_s * 1000:.0f} ms" in (
        slow.replica.succession.slow_disk
    )
    assert cluster.leader.replica.engine.term == term + 1


@pytest.mark.parametrize("case", ["slow everywhere", "starved of CPU", "turned off", "older peers"])
def test_slow_leader_stays_if_cpu_starved_or_no_peer_is_known_to_be_faster_or_transfer_is_disabled(case):
    cluster = Cluster(boot=False)
    if case == "starved of CPU":
        cluster.settings = replace(cluster.settings, cpu_clock=lambda: cluster.world.now)
    elif case == "turned off":
        cluster.settings = replace(cluster.settings, preferences=Preferences(steps_aside=False))
    elif case == "older peers":
        cluster.taps.append(
            lambda _from, _to, sent: (
                replace(sent.content, fitness=None) if type(sent.content) is PeerStatus else sent.content
            )
        )
    for member in cluster.members.values():
        member.boot()
    leader, term = cluster.leader, cluster.leader.replica.engine.term
    for member in cluster.alive if case == "slow everywhere" else [leader]:
        member.disk.write_s = 0.2
    work(cluster, 8)
    assert cluster.leader.replica.engine.term == term
    assert leader.replica.succession.disk.is_slow == (case == "turned off")


@pytest.mark.parametrize("every_s", [0.5, 20], ids=["busy", "idle"])
@pytest.mark.parametrize("sync_s", [0.3, 1.0, 3.0])
def test_no_disk_counts_as_slower_while_all_slow_down_and_recover_together(sync_s, every_s):
    cluster = Cluster()
    leader = cluster.leader
    for write_s in (sync_s, 0.001):
        for member in cluster.alive:
            member.disk.write_s = write_s
        for step in range(120):
            if step % (2 * every_s) == 0:
                cluster.acquire(next(numbers), leader)
            cluster.run(0.5)
            assert [member.id for member in cluster.alive if member.replica.has_slow_disk] == []
    assert [member.id for member in cluster.alive if member.replica.succession.transfers] == []


def test_report_of_a_follower_with_a_slow_disk_does_not_lapse_during_its_writes():
    cluster = Cluster()
    leader, slow = cluster.leader, cluster.followers[0]
    slow.disk.write_s = 3.0
    for step in range(120):
        cluster.acquire(next(numbers), leader)
        cluster.run(0.4)
        assert step < 100 or leader.replica.succession.reports[slow.id].is_slow


def test_preferred_node_takes_leadership_unless_an_operator_chose_the_leader():
    cluster = Cluster()
    preferred, chosen = cluster.followers
    prefer(preferred)
    work(cluster, 8, every_s=1)
    assert cluster.leader is preferred
    preferred.process.call(partial(preferred.replica.transfer_leadership, frozenset({chosen.id}), by_operator=True))
    cluster.run(0.5)
    preferred.process.call(preferred.replica.transfer_leadership, frozenset())
    cluster.run(20)
    assert cluster.leader is chosen


def test_stopping_leader_waits_for_the_preferred_node_although_it_lags_under_load():
    cluster = Cluster()
    leader, far = cluster.leader, cluster.followers[0]
    cluster.hop_s = lambda *ends: 0.03 if far.id in ends else HOP_S
    prefer(far)
    cluster.run(2)
    cluster.world.later(0.1, leader.process.call, leader.replica.transfer_leadership)
    work(cluster, 0.4, every_s=0.01)
    assert cluster.leader is far


def test_slow_leader_tries_another_successor_if_the_first_does_not_take_over():
    cluster = Cluster()
    slow, (deaf, other) = cluster.leader, cluster.followers

    def drop_request(_source, target, envelope):
        content = envelope.content
        return None if target == deaf.id and isinstance(content, TimeoutNow) else content

    cluster.taps.append(drop_request)
    prefer(deaf)
    slow.disk.write_s = 0.1
    work(cluster, 8)
    assert cluster.leader is other
