from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Challenge(_message.Message):
    __slots__ = ("nonce", "protocol")
    NONCE_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    nonce: bytes
    protocol: int
    def __init__(self, nonce: _Optional[bytes] = ..., protocol: _Optional[int] = ...) -> None: ...

class Hello(_message.Message):
    __slots__ = ("protocol", "from_node", "to_node", "nonce", "proof", "purpose", "process", "next_proof")
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    FROM_NODE_FIELD_NUMBER: _ClassVar[int]
    TO_NODE_FIELD_NUMBER: _ClassVar[int]
    NONCE_FIELD_NUMBER: _ClassVar[int]
    PROOF_FIELD_NUMBER: _ClassVar[int]
    PURPOSE_FIELD_NUMBER: _ClassVar[int]
    PROCESS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PROOF_FIELD_NUMBER: _ClassVar[int]
    protocol: int
    from_node: int
    to_node: int
    nonce: bytes
    proof: bytes
    purpose: str
    process: int
    next_proof: bytes
    def __init__(self, protocol: _Optional[int] = ..., from_node: _Optional[int] = ..., to_node: _Optional[int] = ..., nonce: _Optional[bytes] = ..., proof: _Optional[bytes] = ..., purpose: _Optional[str] = ..., process: _Optional[int] = ..., next_proof: _Optional[bytes] = ...) -> None: ...

class Welcome(_message.Message):
    __slots__ = ("proof", "refused", "process", "duplicate", "cluster_id", "cluster_since")
    PROOF_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    PROCESS_FIELD_NUMBER: _ClassVar[int]
    DUPLICATE_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_SINCE_FIELD_NUMBER: _ClassVar[int]
    proof: bytes
    refused: str
    process: int
    duplicate: bool
    cluster_id: int
    cluster_since: int
    def __init__(self, proof: _Optional[bytes] = ..., refused: _Optional[str] = ..., process: _Optional[int] = ..., duplicate: _Optional[bool] = ..., cluster_id: _Optional[int] = ..., cluster_since: _Optional[int] = ...) -> None: ...

class LogEntry(_message.Message):
    __slots__ = ("index", "term", "data")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    index: int
    term: int
    data: bytes
    def __init__(self, index: _Optional[int] = ..., term: _Optional[int] = ..., data: _Optional[bytes] = ...) -> None: ...

