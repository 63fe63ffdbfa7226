from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Mode(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    EXCLUSIVE: _ClassVar[Mode]
    SHARED: _ClassVar[Mode]
    SLOTS: _ClassVar[Mode]
    EXCLUSIVE_TREE: _ClassVar[Mode]
    SHARED_TREE: _ClassVar[Mode]

class Kind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    CLIENT: _ClassVar[Kind]
    RESOURCE: _ClassVar[Kind]

class Role(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ROLE_UNSPECIFIED: _ClassVar[Role]
    READ: _ClassVar[Role]
    LOCK: _ClassVar[Role]
    ADMIN: _ClassVar[Role]

class End(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    RELEASED: _ClassVar[End]
    EXPIRED: _ClassVar[End]
    BROKEN: _ClassVar[End]
    LEFT: _ClassVar[End]
    CANCELLED: _ClassVar[End]
    PAUSED: _ClassVar[End]
    RESUMED: _ClassVar[End]
    UNCANCELLED: _ClassVar[End]
EXCLUSIVE: Mode
SHARED: Mode
SLOTS: Mode
EXCLUSIVE_TREE: Mode
SHARED_TREE: Mode
CLIENT: Kind
RESOURCE: Kind
ROLE_UNSPECIFIED: Role
READ: Role
LOCK: Role
ADMIN: Role
RELEASED: End
EXPIRED: End
BROKEN: End
LEFT: End
CANCELLED: End
PAUSED: End
RESUMED: End
UNCANCELLED: End

class Entry(_message.Message):
    __slots__ = ("epoch", "stamp_ms", "commands", "begin", "machine_version", "wall_ms", "packed", "cluster_id", "cluster_since", "checkpoint")
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    STAMP_MS_FIELD_NUMBER: _ClassVar[int]
    COMMANDS_FIELD_NUMBER: _ClassVar[int]
    BEGIN_FIELD_NUMBER: _ClassVar[int]
    MACHINE_VERSION_FIELD_NUMBER: _ClassVar[int]
    WALL_MS_FIELD_NUMBER: _ClassVar[int]
    PACKED_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_SINCE_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    epoch: int
    stamp_ms: int
    commands: _containers.RepeatedScalarFieldContainer[bytes]
    begin: bool
    machine_version: int
    wall_ms: int
    packed: _containers.RepeatedScalarFieldContainer[bytes]
    cluster_id: int
    cluster_since: int
    checkpoint: bool
    def __init__(self, epoch: _Optional[int] = ..., stamp_ms: _Optional[int] = ..., commands: _Optional[_Iterable[bytes]] = ..., begin: _Optional[bool] = ..., machine_version: _Optional[int] = ..., wall_ms: _Optional[int] = ..., packed: _Optional[_Iterable[bytes]] = ..., cluster_id: _Optional[int] = ..., cluster_since: _Optional[int] = ..., checkpoint: _Optional[bool] = ...) -> None: ...

class Call(_message.Message):
    __slots__ = ("node", "life", "number")
    NODE_FIELD_NUMBER: _ClassVar[int]
    LIFE_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    node: int
    life: int
    number: int
    def __init__(self, node: _Optional[int] = ..., life: _Optional[int] = ..., number: _Optional[int] = ...) -> None: ...

class Key(_message.Message):
    __slots__ = ("caller", "id")
    CALLER_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    caller: str
    id: bytes
    def __init__(self, caller: _Optional[str] = ..., id: _Optional[bytes] = ...) -> None: ...

class Answered(_message.Message):
    __slots__ = ("below", "ranges")
    BELOW_FIELD_NUMBER: _ClassVar[int]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    below: int
    ranges: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, below: _Optional[int] = ..., ranges: _Optional[_Iterable[int]] = ...) -> None: ...

class Request(_message.Message):
    __slots__ = ("key", "asked", "not_after_ms", "answered")
    KEY_FIELD_NUMBER: _ClassVar[int]
    ASKED_FIELD_NUMBER: _ClassVar[int]
    NOT_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    ANSWERED_FIELD_NUMBER: _ClassVar[int]
    key: Key
    asked: bytes
    not_after_ms: int
    answered: Answered
    def __init__(self, key: _Optional[_Union[Key, _Mapping]] = ..., asked: _Optional[bytes] = ..., not_after_ms: _Optional[int] = ..., answered: _Optional[_Union[Answered, _Mapping]] = ...) -> None: ...

class Want(_message.Message):
    __slots__ = ("name", "mode")
    NAME_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    name: str
    mode: Mode
    def __init__(self, name: _Optional[str] = ..., mode: _Optional[_Union[Mode, str]] = ...) -> None: ...

class Slots(_message.Message):
    __slots__ = ("name", "take", "limit", "held")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TAKE_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    HELD_FIELD_NUMBER: _ClassVar[int]
    name: str
    take: int
    limit: int
    held: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, name: _Optional[str] = ..., take: _Optional[int] = ..., limit: _Optional[int] = ..., held: _Optional[_Iterable[int]] = ...) -> None: ...

class Asked(_message.Message):
    __slots__ = ("reason", "by", "by_identity", "since_ms")
    REASON_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    BY_IDENTITY_FIELD_NUMBER: _ClassVar[int]
    SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    reason: str
    by: str
    by_identity: str
    since_ms: int
    def __init__(self, reason: _Optional[str] = ..., by: _Optional[str] = ..., by_identity: _Optional[str] = ..., since_ms: _Optional[int] = ...) -> None: ...

class Stop(_message.Message):
    __slots__ = ("reason", "by", "by_identity", "by_credential", "since_ms", "lease_until_ms", "until_ms")
    REASON_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    BY_IDENTITY_FIELD_NUMBER: _ClassVar[int]
    BY_CREDENTIAL_FIELD_NUMBER: _ClassVar[int]
    SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    LEASE_UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    reason: str
    by: str
    by_identity: str
    by_credential: str
    since_ms: int
    lease_until_ms: int
    until_ms: int
    def __init__(self, reason: _Optional[str] = ..., by: _Optional[str] = ..., by_identity: _Optional[str] = ..., by_credential: _Optional[str] = ..., since_ms: _Optional[int] = ..., lease_until_ms: _Optional[int] = ..., until_ms: _Optional[int] = ...) -> None: ...

class Once(_message.Message):
    __slots__ = ("key", "keep_ms", "max_attempts", "period_ms")
    KEY_FIELD_NUMBER: _ClassVar[int]
    KEEP_MS_FIELD_NUMBER: _ClassVar[int]
    MAX_ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    PERIOD_MS_FIELD_NUMBER: _ClassVar[int]
    key: str
    keep_ms: int
    max_attempts: int
    period_ms: int
    def __init__(self, key: _Optional[str] = ..., keep_ms: _Optional[int] = ..., max_attempts: _Optional[int] = ..., period_ms: _Optional[int] = ...) -> None: ...

class Schedule(_message.Message):
    __slots__ = ("text", "due_in_ms", "due_unix_ms", "allowance_ms")
    TEXT_FIELD_NUMBER: _ClassVar[int]
    DUE_IN_MS_FIELD_NUMBER: _ClassVar[int]
    DUE_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    ALLOWANCE_MS_FIELD_NUMBER: _ClassVar[int]
    text: str
    due_in_ms: int
    due_unix_ms: int
    allowance_ms: int
    def __init__(self, text: _Optional[str] = ..., due_in_ms: _Optional[int] = ..., due_unix_ms: _Optional[int] = ..., allowance_ms: _Optional[int] = ...) -> None: ...

class Label(_message.Message):
    __slots__ = ("key", "value")
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    key: str
    value: str
    def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...

class Link(_message.Message):
    __slots__ = ("owner", "session", "agent", "name")
    OWNER_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    AGENT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    owner: str
    session: int
    agent: str
    name: str
    def __init__(self, owner: _Optional[str] = ..., session: _Optional[int] = ..., agent: _Optional[str] = ..., name: _Optional[str] = ...) -> None: ...

class Command(_message.Message):
    __slots__ = ("acquire", "release", "cancel", "withdraw", "renew", "open_session", "keep_alive", "close_session", "open_node", "is_locked", "get", "list_holds", "check_token", "register", "unregister", "list_registered", "barrier", "create_credential", "revoke_credential", "list_credentials", "deny", "change_member", "set_quota", "list_quotas", "convert", "take_over", "ask", "set_size", "list_sizes", "list_runs", "list_jobs", "forget_run", "cancel_run", "set_pause", "declare_jobs", "keep_output", "get_output")
    ACQUIRE_FIELD_NUMBER: _ClassVar[int]
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    CANCEL_FIELD_NUMBER: _ClassVar[int]
    WITHDRAW_FIELD_NUMBER: _ClassVar[int]
    RENEW_FIELD_NUMBER: _ClassVar[int]
    OPEN_SESSION_FIELD_NUMBER: _ClassVar[int]
    KEEP_ALIVE_FIELD_NUMBER: _ClassVar[int]
    CLOSE_SESSION_FIELD_NUMBER: _ClassVar[int]
    OPEN_NODE_FIELD_NUMBER: _ClassVar[int]
    IS_LOCKED_FIELD_NUMBER: _ClassVar[int]
    GET_FIELD_NUMBER: _ClassVar[int]
    LIST_HOLDS_FIELD_NUMBER: _ClassVar[int]
    CHECK_TOKEN_FIELD_NUMBER: _ClassVar[int]
    REGISTER_FIELD_NUMBER: _ClassVar[int]
    UNREGISTER_FIELD_NUMBER: _ClassVar[int]
    LIST_REGISTERED_FIELD_NUMBER: _ClassVar[int]
    BARRIER_FIELD_NUMBER: _ClassVar[int]
    CREATE_CREDENTIAL_FIELD_NUMBER: _ClassVar[int]
    REVOKE_CREDENTIAL_FIELD_NUMBER: _ClassVar[int]
    LIST_CREDENTIALS_FIELD_NUMBER: _ClassVar[int]
    DENY_FIELD_NUMBER: _ClassVar[int]
    CHANGE_MEMBER_FIELD_NUMBER: _ClassVar[int]
    SET_QUOTA_FIELD_NUMBER: _ClassVar[int]
    LIST_QUOTAS_FIELD_NUMBER: _ClassVar[int]
    CONVERT_FIELD_NUMBER: _ClassVar[int]
    TAKE_OVER_FIELD_NUMBER: _ClassVar[int]
    ASK_FIELD_NUMBER: _ClassVar[int]
    SET_SIZE_FIELD_NUMBER: _ClassVar[int]
    LIST_SIZES_FIELD_NUMBER: _ClassVar[int]
    LIST_RUNS_FIELD_NUMBER: _ClassVar[int]
    LIST_JOBS_FIELD_NUMBER: _ClassVar[int]
    FORGET_RUN_FIELD_NUMBER: _ClassVar[int]
    CANCEL_RUN_FIELD_NUMBER: _ClassVar[int]
    SET_PAUSE_FIELD_NUMBER: _ClassVar[int]
    DECLARE_JOBS_FIELD_NUMBER: _ClassVar[int]
    KEEP_OUTPUT_FIELD_NUMBER: _ClassVar[int]
    GET_OUTPUT_FIELD_NUMBER: _ClassVar[int]
    acquire: Acquire
    release: Release
    cancel: Cancel
    withdraw: Withdraw
    renew: Renew
    open_session: OpenSession
    keep_alive: KeepAlive
    close_session: CloseSession
    open_node: OpenNode
    is_locked: IsLocked
    get: Get
    list_holds: ListHolds
    check_token: CheckToken
    register: Register
    unregister: Unregister
    list_registered: ListRegistered
    barrier: Barrier
    create_credential: CreateCredential
    revoke_credential: RevokeCredential
    list_credentials: ListCredentials
    deny: Deny
    change_member: ChangeMember
    set_quota: SetQuota
    list_quotas: ListQuotas
    convert: Convert
    take_over: TakeOver
    ask: Ask
    set_size: SetSize
    list_sizes: ListSizes
    list_runs: ListRuns
    list_jobs: ListPeriodicJobs
    forget_run: ForgetRun
    cancel_run: CancelRun
    set_pause: SetPause
    declare_jobs: DeclareJobs
    keep_output: KeepOutput
    get_output: GetOutput
    def __init__(self, acquire: _Optional[_Union[Acquire, _Mapping]] = ..., release: _Optional[_Union[Release, _Mapping]] = ..., cancel: _Optional[_Union[Cancel, _Mapping]] = ..., withdraw: _Optional[_Union[Withdraw, _Mapping]] = ..., renew: _Optional[_Union[Renew, _Mapping]] = ..., open_session: _Optional[_Union[OpenSession, _Mapping]] = ..., keep_alive: _Optional[_Union[KeepAlive, _Mapping]] = ..., close_session: _Optional[_Union[CloseSession, _Mapping]] = ..., open_node: _Optional[_Union[OpenNode, _Mapping]] = ..., is_locked: _Optional[_Union[IsLocked, _Mapping]] = ..., get: _Optional[_Union[Get, _Mapping]] = ..., list_holds: _Optional[_Union[ListHolds, _Mapping]] = ..., check_token: _Optional[_Union[CheckToken, _Mapping]] = ..., register: _Optional[_Union[Register, _Mapping]] = ..., unregister: _Optional[_Union[Unregister, _Mapping]] = ..., list_registered: _Optional[_Union[ListRegistered, _Mapping]] = ..., barrier: _Optional[_Union[Barrier, _Mapping]] = ..., create_credential: _Optional[_Union[CreateCredential, _Mapping]] = ..., revoke_credential: _Optional[_Union[RevokeCredential, _Mapping]] = ..., list_credentials: _Optional[_Union[ListCredentials, _Mapping]] = ..., deny: _Optional[_Union[Deny, _Mapping]] = ..., change_member: _Optional[_Union[ChangeMember, _Mapping]] = ..., set_quota: _Optional[_Union[SetQuota, _Mapping]] = ..., list_quotas: _Optional[_Union[ListQuotas, _Mapping]] = ..., convert: _Optional[_Union[Convert, _Mapping]] = ..., take_over: _Optional[_Union[TakeOver, _Mapping]] = ..., ask: _Optional[_Union[Ask, _Mapping]] = ..., set_size: _Optional[_Union[SetSize, _Mapping]] = ..., list_sizes: _Optional[_Union[ListSizes, _Mapping]] = ..., list_runs: _Optional[_Union[ListRuns, _Mapping]] = ..., list_jobs: _Optional[_Union[ListPeriodicJobs, _Mapping]] = ..., forget_run: _Optional[_Union[ForgetRun, _Mapping]] = ..., cancel_run: _Optional[_Union[CancelRun, _Mapping]] = ..., set_pause: _Optional[_Union[SetPause, _Mapping]] = ..., declare_jobs: _Optional[_Union[DeclareJobs, _Mapping]] = ..., keep_output: _Optional[_Union[KeepOutput, _Mapping]] = ..., get_output: _Optional[_Union[GetOutput, _Mapping]] = ...) -> None: ...

class Acquire(_message.Message):
    __slots__ = ("call", "request", "wants", "attempt", "session", "agent", "ttl_ms", "wait_ms", "lock_delay_ms", "reentrant", "owner", "reason", "metadata", "by_name", "slots", "in_use", "global_agent", "once", "schedule", "overlaps", "ignores_pause")
    CALL_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    WANTS_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    AGENT_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    LOCK_DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    REENTRANT_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    METADATA_FIELD_NUMBER: _ClassVar[int]
    BY_NAME_FIELD_NUMBER: _ClassVar[int]
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    IN_USE_FIELD_NUMBER: _ClassVar[int]
    GLOBAL_AGENT_FIELD_NUMBER: _ClassVar[int]
    ONCE_FIELD_NUMBER: _ClassVar[int]
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    OVERLAPS_FIELD_NUMBER: _ClassVar[int]
    IGNORES_PAUSE_FIELD_NUMBER: _ClassVar[int]
    call: Call
    request: Request
    wants: _containers.RepeatedCompositeFieldContainer[Want]
    attempt: int
    session: int
    agent: str
    ttl_ms: int
    wait_ms: int
    lock_delay_ms: int
    reentrant: bool
    owner: str
    reason: str
    metadata: _containers.RepeatedCompositeFieldContainer[Label]
    by_name: bool
    slots: _containers.RepeatedCompositeFieldContainer[Slots]
    in_use: bool
    global_agent: bool
    once: Once
    schedule: Schedule
    overlaps: bool
    ignores_pause: bool
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., request: _Optional[_Union[Request, _Mapping]] = ..., wants: _Optional[_Iterable[_Union[Want, _Mapping]]] = ..., attempt: _Optional[int] = ..., session: _Optional[int] = ..., agent: _Optional[str] = ..., ttl_ms: _Optional[int] = ..., wait_ms: _Optional[int] = ..., lock_delay_ms: _Optional[int] = ..., reentrant: _Optional[bool] = ..., owner: _Optional[str] = ..., reason: _Optional[str] = ..., metadata: _Optional[_Iterable[_Union[Label, _Mapping]]] = ..., by_name: _Optional[bool] = ..., slots: _Optional[_Iterable[_Union[Slots, _Mapping]]] = ..., in_use: _Optional[bool] = ..., global_agent: _Optional[bool] = ..., once: _Optional[_Union[Once, _Mapping]] = ..., schedule: _Optional[_Union[Schedule, _Mapping]] = ..., overlaps: _Optional[bool] = ..., ignores_pause: _Optional[bool] = ...) -> None: ...

