"""Defines the values in which a replica describes itself. They are copies, which later events do not change."""

from collections.abc import Mapping
from dataclasses import dataclass

from lockd.raft.membership.grace import Grace
from lockd.raft.safeguards.problems import Problem
from lockd.raft.succession.policy import Fitness, Reason


@dataclass(frozen=True, slots=True, kw_only=True)
class VersionSupport:
    """Describes which state machine versions the members support (version_gate.py)."""

    supported: int
    """The newest version that this node supports."""
    offered: int
    """The newest version that this node lets the cluster enable."""
    peers: Mapping[int, int]
    """The newest version of each other voter and learner, or 0 if it has not announced one since it connected."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaStatus:
    """Describes a replica and its view of the cluster at one moment."""

    role: str
    """This node's role: "leader", "follower", "candidate" or "joining"."""
    reaches_leader: bool
    problems: tuple[Problem, ...]
    is_trusted: bool
    """Whether this node may give its state to a peer or to a backup."""
    is_outvoted: bool
    """Whether the other nodes or an operator have rejected this node's state."""

    # -- joining and restoring

    has_joined: bool
    """Whether this node may vote. A node with an empty store may not until it has joined the cluster."""
    awaits_admission: bool
    """Whether this node can join only through a log entry that adds it."""
    awaited_peers: tuple[int, ...]
    """The peers that this node must still hear from before it can join."""
    is_restored: bool
    """Whether this node's log begins with a backup."""
    restored_token: int
    """The last fencing token before the restored cluster started, or 0."""
    grace: Grace | None

    # -- members

    voters: frozenset[int]
    others: frozenset[int]
    """The voters other than this node."""
    learners: frozenset[int]
    applicants: frozenset[int]
    """The nodes that are asking to be added."""
    is_settled: bool
    """Whether the last membership change is complete."""
    config_warning: str
    """How cluster.yml and the log disagree about the members, or an empty string."""
    extra_node: int
    """The node that cluster.yml names although it is not a member, if `config_warning` is about that, or else 0."""

    # -- peers

    connected: frozenset[int]
    ignored: frozenset[int]
    """The peers that belong to another cluster, or whose store was rolled back."""
    behind: frozenset[int]
    """The members that do not keep up, according to the leader."""
    match_indexes: Mapping[int, int]
    """The highest log index that each other voter has acknowledged. They are all 0 unless this node is the leader."""
    round_trips_s: Mapping[int, float]
    """The network's round trip to each peer for which it has been measured."""

    # -- the choice of the leader

    sync_s: float
    """The usual duration of this node's latest syncs, without CPU time."""
    priorities: Mapping[int, int]
    fitness: Mapping[int, Fitness]
    """How well each node that has recently reported it could lead."""
    slow_disk: str
    """A description of this node's slow disk, or an empty string if it is not slow."""
    automatic_transfers: Mapping[Reason, int]
    """How often this node has given up leadership by itself, for each reason that has occurred."""
