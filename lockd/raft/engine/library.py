"""Gives PySyncObj 0.3.17 a typed interface. No other module knows its private names or the form of its messages."""

from collections.abc import Callable, Iterable
from operator import attrgetter
from typing import Any

from pysyncobj import SyncObj, SyncObjConf
from pysyncobj.node import Node
from pysyncobj.transport import Transport

from lockd.raft.engine.messages import (
    AppendEntries,
    AppendResponse,
    Message,
    RequestVote,
    SnapshotHeartbeat,
    TimeoutNow,
    VoteGrant,
)
from lockd.raft.settings import Timing

FOLLOWER, CANDIDATE, LEADER = range(3)
"""PySyncObj's numbers for the roles."""

LibraryMessage = dict[str, Any]
"""A message in PySyncObj's format."""


def to_library(message: Message, term: int) -> LibraryMessage:
    """Converts a message that was sent in `term` to PySyncObj's format."""
    match message:
        case AppendResponse():
            return {
                "type": "next_node_idx",
                "next_node_idx": message.next_index,
                "success": message.success,
                "reset": message.reset,
            }
        case AppendEntries():
            return {
                "type": "append_entries",
                "term": term,
                "prevLogIdx": message.prev_index,
                "prevLogTerm": message.prev_term,
                "entries": message.entries,
                "commit_index": message.commit_index,
            }
        case SnapshotHeartbeat(commit_index):
            return {"type": "append_entries", "term": term, "commit_index": commit_index}
        case RequestVote(last_index, last_term):
            return {"type": "request_vote", "term": term, "last_log_index": last_index, "last_log_term": last_term}
        case VoteGrant():
            return {"type": "response_vote", "term": term}
        case TimeoutNow():
            return {"type": "timeout_now", "term": term}
    raise TypeError(f"PySyncObj has no message for {message}")


def from_library(message: LibraryMessage) -> Message | None:
    """Converts a message that PySyncObj wants to send. Returns None for its forwarding of commands (fault 12)."""
    match message["type"]:
        case "next_node_idx":
            return AppendResponse(message["next_node_idx"], success=message["success"], reset=message["reset"])
        case "request_vote":
            return RequestVote(message["last_log_index"], message["last_log_term"])
        case "response_vote":
            return VoteGrant()
        case "timeout_now":
            return TimeoutNow()
    return None


class Peer(int, Node):  # type: ignore[misc]  # pysyncobj has no types
    """Represents a node as an int. PySyncObj's own class compares and hashes in Python, hundreds of times per entry."""

    __slots__ = ()
    id = property(int)

    __init__ = object.__init__  # int.__new__ has already stored the ID


class _Mailbox(Transport):  # type: ignore[misc]  # pysyncobj has no types
    """Implements PySyncObj's transport by passing its messages to a callback."""

    def __init__(self, send: Callable[[int, Message], None]) -> None:
        super().__init__(None, None, None)
        self._send = send

    def send(self, node: Peer, message: LibraryMessage) -> bool:
        converted = from_library(message)
        if converted is not None:
            self._send(node.id, converted)
        return True


def _alias(name: str) -> Any:
    """Returns a property that reads and writes another attribute. Reading it costs no Python call."""
    return property(attrgetter(name), lambda raft, value: setattr(raft, name, value))


class Raft(SyncObj):  # type: ignore[misc]  # pysyncobj has no types
    """Subclasses PySyncObj to expose the private members that the engine needs, and to replace four private methods.

    Create it and call its methods only within an EngineContext (patches.py).
    """

    role: int = _alias("_SyncObj__raftState")
    leader: Peer | None = _alias("_SyncObj__raftLeader")
    election_deadline: float = _alias("_SyncObj__raftElectionDeadline")
    heartbeat_deadline: float = _alias("_SyncObj__newAppendEntriesTime")
    is_taking_over: bool = _alias("_SyncObj__transferInProgress")
    """Whether the leader has asked this node to campaign, and it has not done so yet."""
    commit_index: int = _alias("_SyncObj__raftCommitIndex")
    applied_index: int = _alias("_SyncObj__raftLastApplied")

    other_voters: set[Peer] = _alias("_SyncObj__otherNodes")
    learners: set[Peer] = _alias("_SyncObj__readonlyNodes")
    connected: set[Peer] = _alias("_SyncObj__connectedNodes")
    next_index: dict[int, int] = _alias("_SyncObj__raftNextIndex")
    match_index: dict[int, int] = _alias("_SyncObj__raftMatchIndex")
    responded_at: dict[int, float] = _alias("_SyncObj__lastResponseTime")

    set_role: Callable[[int], None] = _alias("_SyncObj__setState")
    set_term_and_vote: Callable[[int, int | None], None] = _alias("_SyncObj__setCurrentTerm")
    draw_election_timeout: Callable[[], float] = _alias("_SyncObj__generateRaftTimeout")
    link_up: Callable[[Peer], None] = _alias("_SyncObj__onNodeConnected")
    link_down: Callable[[Peer], None] = _alias("_SyncObj__onNodeDisconnected")

    def __init__(
        self,
        me: int,
        others: Iterable[int],
        timing: Timing,
        *,
        send: Callable[[int, Message], None],
        replicate: Callable[[], None],
        on_role_changed: Callable[[int, int], None],
    ) -> None:
        """Creates a follower. As a leader, it calls `replicate` whenever all members should get an AppendEntries."""
        self._replicate = replicate
        self.heartbeat_deadline = 0.0  # PySyncObj's constructor reads every property before it sets this one.
        conf = SyncObjConf(
            autoTick=False,
            appendEntriesUseBatch=False,
            commandsWaitLeader=False,
            onStateChanged=on_role_changed,
            dynamicMembershipChange=False,
            raftMinTimeout=timing.election_min,
            raftMaxTimeout=timing.election_max,
            appendEntriesPeriod=timing.heartbeat,
            leaderFallbackTimeout=timing.election_max,
            connectionTimeout=timing.election_max,  # unused, but must be at least leaderFallbackTimeout
        )
        peers = [Peer(other) for other in sorted(others)]
        super().__init__(Peer(me), peers, conf, nodeClass=Peer, transport=_Mailbox(send))

    @property
    def connected_members(self) -> set[Peer]:
        """The voters and learners to which this node is connected."""
        return (self.other_voters | self.learners) & self.connected

    def receive(self, peer: int, term: int, message: Message) -> None:
        """Handles a message that a peer sent in `term`."""
        self._SyncObj__onMessageReceived(Peer(peer), to_library(message, term))

    def _SyncObj__sendAppendEntries(self) -> None:  # noqa: N802 - PySyncObj's name
        """Lets the engine send the entries, because it uses no chunks or snapshots (faults 5 and 14)."""
        self._replicate()

    def _SyncObj__applyLogEntries(self) -> bool:  # noqa: N802 - PySyncObj's name
        """Does nothing, because Engine.apply() applies entries without pickle and stops on errors (faults 1 and 11).

        Returning False keeps PySyncObj from broadcasting the new commit index. The leader decides who needs it early.
        """
        return False

    def _SyncObj__tryLogCompaction(self) -> None:  # noqa: N802 - PySyncObj's name
        """Does nothing, because the replica compacts the log in the batch that stores the state (faults 7 and 8)."""

    def _SyncObj__loadDumpFile(self, clearJournal: bool) -> None:  # noqa: N802, N803 - PySyncObj's names
        """Does nothing, because the replica verifies and installs snapshots itself (fault 5)."""