class Release(_message.Message):
    __slots__ = ("call", "request", "token", "name", "session", "agent", "by_name", "force", "reason", "owner", "credential", "succeeded", "stop_ms", "unused", "lost", "unless_stopping")
    CALL_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    AGENT_FIELD_NUMBER: _ClassVar[int]
    BY_NAME_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    CREDENTIAL_FIELD_NUMBER: _ClassVar[int]
    SUCCEEDED_FIELD_NUMBER: _ClassVar[int]
    STOP_MS_FIELD_NUMBER: _ClassVar[int]
    UNUSED_FIELD_NUMBER: _ClassVar[int]
    LOST_FIELD_NUMBER: _ClassVar[int]
    UNLESS_STOPPING_FIELD_NUMBER: _ClassVar[int]
    call: Call
    request: Request
    token: int
    name: str
    session: int
    agent: str
    by_name: bool
    force: bool
    reason: str
    owner: str
    credential: str
    succeeded: bool
    stop_ms: int
    unused: bool
    lost: bool
    unless_stopping: bool
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., request: _Optional[_Union[Request, _Mapping]] = ..., token: _Optional[int] = ..., name: _Optional[str] = ..., session: _Optional[int] = ..., agent: _Optional[str] = ..., by_name: _Optional[bool] = ..., force: _Optional[bool] = ..., reason: _Optional[str] = ..., owner: _Optional[str] = ..., credential: _Optional[str] = ..., succeeded: _Optional[bool] = ..., stop_ms: _Optional[int] = ..., unused: _Optional[bool] = ..., lost: _Optional[bool] = ..., unless_stopping: _Optional[bool] = ...) -> None: ...

