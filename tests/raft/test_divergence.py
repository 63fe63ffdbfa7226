"""Tests that a diverged state does not spread, and that its copies never outvote a sound node."""

from dataclasses import replace

import pytest
from msgspec import structs

from lockd.raft.errors import JournalCorrupt
from lockd.raft.peer_messages import Content, Envelope, PeerStatus, Propose
from lockd.raft.safeguards import standing
from lockd.raft.safeguards.divergence import Resolution
from tests.raft.cluster import Cluster, Member

WRONG_OWNER = "somebody else"


def start(size: int = 3) -> Cluster:
    cluster = Cluster(size, compact_entries=8, boot=False)
    cluster.settings = replace(cluster.settings, checkpoint_gap_s=0.5)
    for member in cluster.members.values():
        member.boot()
    cluster.do(range(2))
    cluster.settle()
    return cluster


def set_owner(member: Member, owner: str) -> None:
    state = member.replica.state
    state.put_hold(structs.replace(state.holds[1], owner=owner))


def is_damaged(member: Member) -> bool:
    return member.replica.state.holds[1].owner == WRONG_OWNER


def stop(member: Member) -> None:
    """Stops a node gracefully, so that it stores its state."""
    member.process.call(member.replica.stop)
    member.cluster.run(0.05)
    member.kill()


def leave_behind(cluster: Cluster, *members: Member) -> None:
    """Stops these nodes, and works until they need a snapshot."""
    for member in members:
        stop(member)
    cluster.do(range(100, 120), through=next(m for m in cluster.alive if not m.replica.divergence.is_outvoted))
    cluster.run(0.3)


def conditions(*members: Member) -> list[str]:
    found = [member.replica.divergence for member in members]
    return ["outvoted" if each.is_outvoted else "disputed" if each.is_disputed else "trusted" for each in found]


def resolve(cluster: Cluster, keep: Member) -> list[Resolution]:
    return [member.replica.divergence.resolve(keep.id) for member in sorted(cluster.alive, key=lambda m: m is keep)]


def damaged_with_a_copy() -> tuple[Cluster, Member, Member, Member]:
    """Returns a cluster, its damaged leader, a node that has copied that state, and the sound node, which is down."""
    cluster = start()
    damaged, (copy, sound) = cluster.leader, cluster.followers
    leave_behind(cluster, copy)
    stop(sound)
    set_owner(damaged, WRONG_OWNER)
    copy.boot()
    cluster.until(lambda: is_damaged(copy))
    return cluster, damaged, copy, sound


@pytest.mark.slow
def test_outvoted_node_sends_no_snapshot_and_the_cluster_recovers_when_the_sound_node_returns():
    cluster = start()
    sound, (damaged, stale) = cluster.leader, cluster.followers
    set_owner(damaged, WRONG_OWNER)
    cluster.until(lambda: damaged.replica.divergence.is_outvoted)
    leave_behind(cluster, stale)
    stop(sound)
    stale.boot()
    cluster.until(lambda: damaged.replica.is_leader)
    cluster.run(3.0)
    assert stale.replica.journal.last < damaged.replica.journal.first
    assert "Do not empty it yet" in damaged.replica.monitor.problems[0].message

    sound.boot()
    cluster.do(range(200, 202), through=stale)
    cluster.run(4.0)
    assert not is_damaged(stale)
    assert conditions(damaged, sound, stale) == ["outvoted", "trusted", "trusted"]


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
def test_damaged_node_and_its_copy_do_not_outvote_the_sound_node(restarts: bool):
    cluster, damaged, copy, sound = damaged_with_a_copy()
    cluster.run(2.0)
    if restarts:
        stop(copy)
        copy.boot()
    sound.boot()
    cluster.run(5.0)
    assert conditions(damaged, copy, sound) == ["disputed"] * 3
    assert not is_damaged(sound)


@pytest.mark.slow
def test_operator_resolves_a_dispute_in_favour_of_the_sound_node():
    cluster, damaged, copy, sound = damaged_with_a_copy()
    sound.boot()
    cluster.until(lambda: len(sound.replica.divergence.mismatches) == 2)
    cluster.run(1.1)
    assert resolve(cluster, sound) == [Resolution.REJECTED, Resolution.REJECTED, Resolution.KEPT]
    for member in damaged, copy:
        cluster.until(lambda: cluster.leader is sound)
        member.kill()
        member.lose_disk()
        member.boot()
        cluster.until(lambda member=member: member.replica.has_joined)  # type: ignore[misc]
    cluster.run(4.0)
    assert not any(is_damaged(member) or member.replica.monitor.problems for member in cluster.alive)


@pytest.mark.slow
def test_tie_is_not_decided_by_a_node_that_needs_a_snapshot():
    cluster = start()
    damaged, (stale, sound) = cluster.leader, cluster.followers
    leave_behind(cluster, stale)
    set_owner(damaged, WRONG_OWNER)
    cluster.until(lambda: conditions(damaged, sound) == ["disputed"] * 2)
    stop(damaged)  # a restart does not end the dispute
    stop(sound)
    damaged.boot()
    stale.boot()
    cluster.run(4.0)
    assert stale.replica.journal.last < damaged.replica.journal.first
    sound.boot()
    cluster.run(3.0)
    assert conditions(damaged, sound) == ["disputed"] * 2

    resolve(cluster, sound)
    cluster.do(range(200, 201), through=stale)
    assert not is_damaged(stale)


