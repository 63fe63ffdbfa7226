"""Tests faults 11 to 13 and 15 to 19 of docs/internals/engine.md, in which PySyncObj loses, delays or repeats commands.

Each fault is shown with plain PySyncObj first, and then lockd runs the same schedule.
"""

from pathlib import Path
from typing import Any, cast

import pytest
from pysyncobj import FAIL_REASON
from pysyncobj.journal import MemoryJournal
from pysyncobj.node import Node
from structlog.testing import capture_logs

from lockd.machine import commands as c
from lockd.machine.apply import apply as plain_apply
from lockd.machine.outcomes import Granted
from lockd.raft import codec, replica
from lockd.raft.engine.adapter import REGULAR
from lockd.raft.engine.messages import TimeoutNow
from lockd.raft.errors import NoLeader, OutcomeUnknown
from lockd.raft.peer_messages import Content, Envelope, Propose
from lockd.raft.settings import Timing
from tests.raft.cluster import Cluster, Member, Proposal
from tests.raft.rig import ManualClock, Ours, Plain, acknowledgement, append, entries, entry, vote
from tests.raft.snapshots import send_snapshot, snapshot_hooks

# -- 11: what is raised while an entry is applied


def fail(*args: object, **kwargs: object) -> None:
    raise ZeroDivisionError


def test_fault_11_pysyncobj_is_stuck_after_an_exception_in_apply(clock: ManualClock):
    plain = Plain(1, ())
    plain.wins(clock)
    plain.ticks(clock)
    plain._idToMethod[0] = fail
    plain.command(b"x")
    plain.command(b"y")
    plain.ticks(clock)
    for _ in range(20):
        with pytest.raises(ZeroDivisionError):  # again and again, and nothing behind it is ever applied
            plain.ticks(clock)
    assert plain.raftLastApplied == 2


def test_fault_11_lockd_stops_without_sending_after_an_exception_in_apply(monkeypatch: pytest.MonkeyPatch):
    cluster = Cluster()
    follower, leader = cluster.followers[0], cluster.leader
    cluster.do(range(2))
    cluster.settle()
    sent: list[Envelope] = []

    def listen(source: int, target: int, envelope: Envelope) -> Content:
        if source == follower.id and broken:
            sent.append(envelope)
        return envelope.content

    broken: list[int] = []

    def fail_there(state: Any, each: c.Entry, term: int, reader: int) -> Any:
        if state is follower.replica.state and b"lock7" in repr(each).encode():
            broken.append(follower.disk.journal.applied)
            raise ZeroDivisionError("lock7")
        return plain_apply(state, each, term, reader)

    cluster.taps.append(listen)
    monkeypatch.setattr(replica, "apply", fail_there)
    cluster.do(range(5, 9), through=leader)
    cluster.until(lambda: follower.failure)
    assert isinstance(follower.failure, ZeroDivisionError)
    assert sent == []
    assert broken == [follower.disk.journal.applied]  # tried once, and not counted as applied
    monkeypatch.undo()
    follower.boot()
    cluster.settle()
    assert follower.replica.state.lock("lock7").holders


def test_fault_11_pysyncobj_applies_an_entry_twice_if_its_callback_raises(clock: ManualClock):
    plain = Plain(1, ())
    plain.wins(clock)
    plain.command(b"once", callback=fail)
    plain.ticks(clock)
    with pytest.raises(ZeroDivisionError):
        plain.ticks(clock)
    plain.ticks(clock)
    assert [data for _, data in plain.applied] == [b"once", b"once"]


def test_fault_11_pysyncobj_never_fires_callbacks_of_entries_in_a_snapshot(clock: ManualClock, tmp_path: Path):
    fired: list[object] = []
    hooks = snapshot_hooks((b"\x01", 49, 2), (b"\x01", 50, 2))
    plain = Plain(fullDumpFile=str(tmp_path / "dump"), **hooks)
    plain.wins(clock, 2)
    plain.command(b"x", callback=lambda result, error: fired.append(error))
    plain.ticks(clock)
    send_snapshot(plain, 2, plain.raftCurrentTerm + 1)
    plain.ticks(clock, 5)
    assert plain.raftLastApplied == 50
    assert fired == []


