"""Replicas compare their state at checkpoints, and the one that differs stops serving."""

import pytest
from msgspec.structs import replace

from lockd.raft import codec
from lockd.raft.errors import NoLeader
from lockd.raft.safeguards import digests
from lockd.raft.safeguards.problems import ProblemKind
from tests.raft.cluster import Cluster, Member
from tests.raft.safeguards import attach, problems, started


def compared(cluster: Cluster, after: int = 0) -> int:
    """Runs until all nodes have exchanged their digests of one checkpoint after this index."""

    def indices() -> set[int]:
        return {member.replica.divergence.latest.log_index for member in cluster.alive}

    cluster.until(lambda: len(indices()) == 1 and min(indices()) > after, within=90.0)
    cluster.run(1.1)
    return min(indices())


def change_a_hold(member: Member) -> None:
    state = member.replica.state
    state.put_hold(replace(state.holds[1], owner="somebody else"))


@pytest.mark.slow
def test_replicas_have_equal_state_digests_even_if_they_saved_state_at_different_log_indices(monkeypatch):
    monkeypatch.setattr(digests, "SLICE_RECORDS", 7)
    cluster = started(locks=30, compact_entries=8)
    attach(cluster.followers[0], {})  # it gets a snapshot
    cluster.do(range(30, 35))
    compared(cluster)
    assert len({member.replica.journal.state_index for member in cluster.alive}) > 1
    assert len({member.replica.divergence.latest.value for member in cluster.alive}) == 1
    assert not any(map(problems, cluster.alive))


@pytest.mark.slow
def test_digest_that_a_peer_waits_for_is_computed_without_pauses(monkeypatch):
    cluster = started(locks=5)
    first = compared(cluster)
    monkeypatch.setattr(digests, "SLICE_PAUSE_S", 3600.0)
    asking = cluster.followers[0].replica
    asking.divergence.wanted_checkpoint = asking.journal.applied + 1
    assert compared(cluster, after=first) > first
    assert not any(member.replica.divergence.is_digest_awaited for member in cluster.alive)


@pytest.mark.slow
def test_state_digests_are_compared_periodically():
    cluster = started(locks=0)
    first = compared(cluster)
    cluster.do(range(1))
    cluster.run(70.0)
    assert compared(cluster, after=first) > first


@pytest.mark.slow
def test_node_that_lost_stored_state_is_reported_as_diverged_soon_after_its_restart():
    cluster = started(locks=140)
    first = compared(cluster)
    member = cluster.followers[0]
    member.process.call(member.replica.stop)
    cluster.run(0.1)
    records = dict(member.disk.records)
    del records[min(key for key in records if key.startswith(codec.STATE + b"r"))]
    attach(member, records)
    cluster.until(lambda: all(map(problems, cluster.alive)), within=15.0)
    assert compared(cluster) > first
    assert [problems(each) for each in cluster.alive] == [[(ProblemKind.DIVERGED, member.id)]] * 3


@pytest.mark.slow
def test_leader_with_diverged_state_steps_down_and_refuses_requests_until_its_store_is_emptied():
    cluster = started()
    wrong = cluster.leader
    change_a_hold(wrong)
    first = compared(cluster)
    assert cluster.leader is not wrong
    wrong.process.call(wrong.replica.stop)
    cluster.run(0.1)
    attach(wrong, wrong.disk.records)  # a restart is no cure
    refused = cluster.acquire(9, through=wrong)
    cluster.until(lambda: refused.outcome)
    assert isinstance(refused.outcome, NoLeader)
    cluster.do(range(10, 12))
    attach(wrong, {})
    compared(cluster, after=first)
    assert not any(map(problems, cluster.alive))


@pytest.mark.slow
def test_two_node_cluster_with_diverged_states_reports_the_divergence_and_keeps_serving():
    cluster = started(2)
    one, two = cluster.members.values()
    change_a_hold(one)
    compared(cluster)
    assert (problems(one), problems(two)) == ([(ProblemKind.DIVERGED, 2)], [(ProblemKind.DIVERGED, 1)])
    cluster.do(range(9, 10), through=one)