class Envelope(_message.Message):
    __slots__ = ("term", "sequence", "machine_version", "storage_id", "append_entries", "next_node_idx", "request_vote", "response_vote", "timeout_now", "propose", "log_query", "report", "manifest", "removal_notice", "pre_vote", "pre_vote_grant", "status", "cluster_id", "cluster_since", "incarnation", "writes", "writes_at_start")
    TERM_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    MACHINE_VERSION_FIELD_NUMBER: _ClassVar[int]
    STORAGE_ID_FIELD_NUMBER: _ClassVar[int]
    APPEND_ENTRIES_FIELD_NUMBER: _ClassVar[int]
    NEXT_NODE_IDX_FIELD_NUMBER: _ClassVar[int]
    REQUEST_VOTE_FIELD_NUMBER: _ClassVar[int]
    RESPONSE_VOTE_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_NOW_FIELD_NUMBER: _ClassVar[int]
    PROPOSE_FIELD_NUMBER: _ClassVar[int]
    LOG_QUERY_FIELD_NUMBER: _ClassVar[int]
    REPORT_FIELD_NUMBER: _ClassVar[int]
    MANIFEST_FIELD_NUMBER: _ClassVar[int]
    REMOVAL_NOTICE_FIELD_NUMBER: _ClassVar[int]
    PRE_VOTE_FIELD_NUMBER: _ClassVar[int]
    PRE_VOTE_GRANT_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_SINCE_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    WRITES_FIELD_NUMBER: _ClassVar[int]
    WRITES_AT_START_FIELD_NUMBER: _ClassVar[int]
    term: int
    sequence: int
    machine_version: int
    storage_id: int
    append_entries: AppendEntries
    next_node_idx: NextNodeIdx
    request_vote: RequestVote
    response_vote: ResponseVote
    timeout_now: TimeoutNow
    propose: Propose
    log_query: Ask
    report: Report
    manifest: Manifest
    removal_notice: Gone
    pre_vote: PreVote
    pre_vote_grant: PreVoteGrant
    status: PeerStatus
    cluster_id: int
    cluster_since: int
    incarnation: int
    writes: int
    writes_at_start: int
    def __init__(self, term: _Optional[int] = ..., sequence: _Optional[int] = ..., machine_version: _Optional[int] = ..., storage_id: _Optional[int] = ..., append_entries: _Optional[_Union[AppendEntries, _Mapping]] = ..., next_node_idx: _Optional[_Union[NextNodeIdx, _Mapping]] = ..., request_vote: _Optional[_Union[RequestVote, _Mapping]] = ..., response_vote: _Optional[_Union[ResponseVote, _Mapping]] = ..., timeout_now: _Optional[_Union[TimeoutNow, _Mapping]] = ..., propose: _Optional[_Union[Propose, _Mapping]] = ..., log_query: _Optional[_Union[Ask, _Mapping]] = ..., report: _Optional[_Union[Report, _Mapping]] = ..., manifest: _Optional[_Union[Manifest, _Mapping]] = ..., removal_notice: _Optional[_Union[Gone, _Mapping]] = ..., pre_vote: _Optional[_Union[PreVote, _Mapping]] = ..., pre_vote_grant: _Optional[_Union[PreVoteGrant, _Mapping]] = ..., status: _Optional[_Union[PeerStatus, _Mapping]] = ..., cluster_id: _Optional[int] = ..., cluster_since: _Optional[int] = ..., incarnation: _Optional[int] = ..., writes: _Optional[int] = ..., writes_at_start: _Optional[int] = ...) -> None: ...

class AppendEntries(_message.Message):
    __slots__ = ("commit_index", "prev_index", "prev_term", "entries")
    COMMIT_INDEX_FIELD_NUMBER: _ClassVar[int]
    PREV_INDEX_FIELD_NUMBER: _ClassVar[int]
    PREV_TERM_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    commit_index: int
    prev_index: int
    prev_term: int
    entries: _containers.RepeatedCompositeFieldContainer[LogEntry]
    def __init__(self, commit_index: _Optional[int] = ..., prev_index: _Optional[int] = ..., prev_term: _Optional[int] = ..., entries: _Optional[_Iterable[_Union[LogEntry, _Mapping]]] = ...) -> None: ...

class NextNodeIdx(_message.Message):
    __slots__ = ("next_index", "reset", "success")
    NEXT_INDEX_FIELD_NUMBER: _ClassVar[int]
    RESET_FIELD_NUMBER: _ClassVar[int]
    SUCCESS_FIELD_NUMBER: _ClassVar[int]
    next_index: int
    reset: bool
    success: bool
    def __init__(self, next_index: _Optional[int] = ..., reset: _Optional[bool] = ..., success: _Optional[bool] = ...) -> None: ...

class RequestVote(_message.Message):
    __slots__ = ("last_index", "last_term")
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    LAST_TERM_FIELD_NUMBER: _ClassVar[int]
    last_index: int
    last_term: int
    def __init__(self, last_index: _Optional[int] = ..., last_term: _Optional[int] = ...) -> None: ...