@pytest.mark.slow
def test_leader_in_dispute_does_not_hand_over_to_a_rival_that_has_not_noticed():
    cluster = start()
    sound, (damaged, absent) = cluster.leader, cluster.followers
    absent.kill()

    def hide_digests(_source: int, target: int, envelope: Envelope) -> Content:
        content = envelope.content
        if target == damaged.id and isinstance(content, PeerStatus):
            return replace(content, digest_index=0, digest=b"")
        return content

    cluster.taps.append(hide_digests)
    set_owner(damaged, WRONG_OWNER)
    cluster.until(lambda: sound.replica.divergence.is_disputed)
    cluster.run(2.0)
    assert cluster.leader is sound


@pytest.mark.slow
def test_outvoted_node_stays_outvoted_when_its_state_matches_again():
    cluster = start()
    damaged = cluster.followers[0]
    owner = damaged.replica.state.holds[1].owner
    set_owner(damaged, WRONG_OWNER)
    cluster.until(lambda: damaged.replica.divergence.is_outvoted)
    set_owner(damaged, owner)
    cluster.do(range(9, 10))
    cluster.until(lambda: not damaged.replica.divergence.mismatches)
    assert conditions(damaged) == ["outvoted"]


@pytest.mark.slow
def test_copy_becomes_independent_once_an_unrelated_voter_has_confirmed_it():
    cluster = start()
    source, (copy, other) = cluster.leader, cluster.followers
    leave_behind(cluster, copy)
    copy.boot()
    cluster.until(lambda: source.id in copy.replica.divergence.standing.sources)
    cluster.until(lambda: not copy.replica.divergence.standing.sources)
    set_owner(other, WRONG_OWNER)
    cluster.do(range(9, 10))
    cluster.until(lambda: other.replica.divergence.is_outvoted)


@pytest.mark.slow
def test_confirmed_copy_that_replays_its_log_gives_no_digest_from_before_its_confirmation():
    cluster = start()
    source, (copy, other) = cluster.leader, cluster.followers
    leave_behind(cluster, copy)
    stop(other)
    copy.boot()
    cluster.until(lambda: copy.replica.divergence.latest.sources == {source.id})
    unconfirmed = copy.replica.divergence.latest.log_index
    other.boot()
    cluster.until(lambda: not copy.replica.divergence.standing.sources)
    cluster.run(0.1)
    confirmed = copy.replica.divergence.standing.independent_from
    copy.kill()
    assert copy.disk.journal.applied < unconfirmed < confirmed
    copy.boot()
    cluster.until(lambda: copy.replica.divergence.latest.log_index)
    assert copy.replica.divergence.latest.log_index >= confirmed


@pytest.mark.slow
def test_choice_of_a_node_that_matched_only_before_the_damage_does_not_clear_an_outvoted_node():
    cluster = start(5)
    damaged, absent, *_ = cluster.followers
    cluster.until(lambda: absent.id in damaged.replica.divergence.compared_since(1))
    cluster.isolate(absent)
    set_owner(damaged, WRONG_OWNER)
    cluster.until(lambda: damaged.replica.divergence.is_outvoted)
    assert damaged.replica.divergence.resolve(absent.id) is Resolution.NOT_COMPARED
    assert conditions(damaged) == ["outvoted"]


@pytest.mark.slow
def test_node_that_diverges_while_joining_recovers_when_its_data_directory_is_emptied():
    cluster = start(5)
    damaged, joining = cluster.leader, cluster.followers[0]
    leave_behind(cluster, joining)
    cluster.taps.append(lambda _source, _target, sent: None if isinstance(sent.content, Propose) else sent.content)
    set_owner(damaged, WRONG_OWNER)
    joining.lose_disk()
    joining.boot()
    cluster.until(lambda: conditions(damaged, joining) == ["outvoted"] * 2)
    assert not joining.replica.has_joined

    cluster.taps.clear()
    joining.kill()
    joining.lose_disk()
    joining.boot()
    cluster.until(lambda: joining.replica.has_joined)
    assert not is_damaged(joining)


@pytest.mark.slow
def test_rejected_node_of_two_voters_is_not_told_to_empty_its_store():
    cluster = start(2)
    sound, (damaged,) = cluster.leader, cluster.followers
    set_owner(damaged, WRONG_OWNER)
    cluster.until(lambda: conditions(damaged, sound) == ["disputed"] * 2)
    resolve(cluster, sound)
    cluster.run(0.2)
    assert "Do not empty it" in damaged.replica.monitor.problems[0].message


def test_node_does_not_start_with_a_damaged_record_of_its_sources():
    member = start(1).leader
    stop(member)
    member.disk.records[standing.KEY] = b"{"
    with pytest.raises(JournalCorrupt, match="h/standing"):
        member.boot()