class Cancel(_message.Message):
    __slots__ = ("call", "key")
    CALL_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    call: Call
    key: Key
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., key: _Optional[_Union[Key, _Mapping]] = ...) -> None: ...

class Withdraw(_message.Message):
    __slots__ = ("call", "key", "ended", "unless_served")
    CALL_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    ENDED_FIELD_NUMBER: _ClassVar[int]
    UNLESS_SERVED_FIELD_NUMBER: _ClassVar[int]
    call: Call
    key: Key
    ended: Call
    unless_served: bool
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., key: _Optional[_Union[Key, _Mapping]] = ..., ended: _Optional[_Union[Call, _Mapping]] = ..., unless_served: _Optional[bool] = ...) -> None: ...

class Renew(_message.Message):
    __slots__ = ("call", "token", "ttl_ms", "caller", "finished", "failure", "failure_code", "is_final")
    CALL_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    CALLER_FIELD_NUMBER: _ClassVar[int]
    FINISHED_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    FAILURE_CODE_FIELD_NUMBER: _ClassVar[int]
    IS_FINAL_FIELD_NUMBER: _ClassVar[int]
    call: Call
    token: int
    ttl_ms: int
    caller: str
    finished: bool
    failure: int
    failure_code: int
    is_final: bool
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., token: _Optional[int] = ..., ttl_ms: _Optional[int] = ..., caller: _Optional[str] = ..., finished: _Optional[bool] = ..., failure: _Optional[int] = ..., failure_code: _Optional[int] = ..., is_final: _Optional[bool] = ...) -> None: ...

class OpenSession(_message.Message):
    __slots__ = ("call", "request", "ttl_ms", "owner")
    CALL_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    call: Call
    request: Request
    ttl_ms: int
    owner: str
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., request: _Optional[_Union[Request, _Mapping]] = ..., ttl_ms: _Optional[int] = ..., owner: _Optional[str] = ...) -> None: ...

class KeepAlive(_message.Message):
    __slots__ = ("call", "caller", "session")
    CALL_FIELD_NUMBER: _ClassVar[int]
    CALLER_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    call: Call
    caller: str
    session: int
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., caller: _Optional[str] = ..., session: _Optional[int] = ...) -> None: ...

class CloseSession(_message.Message):
    __slots__ = ("call", "caller", "session")
    CALL_FIELD_NUMBER: _ClassVar[int]
    CALLER_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    call: Call
    caller: str
    session: int
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., caller: _Optional[str] = ..., session: _Optional[int] = ...) -> None: ...

class OpenNode(_message.Message):
    __slots__ = ("call",)
    CALL_FIELD_NUMBER: _ClassVar[int]
    call: Call
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ...) -> None: ...

class IsLocked(_message.Message):
    __slots__ = ("call", "name")
    CALL_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    call: Call
    name: str
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., name: _Optional[str] = ...) -> None: ...

class Get(_message.Message):
    __slots__ = ("call", "name", "limit", "resume")
    CALL_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    RESUME_FIELD_NUMBER: _ClassVar[int]
    call: Call
    name: str
    limit: int
    resume: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., name: _Optional[str] = ..., limit: _Optional[int] = ..., resume: _Optional[_Iterable[int]] = ...) -> None: ...

class ListHolds(_message.Message):
    __slots__ = ("call", "prefix", "after", "limit", "owner", "mode", "with_waiters", "token", "resume", "names_only")
    CALL_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    WITH_WAITERS_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    RESUME_FIELD_NUMBER: _ClassVar[int]
    NAMES_ONLY_FIELD_NUMBER: _ClassVar[int]
    call: Call
    prefix: str
    after: str
    limit: int
    owner: str
    mode: Mode
    with_waiters: bool
    token: int
    resume: _containers.RepeatedScalarFieldContainer[int]
    names_only: bool
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., prefix: _Optional[str] = ..., after: _Optional[str] = ..., limit: _Optional[int] = ..., owner: _Optional[str] = ..., mode: _Optional[_Union[Mode, str]] = ..., with_waiters: _Optional[bool] = ..., token: _Optional[int] = ..., resume: _Optional[_Iterable[int]] = ..., names_only: _Optional[bool] = ...) -> None: ...