class ResponseVote(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class TimeoutNow(_message.Message):
    __slots__ = ("automatic",)
    AUTOMATIC_FIELD_NUMBER: _ClassVar[int]
    automatic: bool
    def __init__(self, automatic: _Optional[bool] = ...) -> None: ...

class PreVote(_message.Message):
    __slots__ = ("round", "last_index", "last_term")
    ROUND_FIELD_NUMBER: _ClassVar[int]
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    LAST_TERM_FIELD_NUMBER: _ClassVar[int]
    round: int
    last_index: int
    last_term: int
    def __init__(self, round: _Optional[int] = ..., last_index: _Optional[int] = ..., last_term: _Optional[int] = ...) -> None: ...

class PreVoteGrant(_message.Message):
    __slots__ = ("round",)
    ROUND_FIELD_NUMBER: _ClassVar[int]
    round: int
    def __init__(self, round: _Optional[int] = ...) -> None: ...

class PeerStatus(_message.Message):
    __slots__ = ("commit_index", "seen_incarnation", "rolled_back", "restoring", "digest_index", "digest", "voters", "health", "fitness", "testimony", "grace_ms", "in_sync", "timestamps")
    COMMIT_INDEX_FIELD_NUMBER: _ClassVar[int]
    SEEN_INCARNATION_FIELD_NUMBER: _ClassVar[int]
    ROLLED_BACK_FIELD_NUMBER: _ClassVar[int]
    RESTORING_FIELD_NUMBER: _ClassVar[int]
    DIGEST_INDEX_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    VOTERS_FIELD_NUMBER: _ClassVar[int]
    HEALTH_FIELD_NUMBER: _ClassVar[int]
    FITNESS_FIELD_NUMBER: _ClassVar[int]
    TESTIMONY_FIELD_NUMBER: _ClassVar[int]
    GRACE_MS_FIELD_NUMBER: _ClassVar[int]
    IN_SYNC_FIELD_NUMBER: _ClassVar[int]
    TIMESTAMPS_FIELD_NUMBER: _ClassVar[int]
    commit_index: int
    seen_incarnation: int
    rolled_back: bool
    restoring: bool
    digest_index: int
    digest: bytes
    voters: _containers.RepeatedScalarFieldContainer[int]
    health: bytes
    fitness: Fitness
    testimony: Testimony
    grace_ms: int
    in_sync: _containers.RepeatedScalarFieldContainer[int]
    timestamps: Timestamps
    def __init__(self, commit_index: _Optional[int] = ..., seen_incarnation: _Optional[int] = ..., rolled_back: _Optional[bool] = ..., restoring: _Optional[bool] = ..., digest_index: _Optional[int] = ..., digest: _Optional[bytes] = ..., voters: _Optional[_Iterable[int]] = ..., health: _Optional[bytes] = ..., fitness: _Optional[_Union[Fitness, _Mapping]] = ..., testimony: _Optional[_Union[Testimony, _Mapping]] = ..., grace_ms: _Optional[int] = ..., in_sync: _Optional[_Iterable[int]] = ..., timestamps: _Optional[_Union[Timestamps, _Mapping]] = ...) -> None: ...

class Timestamps(_message.Message):
    __slots__ = ("sent_us", "echo_us", "held_us")
    SENT_US_FIELD_NUMBER: _ClassVar[int]
    ECHO_US_FIELD_NUMBER: _ClassVar[int]
    HELD_US_FIELD_NUMBER: _ClassVar[int]
    sent_us: int
    echo_us: int
    held_us: int
    def __init__(self, sent_us: _Optional[int] = ..., echo_us: _Optional[int] = ..., held_us: _Optional[int] = ...) -> None: ...

class Testimony(_message.Message):
    __slots__ = ("sources", "copied_at", "confirmed_at", "outvoted", "disputed", "wanted_checkpoint")
    SOURCES_FIELD_NUMBER: _ClassVar[int]
    COPIED_AT_FIELD_NUMBER: _ClassVar[int]
    CONFIRMED_AT_FIELD_NUMBER: _ClassVar[int]
    OUTVOTED_FIELD_NUMBER: _ClassVar[int]
    DISPUTED_FIELD_NUMBER: _ClassVar[int]
    WANTED_CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    sources: _containers.RepeatedScalarFieldContainer[int]
    copied_at: int
    confirmed_at: int
    outvoted: bool
    disputed: bool
    wanted_checkpoint: int
    def __init__(self, sources: _Optional[_Iterable[int]] = ..., copied_at: _Optional[int] = ..., confirmed_at: _Optional[int] = ..., outvoted: _Optional[bool] = ..., disputed: _Optional[bool] = ..., wanted_checkpoint: _Optional[int] = ...) -> None: ...

class Fitness(_message.Message):
    __slots__ = ("priority", "sync_us", "slow", "can_lead")
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    SYNC_US_FIELD_NUMBER: _ClassVar[int]
    SLOW_FIELD_NUMBER: _ClassVar[int]
    CAN_LEAD_FIELD_NUMBER: _ClassVar[int]
    priority: int
    sync_us: int
    slow: bool
    can_lead: bool
    def __init__(self, priority: _Optional[int] = ..., sync_us: _Optional[int] = ..., slow: _Optional[bool] = ..., can_lead: _Optional[bool] = ...) -> None: ...

class Propose(_message.Message):
    __slots__ = ("proposals",)
    PROPOSALS_FIELD_NUMBER: _ClassVar[int]
    proposals: _containers.RepeatedCompositeFieldContainer[Proposal]
    def __init__(self, proposals: _Optional[_Iterable[_Union[Proposal, _Mapping]]] = ...) -> None: ...

class Proposal(_message.Message):
    __slots__ = ("command", "credential")
    COMMAND_FIELD_NUMBER: _ClassVar[int]
    CREDENTIAL_FIELD_NUMBER: _ClassVar[int]
    command: bytes
    credential: str
    def __init__(self, command: _Optional[bytes] = ..., credential: _Optional[str] = ...) -> None: ...

class Ask(_message.Message):
    __slots__ = ("applies", "reaches", "committed", "committed_term")
    APPLIES_FIELD_NUMBER: _ClassVar[int]
    REACHES_FIELD_NUMBER: _ClassVar[int]
    COMMITTED_FIELD_NUMBER: _ClassVar[int]
    COMMITTED_TERM_FIELD_NUMBER: _ClassVar[int]
    applies: bool
    reaches: _containers.RepeatedScalarFieldContainer[int]
    committed: int
    committed_term: int
    def __init__(self, applies: _Optional[bool] = ..., reaches: _Optional[_Iterable[int]] = ..., committed: _Optional[int] = ..., committed_term: _Optional[int] = ...) -> None: ...

class Report(_message.Message):
    __slots__ = ("blank", "last_index", "listed", "members", "restored")
    BLANK_FIELD_NUMBER: _ClassVar[int]
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    LISTED_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    RESTORED_FIELD_NUMBER: _ClassVar[int]
    blank: bool
    last_index: int
    listed: bool
    members: _containers.RepeatedScalarFieldContainer[int]
    restored: Manifest
    def __init__(self, blank: _Optional[bool] = ..., last_index: _Optional[int] = ..., listed: _Optional[bool] = ..., members: _Optional[_Iterable[int]] = ..., restored: _Optional[_Union[Manifest, _Mapping]] = ...) -> None: ...

class Gone(_message.Message):
    __slots__ = ("storage_id",)
    STORAGE_ID_FIELD_NUMBER: _ClassVar[int]
    storage_id: int
    def __init__(self, storage_id: _Optional[int] = ...) -> None: ...

class Manifest(_message.Message):
    __slots__ = ("commit_index", "index", "term", "size", "sha256", "sources")
    COMMIT_INDEX_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    SHA256_FIELD_NUMBER: _ClassVar[int]
    SOURCES_FIELD_NUMBER: _ClassVar[int]
    commit_index: int
    index: int
    term: int
    size: int
    sha256: bytes
    sources: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, commit_index: _Optional[int] = ..., index: _Optional[int] = ..., term: _Optional[int] = ..., size: _Optional[int] = ..., sha256: _Optional[bytes] = ..., sources: _Optional[_Iterable[int]] = ...) -> None: ...

class FetchSnapshot(_message.Message):
    __slots__ = ("sha256", "offset")
    SHA256_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    sha256: bytes
    offset: int
    def __init__(self, sha256: _Optional[bytes] = ..., offset: _Optional[int] = ...) -> None: ...

class SnapshotChunk(_message.Message):
    __slots__ = ("data", "refused")
    DATA_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    data: bytes
    refused: str
    def __init__(self, data: _Optional[bytes] = ..., refused: _Optional[str] = ...) -> None: ...
