"""Filters the peers' messages before PySyncObj sees them.

PySyncObj 0.3.17 assumes that messages arrive in order, belong to its current term and match its log. Each filter names
the fault in docs/internals/engine.md that it defends against.
"""

from dataclasses import dataclass, field

from msgspec import Struct
from msgspec.structs import replace

from lockd.raft.engine.messages import AppendEntries, AppendResponse, SnapshotHeartbeat
from lockd.raft.errors import Diverged
from lockd.raft.journal import Journal, LogEntry


@dataclass(slots=True)
class SequenceFilter:
    """Drops messages that are duplicated, reordered, or from a superseded connection (faults 3, 4 and 10)."""

    newest: dict[int, tuple[int, int]] = field(default_factory=dict)

    def is_fresh(self, peer: int, connection: int, sequence: int) -> bool:
        if (connection, sequence) <= self.newest.get(peer, (-1, -1)):
            return False
        self.newest[peer] = connection, sequence
        return True


@dataclass(slots=True)
class VoteTracker:
    """Counts at most one vote per peer and term (fault 10)."""

    term: int = 0
    voters: set[int] = field(default_factory=set)

    def admits(self, peer: int, term: int) -> bool:
        if term != self.term:
            self.term = term
            self.voters = set()
        if peer in self.voters:
            return False
        self.voters.add(peer)
        return True


@dataclass(slots=True)
class RejectionFilter:
    """Recognizes repeated rejections. After a gap, a follower rejects every message that is in transit (fault 20)."""

    interval_s: float
    latest: dict[int, tuple[int, float]] = field(default_factory=dict)

    def is_repeat(self, peer: int, rejection: AppendResponse, now: float) -> bool:
        """Returns whether the entries that a peer asks for were already resent within the interval."""
        index, resent_at = self.latest.get(peer, (-1, 0.0))
        if index == rejection.next_index and now - resent_at < self.interval_s:
            return True
        self.latest[peer] = rejection.next_index, now
        return False


class FilteredAppend(Struct, frozen=True):
    """Contains an AppendEntries message that is safe to pass to PySyncObj."""

    message: AppendEntries
    match_index: int | None
    """The last index known to match the leader's log once the message is handled, which this node acknowledges.

    It is None if the message does not fit the log, in which case PySyncObj asks for an earlier position.
    """


def filter_append(message: AppendEntries, journal: Journal) -> FilteredAppend:
    """Rewrites an AppendEntries message so that PySyncObj truncates the log only at a real conflict.

    PySyncObj drops everything after `prev_index`, even entries that it has acknowledged (fault 3). So it gets only
    the entries beyond the end of the log, or those from the first conflict onwards. A position that was compacted away
    counts as the commit index, up to which every leader's log matches (fault 14). Raises Diverged for a conflict at or
    below the commit index.
    """
    commit = journal.commit
    prev = message.prev_index
    entries = message.entries
    end = prev + len(entries)
    if prev > journal.last:
        return FilteredAppend(replace(message, entries=[], commit_index=commit), None)
    if prev < journal.first:
        end = max(end, commit)
    elif journal.term_of(prev) != message.prev_term:
        _must_be_uncommitted(prev, commit)
        return FilteredAppend(replace(message, entries=[], commit_index=commit), None)
    conflict = _first_conflict(entries, journal)
    if conflict is not None:
        _must_be_uncommitted(conflict, commit)
        prev = conflict - 1
    else:
        prev = journal.last
    new_entries = [entry for entry in entries if entry[1] > prev]
    rewritten = AppendEntries(prev, journal.term_of(prev), new_entries, min(message.commit_index, end))
    return FilteredAppend(rewritten, end)


def _first_conflict(entries: list[LogEntry], journal: Journal) -> int | None:
    for _, index, term in entries:
        if journal.contains(index) and journal.term_of(index) != term:
            return index
    return None


def _must_be_uncommitted(index: int, commit: int) -> None:
    if index <= commit:
        raise Diverged(
            f"a leader's log differs from ours at index {index}, and ours is committed up to {commit}: "
            "either this node's store or the leader's is not what it acknowledged. Stop, compare the stores, "
            "and let the node that is wrong rejoin with an empty data directory."
        )


def skip_conflicts(rejection: AppendResponse, journal: Journal) -> AppendResponse:
    """Makes a follower whose log conflicts with the leader's ask for everything after its commit index.

    PySyncObj goes back by one entry per round trip, and gets all later entries again each time (fault 20).
    """
    is_conflict = rejection.next_index <= journal.last
    return replace(rejection, next_index=journal.commit + 1) if is_conflict else rejection


def without_position(message: SnapshotHeartbeat, journal: Journal) -> SnapshotHeartbeat:
    """Keeps a message without a position from moving the commit index over unverified entries (fault 6)."""
    return replace(message, commit_index=journal.commit)


def filter_acknowledgement(message: AppendResponse, *, term: int, journal: Journal) -> AppendResponse | None:
    """Returns an AppendEntries response that is safe for PySyncObj, or None to drop it.

    PySyncObj would count a response from any term (fault 4), and a follower with a longer log may ask for entries that
    the leader does not have (fault 14).
    """
    if term != journal.term:
        return None
    if message.success and message.next_index - 1 > journal.last:
        return None
    return replace(message, next_index=min(message.next_index, journal.last + 1))


def is_redundant_ack(content: object, journal: Journal) -> bool:
    """Returns whether a message only acknowledges a log that is already fully committed, so that it can wait."""
    if type(content) is not AppendResponse or not content.success:
        return False
    return content.next_index - 1 == journal.last == journal.commit
