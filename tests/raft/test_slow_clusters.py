"""Tests the rules for slow disks and links in docs/internals/engine.md."""

import pytest

from lockd.machine.outcomes import Granted
from lockd.raft.engine.messages import AppendResponse
from lockd.raft.peer_messages import Propose
from lockd.raft.settings import Timing
from lockd.raft.write_pace import SLOW_WRITE_MAX_S, WRITES_KEPT, WritePace
from tests.raft.cluster import HOP_S, Cluster
from tests.raft.rig import ManualClock, Ours, acknowledgement, append
from tests.raft.safeguards import started


def terms(cluster: Cluster) -> set[int]:
    return {member.replica.engine.term for member in cluster.alive}


def slow_down(cluster: Cluster, what: str, seconds: float) -> None:
    if what == "links":
        cluster.hop_s = lambda *_: seconds / 2
    for member in {"links": [], "followers": cluster.followers, "disks": cluster.alive}[what]:
        member.disk.write_s = seconds


@pytest.fixture
def suspended(clock: ManualClock) -> Ours:
    """Returns a leader that has appended entry 3, and has then heard nobody for too long."""
    ours = Ours(clock)
    ours.wins(2)
    ours.engine.append(b"x")
    ours.writes()
    clock.go(2 * Timing().election_max)
    ours.engine.tick()
    assert not ours.engine.is_leader
    return ours


def test_suspended_leader_resumes_and_commits_when_a_quorum_responds(suspended: Ours):
    term = suspended.engine.term
    suspended.receives(2, acknowledgement(3))
    suspended.ticks()
    assert suspended.engine.is_leader
    assert suspended.engine.term == term
    assert suspended.commit == 3


def test_suspended_leader_does_not_resume_in_a_later_term(suspended: Ours):
    term = suspended.engine.term
    suspended.receives(3, append(term + 1, 1, 0, [], commit=1))
    for sent_in in term, term + 1:
        suspended.engine.deliver(2, sent_in, AppendResponse(4, success=True, reset=False))
    assert not suspended.engine.is_leader


def test_suspended_leader_does_not_resume_after_its_removal(suspended: Ours):
    suspended.engine.set_members([2, 3], [], [], is_voter=False)
    for peer in 2, 3:
        suspended.receives(peer, acknowledgement(3))
    assert not suspended.engine.is_leader


def test_disk_counts_as_slow_from_one_slow_write_until_many_quick_ones():
    pace = WritePace(Timing())
    pace.note_write(0.05)
    assert pace.patience_s == 0
    pace.note_write(1.0)
    for _ in range(WRITES_KEPT):
        assert pace.patience_s == 2.0
        pace.note_write(0.001)
    assert pace.patience_s == 0


def test_write_that_hung_excuses_only_a_few_seconds():
    pace = WritePace(Timing())
    pace.note_write(600.0)
    assert pace.last_s == SLOW_WRITE_MAX_S
    assert pace.patience_s == 2 * SLOW_WRITE_MAX_S


@pytest.mark.slow
def test_node_votes_soon_after_its_disk_has_hung_for_long():
    cluster = started()
    dead, (hung, _) = cluster.leader, cluster.followers
    hung.disk.held = True
    cluster.do(range(10, 11))
    dead.kill()
    cluster.run(60.0)
    hung.disk.held = False
    cluster.until(lambda: any(member.replica.reaches_leader for member in cluster.alive), within=10.0)


@pytest.mark.slow
def test_call_that_a_reconnection_has_lost_is_resent_promptly_after_a_slow_answer():
    cluster = started()
    leader, follower = cluster.leader, cluster.followers[0]
    slow_down(cluster, "links", 0.8)
    cluster.do(range(10, 11), through=follower)
    slow_down(cluster, "links", 2 * HOP_S)
    cluster.run(5.0)
    cluster.cut = {(follower.id, leader.id)}
    asked = cluster.acquire(11, follower)
    cluster.run(0.05)
    cluster.heal()
    follower.process.call(follower.replica.link_up, leader.id)
    cluster.run(1.5)
    assert isinstance(asked.outcome, Granted)


@pytest.mark.slow
def test_suspended_leader_of_five_does_not_resume_for_one_follower():
    cluster = started(5)
    leader, (near, *far) = cluster.leader, cluster.followers
    cluster.cut |= {(member.id, leader.id) for member in far}
    cluster.hop_s = lambda source, target: 1.0 if (source, target) == (near.id, leader.id) else HOP_S
    cluster.until(lambda: not leader.replica.is_leader)
    for _ in range(100):
        cluster.run(0.02)
        assert not leader.replica.is_leader


@pytest.mark.slow
def test_follower_acknowledges_no_entry_while_it_is_writing():
    cluster = started()
    slow_down(cluster, "followers", 2.0)
    cluster.do(range(10, 12))
    leader = cluster.leader
    asked = cluster.acquire(12)
    cluster.run(1.9)
    assert leader.replica.is_leader
    assert asked.outcome is None


@pytest.mark.slow
@pytest.mark.parametrize("what", ["followers", "links"])
def test_leader_stays_through_a_sudden_slowdown(what: str):
    cluster = started()
    leader, before = cluster.leader, terms(cluster)
    slow_down(cluster, what, 2.0)
    asked = [cluster.acquire(number, leader) for number in (10, 11)]
    cluster.run(0.5)
    asked.append(cluster.acquire(12, leader))
    cluster.run(10.0)
    assert {type(each.outcome) for each in asked} == {Granted}
    assert cluster.leader is leader
    assert terms(cluster) == before


@pytest.mark.slow
@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("what", ["disks", "links"])
def test_election_ends_in_a_slow_cluster(what: str, size: int):
    cluster = started(size)
    dead = cluster.leader
    slow_down(cluster, what, 2.0)
    dead.kill()
    cluster.until(lambda: any(member.replica.reaches_leader for member in cluster.alive), within=15.0)
    cluster.do(range(10, 11))


@pytest.mark.slow
def test_follower_forwards_a_late_call_only_once():
    cluster = started()
    follower = cluster.followers[0]
    slow_down(cluster, "links", 1.0)
    cluster.do(range(10, 11), through=follower)
    sent = []

    def note(_source, _target, envelope):
        sent.append(envelope.content)
        return envelope.content

    cluster.taps.append(note)
    cluster.do(range(11, 14), through=follower)
    assert sum(isinstance(content, Propose) for content in sent) == 3
