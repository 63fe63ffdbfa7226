"""Tests the journal: PySyncObj's interface, the detection of damaged stores, and that a reload restores its state."""

import asyncio
import struct
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pysyncobj.journal import MemoryJournal

from lockd.persistence.memory import MemoryStore
from lockd.raft.errors import JournalCorrupt
from lockd.raft.journal import Journal, WriteBatch

terms = st.integers(0, 3)
data = st.binary(max_size=8)


class Kept:
    """Contains a journal and the store that its batches are written to."""

    def __init__(self) -> None:
        self.store, self.batch = MemoryStore(), WriteBatch()
        self.journal = Journal(self.store, self.batch)

    def write(self) -> None:
        self.journal.note_state(is_stored=True)
        asyncio.run(self.store.write(self.batch.take()))

    def reloaded(self) -> Journal:
        return Journal(self.store, WriteBatch())


def three() -> Kept:
    """Returns a journal with entries 1 to 3 of term 1, committed and applied up to 2."""
    kept = Kept()
    kept.journal.setCurrentTerm(1, 7)
    for index, term in ((1, 0), (2, 1), (3, 1)):
        kept.journal.add(b"\x00%d" % index, index, term)
    kept.journal.setRaftCommitIndex(2)
    kept.journal.applied = 2
    kept.write()
    return kept


# -- the contract


class Twins:
    """Applies each operation to both PySyncObj's journal and lockd's."""

    def __init__(self) -> None:
        self.kept = Kept()
        self.plain, self.ours = MemoryJournal(), self.kept.journal

    def do(self, name: str, *arguments: Any) -> None:
        assert getattr(self.plain, name)(*arguments) is getattr(self.ours, name)(*arguments) is None

    def compare(self) -> None:
        plain, ours = self.plain, self.ours
        assert ours[:] == plain[:]
        assert list(ours) == plain[:]
        assert len(ours) == len(plain)
        assert (ours.getCurrentTerm(), ours.getVotedForNodeId()) == (plain.getCurrentTerm(), plain.getVotedForNodeId())
        assert ours.bytes == sum(len(data) for data, _, _ in plain[:])
        for place in (0, -1) if len(plain) else ():
            assert ours[place] == plain[place]
        assert ours[1:3] == plain[1:3]


@st.composite
def operations(draw: st.DrawFn) -> list[tuple[str, Any, Any]]:
    names = st.sampled_from(("add", "add", "add", "add", "from", "to", "clear", "vote", "write"))
    return [(draw(names), draw(st.integers(0, 6)), draw(data)) for _ in range(draw(st.integers(1, 30)))]


@pytest.mark.slow
@given(operations())
def test_raft_log_behaves_like_the_pysyncobj_journal_and_is_unchanged_after_a_reload(steps: list[tuple[str, Any, Any]]):
    twins, term = Twins(), 0
    twins.do("add", b"\x01", 1, 0)
    for name, number, content in steps:
        match name:
            case "add":
                last = twins.plain[-1][1] if len(twins.plain) else 1
                twins.do("add", content, last + 1, term)
            case "from":
                twins.do("deleteEntriesFrom", max(1, len(twins.plain) - number))
            case "to":
                twins.do("deleteEntriesTo", min(number, len(twins.plain) - 1))
                twins.ours.setRaftCommitIndex(max(twins.ours.getRaftCommitIndex(), twins.ours.first))
                twins.ours.applied = twins.ours.getRaftCommitIndex()
            case "clear":
                start = twins.plain[-1][1]
                twins.do("clear")
                twins.do("add", b"\x01", start + number, term)
                twins.ours.setRaftCommitIndex(start + number)
                twins.ours.applied = start + number
            case "vote":
                term += number
                twins.do("setCurrentTerm", term, number or None)
            case "write":
                twins.kept.write()
        committed = min(twins.ours.getRaftCommitIndex(), twins.ours.last)
        twins.ours.setRaftCommitIndex(committed)
        twins.ours.applied = max(twins.ours.first, min(twins.ours.applied, committed))
        twins.compare()
    twins.kept.write()
    again, ours = twins.kept.reloaded(), twins.ours
    assert list(again) == list(ours)
    assert (again.getCurrentTerm(), again.getVotedForNodeId()) == (ours.getCurrentTerm(), ours.getVotedForNodeId())
    assert (again.getRaftCommitIndex(), again.applied) == (ours.getRaftCommitIndex(), ours.applied)
    assert (again.joined, again.bytes) == (ours.joined, ours.bytes)


def test_raft_log_and_vote_changes_require_an_fsync_but_the_commit_index_does_not():
    """Appends, truncations and votes require a sync. The commit and applied indices can be recovered from the log."""
    kept = three()
    kept.journal.setRaftCommitIndex(3)
    kept.journal.applied = 3
    assert not kept.batch.urgent
    for change in (
        lambda: kept.journal.add(b"\x00", 4, 1),
        lambda: kept.journal.deleteEntriesFrom(3),
        lambda: kept.journal.setCurrentTerm(2, None),
        lambda: kept.journal.set_joined(),
    ):
        kept.batch.take()
        change()
        assert kept.batch.urgent