class CheckToken(_message.Message):
    __slots__ = ("call", "name", "token")
    CALL_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    call: Call
    name: str
    token: int
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., name: _Optional[str] = ..., token: _Optional[int] = ...) -> None: ...

class Register(_message.Message):
    __slots__ = ("call", "kind", "name")
    CALL_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    call: Call
    kind: Kind
    name: str
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., kind: _Optional[_Union[Kind, str]] = ..., name: _Optional[str] = ...) -> None: ...

class Unregister(_message.Message):
    __slots__ = ("call", "kind", "id")
    CALL_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    call: Call
    kind: Kind
    id: int
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., kind: _Optional[_Union[Kind, str]] = ..., id: _Optional[int] = ...) -> None: ...

class ListRegistered(_message.Message):
    __slots__ = ("call", "kind", "after", "limit", "name", "id")
    CALL_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    call: Call
    kind: Kind
    after: int
    limit: int
    name: str
    id: int
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., kind: _Optional[_Union[Kind, str]] = ..., after: _Optional[int] = ..., limit: _Optional[int] = ..., name: _Optional[str] = ..., id: _Optional[int] = ...) -> None: ...

class CreateCredential(_message.Message):
    __slots__ = ("call", "request", "name", "role", "prefixes", "sha256")
    CALL_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    PREFIXES_FIELD_NUMBER: _ClassVar[int]
    SHA256_FIELD_NUMBER: _ClassVar[int]
    call: Call
    request: Request
    name: str
    role: Role
    prefixes: _containers.RepeatedScalarFieldContainer[str]
    sha256: bytes
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., request: _Optional[_Union[Request, _Mapping]] = ..., name: _Optional[str] = ..., role: _Optional[_Union[Role, str]] = ..., prefixes: _Optional[_Iterable[str]] = ..., sha256: _Optional[bytes] = ...) -> None: ...

class RevokeCredential(_message.Message):
    __slots__ = ("call", "id")
    CALL_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    call: Call
    id: int
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., id: _Optional[int] = ...) -> None: ...

class ListCredentials(_message.Message):
    __slots__ = ("call", "after", "limit")
    CALL_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    call: Call
    after: int
    limit: int
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., after: _Optional[int] = ..., limit: _Optional[int] = ...) -> None: ...

class Deny(_message.Message):
    __slots__ = ("call", "is_known")
    CALL_FIELD_NUMBER: _ClassVar[int]
    IS_KNOWN_FIELD_NUMBER: _ClassVar[int]
    call: Call
    is_known: bool
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., is_known: _Optional[bool] = ...) -> None: ...

class Barrier(_message.Message):
    __slots__ = ("call",)
    CALL_FIELD_NUMBER: _ClassVar[int]
    call: Call
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ...) -> None: ...

class ChangeMember(_message.Message):
    __slots__ = ("call", "part", "node", "disk", "after", "founders", "refused", "is_passing")
    CALL_FIELD_NUMBER: _ClassVar[int]
    PART_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    DISK_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    FOUNDERS_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    IS_PASSING_FIELD_NUMBER: _ClassVar[int]
    call: Call
    part: int
    node: int
    disk: int
    after: int
    founders: _containers.RepeatedCompositeFieldContainer[Founder]
    refused: str
    is_passing: bool
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., part: _Optional[int] = ..., node: _Optional[int] = ..., disk: _Optional[int] = ..., after: _Optional[int] = ..., founders: _Optional[_Iterable[_Union[Founder, _Mapping]]] = ..., refused: _Optional[str] = ..., is_passing: _Optional[bool] = ...) -> None: ...

class SetQuota(_message.Message):
    __slots__ = ("call", "request", "prefix", "identity", "bounds")
    CALL_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    BOUNDS_FIELD_NUMBER: _ClassVar[int]
    call: Call
    request: Request
    prefix: str
    identity: str
    bounds: _containers.RepeatedCompositeFieldContainer[Bound]
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., request: _Optional[_Union[Request, _Mapping]] = ..., prefix: _Optional[str] = ..., identity: _Optional[str] = ..., bounds: _Optional[_Iterable[_Union[Bound, _Mapping]]] = ...) -> None: ...

class Bound(_message.Message):
    __slots__ = ("counts", "most")
    COUNTS_FIELD_NUMBER: _ClassVar[int]
    MOST_FIELD_NUMBER: _ClassVar[int]
    counts: int
    most: int
    def __init__(self, counts: _Optional[int] = ..., most: _Optional[int] = ...) -> None: ...

class ListQuotas(_message.Message):
    __slots__ = ("call",)
    CALL_FIELD_NUMBER: _ClassVar[int]
    call: Call
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ...) -> None: ...

class Convert(_message.Message):
    __slots__ = ("call", "request", "token", "wants", "slots")
    CALL_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    WANTS_FIELD_NUMBER: _ClassVar[int]
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    call: Call
    request: Request
    token: int
    wants: _containers.RepeatedCompositeFieldContainer[Want]
    slots: _containers.RepeatedCompositeFieldContainer[Slots]
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., request: _Optional[_Union[Request, _Mapping]] = ..., token: _Optional[int] = ..., wants: _Optional[_Iterable[_Union[Want, _Mapping]]] = ..., slots: _Optional[_Iterable[_Union[Slots, _Mapping]]] = ...) -> None: ...

class TakeOver(_message.Message):
    __slots__ = ("call", "request", "token", "ttl_ms", "session", "agent", "owner", "reason", "metadata", "lock_delay_ms", "heir", "in_use", "global_agent", "by_holder")
    CALL_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    AGENT_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    METADATA_FIELD_NUMBER: _ClassVar[int]
    LOCK_DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    HEIR_FIELD_NUMBER: _ClassVar[int]
    IN_USE_FIELD_NUMBER: _ClassVar[int]
    GLOBAL_AGENT_FIELD_NUMBER: _ClassVar[int]
    BY_HOLDER_FIELD_NUMBER: _ClassVar[int]
    call: Call
    request: Request
    token: int
    ttl_ms: int
    session: int
    agent: str
    owner: str
    reason: str
    metadata: _containers.RepeatedCompositeFieldContainer[Label]
    lock_delay_ms: int
    heir: str
    in_use: bool
    global_agent: bool
    by_holder: bool
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., request: _Optional[_Union[Request, _Mapping]] = ..., token: _Optional[int] = ..., ttl_ms: _Optional[int] = ..., session: _Optional[int] = ..., agent: _Optional[str] = ..., owner: _Optional[str] = ..., reason: _Optional[str] = ..., metadata: _Optional[_Iterable[_Union[Label, _Mapping]]] = ..., lock_delay_ms: _Optional[int] = ..., heir: _Optional[str] = ..., in_use: _Optional[bool] = ..., global_agent: _Optional[bool] = ..., by_holder: _Optional[bool] = ...) -> None: ...

class Ask(_message.Message):
    __slots__ = ("call", "token", "caller", "reason", "owner", "name")
    CALL_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    CALLER_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    call: Call
    token: int
    caller: str
    reason: str
    owner: str
    name: str
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., token: _Optional[int] = ..., caller: _Optional[str] = ..., reason: _Optional[str] = ..., owner: _Optional[str] = ..., name: _Optional[str] = ...) -> None: ...