@pytest.mark.slow
def test_fault_11_lockd_answers_a_call_whose_entry_arrived_in_a_snapshot():
    cluster = Cluster(compact_entries=10)
    leader, follower = cluster.leader, cluster.followers[0]
    cluster.do(range(3))
    cluster.settle()
    cluster.cut.add((leader.id, follower.id))  # it can be heard, and hears nothing
    proposal = cluster.acquire(100, through=follower)
    cluster.until(lambda: leader.replica.state.lock("lock100").holders)
    cluster.isolate(follower)
    cluster.do(range(3, 30), through=cluster.leader)
    with capture_logs() as logs:
        cluster.heal()
        cluster.until(lambda: proposal.outcome is not None)
    assert isinstance(proposal.outcome, Granted)
    assert "snapshot installed" in [line["event"] for line in logs]
    assert all(
        dict(member.replica.engine._raft._SyncObj__commandsWaitingCommit) == {} for member in cluster.members.values()
    )


# -- 12: forwarding


def test_fault_12_deposed_pysyncobj_leader_forwards_queued_commands_to_its_successor(clock: ManualClock):
    plain = Plain()
    plain.wins(clock, 2)
    plain.command(b"stamped in term 1")
    plain.receives(2, append(2, 1, 0, []))
    plain.sends()
    plain.ticks(clock)
    assert [(peer, message["type"]) for peer, message in plain.sends()] == [(2, "apply_command")]


def test_fault_12_pysyncobj_leader_appends_a_queued_command_in_a_later_term(clock: ManualClock):
    plain = Plain(leaderFallbackTimeout=1.0)
    plain.wins(clock, 2)
    plain.command(b"stamped in term 1")
    clock.go(5.0)
    plain._SyncObj__raftState = 0  # deposed before the queue was drained; nobody else won
    plain.wins(clock, 2)
    plain.ticks(clock)
    term = plain.raftCurrentTerm
    assert term > 1
    assert [(data[:1], entry_term) for data, _, entry_term in plain.private("raftLog")[-2:]] == [
        (b"\x01", term),
        (b"\x00", term),
    ]


def test_fault_12_lockd_neither_sends_nor_accepts_pysyncobjs_command_forwarding_messages(clock: ManualClock):
    ours = Ours(clock)
    ours.wins(2)
    ours.sends()
    end = ours.end
    ours.engine.deliver(2, ours.engine.term, cast(Any, {"type": "apply_command", "command": b"\x00x"}))
    ours.engine.deliver(2, ours.engine.term, cast(Any, {"type": "apply_command", "command": b"\x00x", "request_id": 1}))
    ours.engine.deliver(
        2, ours.engine.term, cast(Any, {"type": "apply_command_response", "request_id": 1, "log_idx": 2, "log_term": 1})
    )
    ours.ticks(2)
    assert ours.end == end
    ours.sends()
    ours.engine._raft._applyCommand(b"\x00queued", None)  # even if something did queue
    ours.receives(3, append(ours.engine.term + 1, 1, 0, []))
    ours.ticks(3)
    assert {message["type"] for _, message in ours.sends()} == {"next_node_idx"}
    assert ours.end == end


@pytest.mark.slow
def test_fault_12_lockd_appends_each_entry_in_the_raft_term_in_which_it_was_built():
    """Commands keep coming through every node while leaders are cut off and killed; each is done once."""
    cluster = Cluster(seed=3)
    proposals = []
    for turn in range(6):
        leader = cluster.leader
        for number, member in enumerate(cluster.members.values()):
            proposals.append(member.propose(_acquiring(turn * 3 + number), timeout_s=60.0))
        cluster.run(0.002)
        if turn % 2:
            cluster.isolate(leader)
            cluster.until(lambda old=leader: any(m is not old for m in cluster._leaders()))  # type: ignore[misc]
            cluster.heal()
        cluster.run(0.5)
    cluster.until(lambda: all(proposal.outcome is not None for proposal in proposals))
    cluster.settle()
    assert all(isinstance(proposal.outcome, Granted) for proposal in proposals)
    assert len({proposal.outcome.token for proposal in proposals}) == len(proposals)  # type: ignore[union-attr]
    assert cluster.leader.replica.engine.term > 2
    for data, _, term in cluster.leader.replica.journal:
        assert data[:1] != REGULAR or codec.decode_entry(data[1:]).epoch == term


