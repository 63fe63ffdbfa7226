"""Tests that every node knows which members do not keep up with the leader."""

import pytest
from msgspec.structs import replace

from lockd.raft.engine.messages import AppendEntries
from lockd.raft.membership.progress import LAG_S
from tests.raft.cluster import Cluster

pytestmark = pytest.mark.slow


def behind(cluster: Cluster) -> list[set[int]]:
    return [set(member.replica.progress.behind()) for member in cluster.alive]


def test_member_whose_disk_hangs_is_behind_until_it_has_caught_up():
    cluster = Cluster()
    cluster.do(range(3))
    cluster.run(2.0)
    assert behind(cluster) == [set()] * 3
    leader, (slow, other) = cluster.leader, cluster.followers
    slow.disk.held = True
    cluster.do(range(3, 6))
    cluster.run(LAG_S + 2.0)
    assert leader.replica.progress.behind() == other.replica.progress.behind() == {slow.id}
    slow.disk.held = False
    cluster.run(2.0)
    assert behind(cluster) == [set()] * 3


def test_member_that_responds_but_gets_no_entries_is_behind():
    cluster = Cluster()
    cluster.do(range(3))
    deaf = cluster.followers[0]
    cluster.taps.append(
        lambda _source, target, envelope: (
            replace(envelope.content, entries=[])
            if target == deaf.id and isinstance(envelope.content, AppendEntries)
            else envelope.content
        )
    )
    cluster.do(range(3, 4))
    cluster.run(LAG_S + 0.5)
    assert cluster.leader.replica.members.is_responsive(deaf.id)
    assert cluster.leader.replica.progress.behind() == {deaf.id}


def test_voter_with_an_empty_store_is_behind_until_it_has_rejoined():
    cluster = Cluster(5)
    cluster.do(range(3))
    lost, down = cluster.followers[:2]
    down.kill()
    lost.kill()
    lost.lose_disk()
    lost.boot()
    cluster.run(LAG_S + 0.5)
    assert cluster.leader.replica.progress.behind() == {lost.id, down.id}
    down.boot()
    cluster.until(lambda: not cluster.leader.replica.progress.behind())
    assert lost.replica.journal.joined


@pytest.mark.parametrize("is_leader_slow", [True, False])
def test_followers_with_equally_slow_disks_are_not_behind(is_leader_slow: bool):
    cluster = Cluster()
    leader = cluster.leader
    for member in cluster.alive:
        member.disk.write_s = 0.2  # A disk that slows down suddenly can be taken for one that hangs.
    cluster.do(range(2))
    for sync_s in (0.35, 0.6, 1.1, 2.0, 3.0):
        for member, factor in zip(cluster.alive, (1.0, 1.07, 1.15), strict=True):
            member.disk.write_s = sync_s * factor if is_leader_slow or member is not leader else 0.001
        for number in range(40):
            cluster.acquire(int(10_000 * sync_s) + number, leader)
            cluster.run(0.5)
            assert behind(cluster) == [set()] * 3