class SetSize(_message.Message):
    __slots__ = ("call", "request", "name", "size")
    CALL_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    call: Call
    request: Request
    name: str
    size: int
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., request: _Optional[_Union[Request, _Mapping]] = ..., name: _Optional[str] = ..., size: _Optional[int] = ...) -> None: ...

class ListSizes(_message.Message):
    __slots__ = ("call", "prefix", "after", "limit")
    CALL_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    call: Call
    prefix: str
    after: str
    limit: int
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., prefix: _Optional[str] = ..., after: _Optional[str] = ..., limit: _Optional[int] = ...) -> None: ...

class ListRuns(_message.Message):
    __slots__ = ("call", "prefix", "name", "key", "after", "after_token", "limit")
    CALL_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    AFTER_TOKEN_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    call: Call
    prefix: str
    name: str
    key: str
    after: str
    after_token: int
    limit: int
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., prefix: _Optional[str] = ..., name: _Optional[str] = ..., key: _Optional[str] = ..., after: _Optional[str] = ..., after_token: _Optional[int] = ..., limit: _Optional[int] = ...) -> None: ...

class ListPeriodicJobs(_message.Message):
    __slots__ = ("call", "prefix", "after", "limit")
    CALL_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    call: Call
    prefix: str
    after: str
    limit: int
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., prefix: _Optional[str] = ..., after: _Optional[str] = ..., limit: _Optional[int] = ...) -> None: ...

class ForgetRun(_message.Message):
    __slots__ = ("call", "request", "name", "key", "by_admin", "is_prefix", "after", "after_token", "owner", "credential")
    CALL_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    BY_ADMIN_FIELD_NUMBER: _ClassVar[int]
    IS_PREFIX_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    AFTER_TOKEN_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    CREDENTIAL_FIELD_NUMBER: _ClassVar[int]
    call: Call
    request: Request
    name: str
    key: str
    by_admin: bool
    is_prefix: bool
    after: str
    after_token: int
    owner: str
    credential: str
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., request: _Optional[_Union[Request, _Mapping]] = ..., name: _Optional[str] = ..., key: _Optional[str] = ..., by_admin: _Optional[bool] = ..., is_prefix: _Optional[bool] = ..., after: _Optional[str] = ..., after_token: _Optional[int] = ..., owner: _Optional[str] = ..., credential: _Optional[str] = ...) -> None: ...

class CancelRun(_message.Message):
    __slots__ = ("call", "request", "name", "key", "reason", "owner", "credential", "now")
    CALL_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    CREDENTIAL_FIELD_NUMBER: _ClassVar[int]
    NOW_FIELD_NUMBER: _ClassVar[int]
    call: Call
    request: Request
    name: str
    key: str
    reason: str
    owner: str
    credential: str
    now: bool
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., request: _Optional[_Union[Request, _Mapping]] = ..., name: _Optional[str] = ..., key: _Optional[str] = ..., reason: _Optional[str] = ..., owner: _Optional[str] = ..., credential: _Optional[str] = ..., now: _Optional[bool] = ...) -> None: ...

class SetPause(_message.Message):
    __slots__ = ("call", "request", "name", "duration_ms", "reason", "owner", "credential")
    CALL_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    DURATION_MS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    CREDENTIAL_FIELD_NUMBER: _ClassVar[int]
    call: Call
    request: Request
    name: str
    duration_ms: int
    reason: str
    owner: str
    credential: str
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., request: _Optional[_Union[Request, _Mapping]] = ..., name: _Optional[str] = ..., duration_ms: _Optional[int] = ..., reason: _Optional[str] = ..., owner: _Optional[str] = ..., credential: _Optional[str] = ...) -> None: ...

class Declaration(_message.Message):
    __slots__ = ("name", "schedule", "due_in_ms", "due_unix_ms", "gap_ms", "allowance_ms")
    NAME_FIELD_NUMBER: _ClassVar[int]
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    DUE_IN_MS_FIELD_NUMBER: _ClassVar[int]
    DUE_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    GAP_MS_FIELD_NUMBER: _ClassVar[int]
    ALLOWANCE_MS_FIELD_NUMBER: _ClassVar[int]
    name: str
    schedule: str
    due_in_ms: int
    due_unix_ms: int
    gap_ms: int
    allowance_ms: int
    def __init__(self, name: _Optional[str] = ..., schedule: _Optional[str] = ..., due_in_ms: _Optional[int] = ..., due_unix_ms: _Optional[int] = ..., gap_ms: _Optional[int] = ..., allowance_ms: _Optional[int] = ...) -> None: ...

class DeclareJobs(_message.Message):
    __slots__ = ("call", "caller", "jobs")
    CALL_FIELD_NUMBER: _ClassVar[int]
    CALLER_FIELD_NUMBER: _ClassVar[int]
    JOBS_FIELD_NUMBER: _ClassVar[int]
    call: Call
    caller: str
    jobs: _containers.RepeatedCompositeFieldContainer[Declaration]
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., caller: _Optional[str] = ..., jobs: _Optional[_Iterable[_Union[Declaration, _Mapping]]] = ...) -> None: ...

class KeepOutput(_message.Message):
    __slots__ = ("call", "caller", "name", "key", "attempt", "host", "text")
    CALL_FIELD_NUMBER: _ClassVar[int]
    CALLER_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    HOST_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    call: Call
    caller: str
    name: str
    key: str
    attempt: int
    host: str
    text: str
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., caller: _Optional[str] = ..., name: _Optional[str] = ..., key: _Optional[str] = ..., attempt: _Optional[int] = ..., host: _Optional[str] = ..., text: _Optional[str] = ...) -> None: ...

class GetOutput(_message.Message):
    __slots__ = ("call", "name")
    CALL_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    call: Call
    name: str
    def __init__(self, call: _Optional[_Union[Call, _Mapping]] = ..., name: _Optional[str] = ...) -> None: ...

class Founder(_message.Message):
    __slots__ = ("node", "disk")
    NODE_FIELD_NUMBER: _ClassVar[int]
    DISK_FIELD_NUMBER: _ClassVar[int]
    node: int
    disk: int
    def __init__(self, node: _Optional[int] = ..., disk: _Optional[int] = ...) -> None: ...

class Scalars(_message.Message):
    __slots__ = ("clock_ms", "epoch", "version", "last_token", "last_lease", "last_arrival", "last_entry_id", "revision", "last_credential", "member_changes", "cluster_id", "cluster_since", "restored_from", "has_backlog", "resizing", "sweep_from")
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    LAST_TOKEN_FIELD_NUMBER: _ClassVar[int]
    LAST_LEASE_FIELD_NUMBER: _ClassVar[int]
    LAST_ARRIVAL_FIELD_NUMBER: _ClassVar[int]
    LAST_ENTRY_ID_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    LAST_CREDENTIAL_FIELD_NUMBER: _ClassVar[int]
    MEMBER_CHANGES_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_SINCE_FIELD_NUMBER: _ClassVar[int]
    RESTORED_FROM_FIELD_NUMBER: _ClassVar[int]
    HAS_BACKLOG_FIELD_NUMBER: _ClassVar[int]
    RESIZING_FIELD_NUMBER: _ClassVar[int]
    SWEEP_FROM_FIELD_NUMBER: _ClassVar[int]
    clock_ms: int
    epoch: int
    version: int
    last_token: int
    last_lease: int
    last_arrival: int
    last_entry_id: int
    revision: int
    last_credential: int
    member_changes: int
    cluster_id: int
    cluster_since: int
    restored_from: _containers.RepeatedScalarFieldContainer[int]
    has_backlog: bool
    resizing: _containers.RepeatedScalarFieldContainer[str]
    sweep_from: str
    def __init__(self, clock_ms: _Optional[int] = ..., epoch: _Optional[int] = ..., version: _Optional[int] = ..., last_token: _Optional[int] = ..., last_lease: _Optional[int] = ..., last_arrival: _Optional[int] = ..., last_entry_id: _Optional[int] = ..., revision: _Optional[int] = ..., last_credential: _Optional[int] = ..., member_changes: _Optional[int] = ..., cluster_id: _Optional[int] = ..., cluster_since: _Optional[int] = ..., restored_from: _Optional[_Iterable[int]] = ..., has_backlog: _Optional[bool] = ..., resizing: _Optional[_Iterable[str]] = ..., sweep_from: _Optional[str] = ...) -> None: ...