# -- damaged stores


def test_empty_store_loads_as_the_journal_of_a_new_node():
    journal = Kept().journal
    assert (len(journal), journal.getCurrentTerm(), journal.getVotedForNodeId()) == (0, 0, None)
    assert (journal.getRaftCommitIndex(), journal.applied, journal.joined) == (1, 1, False)


def test_valid_store_restores_indices_term_and_vote():
    journal = three().reloaded()
    assert (journal.first, journal.last, journal.getRaftCommitIndex(), journal.applied) == (1, 3, 2, 2)
    assert (journal.getCurrentTerm(), journal.getVotedForNodeId()) == (1, 7)


def key(index: int) -> bytes:
    return b"l/" + index.to_bytes(8, "big")


def flipped(value: bytes) -> bytes:
    return value[:-1] + bytes([value[-1] ^ 1])


DAMAGE: dict[str, tuple[Any, str]] = {
    "a missing entry": (lambda r: {key(2): None}, "log entry 2 is missing: the next one stored is 3"),
    "a flipped bit": (lambda r: {key(2): flipped(r[key(2)])}, "log entry 2 does not match its checksum"),
    "an entry at another's place": (lambda r: {key(3): r[key(2)]}, "log entry 3 does not match its checksum"),
    "a short entry": (lambda r: {key(2): b"short"}, "log entry 2 is cut short: 5 bytes"),
    "a missing end": (lambda r: {key(3): None, key(2): None}, "the commit index 2 lies beyond the log's end, 1"),
    "applied beyond the commit": (
        lambda r: {b"h/progress": struct.pack(">QQ", 2, 3)},
        "the applied index 3 lies outside of the log, which begins at 1, and its committed part, which ends at 2",
    ),
    "applied before the log": (
        lambda r: {key(1): None, key(2): None, b"h/progress": struct.pack(">QQ", 3, 2)},
        "the applied index 2 lies outside of the log, which begins at 3",
    ),
    "an empty log with a term": (
        lambda r: {key(1): None, key(2): None, key(3): None},
        "the log is empty, yet term 1 and applied index 2 are stored",
    ),
    "a lost term": (lambda r: {b"h/vote": None}, "log entry 3 is of term 1, the stored term is 0"),
    "a damaged vote": (lambda r: {b"h/vote": b"?"}, "the record h/vote is damaged: 1 bytes, not 16"),
    "damaged indices": (lambda r: {b"h/progress": b"?"}, "the record h/progress is damaged: 1 bytes, not 16"),
}


@pytest.mark.parametrize("kind", DAMAGE)
def test_loading_an_inconsistent_raft_log_raises_an_error_with_the_cause(kind: str):
    damage, message = DAMAGE[kind]
    kept = three()
    asyncio.run(kept.store.write(damage(dict(kept.store.scan(b"")))))
    with pytest.raises(JournalCorrupt) as refused:
        kept.reloaded()
    assert message in str(refused.value)


# -- cuts


def test_raft_log_compaction_drops_only_the_entries_before_the_given_index():
    kept = three()
    kept.journal.compact(2)
    kept.write()
    assert [index for _, index, _ in kept.reloaded()] == [2, 3]
    kept.journal.compact(1)
    assert kept.journal.first == 2


@pytest.mark.parametrize(("index", "term", "left"), [(2, 1, [2, 3]), (3, 2, [3]), (9, 1, [9])])
def test_installing_a_snapshot_keeps_later_log_entries_only_if_its_index_and_term_match_the_log(
    index: int, term: int, left: list[int]
):
    kept = three()
    kept.journal.setCurrentTerm(2, None)
    kept.journal.restart_at(index, term)
    kept.write()
    again = kept.reloaded()
    assert [each for _, each, _ in again] == left
    assert (again.first, again.term_of(index), again.applied) == (index, term, index)
    assert again.getRaftCommitIndex() == index


def test_raft_log_read_returns_at_least_one_entry_even_if_it_exceeds_the_byte_limit():
    journal = three().journal
    assert [index for _, index, _ in journal.entries_from(2, 1)] == [2]
    assert [index for _, index, _ in journal.entries_from(2, 1_000)] == [2, 3]
    assert journal.entries_from(4, 1_000) == []


def test_raft_log_reset_to_a_snapshot_reloads_with_the_snapshot_as_its_first_and_applied_index():
    """The commit index stays the same, but the applied index must advance, in the store too."""
    kept = three()
    kept.journal.setRaftCommitIndex(3)
    kept.write()
    kept.journal.restart_at(3, 1)
    kept.write()
    assert kept.reloaded().applied == kept.reloaded().first == 3
