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
        return {member.replica.digests.latest.log_index for member in cluster.alive}

    cluster.until(lambda: len(indices()) == 1 and min(indices()) > after, within=90.0)
    cluster.run(1.1)
    return min(indices())


def change_a_hold(member: Member) -> None:
    state = member.replica.state
    state.put_hold(replace(state.holds[1], owner="somebody else"))


def test_equal_states_have_equal_digests_however_much_of_them_is_stored(monkeypatch):
    monkeypatch.setattr(digests, "SLICE_RECORDS", 7)
    cluster = started(locks=30, compact_entries=8)
    attach(cluster.followers[0], {})  # it gets a snapshot
    cluster.do(range(30, 35))
    compared(cluster)
    assert len({member.replica.journal.state_index for member in cluster.alive}) > 1
    assert len({member.replica.digests.latest for member in cluster.alive}) == 1
    assert not any(map(problems, cluster.alive))


@pytest.mark.slow
def test_state_digests_are_compared_periodically():
    cluster = started(locks=0)
    first = compared(cluster)
    cluster.do(range(1))
    cluster.run(70.0)
    assert compared(cluster, after=first) > first


@pytest.mark.slow
def test_a_record_that_was_lost_on_disk_is_found_soon_after_the_restart():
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
def test_a_diverged_leader_hands_over_and_answers_nobody_until_it_is_replaced():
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


def test_without_a_majority_for_one_state_all_nodes_report_and_keep_serving():
    cluster = started(2)
    one, two = cluster.members.values()
    change_a_hold(one)
    compared(cluster)
    assert (problems(one), problems(two)) == ([(ProblemKind.DIVERGED, 2)], [(ProblemKind.DIVERGED, 1)])
    cluster.do(range(9, 10), through=one)