class Lease(_message.Message):
    __slots__ = ("id", "deadline_ms", "ttl_ms", "is_session", "caller", "owner", "ending", "closed", "closer", "taken")
    ID_FIELD_NUMBER: _ClassVar[int]
    DEADLINE_MS_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    IS_SESSION_FIELD_NUMBER: _ClassVar[int]
    CALLER_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    ENDING_FIELD_NUMBER: _ClassVar[int]
    CLOSED_FIELD_NUMBER: _ClassVar[int]
    CLOSER_FIELD_NUMBER: _ClassVar[int]
    TAKEN_FIELD_NUMBER: _ClassVar[int]
    id: int
    deadline_ms: int
    ttl_ms: int
    is_session: bool
    caller: str
    owner: str
    ending: bool
    closed: bool
    closer: Call
    taken: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, id: _Optional[int] = ..., deadline_ms: _Optional[int] = ..., ttl_ms: _Optional[int] = ..., is_session: _Optional[bool] = ..., caller: _Optional[str] = ..., owner: _Optional[str] = ..., ending: _Optional[bool] = ..., closed: _Optional[bool] = ..., closer: _Optional[_Union[Call, _Mapping]] = ..., taken: _Optional[_Iterable[int]] = ...) -> None: ...

class Hold(_message.Message):
    __slots__ = ("token", "key", "wants", "lease", "session", "agent", "owner", "reason", "metadata", "acquired_ms", "lock_delay_ms", "call", "count", "by_name", "slots", "replaces", "heir", "asked", "in_use", "global_agent", "once", "run_attempt", "stop", "undo", "is_finished", "is_lost")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    WANTS_FIELD_NUMBER: _ClassVar[int]
    LEASE_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    AGENT_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    METADATA_FIELD_NUMBER: _ClassVar[int]
    ACQUIRED_MS_FIELD_NUMBER: _ClassVar[int]
    LOCK_DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    CALL_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    BY_NAME_FIELD_NUMBER: _ClassVar[int]
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    REPLACES_FIELD_NUMBER: _ClassVar[int]
    HEIR_FIELD_NUMBER: _ClassVar[int]
    ASKED_FIELD_NUMBER: _ClassVar[int]
    IN_USE_FIELD_NUMBER: _ClassVar[int]
    GLOBAL_AGENT_FIELD_NUMBER: _ClassVar[int]
    ONCE_FIELD_NUMBER: _ClassVar[int]
    RUN_ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    STOP_FIELD_NUMBER: _ClassVar[int]
    UNDO_FIELD_NUMBER: _ClassVar[int]
    IS_FINISHED_FIELD_NUMBER: _ClassVar[int]
    IS_LOST_FIELD_NUMBER: _ClassVar[int]
    token: int
    key: Key
    wants: _containers.RepeatedCompositeFieldContainer[Want]
    lease: int
    session: int
    agent: str
    owner: str
    reason: str
    metadata: _containers.RepeatedCompositeFieldContainer[Label]
    acquired_ms: int
    lock_delay_ms: int
    call: Call
    count: int
    by_name: bool
    slots: _containers.RepeatedCompositeFieldContainer[Slots]
    replaces: int
    heir: str
    asked: Asked
    in_use: bool
    global_agent: bool
    once: Once
    run_attempt: int
    stop: Stop
    undo: Undo
    is_finished: bool
    is_lost: bool
    def __init__(self, token: _Optional[int] = ..., key: _Optional[_Union[Key, _Mapping]] = ..., wants: _Optional[_Iterable[_Union[Want, _Mapping]]] = ..., lease: _Optional[int] = ..., session: _Optional[int] = ..., agent: _Optional[str] = ..., owner: _Optional[str] = ..., reason: _Optional[str] = ..., metadata: _Optional[_Iterable[_Union[Label, _Mapping]]] = ..., acquired_ms: _Optional[int] = ..., lock_delay_ms: _Optional[int] = ..., call: _Optional[_Union[Call, _Mapping]] = ..., count: _Optional[int] = ..., by_name: _Optional[bool] = ..., slots: _Optional[_Iterable[_Union[Slots, _Mapping]]] = ..., replaces: _Optional[int] = ..., heir: _Optional[str] = ..., asked: _Optional[_Union[Asked, _Mapping]] = ..., in_use: _Optional[bool] = ..., global_agent: _Optional[bool] = ..., once: _Optional[_Union[Once, _Mapping]] = ..., run_attempt: _Optional[int] = ..., stop: _Optional[_Union[Stop, _Mapping]] = ..., undo: _Optional[_Union[Undo, _Mapping]] = ..., is_finished: _Optional[bool] = ..., is_lost: _Optional[bool] = ...) -> None: ...

class Waiter(_message.Message):
    __slots__ = ("arrival", "key", "wants", "session", "agent", "ttl_ms", "until_ms", "lock_delay_ms", "owner", "reason", "metadata", "since_ms", "call", "attempt", "parked_ms", "slots", "passes", "in_use", "global_agent", "gate", "needs_search", "once", "schedule", "must_claim", "ignores_pause")
    ARRIVAL_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    WANTS_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    AGENT_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    LOCK_DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    METADATA_FIELD_NUMBER: _ClassVar[int]
    SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    CALL_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    PARKED_MS_FIELD_NUMBER: _ClassVar[int]
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    PASSES_FIELD_NUMBER: _ClassVar[int]
    IN_USE_FIELD_NUMBER: _ClassVar[int]
    GLOBAL_AGENT_FIELD_NUMBER: _ClassVar[int]
    GATE_FIELD_NUMBER: _ClassVar[int]
    NEEDS_SEARCH_FIELD_NUMBER: _ClassVar[int]
    ONCE_FIELD_NUMBER: _ClassVar[int]
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    MUST_CLAIM_FIELD_NUMBER: _ClassVar[int]
    IGNORES_PAUSE_FIELD_NUMBER: _ClassVar[int]
    arrival: int
    key: Key
    wants: _containers.RepeatedCompositeFieldContainer[Want]
    session: int
    agent: str
    ttl_ms: int
    until_ms: int
    lock_delay_ms: int
    owner: str
    reason: str
    metadata: _containers.RepeatedCompositeFieldContainer[Label]
    since_ms: int
    call: Call
    attempt: int
    parked_ms: int
    slots: _containers.RepeatedCompositeFieldContainer[Slots]
    passes: int
    in_use: bool
    global_agent: bool
    gate: Gate
    needs_search: bool
    once: Once
    schedule: Schedule
    must_claim: bool
    ignores_pause: bool
    def __init__(self, arrival: _Optional[int] = ..., key: _Optional[_Union[Key, _Mapping]] = ..., wants: _Optional[_Iterable[_Union[Want, _Mapping]]] = ..., session: _Optional[int] = ..., agent: _Optional[str] = ..., ttl_ms: _Optional[int] = ..., until_ms: _Optional[int] = ..., lock_delay_ms: _Optional[int] = ..., owner: _Optional[str] = ..., reason: _Optional[str] = ..., metadata: _Optional[_Iterable[_Union[Label, _Mapping]]] = ..., since_ms: _Optional[int] = ..., call: _Optional[_Union[Call, _Mapping]] = ..., attempt: _Optional[int] = ..., parked_ms: _Optional[int] = ..., slots: _Optional[_Iterable[_Union[Slots, _Mapping]]] = ..., passes: _Optional[int] = ..., in_use: _Optional[bool] = ..., global_agent: _Optional[bool] = ..., gate: _Optional[_Union[Gate, _Mapping]] = ..., needs_search: _Optional[bool] = ..., once: _Optional[_Union[Once, _Mapping]] = ..., schedule: _Optional[_Union[Schedule, _Mapping]] = ..., must_claim: _Optional[bool] = ..., ignores_pause: _Optional[bool] = ...) -> None: ...

