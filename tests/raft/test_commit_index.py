"""Tests that followers learn the commit index from the next entry, or immediately if a caller is waiting."""

import pytest

from lockd.raft.engine.messages import AppendEntries, AppendResponse
from lockd.raft.peer_messages import Content, Envelope
from lockd.raft.ticker import TICK_S
from tests.raft.cluster import HOP_S, WRITE_S, Cluster

HANDFUL = 4 * (HOP_S + WRITE_S)
"""The time in seconds within which an immediate message arrives."""


@pytest.fixture
def cluster() -> Cluster:
    cluster = Cluster(3)
    cluster.do(range(2))
    cluster.run(0.2)
    return cluster


def appends(cluster: Cluster) -> list[tuple[int, int]]:
    """Records the recipient and the number of entries of every later AppendEntries message."""
    seen: list[tuple[int, int]] = []

    def note(source: int, target: int, envelope: Envelope) -> Content:
        message = envelope.content
        if isinstance(message, AppendEntries):
            seen.append((target, len(message.entries)))
        return message

    cluster.taps.append(note)
    return seen


def test_busy_leader_sends_no_empty_append_messages_other_than_heartbeats(cluster: Cluster):
    leader, seen = cluster.leader, appends(cluster)
    first = leader.replica.journal.last
    began = cluster.world.now
    cluster.do(range(10, 30), through=leader)
    heartbeats = 2 * (1 + (cluster.world.now - began) / cluster.settings.timing.heartbeat)
    entries = leader.replica.journal.last - first
    assert entries >= 20
    assert sum(not entries for _, entries in seen) <= heartbeats


def test_follower_with_a_waiting_caller_gets_the_commit_index_immediately(cluster: Cluster):
    leader, (follower, other) = cluster.leader, cluster.followers
    seen = appends(cluster)
    proposal = cluster.acquire(10, through=follower)
    began = cluster.world.now
    cluster.until(lambda: proposal.outcome is not None)
    assert cluster.world.now - began < TICK_S
    assert (follower.id, 0) in seen
    assert (other.id, 0) not in seen
    assert leader.replica.journal.applied == follower.replica.journal.applied == other.replica.journal.applied + 1


def test_follower_adopts_a_peers_commit_index_only_if_its_own_log_has_the_same_entry(cluster: Cluster):
    """This is how the others learn that they no longer need the vote of a removed peer."""
    proposal = cluster.acquire(10, through=cluster.followers[0])
    cluster.until(lambda: proposal.outcome is not None)
    late = cluster.followers[1].replica
    last, term, known = late.journal.last, late.journal.term_of(late.journal.last), late.journal.getRaftCommitIndex()
    assert known < last
    for index, other_term in ((last, term + 1), (last + 1, term)):
        late.engine.observe_commit(index, other_term)
        assert late.journal.getRaftCommitIndex() == known
    late.engine.observe_commit(last, term)
    assert late.journal.getRaftCommitIndex() == last


def test_all_followers_get_the_commit_index_when_the_leader_is_idle(cluster: Cluster):
    leader = cluster.leader
    cluster.do(range(10, 11), through=leader)
    cluster.run(TICK_S + HANDFUL)
    assert {member.replica.journal.applied for member in cluster.members.values()} == {leader.replica.journal.applied}
    seen = appends(cluster)
    cluster.run(cluster.settings.timing.heartbeat / 2)
    assert len(seen) <= 2, "who has heard it is not told again"


@pytest.mark.slow
def test_follower_batches_small_committed_entries_but_applies_them_within_one_tick(cluster: Cluster):
    leader, follower = cluster.leader, cluster.followers[0].replica
    committed_at: dict[int, float] = {}
    lags = []
    for number in range(10, 110):
        cluster.do(range(number, number + 1), through=leader)
        committed_at.setdefault(follower.journal.commit, cluster.world.now)
        waiting = [at for index, at in committed_at.items() if index > follower.journal.applied]
        assert cluster.world.now - min(waiting, default=cluster.world.now) <= TICK_S
        lags.append(len(waiting))
    assert max(lags) > 2


def test_follower_acknowledges_log_entries_before_applying_them(cluster: Cluster, monkeypatch: pytest.MonkeyPatch):
    """The leader's next entry waits for the acknowledgement, but not for the follower to apply."""
    monkeypatch.setattr("lockd.raft.replica.DEFER_APPLY_BYTES", 0)
    leader, follower = cluster.leader, cluster.followers[0]
    seen: list[tuple[int, int]] = []

    def note(source: int, target: int, envelope: Envelope) -> Content:
        message = envelope.content
        if source == follower.id and isinstance(message, AppendResponse):
            seen.append((message.next_index - 1, max(follower.states)))
        return message

    cluster.taps.append(note)
    first = leader.replica.journal.last + 1
    cluster.do(range(10, 13), through=leader)
    assert seen == [(first, first - 1), (first + 1, first - 1), (first + 2, first)], "acknowledged, and applied by then"
