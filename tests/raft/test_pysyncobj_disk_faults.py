"""Tests faults 2, 5, 7, 8 and 9 of docs/internals/engine.md, in which PySyncObj relies on data that is not on disk.

Each fault is shown with plain PySyncObj first, and then lockd runs the same schedule.
"""

import os
import struct
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from pysyncobj.journal import FileJournal, MemoryJournal, ResizableFile

from lockd.machine.apply import apply
from lockd.machine.outcomes import Granted
from lockd.machine.state import State
from lockd.persistence.memory import MemoryStore
from lockd.raft import codec, journal
from lockd.raft.engine.adapter import REGULAR
from lockd.raft.engine.messages import (
    AppendEntries,
    AppendResponse,
    PreVoteGrant,
    RaftMessage,
    RequestPreVote,
    RequestVote,
    VoteGrant,
)
from lockd.raft.errors import JournalCorrupt
from lockd.raft.journal import Journal, WriteBatch
from lockd.raft.peer_messages import Content, Envelope, SnapshotManifest
from lockd.raft.snapshot import unpack_records
from tests.raft.cluster import Cluster, Member, land
from tests.raft.rig import (
    ManualClock,
    Ours,
    Plain,
    acknowledgement,
    append,
    entries,
    entry,
    refuse_call,
    snapshot_chunk,
)
from tests.raft.snapshots import send_snapshot, snapshot_hooks

# PySyncObj does not close the file that it reads its term and vote from.
pytestmark = pytest.mark.filterwarnings("ignore:unclosed file:ResourceWarning")

# -- 2: nothing is ever synced, checked or refused