class Gate(_message.Message):
    __slots__ = ("kind", "name", "mode")
    KIND_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    kind: int
    name: str
    mode: Mode
    def __init__(self, kind: _Optional[int] = ..., name: _Optional[str] = ..., mode: _Optional[_Union[Mode, str]] = ...) -> None: ...

class Delay(_message.Message):
    __slots__ = ("name", "mode", "until_ms", "slots")
    NAME_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    name: str
    mode: Mode
    until_ms: int
    slots: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, name: _Optional[str] = ..., mode: _Optional[_Union[Mode, str]] = ..., until_ms: _Optional[int] = ..., slots: _Optional[_Iterable[int]] = ...) -> None: ...

class Record(_message.Message):
    __slots__ = ("key", "asked", "outcome", "token", "count", "names", "cycle", "until_ms", "trees", "run", "newer_outcome")
    KEY_FIELD_NUMBER: _ClassVar[int]
    ASKED_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    NAMES_FIELD_NUMBER: _ClassVar[int]
    CYCLE_FIELD_NUMBER: _ClassVar[int]
    UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    TREES_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    NEWER_OUTCOME_FIELD_NUMBER: _ClassVar[int]
    key: Key
    asked: bytes
    outcome: int
    token: int
    count: int
    names: _containers.RepeatedScalarFieldContainer[str]
    cycle: _containers.RepeatedCompositeFieldContainer[Link]
    until_ms: int
    trees: _containers.RepeatedScalarFieldContainer[str]
    run: Run
    newer_outcome: int
    def __init__(self, key: _Optional[_Union[Key, _Mapping]] = ..., asked: _Optional[bytes] = ..., outcome: _Optional[int] = ..., token: _Optional[int] = ..., count: _Optional[int] = ..., names: _Optional[_Iterable[str]] = ..., cycle: _Optional[_Iterable[_Union[Link, _Mapping]]] = ..., until_ms: _Optional[int] = ..., trees: _Optional[_Iterable[str]] = ..., run: _Optional[_Union[Run, _Mapping]] = ..., newer_outcome: _Optional[int] = ...) -> None: ...

class Mark(_message.Message):
    __slots__ = ("caller", "client", "answered", "until_ms")
    CALLER_FIELD_NUMBER: _ClassVar[int]
    CLIENT_FIELD_NUMBER: _ClassVar[int]
    ANSWERED_FIELD_NUMBER: _ClassVar[int]
    UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    caller: str
    client: bytes
    answered: Answered
    until_ms: int
    def __init__(self, caller: _Optional[str] = ..., client: _Optional[bytes] = ..., answered: _Optional[_Union[Answered, _Mapping]] = ..., until_ms: _Optional[int] = ...) -> None: ...

class NodeLease(_message.Message):
    __slots__ = ("node", "life", "deadline_ms", "ending")
    NODE_FIELD_NUMBER: _ClassVar[int]
    LIFE_FIELD_NUMBER: _ClassVar[int]
    DEADLINE_MS_FIELD_NUMBER: _ClassVar[int]
    ENDING_FIELD_NUMBER: _ClassVar[int]
    node: int
    life: int
    deadline_ms: int
    ending: bool
    def __init__(self, node: _Optional[int] = ..., life: _Optional[int] = ..., deadline_ms: _Optional[int] = ..., ending: _Optional[bool] = ...) -> None: ...

class RegistryEntry(_message.Message):
    __slots__ = ("id", "kind", "name")
    ID_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    id: int
    kind: Kind
    name: str
    def __init__(self, id: _Optional[int] = ..., kind: _Optional[_Union[Kind, str]] = ..., name: _Optional[str] = ...) -> None: ...

class Credential(_message.Message):
    __slots__ = ("id", "name", "role", "prefixes", "sha256", "created_ms", "created_by")
    ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    PREFIXES_FIELD_NUMBER: _ClassVar[int]
    SHA256_FIELD_NUMBER: _ClassVar[int]
    CREATED_MS_FIELD_NUMBER: _ClassVar[int]
    CREATED_BY_FIELD_NUMBER: _ClassVar[int]
    id: int
    name: str
    role: Role
    prefixes: _containers.RepeatedScalarFieldContainer[str]
    sha256: bytes
    created_ms: int
    created_by: str
    def __init__(self, id: _Optional[int] = ..., name: _Optional[str] = ..., role: _Optional[_Union[Role, str]] = ..., prefixes: _Optional[_Iterable[str]] = ..., sha256: _Optional[bytes] = ..., created_ms: _Optional[int] = ..., created_by: _Optional[str] = ...) -> None: ...

class Quota(_message.Message):
    __slots__ = ("prefix", "identity", "bounds")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    BOUNDS_FIELD_NUMBER: _ClassVar[int]
    prefix: str
    identity: str
    bounds: _containers.RepeatedCompositeFieldContainer[Bound]
    def __init__(self, prefix: _Optional[str] = ..., identity: _Optional[str] = ..., bounds: _Optional[_Iterable[_Union[Bound, _Mapping]]] = ...) -> None: ...

class Size(_message.Message):
    __slots__ = ("name", "size")
    NAME_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    name: str
    size: int
    def __init__(self, name: _Optional[str] = ..., size: _Optional[int] = ...) -> None: ...

class Intervention(_message.Message):
    __slots__ = ("reason", "by", "by_identity", "since_ms", "since_unix_ms", "until_ms", "until_unix_ms")
    REASON_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    BY_IDENTITY_FIELD_NUMBER: _ClassVar[int]
    SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    SINCE_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    reason: str
    by: str
    by_identity: str
    since_ms: int
    since_unix_ms: int
    until_ms: int
    until_unix_ms: int
    def __init__(self, reason: _Optional[str] = ..., by: _Optional[str] = ..., by_identity: _Optional[str] = ..., since_ms: _Optional[int] = ..., since_unix_ms: _Optional[int] = ..., until_ms: _Optional[int] = ..., until_unix_ms: _Optional[int] = ...) -> None: ...

class Run(_message.Message):
    __slots__ = ("name", "key", "attempts", "succeeded", "first_token", "token", "owner", "identity", "began_unix_ms", "ended_unix_ms", "keep_ms", "period_ms", "until_ms", "schedule", "failure", "failure_code", "is_final", "next_due_unix_ms", "cancelled", "paused", "max_attempts")
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    SUCCEEDED_FIELD_NUMBER: _ClassVar[int]
    FIRST_TOKEN_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    BEGAN_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    ENDED_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    KEEP_MS_FIELD_NUMBER: _ClassVar[int]
    PERIOD_MS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    FAILURE_CODE_FIELD_NUMBER: _ClassVar[int]
    IS_FINAL_FIELD_NUMBER: _ClassVar[int]
    NEXT_DUE_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    CANCELLED_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    MAX_ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    name: str
    key: str
    attempts: int
    succeeded: bool
    first_token: int
    token: int
    owner: str
    identity: str
    began_unix_ms: int
    ended_unix_ms: int
    keep_ms: int
    period_ms: int
    until_ms: int
    schedule: str
    failure: int
    failure_code: int
    is_final: bool
    next_due_unix_ms: int
    cancelled: Intervention
    paused: Intervention
    max_attempts: int
    def __init__(self, name: _Optional[str] = ..., key: _Optional[str] = ..., attempts: _Optional[int] = ..., succeeded: _Optional[bool] = ..., first_token: _Optional[int] = ..., token: _Optional[int] = ..., owner: _Optional[str] = ..., identity: _Optional[str] = ..., began_unix_ms: _Optional[int] = ..., ended_unix_ms: _Optional[int] = ..., keep_ms: _Optional[int] = ..., period_ms: _Optional[int] = ..., until_ms: _Optional[int] = ..., schedule: _Optional[str] = ..., failure: _Optional[int] = ..., failure_code: _Optional[int] = ..., is_final: _Optional[bool] = ..., next_due_unix_ms: _Optional[int] = ..., cancelled: _Optional[_Union[Intervention, _Mapping]] = ..., paused: _Optional[_Union[Intervention, _Mapping]] = ..., max_attempts: _Optional[int] = ...) -> None: ...