def _acquiring(number: int) -> Any:
    def make(call: c.CallId) -> c.Acquire:
        request = c.Request(c.Key("test", c.FREE_ID + b"%016d" % number), b"", 240_000)
        return c.Acquire(call=call, request=request, wants=(c.Want(f"lock{number}", c.Mode.EXCLUSIVE),))

    return make


def test_fault_12_lost_proposal_is_resent():
    cluster = Cluster()
    cluster.settle()
    lost: list[Propose] = []

    def lose_the_first(source: int, target: int, envelope: Envelope) -> Content | None:
        if isinstance(envelope.content, Propose) and not lost:
            lost.append(envelope.content)
            return None
        return envelope.content

    cluster.taps.append(lose_the_first)
    proposal = cluster.acquire(1, through=cluster.followers[0])
    cluster.until(lambda: proposal.outcome is not None)
    assert isinstance(proposal.outcome, Granted)
    assert len(lost) == 1


def test_fault_12_pysyncobj_command_waits_forever_without_a_leader(clock: ManualClock):
    ended: list[object] = []
    plain = Plain(commandsWaitLeader=True)
    plain.command(b"x", callback=lambda result, error: ended.append(error))
    for _ in range(100):
        clock.go(1.0)
        plain.doTick(0.0)
    assert ended == []


def test_fault_12_lockd_command_times_out_without_a_leader():
    cluster = Cluster()
    cluster.settle()
    member = cluster.followers[0]
    for other in cluster.members.values():
        if other is not member:
            other.kill()
    cluster.run(5.0)
    proposal = cluster.acquire(1, through=member)
    cluster.until(lambda: proposal.outcome is not None, within=6.0)
    assert isinstance(proposal.outcome, NoLeader)


# -- 13: latency is polling


def test_fault_13_pysyncobj_delays_a_command_until_the_next_heartbeat(clock: ManualClock):
    plain = Plain(appendEntriesUseBatch=True)
    plain.wins(clock, 2)
    plain.ticks(clock)
    plain.sends()
    plain.command(b"x")
    plain.ticks(clock, 50)
    assert plain.sends() == []  # the default period is 100 ms
    plain.ticks(clock, 60)
    assert plain.sends() != []


def test_fault_13_lockd_replicates_a_command_immediately(clock: ManualClock):
    ours = Ours(clock)
    ours.wins(2)
    ours.ticks()
    ours.sends()
    index = ours.engine.append(b"x")
    sent = [(peer, message["entries"][-1][1]) for peer, message in ours.sends()]
    assert sent == [(2, index), (3, index)]


def test_fault_13_concurrent_commands_are_batched_into_few_raft_log_entries():
    cluster = Cluster()
    leader = cluster.leader
    cluster.settle()
    before = leader.replica.journal.last
    proposals = [cluster.acquire(number, through=leader) for number in range(100)]
    cluster.until(lambda: all(proposal.outcome is not None for proposal in proposals))
    assert leader.replica.journal.last - before <= 3


# -- 15: a leader that is cut off


def test_fault_15_partitioned_leader_steps_down_after_the_election_timeout(clock: ManualClock):
    plain, ours = Plain(), Ours(clock)
    plain.wins(clock, 2)
    ours.wins(2)
    for _ in range(11):
        clock.go(Timing().election_max / 10)
        plain.doTick(0.0)
        ours.engine.tick()
    assert plain._isLeader()
    assert not ours.engine.is_leader
    assert ours.engine.leader is None
    for _ in range(15):
        clock.go(1.0)
        plain.doTick(0.0)
    assert plain._isLeader()


@pytest.mark.slow
def test_fault_15_partitioned_leader_serves_no_reads():
    cluster = Cluster()
    cluster.do(range(2))
    old = cluster.leader
    cluster.isolate(old)
    read = old.propose(lambda call: c.IsLocked(call=call, name="lock0"), timeout_s=3.0)
    cluster.until(lambda: read.outcome is not None)
    assert isinstance(read.outcome, OutcomeUnknown)


def test_fault_15_pysyncobj_reapplies_entries_after_a_restart(clock: ManualClock, tmp_path: Path):
    journal = MemoryJournal()
    journal.getRaftCommitIndex = lambda: 3
    for each in [(b"\x01", 1, 0), *entries(2, 3, 1)]:
        journal.add(*each)
    plain = Plain(journal=journal)
    plain.ticks(clock)
    again = Plain(journal=journal)
    again.ticks(clock)
    assert len(plain.applied) == len(again.applied) == 2


