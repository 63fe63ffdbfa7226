"""Tests that a node with an empty store votes only when that is safe, and that the others continue without it."""

import pytest

from lockd.raft.engine.messages import RequestVote, VoteGrant
from lockd.raft.errors import Fatal
from lockd.raft.membership.peer_reports import PeerReports
from lockd.raft.peer_messages import Content, Envelope, LogReport
from tests.raft.cluster import Cluster, Member
from tests.raft.rig import ManualClock, Ours, append, entries


def ask_vote(term: int) -> dict[str, object]:
    return {"type": "request_vote", "term": term, "last_log_index": 100, "last_log_term": term - 1}


class Watch:
    """Records the votes and vote requests sent by nodes that have not joined."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.early: list[tuple[int, str]] = []
        cluster.taps.append(self._see)

    def _see(self, source: int, target: int, envelope: Envelope) -> Content:
        message = envelope.content
        if isinstance(message, RequestVote | VoteGrant) and not self._cluster.members[source].disk.journal.joined:
            self.early.append((source, type(message).__name__))
        return message


def joined(member: Member) -> bool:
    return member.process.alive and member.replica.journal.joined


# -- bootstrapping


@pytest.mark.slow
def test_cluster_bootstraps_only_after_all_nodes_report_empty_stores():
    cluster = Cluster(boot=False)
    watch = Watch(cluster)
    first, second, third = cluster.members.values()
    first.boot()
    second.boot()
    cluster.run(10.0)
    assert not joined(first)
    assert not joined(second)
    assert first.replica.joiner.missing == second.replica.joiner.missing == [3]
    third.boot()
    cluster.do(range(3))
    assert all(joined(member) for member in cluster.members.values())
    assert watch.early == []


def test_bootstrap_completes_after_a_node_is_killed_and_restarted():
    cluster = Cluster(boot=False)
    watch = Watch(cluster)
    for member in cluster.members.values():
        member.boot()
    cluster.run(0.003)
    cluster.members[1].kill()
    cluster.run(1.0)
    cluster.members[1].boot()
    cluster.do(range(3))
    assert watch.early == []


def test_single_node_bootstraps_its_own_cluster():
    cluster = Cluster(1)
    cluster.do(range(2))
    assert joined(cluster.leader)


# -- a lost store


@pytest.mark.slow
def test_a_node_that_lost_its_store_joins_when_it_has_caught_up():
    cluster = Cluster(compact_entries=10)
    cluster.do(range(20))
    watch, lost = Watch(cluster), cluster.followers[0]
    lost.kill()
    lost.lose_disk()
    cluster.isolate(lost)
    lost.boot()
    cluster.do(range(20, 40))  # the other two go on
    assert not joined(lost)
    known = cluster.leader.replica.journal.applied
    cluster.heal()
    cluster.until(lambda: joined(lost))
    assert lost.replica.journal.applied > known
    assert watch.early == []
    cluster.settle()
    assert list(lost.replica.state.all_records()) == list(cluster.leader.replica.state.all_records())
    cluster.leader.kill()
    cluster.do(range(40, 42))  # with its vote


@pytest.mark.slow
def test_blank_node_does_not_help_elect_a_leader_that_lacks_committed_entries():
    """An entry is on two disks. One of them is lost and the other node is down. The third node lacks the entry."""
    cluster = Cluster()
    cluster.do(range(2))
    cluster.settle()
    keeps = cluster.leader
    loses, behind = cluster.followers
    cluster.isolate(behind)
    cluster.do(range(2, 5), through=keeps)
    keeps.kill()
    loses.kill()
    loses.lose_disk()
    watch = Watch(cluster)
    cluster.heal()
    loses.boot()
    cluster.run(20.0)
    assert not behind.replica.engine.is_leader
    assert not joined(loses)
    assert watch.early == []
    keeps.boot()
    cluster.until(lambda: joined(loses))
    cluster.settle()
    assert all(member.replica.state.lock("lock4").holders for member in cluster.members.values())


@pytest.mark.slow
def test_blank_node_accepts_no_entries_from_a_deposed_leader():
    """The leader was paused while it was deposed. A node that voted against it returns with an empty store."""
    cluster = Cluster()
    cluster.do(range(2))
    cluster.settle()
    deposed = cluster.leader
    loses, leads = cluster.followers
    cluster.isolate(deposed)
    cluster.until(lambda: any(one.replica.engine.is_leader for one in (loses, leads)))
    if loses.replica.engine.is_leader:
        loses, leads = leads, loses
    cluster.do(range(2, 4), through=leads)
    leads.kill()
    loses.kill()
    loses.lose_disk()
    cluster.heal()
    loses.boot()
    cluster.run(5.0)
    assert loses.replica.journal.last == 1
    assert not deposed.replica.state.lock("lock3").holders
    leads.boot()
    cluster.until(lambda: joined(loses))
    cluster.settle()
    assert all(member.replica.state.lock("lock3").holders for member in cluster.members.values())


@pytest.mark.slow
def test_no_leader_is_elected_after_two_of_three_stores_are_lost():
    cluster = Cluster()
    cluster.do(range(5))
    cluster.settle()
    keeps, *lost = cluster.members.values()
    for member in lost:
        member.kill()
        member.lose_disk()
        member.boot()
    watch = Watch(cluster)
    cluster.run(30.0)
    assert not any(member.replica.engine.is_leader for member in cluster.members.values())
    assert not any(joined(member) for member in lost)
    assert watch.early == []
    assert keeps.replica.state.lock("lock4").holders
    assert keeps.disk.journal.last >= 5


@pytest.mark.slow
def test_blank_node_waits_for_all_members_before_joining():
    """Four of five nodes are up and have a leader, but the empty one still waits for the fifth."""
    cluster = Cluster(5)
    cluster.do(range(3))
    lost, away = cluster.followers[:2]
    away.kill()
    lost.kill()
    lost.lose_disk()
    lost.boot()
    cluster.do(range(3, 6))
    cluster.run(10.0)
    assert lost.replica.joiner.missing == [away.id]
    assert not joined(lost)
    away.boot()
    cluster.until(lambda: joined(lost))


def test_node_does_not_need_to_rejoin_the_cluster_after_a_restart():
    cluster = Cluster()
    cluster.do(range(3))
    follower = cluster.followers[0]
    follower.kill()
    follower.boot()
    cluster.run(0.001)
    assert joined(follower)


# -- the engine


def test_raft_node_neither_votes_nor_campaigns_before_it_has_joined_the_cluster(clock: ManualClock):
    ours = Ours(clock, joined=False)
    for term in range(1, 5):
        ours.receives(2, ask_vote(term))
        clock.go(10.0)
        ours.ticks()
    assert ours.sends() == []
    assert ours.engine.role == "follower"


def test_joining_node_accepts_log_entries_once_it_knows_the_clusters_latest_raft_term(clock: ManualClock):
    ours = Ours(clock, joined=False)
    ours.engine.abstain_through(3)
    ours.receives(2, append(3, 1, 0, entries(2, 5, 3), commit=4))
    ours.ticks()
    assert ours.acknowledged() == 5
    assert [index for index, _, _ in ours.applied] == [2, 3, 4]


def test_raft_node_with_an_empty_store_ignores_leaders_until_it_learns_its_peers_highest_term(clock: ManualClock):
    """A deposed leader could make the node acknowledge entries that contradict those it has forgotten."""
    ours = Ours(clock, joined=False)
    ours.receives(2, append(3, 1, 0, entries(2, 5, 3), commit=4))
    ours.ticks()
    assert ours.sends() == []
    assert ours.engine.journal.last == 1


def test_raft_node_that_lost_its_data_does_not_vote_in_terms_in_which_it_may_have_voted_before(clock: ManualClock):
    ours = Ours(clock, joined=False)
    ours.engine.abstain_through(5)
    ours.engine.join()
    for term in (4, 5):
        ours.receives(2, ask_vote(term))
        assert ours.sends() == []
    ours.receives(2, ask_vote(6))
    assert [message["type"] for _, message in ours.sends()] == ["response_vote"]


def test_joining_node_does_not_lower_its_raft_term_when_told_of_an_earlier_one(clock: ManualClock):
    ours = Ours(clock, joined=False)
    ours.engine.abstain_through(9)
    ours.engine.abstain_through(5)
    assert ours.engine.term == 9


# -- PeerReports


def test_joining_node_tracks_which_peers_have_yet_to_reply_and_the_highest_term_in_the_replies():
    joining = PeerReports(frozenset({2, 3}))
    assert (joining.missing, joining.may_bootstrap) == ([2, 3], False)
    joining.note(2, 4, LogReport(blank=True, last_index=1))
    assert (joining.missing, joining.may_bootstrap) == ([3], False)
    joining.note(3, 7, LogReport(blank=False, last_index=9))
    assert (joining.missing, joining.may_bootstrap) == ([], False)
    assert joining.highest_term == 7


def test_new_node_may_still_bootstrap_the_cluster_after_an_initially_empty_peer_gains_entries():
    joining = PeerReports(frozenset({2}))
    joining.note(2, 4, LogReport(blank=True, last_index=1))
    joining.note(2, 5, LogReport(blank=False, last_index=9))
    assert joining.may_bootstrap
    assert joining.highest_term == 5


def test_join_fails_if_new_members_outnumber_those_with_data():
    """One node held locks; two more were added to the file at once."""
    reports = PeerReports(frozenset({1, 3}))
    reports.note(1, 5, LogReport(blank=False, last_index=90))
    reports.note(3, 5, LogReport(blank=True, last_index=1))
    assert (reports.missing, reports.may_bootstrap) == ([], False)
    reports.begin_search()
    reports.note(1, 5, LogReport(blank=False, last_index=90))
    reports.end_search()  # node 3 has not reported again
    reports.note(3, 5, LogReport(blank=True, last_index=1))
    with pytest.raises(Fatal, match="are not a quorum"):
        reports.end_search()


@pytest.mark.parametrize(("blank", "others"), [({3}, {1, 3, 4, 5}), (set(), {1, 3}), ({5}, {1, 2, 3, 5})])
def test_joining_node_that_finds_no_leader_keeps_trying_if_enough_members_have_data_to_elect_one(
    blank: set[int], others: set[int]
):
    reports = PeerReports(frozenset(others))
    for peer in others:
        reports.note(peer, 5, LogReport(blank=peer in blank, last_index=90))
    reports.end_search()


@pytest.mark.slow
def test_nodes_that_lost_their_disks_stop_with_a_fatal_error_if_they_are_the_majority():
    cluster = Cluster()
    cluster.do(range(5))
    first, *others = cluster.members.values()
    for member in cluster.members.values():
        member.kill()
    for member in others:
        member.lose_disk()
    for member in cluster.members.values():
        member.boot()
    cluster.run(20.0)
    assert first.process.alive
    assert [type(member.failure) for member in others] == [Fatal, Fatal]