class Job(_message.Message):
    __slots__ = ("last", "success", "since_unix_ms", "until_ms", "next", "expected", "is_retrying", "gap_ms", "pause", "declared", "failure", "output", "durations_ms", "recorded_since_unix_ms")
    LAST_FIELD_NUMBER: _ClassVar[int]
    SUCCESS_FIELD_NUMBER: _ClassVar[int]
    SINCE_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    EXPECTED_FIELD_NUMBER: _ClassVar[int]
    IS_RETRYING_FIELD_NUMBER: _ClassVar[int]
    GAP_MS_FIELD_NUMBER: _ClassVar[int]
    PAUSE_FIELD_NUMBER: _ClassVar[int]
    DECLARED_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    OUTPUT_FIELD_NUMBER: _ClassVar[int]
    DURATIONS_MS_FIELD_NUMBER: _ClassVar[int]
    RECORDED_SINCE_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    last: Run
    success: Run
    since_unix_ms: int
    until_ms: int
    next: Due
    expected: Due
    is_retrying: bool
    gap_ms: int
    pause: Intervention
    declared: str
    failure: Run
    output: Output
    durations_ms: _containers.RepeatedScalarFieldContainer[int]
    recorded_since_unix_ms: int
    def __init__(self, last: _Optional[_Union[Run, _Mapping]] = ..., success: _Optional[_Union[Run, _Mapping]] = ..., since_unix_ms: _Optional[int] = ..., until_ms: _Optional[int] = ..., next: _Optional[_Union[Due, _Mapping]] = ..., expected: _Optional[_Union[Due, _Mapping]] = ..., is_retrying: _Optional[bool] = ..., gap_ms: _Optional[int] = ..., pause: _Optional[_Union[Intervention, _Mapping]] = ..., declared: _Optional[str] = ..., failure: _Optional[_Union[Run, _Mapping]] = ..., output: _Optional[_Union[Output, _Mapping]] = ..., durations_ms: _Optional[_Iterable[int]] = ..., recorded_since_unix_ms: _Optional[int] = ...) -> None: ...

class Output(_message.Message):
    __slots__ = ("key", "attempt", "token", "host", "text", "kept_unix_ms")
    KEY_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    HOST_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    KEPT_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    key: str
    attempt: int
    token: int
    host: str
    text: str
    kept_unix_ms: int
    def __init__(self, key: _Optional[str] = ..., attempt: _Optional[int] = ..., token: _Optional[int] = ..., host: _Optional[str] = ..., text: _Optional[str] = ..., kept_unix_ms: _Optional[int] = ...) -> None: ...

class Due(_message.Message):
    __slots__ = ("clock_ms", "unix_ms", "allowance_ms")
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    ALLOWANCE_MS_FIELD_NUMBER: _ClassVar[int]
    clock_ms: int
    unix_ms: int
    allowance_ms: int
    def __init__(self, clock_ms: _Optional[int] = ..., unix_ms: _Optional[int] = ..., allowance_ms: _Optional[int] = ...) -> None: ...

class Undo(_message.Message):
    __slots__ = ("run", "job")
    RUN_FIELD_NUMBER: _ClassVar[int]
    JOB_FIELD_NUMBER: _ClassVar[int]
    run: Run
    job: Job
    def __init__(self, run: _Optional[_Union[Run, _Mapping]] = ..., job: _Optional[_Union[Job, _Mapping]] = ...) -> None: ...

class Past(_message.Message):
    __slots__ = ("token", "wants", "owner", "identity", "session", "reason", "since_ms", "ended_ms", "end", "why", "by", "by_identity", "by_credential", "at", "slots", "replaces", "replaced_by", "asked", "run_key", "run_attempt", "succeeded", "pause_ms", "failure", "failure_code", "stood_by", "by_scheduler")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    WANTS_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    ENDED_MS_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    WHY_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    BY_IDENTITY_FIELD_NUMBER: _ClassVar[int]
    BY_CREDENTIAL_FIELD_NUMBER: _ClassVar[int]
    AT_FIELD_NUMBER: _ClassVar[int]
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    REPLACES_FIELD_NUMBER: _ClassVar[int]
    REPLACED_BY_FIELD_NUMBER: _ClassVar[int]
    ASKED_FIELD_NUMBER: _ClassVar[int]
    RUN_KEY_FIELD_NUMBER: _ClassVar[int]
    RUN_ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    SUCCEEDED_FIELD_NUMBER: _ClassVar[int]
    PAUSE_MS_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    FAILURE_CODE_FIELD_NUMBER: _ClassVar[int]
    STOOD_BY_FIELD_NUMBER: _ClassVar[int]
    BY_SCHEDULER_FIELD_NUMBER: _ClassVar[int]
    token: int
    wants: _containers.RepeatedCompositeFieldContainer[Want]
    owner: str
    identity: str
    session: int
    reason: str
    since_ms: int
    ended_ms: int
    end: End
    why: str
    by: str
    by_identity: str
    by_credential: str
    at: str
    slots: _containers.RepeatedCompositeFieldContainer[Slots]
    replaces: int
    replaced_by: int
    asked: Asked
    run_key: str
    run_attempt: int
    succeeded: bool
    pause_ms: int
    failure: int
    failure_code: int
    stood_by: bool
    by_scheduler: bool
    def __init__(self, token: _Optional[int] = ..., wants: _Optional[_Iterable[_Union[Want, _Mapping]]] = ..., owner: _Optional[str] = ..., identity: _Optional[str] = ..., session: _Optional[int] = ..., reason: _Optional[str] = ..., since_ms: _Optional[int] = ..., ended_ms: _Optional[int] = ..., end: _Optional[_Union[End, str]] = ..., why: _Optional[str] = ..., by: _Optional[str] = ..., by_identity: _Optional[str] = ..., by_credential: _Optional[str] = ..., at: _Optional[str] = ..., slots: _Optional[_Iterable[_Union[Slots, _Mapping]]] = ..., replaces: _Optional[int] = ..., replaced_by: _Optional[int] = ..., asked: _Optional[_Union[Asked, _Mapping]] = ..., run_key: _Optional[str] = ..., run_attempt: _Optional[int] = ..., succeeded: _Optional[bool] = ..., pause_ms: _Optional[int] = ..., failure: _Optional[int] = ..., failure_code: _Optional[int] = ..., stood_by: _Optional[bool] = ..., by_scheduler: _Optional[bool] = ...) -> None: ...

class Member(_message.Message):
    __slots__ = ("disk", "node", "part")
    DISK_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    PART_FIELD_NUMBER: _ClassVar[int]
    disk: int
    node: int
    part: int
    def __init__(self, disk: _Optional[int] = ..., node: _Optional[int] = ..., part: _Optional[int] = ...) -> None: ...