def test_fault_15_lockd_does_not_reapply_entries_after_a_restart(clock: ManualClock):
    ours = Ours(clock)
    ours.receives(2, append(1, 1, 0, entries(2, 4, 1), commit=3))
    ours.ticks()
    ours.writes()
    again = Ours(clock, records=ours.records())
    again.receives(2, append(1, 4, 1, [entry(5, 1)], commit=5))
    again.ticks()
    assert [index for index, _, _ in ours.applied] == [2, 3]
    assert [index for index, _, _ in again.applied] == [4, 5]


def test_fault_15_lockd_registers_no_replicated_methods(clock: ManualClock):
    """A method added in an upgrade would renumber the plain library's commands."""
    assert Plain()._methodToID
    assert Ours(clock).engine._raft._methodToID == {}


# -- 16: leadership transfer


def test_fault_16_pysyncobj_refuses_a_leadership_transfer_while_an_entry_is_in_flight(clock: ManualClock):
    plain, told = Plain(), []
    plain.wins(clock, 2)
    plain.receives(2, acknowledgement(plain.end))
    plain.command(b"x")
    plain.ticks(clock)
    plain.transferLeadership(None, lambda result, error: told.append(error))
    assert told == [FAIL_REASON.REQUEST_DENIED]


@pytest.mark.slow
def test_fault_16_lockd_transfers_leadership_under_load():
    cluster = Cluster()
    leader = cluster.leader
    proposals: list[Proposal] = []

    def keep_busy(count: int) -> None:
        for member in cluster.members.values():
            proposals.append(_busy(member, len(proposals)))
        if count:
            cluster.world.later(0.001, keep_busy, count - 1)

    keep_busy(100)
    cluster.run(0.02)
    term = leader.replica.engine.term
    leader.process.call(leader.replica.transfer_leadership)
    cluster.until(lambda: not leader.replica.engine.is_leader, within=1.0)
    cluster.until(lambda: any(m is not leader for m in cluster._leaders()), within=1.0)
    assert cluster.leader.replica.engine.term == term + 1
    cluster.until(lambda: len(proposals) == 303 and all(proposal.outcome is not None for proposal in proposals))
    assert all(isinstance(proposal.outcome, Granted) for proposal in proposals)


def _busy(member: Member, number: int) -> Proposal:
    return member.propose(_acquiring(number), timeout_s=30.0)


def test_fault_16_leadership_is_transferred_to_an_up_to_date_follower(clock: ManualClock):
    ours = Ours(clock)
    ours.wins(2)
    assert not ours.engine.transfer_leadership(frozenset({2, 3}))
    ours.receives(3, acknowledgement(ours.end))
    ours.sends()
    assert ours.engine.transfer_leadership(frozenset({2, 3}))
    assert ours.engine.outbox == [(3, 1, TimeoutNow(is_automatic=True))]
    assert Node(3) in ours.engine._raft.otherNodes


# -- 17: another candidate overtakes a transfer


def heartbeats_keep_it_still(node: Plain | Ours, clock: ManualClock, seconds: int) -> bool:
    """Returns whether the node keeps following node 3, the leader of term 2, for this long."""
    tick = node.engine.tick if isinstance(node, Ours) else lambda: node.doTick(0.0)
    for _ in range(10 * seconds):
        clock.go(0.1)
        node.receives(3, append(2, 1, 0, []))
        tick()
        if any(message["type"] == "request_vote" for _, message in node.sends()):
            return False
    return True


@pytest.mark.parametrize("kind", [Plain, Ours])
def test_fault_17_transfer_target_that_votes_for_another_node_starts_no_election(clock: ManualClock, kind: type):
    node: Plain | Ours = Plain() if kind is Plain else Ours(clock)
    node.receives(2, append(1, 1, 0, []))
    node.receives(2, {"type": "timeout_now", "term": 1})
    node.receives(3, {"type": "request_vote", "term": 2, "last_log_index": 1, "last_log_term": 0})
    assert (3, vote(2)) in node.sends()
    assert heartbeats_keep_it_still(node, clock, seconds=10) == (kind is Ours)


