"""Defines the values that describe a cluster: its status, members, quotas and access tokens."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum


@dataclass(frozen=True, slots=True, kw_only=True)
class Peer:
    """Another node, as the responding node sees it.

    Attributes:
        node_id: The peer's id.
        address: The peer's address.
        connected: Whether the responding node is connected to it.
        match_index: The last log entry that the peer is known to have. It is 0 unless the responding node is the
            leader.
        machine_version: The newest state machine version that the peer supports. It is 0 unless the responding node is
            the leader.
        round_trip: The network's round trip to the peer, in seconds, or 0 if that has not been measured.
    """

    node_id: int
    address: str
    connected: bool
    match_index: int
    machine_version: int = 0
    round_trip: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """A member of the cluster, or a node that is waiting to be added.

    Attributes:
        node_id: The node's id.
        part: `votes` for a voter, `learns` for a non-voting learner, or `waits` for a node that has not been added.
        address: The node's address, or an empty string if it is not in the responding node's `cluster.yml`.
        connected: Whether the responding node is connected to it.
        priority: Its priority for leadership in the responding node's `cluster.yml`.
        slow_disk: Whether it reports that its disk is far slower than those of a quorum of the others.
        behind: Whether it does not keep up with the leader. A voter that is behind does not count towards the quorum.
    """

    node_id: int
    part: str
    address: str
    connected: bool
    priority: int = 0
    slow_disk: bool = False
    behind: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberChange:
    """The result of `change_member()`.

    Attributes:
        refused: Why the change was rejected, or an empty string if it was made.
        is_passing: Whether the rejection is temporary, so that a retry may succeed.
    """

    refused: str = ""
    is_passing: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class QuotaBound:
    """One limit of a quota, and its current use.

    Attributes:
        most: The limit.
        used: The current use. It can exceed the limit if the limit was lowered, or if waiters were granted locks.
    """

    most: int
    used: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Quota:
    """The limits for a prefix or an identity. A lock counts once for each request that holds it or waits for it.

    Attributes:
        prefix: The prefix of lock names, or an empty string if the quota is for an identity.
        identity: The identity, or an empty string if the quota is for a prefix.
        holds: The limit on holds, or None.
        waiters: The limit on waiters, or None.
        sessions: The limit on sessions, or None.
        runs: The limit on run records, or None.
    """

    prefix: str = ""
    identity: str = ""
    holds: QuotaBound | None = None
    waiters: QuotaBound | None = None
    sessions: QuotaBound | None = None
    runs: QuotaBound | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """Something that is wrong with a node, and that an operator has to correct.

    Attributes:
        kind: ``foreign_node``, ``duplicate_node``, ``rolled_back``, ``diverged`` or ``old_node``. Later versions may
            add more.
        node_id: The node that has the problem.
        message: What is wrong and what to do about it.
        verdict: For ``diverged``: ``outvoted`` if the reporting node's own state is wrong, ``rejected`` if its peer's
            is, or ``undecided`` if an operator has to choose.
    """

    kind: str
    node_id: int
    message: str
    verdict: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Status:
    """One node's view of itself and the cluster. For a caller with prefixes, the cluster-wide totals are 0.

    Attributes:
        node_id: The node's id.
        version: The version of lockd that it runs.
        role: `leader`, `follower`, `candidate` or `joining`.
        leader_id: The leader's id, or 0 if the node knows of no leader.
        leader_address: The leader's address.
        term: The current Raft term.
        epoch: The term of the last leader whose first entry has been applied.
        clock_ms: The cluster clock.
        commit_index: The index of the last committed log entry.
        applied_index: The index of the last applied log entry.
        first_log_index: The index of the first entry in the node's log.
        last_log_index: The index of the last entry in the node's log.
        held_locks: The number of held locks.
        request_records: The number of request ids that the cluster remembers.
        machine_version: The newest state machine version that the node supports.
        peers: The other nodes.
        waiters: The number of waiting requests.
        sessions: The number of open sessions.
        revision: The revision of the last event.
        refused: The number of calls that the node has rejected since it started, by limit or reason.
        identity: The authenticated caller, or an empty string if the cluster has no authentication.
        prefixes: The prefixes that the caller is restricted to. It is empty if there is no restriction.
        state_bytes: The estimated memory used by the replicated state.
        state_bytes_max: The size of the state at which the node rejects new locks.
        certificate_expires: When the node's certificate or its CA expires, in Unix time, or 0 without TLS.
        version_in_force: The state machine version that the cluster uses. It rises when all nodes support a newer one.
        unix_time: The node's wall clock.
        disk_free: The free bytes on the file system of the data directory, or 0 if the node has none.
        disk_size: The size of that file system in bytes, or 0.
        write_time: The usual duration of the latest disk writes, or that of a write that hangs, in seconds.
        write_time_max: The longest duration of a disk write in the last minute, in seconds.
        members: The members, and the nodes that are waiting to be added.
        members_settled: Whether a quorum has the last membership change and no longer depends on a removed node.
        members_complaint: How the node's `cluster.yml` disagrees with the actual membership, if it does.
        quotas: The quotas visible to the caller that are nearly or completely used.
        cluster_id: The ID of the node's cluster, as 16 hex digits. It is empty if the node has none yet.
        restored_from: The IDs of the clusters from whose backups this one descends, newest first.
        problems: What this node has noticed and an operator has to correct.
        slow_disk: How much slower the node's disk is than the others. It is empty unless the disk counts as slow.
        recently_refused: The part of `refused` that is from the last five minutes.
        max_machine_version: The version at which this node holds the cluster, so that an upgrade can be rolled back.
            It is 0 unless it is below `machine_version`.
        has_next_peer_secret: Whether the node accepts a second peer secret, because one is being replaced.
        commit: The commit from which the node was built, followed by `-dirty` if the sources had other changes. It
            is empty if the node does not know.
        restored_token: Holds with a fencing token up to this one come from the backup that the cluster was restored
            from. It is 0 unless the node took part in the restore.
        warnings: What needs attention soon, with the kind ``limits``, ``certificates`` or ``disks``.
        extra_node_id: If `members_complaint` is that `cluster.yml` names a node which is not a member, its ID.
    """

    node_id: int
    version: str
    role: str
    leader_id: int
    leader_address: str
    term: int
    epoch: int
    clock_ms: int
    commit_index: int
    applied_index: int
    first_log_index: int
    last_log_index: int
    held_locks: int
    request_records: int
    machine_version: int
    peers: tuple[Peer, ...]
    waiters: int = 0
    sessions: int = 0
    revision: int = 0
    refused: Mapping[str, int] = field(default_factory=dict, hash=False)
    identity: str = ""
    prefixes: tuple[str, ...] = ()
    state_bytes: int = 0
    state_bytes_max: int = 0
    certificate_expires: float = 0.0
    version_in_force: int = 0
    unix_time: float = 0.0
    disk_free: int = 0
    disk_size: int = 0
    write_time: float = 0.0
    write_time_max: float = 0.0
    members: tuple[Member, ...] = ()
    members_settled: bool = True
    members_complaint: str = ""
    quotas: tuple[Quota, ...] = ()
    cluster_id: str = ""
    restored_from: tuple[str, ...] = ()
    problems: tuple[Problem, ...] = ()
    slow_disk: str = ""
    recently_refused: Mapping[str, int] = field(default_factory=dict, hash=False)
    max_machine_version: int = 0
    has_next_peer_secret: bool = False
    commit: str = ""
    restored_token: int = 0
    warnings: tuple[Problem, ...] = ()
    extra_node_id: int = 0


class Role(StrEnum):
    """The role of a caller. `READ` can inspect and watch locks, `LOCK` can also take them, and `ADMIN` can also break
    them. An admin without prefixes can manage the cluster.
    """

    READ = "read"
    LOCK = "lock"
    ADMIN = "admin"


@dataclass(frozen=True, slots=True, kw_only=True)
class AccessToken:
    """An access token that the cluster stores, without its secret.

    Attributes:
        id: The id to pass to `revoke_token()`.
        name: The caller's identity. Tokens with the same name belong to the same caller.
        role: The caller's role, or None for a role that only a newer node knows.
        prefixes: The lock name prefixes that the token is restricted to. It is empty if there is no restriction.
        created_ms: When the token was created, on the cluster clock.
        created_by: The identity that created it.
    """

    id: int
    name: str
    role: Role | None
    prefixes: tuple[str, ...]
    created_ms: int
    created_by: str


@dataclass(frozen=True, slots=True, kw_only=True)
class NewToken:
    """A newly created access token, with its secret.

    Attributes:
        id: The id to pass to `revoke_token()`.
        name: The caller's identity.
        role: The caller's role.
        prefixes: The lock name prefixes that the token is restricted to.
        secret: The secret that clients authenticate with. Save it, because the cluster stores only its hash.
    """

    id: int
    name: str
    role: Role
    prefixes: tuple[str, ...]
    secret: str = field(repr=False)