def test_fault_02_pysyncobj_never_syncs_to_disk(clock: ManualClock, tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    for name in ("fsync", "fdatasync"):
        monkeypatch.setattr(os, name, refuse_call(f"os.{name}"))
    for kind in (FileJournal, ResizableFile):
        monkeypatch.setattr(kind, "flush", refuse_call("flush"))
    plain = Plain(1, (), journalFile=str(tmp_path / "journal"))
    plain.wins(clock)
    for number in range(20):
        plain.command(b"%d" % number)
        plain.ticks(clock, 2)
    assert len(plain.applied) == 20


@pytest.mark.slow
def test_fault_02_lockd_persists_votes_and_entries_before_acknowledging():
    """Every acknowledgement and vote is on disk before it is sent, across elections, crashes and rejoins.

    A leader may send entries while it writes them, but they never differ from its log.
    """
    cluster = Cluster(seed=2)
    seen: set[type] = set()

    def check(source: int, target: int, envelope: Envelope) -> Content:
        message = envelope.content
        if not isinstance(message, RaftMessage):
            return message
        disk = cluster.members[source].disk.journal
        match message:
            case AppendEntries():
                for data, index, term in message.entries:
                    assert not disk.contains(index) or disk.entry(index) == (data, index, term)
                assert message.commit_index <= disk.last
            case AppendResponse() if message.success:
                assert message.next_index - 1 <= disk.last
            case VoteGrant():
                assert (disk.getCurrentTerm(), disk.getVotedForNodeId()) == (envelope.term, target)
            case RequestVote():
                assert (disk.getCurrentTerm(), disk.getVotedForNodeId()) == (envelope.term, source)
        assert envelope.term <= disk.getCurrentTerm()
        seen.add(type(message))
        return message

    cluster.taps.append(check)
    cluster.do(range(10))
    killed = cluster.leader
    killed.kill()
    cluster.do(range(10, 20))
    killed.boot()
    cluster.do(range(20, 30))
    assert seen == {AppendEntries, AppendResponse, RequestPreVote, PreVoteGrant, RequestVote, VoteGrant}


def test_fault_02_pysyncobj_forgets_a_damaged_vote(clock: ManualClock, tmp_path: Path):
    file = str(tmp_path / "journal")
    plain = Plain(journalFile=file)
    plain.receives(2, {"type": "request_vote", "term": 7, "last_log_index": 9, "last_log_term": 0})
    assert (plain.raftCurrentTerm, plain.private("votedForNodeId")) == (7, 2)
    Path(file + ".meta").write_bytes(b"damaged")
    again = Plain(journalFile=file)
    assert (again.raftCurrentTerm, again.private("votedForNodeId")) == (0, None)


def test_fault_02_lockd_refuses_a_damaged_vote(clock: ManualClock):
    ours = Ours(clock)
    ours.receives(2, {"type": "request_vote", "term": 7, "last_log_index": 9, "last_log_term": 0})
    ours.writes()
    with pytest.raises(JournalCorrupt, match="vote"):
        Ours(clock, records={**ours.records(), b"h/vote": b"damaged"})


def test_fault_02_pysyncobj_reads_a_damaged_entry_and_lockd_refuses_it(clock: ManualClock, tmp_path: Path):
    file = tmp_path / "journal"
    plain, ours = Plain(journalFile=str(file)), Ours(clock)
    for node in (plain, ours):
        node.receives(2, append(1, 1, 0, [(b"\x00grant", 2, 1)]))
    file.write_bytes(file.read_bytes().replace(b"grant", b"great"))
    assert Plain(journalFile=str(file)).private("raftLog")[-1][0] == b"\x00great"
    ours.writes()
    records = {key: value.replace(b"grant", b"great") for key, value in ours.records().items()}
    with pytest.raises(JournalCorrupt, match="entry 2 does not match its checksum"):
        Ours(clock, records=records)


# -- 5: snapshots are installed unsafely


def test_fault_05_pysyncobj_leads_with_empty_state_after_a_damaged_snapshot(clock: ManualClock, tmp_path: Path):
    (tmp_path / "dump").write_bytes(b"damaged")
    plain = Plain(1, (), fullDumpFile=str(tmp_path / "dump"), **snapshot_hooks(None, None))
    plain.wins(clock)  # not even SystemExit gets out of the hook
    plain.ticks(clock, 2)
    assert plain._isLeader()
    assert plain.isReady()
    assert plain.applied == []


def test_fault_05_lockd_refuses_damaged_stored_state(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(journal, "ENTRIES_MAX", 1)
    cluster = Cluster(1)
    cluster.do(range(3))
    member = cluster.leader
    member.kill()
    key = next(key for key in member.disk.records if key.startswith(codec.STATE + b"h"))
    member.disk.records[key] = b"\xff damaged"
    with pytest.raises(JournalCorrupt, match="the stored state is damaged"):
        member.boot()


def test_fault_05_pysyncobj_acknowledges_stale_entries_after_a_failed_snapshot_load(clock: ManualClock, tmp_path: Path):
    plain = Plain(fullDumpFile=str(tmp_path / "dump"), **snapshot_hooks(None, None))
    plain.receives(2, append(1, 1, 0, entries(2, 7, 1)))
    plain.sends()
    send_snapshot(plain, 3, 2)
    assert plain.acknowledged() == 7  # entries of term 1, that the leader of term 2 never had


@pytest.mark.slow
def test_fault_05_lockd_acknowledges_only_committed_entries_on_a_snapshot_offer():
    cluster = Cluster()
    cluster.do(range(5))
    cluster.settle()
    follower, leader = cluster.followers[0], cluster.leader
    commit = follower.replica.journal.getRaftCommitIndex()
    told: list[int] = []

    def hide_commits(source: int, target: int, envelope: Envelope) -> Content:
        message = envelope.content
        if target == follower.id and isinstance(message, AppendEntries):
            return replace(message, commit_index=min(commit, message.commit_index))
        return message

    cluster.taps.append(hide_commits)
    cluster.do(range(5, 8), through=leader)
    cluster.run(0.05)
    assert follower.replica.journal.last > follower.replica.journal.getRaftCommitIndex() == commit

    def listen(source: int, target: int, envelope: Envelope) -> Content:
        message = envelope.content
        if source == follower.id and isinstance(message, AppendResponse):
            told.append(message.next_index - 1)
        return message

    def offer(source: int, target: int, envelope: Envelope) -> Content | None:
        return SnapshotManifest(1_000, 1, 10, bytes(32)) if target == follower.id else envelope.content

    cluster.taps[:] = [listen, offer]
    cluster.run(0.5)
    assert told
    assert max(told) <= commit
    assert leader.replica.engine.is_leader


def test_fault_05_pysyncobj_rolls_back_to_an_older_snapshot(clock: ManualClock, tmp_path: Path):
    hooks = snapshot_hooks(entry(4, 1), entry(5, 1))
    plain = Plain(fullDumpFile=str(tmp_path / "dump"), **hooks)
    plain.receives(2, append(1, 1, 0, entries(2, 11, 1), commit=9))
    plain.ticks(clock)
    assert (plain.acknowledged(), plain.raftLastApplied) == (11, 9)
    send_snapshot(plain, 2, 1)
    assert (plain.end, plain.raftLastApplied) == (5, 5)


def test_fault_05_pysyncobj_stores_a_snapshot_with_a_missing_chunk(clock: ManualClock, tmp_path: Path):
    plain = Plain(fullDumpFile=str(tmp_path / "dump"), **snapshot_hooks(None, None))
    for chunk in ((b"begin", True, False), (b"end", False, False), (b"", False, True)):  # "middle" was lost
        plain.receives(2, snapshot_chunk(1, 1, chunk))
    assert (tmp_path / "dump").read_bytes() == b"beginend"


# Ours, on garbled, short and outdated snapshots: test_snapshots.py.


# -- 7: a crash between the dump and the log's truncation


def test_fault_07_pysyncobj_loses_its_log_tail_in_a_crash_during_compaction(clock: ManualClock, tmp_path: Path):
    files: Any = {"journalFile": str(tmp_path / "journal"), "fullDumpFile": str(tmp_path / "dump")}
    plain = Plain(**files)
    plain.receives(2, append(1, 1, 0, entries(2, 11, 1), commit=6))
    plain.ticks(clock)
    assert plain.acknowledged() == 11
    plain.forceLogCompaction()
    plain.ticks(clock)  # writes the dump; the next tick would cut the journal
    again = Plain(**files)
    assert again.end == 11
    again.ticks(clock)
    assert again.end == 6


def test_fault_07_pysyncobj_leads_but_never_applies_if_its_snapshot_is_missing(clock: ManualClock):
    journal = MemoryJournal()
    for index in range(50, 60):
        journal.add(*entry(index, 1))
    plain = Plain(1, (), journal=journal)
    plain.wins(clock)
    plain.command(b"new")
    plain.ticks(clock, 5)
    assert plain._isLeader()
    assert plain.raftCommitIndex > 59
    assert plain.applied == []


def test_fault_07_lockd_refuses_a_compacted_log_without_its_applied_index(clock: ManualClock):
    ours = Ours(clock)
    ours.receives(2, append(1, 1, 0, entries(2, 59, 1), commit=50))
    ours.ticks()
    ours.journal.compact(50)
    ours.writes()
    records = {key: value for key, value in ours.records().items() if key != b"h/progress"}
    with pytest.raises(JournalCorrupt, match="the applied index 1 lies outside of the log, which begins at 50"):
        Ours(clock, records=records)


@pytest.mark.slow
def test_fault_07_lockd_loses_no_grant_in_a_crash_between_any_two_writes():
    """A single node compacts all the time; it is restarted from the disk as it was after each write."""
    cluster = Cluster(1, compact_entries=10)
    member = cluster.leader
    granted: list[tuple[int, int]] = []
    for number in range(60):
        proposal = cluster.acquire(number)
        cluster.until(lambda done=proposal: done.outcome is not None)  # type: ignore[misc]
        assert isinstance(proposal.outcome, Granted)
        granted.append((len(member.disk.batches), proposal.outcome.token))
    assert member.disk.journal.first > 1
    records: dict[bytes, bytes] = {}
    for place, batch in enumerate(member.disk.batches, 1):
        land(records, batch)
        check_stored(records, member)
        held = replayed(records)
        assert {token for written, token in granted if written <= place} <= held.holds.keys()


def check_stored(records: Mapping[bytes, bytes], member: Member) -> None:
    """Checks that the store loads, and that its state matches its applied index."""
    store = MemoryStore(records)
    journal = Journal(store, WriteBatch())
    state = State.restored(codec.decode_records(store.scan(codec.STATE)))
    known = [index for index in member.states if index <= journal.applied]
    assert not known or list(state.all_records()) == member.states[max(known)]


def replayed(records: Mapping[bytes, bytes]) -> State:
    """Returns the state that a node started from these records has after applying its log."""
    store = MemoryStore(records)
    journal = Journal(store, WriteBatch())
    state = State.restored(codec.decode_records(store.scan(codec.STATE)))
    for data, index, term in journal:
        if data[:1] == REGULAR and index > journal.applied:
            apply(state, codec.decode_entry(data[1:]), term)
    return state


# -- 8: the dump hook


def test_fault_08_pysyncobj_replaces_a_good_snapshot_with_a_partial_one(clock: ManualClock, tmp_path: Path):
    dump = tmp_path / "dump"
    hooks = snapshot_hooks(None, None) | {"serializer": lambda file, data: Path(file).write_text("half")}
    plain = Plain(1, (), fullDumpFile=str(dump), **hooks)  # a thread would go on writing
    plain.wins(clock)
    plain.command(b"x")
    plain.ticks(clock, 2)
    dump.write_text("the last good one")
    plain.forceLogCompaction()
    plain.ticks(clock)
    assert dump.read_text() == "half"


def test_fault_08_pysyncobj_gives_a_snapshot_an_index_ahead_of_the_stored_state(clock: ManualClock, tmp_path: Path):
    labels = []
    hooks = snapshot_hooks(None, None) | {"serializer": lambda file, data: labels.append(data[0][1])}
    plain = Plain(1, (), fullDumpFile=str(tmp_path / "dump"), **hooks)
    plain.wins(clock)
    plain.ticks(clock)
    plain.command(b"x")
    plain.ticks(clock)
    written = plain.raftLastApplied  # a barrier after the tick has written as much
    plain.forceLogCompaction()
    plain.ticks(clock)
    assert labels == [written + 1]


def test_fault_08_pysyncobj_forks_to_write_a_snapshot(
    clock: ManualClock, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    forks: list[int] = []

    def fork() -> int:
        forks.append(1)
        return 1

    monkeypatch.setattr(os, "fork", fork)
    plain = Plain(1, (), fullDumpFile=str(tmp_path / "dump"), useFork=True)
    plain.wins(clock)
    plain.command(b"x")
    plain.ticks(clock, 2)
    plain.forceLogCompaction()
    plain.ticks(clock)
    assert len(forks) == 1


def test_fault_08_lockd_snapshot_matches_the_state_at_its_index(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(os, "fork", refuse_call("os.fork"))
    cluster = Cluster(compact_entries=10)
    leader, follower = cluster.leader, cluster.followers[0]
    cluster.isolate(follower)
    cluster.do(range(20), through=leader)
    cluster.heal()
    proposals = [cluster.acquire(number, leader) for number in range(20, 60)]
    cluster.until(lambda: leader.replica.snapshots.newest)
    made = leader.replica.snapshots.newest
    assert made is not None
    name = f"made-{made.index}-{made.term}"
    body = dict(unpack_records(leader.disk.snapshot_files.read(name, 0, made.size)))
    state = State.restored(codec.decode_records(iter(body.items())))
    assert list(state.all_records()) == leader.states[made.index]
    cluster.settle()
    assert all(isinstance(proposal.outcome, Granted) for proposal in proposals)
    assert leader.replica.engine._raft.conf.fullDumpFile is None


# -- 9: the leader counts itself before its own sync


def test_fault_09_single_pysyncobj_node_commits_without_waiting_for_the_disk(clock: ManualClock):
    plain = Plain(1, ())
    plain.wins(clock)
    plain.command(b"x")
    plain.ticks(clock)
    assert plain.applied == []
    plain.ticks(clock)  # nothing checked that the entry is on disk
    assert plain.applied == [(3, b"x")]


def test_fault_09_pysyncobj_leader_counts_its_unwritten_entry_toward_quorum(clock: ManualClock):
    plain = Plain()
    plain.wins(clock, 2)
    plain.command(b"x")
    plain.ticks(clock)
    plain.receives(2, acknowledgement(plain.end))
    plain.ticks(clock)
    assert plain.applied == [(3, b"x")]


@pytest.mark.parametrize("size", [1, 3])
def test_fault_09_lockd_leader_counts_toward_quorum_only_after_its_own_write(size: int):
    """A follower may store the entry first. The leader counts towards the quorum only after its own sync."""
    cluster = Cluster(size)
    leader = cluster.leader
    cluster.settle()
    before, others = leader.disk.journal.last, [m for m in cluster.members.values() if m is not leader]
    for other in others[1:]:
        cluster.isolate(other)
    leader.disk.held = True
    proposal = cluster.acquire(1)
    cluster.run(0.2)
    assert leader.replica.journal.last > before
    assert all(other.disk.journal.last > before for other in others[:1])
    assert proposal.outcome is None
    assert leader.replica.journal.getRaftCommitIndex() == before
    leader.disk.held = False
    cluster.until(lambda: proposal.outcome is not None)


def test_fault_09_pysyncobj_applies_without_quorum_if_its_commit_index_exceeds_the_log(clock: ManualClock):
    journal = MemoryJournal()
    journal.getRaftCommitIndex = lambda: 50
    plain = Plain(journal=journal)
    plain.wins(clock, 2)
    plain.command(b"x")
    plain.ticks(clock, 2)
    assert plain.applied == [(3, b"x")]
    assert set(plain.private("raftMatchIndex").values()) == {0}


def test_fault_09_lockd_refuses_a_commit_index_beyond_the_log(clock: ManualClock):
    ours = Ours(clock)
    ours.writes()
    with pytest.raises(JournalCorrupt, match="the commit index 50 lies beyond the log's end, 1"):
        Ours(clock, records={**ours.records(), b"h/progress": struct.pack(">QQ", 50, 1)})