def test_fault_17_heartbeats_do_not_delay_the_election_of_a_transfer_target(clock: ManualClock):
    ours = Ours(clock)
    ours.receives(2, append(1, 1, 0, []))
    ours.receives(2, {"type": "timeout_now", "term": 1})
    ours.receives(2, append(1, 1, 0, []))
    ours.ticks()
    assert ours.engine.role == "candidate"


@pytest.mark.parametrize("obstacle", ["abstains", "is disconnected"])
def test_fault_17_transfer_that_could_not_begin_expires_after_an_election_timeout(clock: ManualClock, obstacle: str):
    ours = Ours(clock, uses_pre_vote=True)
    ours.receives(2, append(1, 1, 0, []))
    ours.receives(2, {"type": "timeout_now", "term": 1})
    ours.engine.set_abstaining(obstacle == "abstains")
    for peer in (2, 3) if obstacle == "is disconnected" else ():
        ours.engine.link_down(peer)
    ours.ticks()
    clock.go(Timing().election_min)
    ours.engine.set_abstaining(False)
    ours.engine.link_up(2)
    ours.ticks()
    ours.receives(2, append(1, 1, 0, []))
    ours.ticks()
    assert (ours.engine.role, ours.engine.term, ours.engine.appointed_term) == ("follower", 1, 0)


def test_fault_17_transfer_ends_when_the_leader_appends_again(clock: ManualClock):
    ours = Ours(clock)
    ours.receives(2, append(1, 1, 0, []))
    ours.receives(2, {"type": "timeout_now", "term": 1})
    ours.receives(2, append(1, 1, 0, entries(2, 2, 1)))
    ours.ticks()
    assert (ours.engine.role, ours.engine.term, ours.engine.appointed_term) == ("follower", 1, 0)


@pytest.mark.slow
@pytest.mark.parametrize("gives_up", [True, False])
def test_fault_17_paused_target_takes_over_only_if_the_leader_still_asks(gives_up: bool):
    cluster = Cluster()
    cluster.run(3.0)
    leader, target = cluster.leader, cluster.followers[0]
    term = leader.replica.engine.term
    target.process.pause(3.0)
    leader.process.call(leader.replica.transfer_leadership, frozenset({target.id}))
    cluster.run(2.0)
    if gives_up:
        leader.process.call(leader.replica.transfer_leadership, frozenset())
    cluster.run(3.0)
    assert (cluster.leader, cluster.leader.replica.engine.term) == ((leader, term) if gives_up else (target, term + 1))


# -- 19: a stalled follower


def test_fault_19_pysyncobj_starts_an_election_right_after_a_pause(clock: ManualClock):
    plain = Plain()
    assert heartbeats_keep_it_still(plain, clock, 1)
    clock.go(5.0)
    plain.doTick(0.0)
    assert "request_vote" in [message["type"] for _, message in plain.sends()]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 6))
def test_fault_19_lockd_does_not_depose_the_leader_after_a_pause(seed: int):
    cluster = Cluster(seed=seed)
    leader, follower = cluster.leader, cluster.followers[0]
    cluster.settle()
    term = leader.replica.engine.term
    cluster.isolate(follower)  # so it runs an iteration before the next heartbeat arrives
    follower.process.pause(5.0)
    cluster.run(5.01)
    cluster.heal()
    cluster.run(3.0)
    assert (cluster.leader, leader.replica.engine.term) == (leader, term)


def test_fault_19_repeatedly_paused_nodes_still_elect_a_leader():
    cluster = Cluster()
    leader, followers = cluster.leader, cluster.followers
    cluster.settle()
    leader.process.pause(60.0)
    for _ in range(30):
        for follower in followers:
            follower.process.pause(0.3)
        cluster.run(0.301)
    assert any(follower.replica.engine.is_leader for follower in followers)


@pytest.mark.slow
def test_fault_19_paused_node_campaigns_at_once_if_the_leader_is_known_dead():
    cluster = Cluster()
    leader, first = cluster.leader, min(cluster.followers, key=lambda member: member.id)
    cluster.settle()
    first.process.pause(5.0)
    first.process.call(first.replica.link_refused, leader.id)
    cluster.isolate(first)
    cluster.run(5.05)
    assert first.replica.engine.role == "candidate"
