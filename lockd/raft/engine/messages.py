"""Defines the messages of the Raft protocol. The sender's term travels beside each of them, in its envelope."""

from msgspec import Struct

from lockd.raft.journal import LogEntry


class AppendEntries(Struct, frozen=True):
    """Carries the leader's entries that follow `prev_index`. Without entries it is a heartbeat."""

    prev_index: int
    prev_term: int
    entries: list[LogEntry]
    commit_index: int


class AppendResponse(Struct, frozen=True):
    """Tells the leader which entry a follower needs next."""

    next_index: int
    success: bool
    """Whether the follower acknowledges all entries before `next_index`."""
    reset: bool
    """Whether the leader should continue from `next_index`, even if it has already sent later entries."""


class RequestVote(Struct, frozen=True):
    """Asks for a vote for a candidate whose log ends with this entry."""

    last_index: int
    last_term: int


class VoteGrant(Struct, frozen=True):
    """Gives a candidate the sender's vote. A node that refuses sends nothing."""


class RequestPreVote(Struct, frozen=True):
    """Asks whether the receiver would vote for the sender. It changes no term and no vote."""

    round: int
    last_index: int
    last_term: int


class PreVoteGrant(Struct, frozen=True):
    """States that the sender would vote for the receiver."""

    round: int


class TimeoutNow(Struct, frozen=True):
    """Asks a follower to campaign at once, so that it takes over from the leader."""

    is_automatic: bool = False
    """Whether the leader states that no operator has asked for this transfer."""


RaftMessage = AppendEntries | AppendResponse | RequestVote | VoteGrant | RequestPreVote | PreVoteGrant | TimeoutNow
"""Any Raft message that is sent between nodes."""


class SnapshotHeartbeat(Struct, frozen=True):
    """Takes the place of AppendEntries for a follower whose next entry was compacted away.

    It passes only between an engine and its replica. On the wire, it is the manifest of the leader's snapshot.
    """

    commit_index: int = 0


Message = RaftMessage | SnapshotHeartbeat
"""Any message that an engine accepts or produces."""
