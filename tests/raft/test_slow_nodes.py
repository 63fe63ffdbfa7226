"""Tests followers that respond late (fault 20 of docs/internals/engine.md), and slow disks."""

import itertools

import pytest

from lockd.machine.outcomes import Granted
from lockd.persistence.memory import MemoryStore
from lockd.raft.engine.library import LibraryMessage
from lockd.raft.snapshot import load_state
from lockd.raft.ticker import TICK_S
from tests.raft.cluster import Cluster, Member
from tests.raft.rig import ManualClock, Ours, Plain, acknowledgement


def indices(sent: list[tuple[int, LibraryMessage]], to: int) -> list[int]:
    return [index for peer, message in sent if peer == to for _, index, _ in message.get("entries", ())]


@pytest.fixture
def ahead(clock: ManualClock) -> Ours:
    """Returns a leader that has sent the entries up to 6 and has no response yet."""
    ours = Ours(clock)
    ours.wins(2)
    for _ in range(4):
        ours.engine.append(b"x")
    assert indices(ours.sends(), 2) == [2, 3, 4, 5, 6]
    return ours


def test_fault_20_pysyncobj_resends_entries_in_flight(clock: ManualClock):
    plain = Plain()
    plain.wins(clock, 2)
    for _ in range(4):
        plain.command(b"x")
        plain.ticks(clock)
    assert indices(plain.sends(), 2) == [2, 3, 4, 5, 6]
    plain.receives(2, acknowledgement(3))
    plain.ticks(clock, 200)
    assert indices(plain.sends(), 2) == [4, 5, 6]


def test_fault_20_lockd_sends_each_entry_once(ahead: Ours):
    for index in (2, 3, 4):
        ahead.receives(2, acknowledgement(index))
    ahead.ticks(200)
    assert (indices(ahead.sends(), 2), ahead.commit) == ([], 4)


def test_fault_20_lost_entries_are_resent_when_the_follower_asks(ahead: Ours):
    ahead.receives(2, acknowledgement(3))
    ahead.receives(2, {**acknowledgement(3), "success": False, "reset": True})
    assert indices(ahead.sends(), 2) == [4, 5, 6]


def stalled_leader(cluster: Cluster) -> Member:
    """Returns a leader that is waiting for a write of its state."""
    leader = cluster.leader
    cluster.settle()
    leader.disk.held = leader.replica.history.needs_write = True
    return leader


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 4))
def test_leader_keeps_leadership_during_a_slow_write_and_responds_afterwards(seed: int):
    cluster = Cluster(seed=seed)
    leader = stalled_leader(cluster)
    term, asked = leader.replica.engine.term, cluster.acquire(1, leader)
    cluster.run(2.8)
    early = asked.outcome
    leader.disk.held = False
    cluster.run(1.0)
    assert (early, type(asked.outcome)) == (None, Granted)
    assert (cluster.leader, leader.replica.engine.term) == (leader, term)


@pytest.mark.slow
def test_a_leader_whose_disk_hangs_is_replaced():
    cluster = Cluster()
    leader, followers = stalled_leader(cluster), cluster.followers
    cluster.acquire(1, leader)
    cluster.run(4.5)
    assert any(follower.replica.engine.is_leader for follower in followers)


def test_backup_requested_during_a_write_contains_all_applied_entries():
    cluster = Cluster()
    leader = cluster.leader
    cluster.do(range(3))
    leader.disk.held = True
    cluster.acquire(3, leader)
    cluster.run(0.05)
    asked = []
    leader.process.call(lambda: asked.append(leader.replica.compaction.request_view()))
    cluster.run(0.05)
    leader.disk.held = False
    cluster.until(asked[0].done)
    backup = MemoryStore(dict(asked[0].result().view.scan(b"")))
    assert len(load_state(backup).holds) >= 3


@pytest.mark.slow
@pytest.mark.parametrize("step", ["on_snapshot_installed", "apply"])
@pytest.mark.parametrize("seed", range(1, 4))
def test_follower_that_applies_slowly_does_not_depose_the_leader(seed: int, step: str, monkeypatch: pytest.MonkeyPatch):
    """This is fault 19 for a snapshot or an entry that takes seconds to process."""
    cluster = Cluster(seed=seed, compact_entries=10)
    leader, follower = cluster.leader, cluster.followers[0]
    cluster.settle()
    follower.kill()
    cluster.do(range(20), through=leader)
    spent: list[float] = []
    clock = follower.monotonic
    monkeypatch.setattr(follower, "monotonic", lambda: clock() + sum(spent))
    follower.boot()
    quick = getattr(follower.replica.engine, step)

    def slowly() -> None:
        spent.append(2.0)
        quick()

    monkeypatch.setattr(follower.replica.engine, step, slowly)
    term = leader.replica.engine.term
    cluster.run(1.0)
    cluster.do(range(20, 25), through=leader)
    cluster.run(0.3)
    assert spent
    assert (cluster.leader, leader.replica.engine.term) == (leader, term)


def test_lagging_follower_campaigns_at_once_if_the_leader_is_known_dead(monkeypatch: pytest.MonkeyPatch):
    cluster = Cluster()
    leader, first = cluster.leader, min(cluster.followers, key=lambda member: member.id)
    number = 0
    while not first.replica.engine.has_backlog:
        number += 1
        cluster.do(range(number, number + 1), through=leader)
    cluster.isolate(leader)
    cluster.run(TICK_S / 8)
    assert first.replica.engine.has_backlog
    first.process.call(first.replica.link_refused, leader.id)
    clock, readings = first.monotonic, itertools.count()
    monkeypatch.setattr(first, "monotonic", lambda: clock() + 1e-9 * next(readings))  # as a real clock goes on
    cluster.run(TICK_S / 4)
    assert first.replica.engine.role == "candidate"
