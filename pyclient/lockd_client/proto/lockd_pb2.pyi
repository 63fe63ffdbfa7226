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
    ONCE: _ClassVar[Mode]

class Outcome(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    OUTCOME_UNSPECIFIED: _ClassVar[Outcome]
    GRANTED: _ClassVar[Outcome]
    HELD_BY_OTHER: _ClassVar[Outcome]
    LOST: _ClassVar[Outcome]
    RELEASED: _ClassVar[Outcome]
    NOT_HELD: _ClassVar[Outcome]
    RENEWED: _ClassVar[Outcome]
    QUEUED: _ClassVar[Outcome]
    TIMED_OUT: _ClassVar[Outcome]
    DEADLOCK: _ClassVar[Outcome]
    UPGRADE_REFUSED: _ClassVar[Outcome]
    CANCELLED: _ClassVar[Outcome]
    TOO_FEW_SLOTS: _ClassVar[Outcome]
    HOLD_BUSY: _ClassVar[Outcome]
    ASKED: _ClassVar[Outcome]
    DONE: _ClassVar[Outcome]
    ATTEMPTS_EXHAUSTED: _ClassVar[Outcome]
    STOPPING: _ClassVar[Outcome]

class Consistency(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    LINEARIZABLE: _ClassVar[Consistency]
    STALE: _ClassVar[Consistency]

class Failure(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    FAILURE_UNSPECIFIED: _ClassVar[Failure]
    FAILURE_EXIT_CODE: _ClassVar[Failure]
    FAILURE_SIGNAL: _ClassVar[Failure]
    FAILURE_TIME_LIMIT: _ClassVar[Failure]
    FAILURE_STOPPED: _ClassVar[Failure]
    FAILURE_ERROR: _ClassVar[Failure]
    FAILURE_EXPIRED: _ClassVar[Failure]
    FAILURE_BROKEN: _ClassVar[Failure]
    FAILURE_NOT_STARTED: _ClassVar[Failure]

class RunState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    RUN_UNSPECIFIED: _ClassVar[RunState]
    RUN_NOT_YET_RUN: _ClassVar[RunState]
    RUN_RUNNING: _ClassVar[RunState]
    RUN_SUCCEEDED: _ClassVar[RunState]
    RUN_FAILED: _ClassVar[RunState]
    RUN_STOPPING: _ClassVar[RunState]
    RUN_CANCELLED: _ClassVar[RunState]
    RUN_SKIPPED: _ClassVar[RunState]

class JobState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    JOB_UNSPECIFIED: _ClassVar[JobState]
    JOB_PAUSED: _ClassVar[JobState]
    JOB_OVERDUE: _ClassVar[JobState]
    JOB_NOT_YET_RUN: _ClassVar[JobState]
    JOB_STOPPING: _ClassVar[JobState]
    JOB_CANCELLED: _ClassVar[JobState]
    JOB_FAILED: _ClassVar[JobState]
    JOB_RUNNING: _ClassVar[JobState]
    JOB_SUCCEEDED: _ClassVar[JobState]

class ModeFilter(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ANY_MODE: _ClassVar[ModeFilter]
    ONLY_EXCLUSIVE: _ClassVar[ModeFilter]
    ONLY_SHARED: _ClassVar[ModeFilter]

class EventKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    EVENT_UNSPECIFIED: _ClassVar[EventKind]
    EVENT_GRANTED: _ClassVar[EventKind]
    EVENT_RELEASED: _ClassVar[EventKind]
    EVENT_EXPIRED: _ClassVar[EventKind]
    EVENT_BROKEN: _ClassVar[EventKind]
    EVENT_WAITING: _ClassVar[EventKind]
    EVENT_LEFT: _ClassVar[EventKind]
    EVENT_DELAY_ENDED: _ClassVar[EventKind]
    EVENT_ASKED: _ClassVar[EventKind]
    EVENT_CANCELLED: _ClassVar[EventKind]
    EVENT_PAUSED: _ClassVar[EventKind]
    EVENT_RESUMED: _ClassVar[EventKind]
    EVENT_UNCANCELLED: _ClassVar[EventKind]

class GapReason(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    GAP_UNSPECIFIED: _ClassVar[GapReason]
    GAP_EXPIRED: _ClassVar[GapReason]
    GAP_MISSING: _ClassVar[GapReason]
    GAP_DROPPED: _ClassVar[GapReason]
    GAP_NO_CONTACT: _ClassVar[GapReason]
    GAP_REFUSALS: _ClassVar[GapReason]
    GAP_ROUTINE: _ClassVar[GapReason]
    GAP_TOO_MANY: _ClassVar[GapReason]

class SpanKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    SPAN_UNSPECIFIED: _ClassVar[SpanKind]
    SPAN_HOLD: _ClassVar[SpanKind]
    SPAN_WAIT: _ClassVar[SpanKind]

class TimelineGrouping(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    BY_LOCK: _ClassVar[TimelineGrouping]
    BY_OWNER: _ClassVar[TimelineGrouping]

class Part(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    PART_UNSPECIFIED: _ClassVar[Part]
    VOTES: _ClassVar[Part]
    LEARNS: _ClassVar[Part]
    WAITS: _ClassVar[Part]

class MemberChange(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    MEMBER_CHANGE_UNSPECIFIED: _ClassVar[MemberChange]
    LET_IN: _ClassVar[MemberChange]
    REMOVE: _ClassVar[MemberChange]

class Role(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ROLE_UNSPECIFIED: _ClassVar[Role]
    READ: _ClassVar[Role]
    LOCK: _ClassVar[Role]
    ADMIN: _ClassVar[Role]

class Kind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    KIND_UNSPECIFIED: _ClassVar[Kind]
    CLIENT: _ClassVar[Kind]
    RESOURCE: _ClassVar[Kind]

class SearchOrder(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ORDER_NAME: _ClassVar[SearchOrder]
    ORDER_OWNER: _ClassVar[SearchOrder]
    ORDER_AGE: _ClassVar[SearchOrder]
    ORDER_WAITERS: _ClassVar[SearchOrder]
EXCLUSIVE: Mode
SHARED: Mode
SLOTS: Mode
EXCLUSIVE_TREE: Mode
SHARED_TREE: Mode
ONCE: Mode
OUTCOME_UNSPECIFIED: Outcome
GRANTED: Outcome
HELD_BY_OTHER: Outcome
LOST: Outcome
RELEASED: Outcome
NOT_HELD: Outcome
RENEWED: Outcome
QUEUED: Outcome
TIMED_OUT: Outcome
DEADLOCK: Outcome
UPGRADE_REFUSED: Outcome
CANCELLED: Outcome
TOO_FEW_SLOTS: Outcome
HOLD_BUSY: Outcome
ASKED: Outcome
DONE: Outcome
ATTEMPTS_EXHAUSTED: Outcome
STOPPING: Outcome
LINEARIZABLE: Consistency
STALE: Consistency
FAILURE_UNSPECIFIED: Failure
FAILURE_EXIT_CODE: Failure
FAILURE_SIGNAL: Failure
FAILURE_TIME_LIMIT: Failure
FAILURE_STOPPED: Failure
FAILURE_ERROR: Failure
FAILURE_EXPIRED: Failure
FAILURE_BROKEN: Failure
FAILURE_NOT_STARTED: Failure
RUN_UNSPECIFIED: RunState
RUN_NOT_YET_RUN: RunState
RUN_RUNNING: RunState
RUN_SUCCEEDED: RunState
RUN_FAILED: RunState
RUN_STOPPING: RunState
RUN_CANCELLED: RunState
RUN_SKIPPED: RunState
JOB_UNSPECIFIED: JobState
JOB_PAUSED: JobState
JOB_OVERDUE: JobState
JOB_NOT_YET_RUN: JobState
JOB_STOPPING: JobState
JOB_CANCELLED: JobState
JOB_FAILED: JobState
JOB_RUNNING: JobState
JOB_SUCCEEDED: JobState
ANY_MODE: ModeFilter
ONLY_EXCLUSIVE: ModeFilter
ONLY_SHARED: ModeFilter
EVENT_UNSPECIFIED: EventKind
EVENT_GRANTED: EventKind
EVENT_RELEASED: EventKind
EVENT_EXPIRED: EventKind
EVENT_BROKEN: EventKind
EVENT_WAITING: EventKind
EVENT_LEFT: EventKind
EVENT_DELAY_ENDED: EventKind
EVENT_ASKED: EventKind
EVENT_CANCELLED: EventKind
EVENT_PAUSED: EventKind
EVENT_RESUMED: EventKind
EVENT_UNCANCELLED: EventKind
GAP_UNSPECIFIED: GapReason
GAP_EXPIRED: GapReason
GAP_MISSING: GapReason
GAP_DROPPED: GapReason
GAP_NO_CONTACT: GapReason
GAP_REFUSALS: GapReason
GAP_ROUTINE: GapReason
GAP_TOO_MANY: GapReason
SPAN_UNSPECIFIED: SpanKind
SPAN_HOLD: SpanKind
SPAN_WAIT: SpanKind
BY_LOCK: TimelineGrouping
BY_OWNER: TimelineGrouping
PART_UNSPECIFIED: Part
VOTES: Part
LEARNS: Part
WAITS: Part
MEMBER_CHANGE_UNSPECIFIED: MemberChange
LET_IN: MemberChange
REMOVE: MemberChange
ROLE_UNSPECIFIED: Role
READ: Role
LOCK: Role
ADMIN: Role
KIND_UNSPECIFIED: Kind
CLIENT: Kind
RESOURCE: Kind
ORDER_NAME: SearchOrder
ORDER_OWNER: SearchOrder
ORDER_AGE: SearchOrder
ORDER_WAITERS: SearchOrder

class RequestId(_message.Message):
    __slots__ = ("id", "not_after_ms", "client", "sequence", "answered_below", "answered")
    ID_FIELD_NUMBER: _ClassVar[int]
    NOT_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    CLIENT_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    ANSWERED_BELOW_FIELD_NUMBER: _ClassVar[int]
    ANSWERED_FIELD_NUMBER: _ClassVar[int]
    id: bytes
    not_after_ms: int
    client: bytes
    sequence: int
    answered_below: int
    answered: _containers.RepeatedCompositeFieldContainer[Range]
    def __init__(self, id: _Optional[bytes] = ..., not_after_ms: _Optional[int] = ..., client: _Optional[bytes] = ..., sequence: _Optional[int] = ..., answered_below: _Optional[int] = ..., answered: _Optional[_Iterable[_Union[Range, _Mapping]]] = ...) -> None: ...

class Range(_message.Message):
    __slots__ = ("first", "last")
    FIRST_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    first: int
    last: int
    def __init__(self, first: _Optional[int] = ..., last: _Optional[int] = ...) -> None: ...

class Want(_message.Message):
    __slots__ = ("name", "mode", "take", "slots", "tree", "held_slots")
    NAME_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    TAKE_FIELD_NUMBER: _ClassVar[int]
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    TREE_FIELD_NUMBER: _ClassVar[int]
    HELD_SLOTS_FIELD_NUMBER: _ClassVar[int]
    name: str
    mode: Mode
    take: int
    slots: int
    tree: str
    held_slots: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, name: _Optional[str] = ..., mode: _Optional[_Union[Mode, str]] = ..., take: _Optional[int] = ..., slots: _Optional[int] = ..., tree: _Optional[str] = ..., held_slots: _Optional[_Iterable[int]] = ...) -> None: ...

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

class Holder(_message.Message):
    __slots__ = ("name", "token", "owner", "acquired_ms", "ttl_ms", "lease_remaining_ms", "reason", "metadata", "mode", "session_id", "agent", "count", "names", "identity", "tree", "held_slots", "asked", "slots", "key", "run_attempt", "in_use", "stopping")
    class MetadataEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    NAME_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    ACQUIRED_MS_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    LEASE_REMAINING_MS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    METADATA_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    SESSION_ID_FIELD_NUMBER: _ClassVar[int]
    AGENT_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    NAMES_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    TREE_FIELD_NUMBER: _ClassVar[int]
    HELD_SLOTS_FIELD_NUMBER: _ClassVar[int]
    ASKED_FIELD_NUMBER: _ClassVar[int]
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    RUN_ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    IN_USE_FIELD_NUMBER: _ClassVar[int]
    STOPPING_FIELD_NUMBER: _ClassVar[int]
    name: str
    token: int
    owner: str
    acquired_ms: int
    ttl_ms: int
    lease_remaining_ms: int
    reason: str
    metadata: _containers.ScalarMap[str, str]
    mode: Mode
    session_id: int
    agent: str
    count: int
    names: int
    identity: str
    tree: str
    held_slots: _containers.RepeatedScalarFieldContainer[int]
    asked: Asked
    slots: int
    key: str
    run_attempt: int
    in_use: bool
    stopping: Asked
    def __init__(self, name: _Optional[str] = ..., token: _Optional[int] = ..., owner: _Optional[str] = ..., acquired_ms: _Optional[int] = ..., ttl_ms: _Optional[int] = ..., lease_remaining_ms: _Optional[int] = ..., reason: _Optional[str] = ..., metadata: _Optional[_Mapping[str, str]] = ..., mode: _Optional[_Union[Mode, str]] = ..., session_id: _Optional[int] = ..., agent: _Optional[str] = ..., count: _Optional[int] = ..., names: _Optional[int] = ..., identity: _Optional[str] = ..., tree: _Optional[str] = ..., held_slots: _Optional[_Iterable[int]] = ..., asked: _Optional[_Union[Asked, _Mapping]] = ..., slots: _Optional[int] = ..., key: _Optional[str] = ..., run_attempt: _Optional[int] = ..., in_use: _Optional[bool] = ..., stopping: _Optional[_Union[Asked, _Mapping]] = ...) -> None: ...

class Waiter(_message.Message):
    __slots__ = ("name", "mode", "position", "owner", "session_id", "agent", "since_ms", "until_ms", "reason", "metadata", "identity", "tree", "take", "slots", "arrival", "passes", "key", "offered_to_node")
    class MetadataEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    NAME_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    SESSION_ID_FIELD_NUMBER: _ClassVar[int]
    AGENT_FIELD_NUMBER: _ClassVar[int]
    SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    METADATA_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    TREE_FIELD_NUMBER: _ClassVar[int]
    TAKE_FIELD_NUMBER: _ClassVar[int]
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    ARRIVAL_FIELD_NUMBER: _ClassVar[int]
    PASSES_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    OFFERED_TO_NODE_FIELD_NUMBER: _ClassVar[int]
    name: str
    mode: Mode
    position: int
    owner: str
    session_id: int
    agent: str
    since_ms: int
    until_ms: int
    reason: str
    metadata: _containers.ScalarMap[str, str]
    identity: str
    tree: str
    take: int
    slots: int
    arrival: int
    passes: int
    key: str
    offered_to_node: int
    def __init__(self, name: _Optional[str] = ..., mode: _Optional[_Union[Mode, str]] = ..., position: _Optional[int] = ..., owner: _Optional[str] = ..., session_id: _Optional[int] = ..., agent: _Optional[str] = ..., since_ms: _Optional[int] = ..., until_ms: _Optional[int] = ..., reason: _Optional[str] = ..., metadata: _Optional[_Mapping[str, str]] = ..., identity: _Optional[str] = ..., tree: _Optional[str] = ..., take: _Optional[int] = ..., slots: _Optional[int] = ..., arrival: _Optional[int] = ..., passes: _Optional[int] = ..., key: _Optional[str] = ..., offered_to_node: _Optional[int] = ...) -> None: ...

class CycleLink(_message.Message):
    __slots__ = ("owner", "session_id", "agent", "name")
    OWNER_FIELD_NUMBER: _ClassVar[int]
    SESSION_ID_FIELD_NUMBER: _ClassVar[int]
    AGENT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    owner: str
    session_id: int
    agent: str
    name: str
    def __init__(self, owner: _Optional[str] = ..., session_id: _Optional[int] = ..., agent: _Optional[str] = ..., name: _Optional[str] = ...) -> None: ...

class LockRequest(_message.Message):
    __slots__ = ("name", "ttl_ms", "owner", "reason", "metadata", "request", "mode", "wants", "session_id", "agent", "wait_ms", "reentrant", "lock_delay_ms", "attempt", "take", "slots", "in_use", "global_agent", "key", "keep_ms", "max_attempts", "period_ms", "schedule", "due_in_ms", "due_unix_ms", "allowance_ms", "overlap", "ignore_pause")
    class MetadataEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    NAME_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    METADATA_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    WANTS_FIELD_NUMBER: _ClassVar[int]
    SESSION_ID_FIELD_NUMBER: _ClassVar[int]
    AGENT_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    REENTRANT_FIELD_NUMBER: _ClassVar[int]
    LOCK_DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    TAKE_FIELD_NUMBER: _ClassVar[int]
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    IN_USE_FIELD_NUMBER: _ClassVar[int]
    GLOBAL_AGENT_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    KEEP_MS_FIELD_NUMBER: _ClassVar[int]
    MAX_ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    PERIOD_MS_FIELD_NUMBER: _ClassVar[int]
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    DUE_IN_MS_FIELD_NUMBER: _ClassVar[int]
    DUE_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    ALLOWANCE_MS_FIELD_NUMBER: _ClassVar[int]
    OVERLAP_FIELD_NUMBER: _ClassVar[int]
    IGNORE_PAUSE_FIELD_NUMBER: _ClassVar[int]
    name: str
    ttl_ms: int
    owner: str
    reason: str
    metadata: _containers.ScalarMap[str, str]
    request: RequestId
    mode: Mode
    wants: _containers.RepeatedCompositeFieldContainer[Want]
    session_id: int
    agent: str
    wait_ms: int
    reentrant: bool
    lock_delay_ms: int
    attempt: int
    take: int
    slots: int
    in_use: bool
    global_agent: bool
    key: str
    keep_ms: int
    max_attempts: int
    period_ms: int
    schedule: str
    due_in_ms: int
    due_unix_ms: int
    allowance_ms: int
    overlap: bool
    ignore_pause: bool
    def __init__(self, name: _Optional[str] = ..., ttl_ms: _Optional[int] = ..., owner: _Optional[str] = ..., reason: _Optional[str] = ..., metadata: _Optional[_Mapping[str, str]] = ..., request: _Optional[_Union[RequestId, _Mapping]] = ..., mode: _Optional[_Union[Mode, str]] = ..., wants: _Optional[_Iterable[_Union[Want, _Mapping]]] = ..., session_id: _Optional[int] = ..., agent: _Optional[str] = ..., wait_ms: _Optional[int] = ..., reentrant: _Optional[bool] = ..., lock_delay_ms: _Optional[int] = ..., attempt: _Optional[int] = ..., take: _Optional[int] = ..., slots: _Optional[int] = ..., in_use: _Optional[bool] = ..., global_agent: _Optional[bool] = ..., key: _Optional[str] = ..., keep_ms: _Optional[int] = ..., max_attempts: _Optional[int] = ..., period_ms: _Optional[int] = ..., schedule: _Optional[str] = ..., due_in_ms: _Optional[int] = ..., due_unix_ms: _Optional[int] = ..., allowance_ms: _Optional[int] = ..., overlap: _Optional[bool] = ..., ignore_pause: _Optional[bool] = ...) -> None: ...

class LockResponse(_message.Message):
    __slots__ = ("outcome", "acquired", "token", "lease_remaining_ms", "holders", "clock_ms", "waited_ms", "queue_position", "cycle", "delayed_until_ms", "waiters", "count", "granted", "run")
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    ACQUIRED_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    LEASE_REMAINING_MS_FIELD_NUMBER: _ClassVar[int]
    HOLDERS_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    WAITED_MS_FIELD_NUMBER: _ClassVar[int]
    QUEUE_POSITION_FIELD_NUMBER: _ClassVar[int]
    CYCLE_FIELD_NUMBER: _ClassVar[int]
    DELAYED_UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    WAITERS_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    GRANTED_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    outcome: Outcome
    acquired: bool
    token: int
    lease_remaining_ms: int
    holders: _containers.RepeatedCompositeFieldContainer[Holder]
    clock_ms: int
    waited_ms: int
    queue_position: int
    cycle: _containers.RepeatedCompositeFieldContainer[CycleLink]
    delayed_until_ms: int
    waiters: int
    count: int
    granted: _containers.RepeatedCompositeFieldContainer[Want]
    run: Run
    def __init__(self, outcome: _Optional[_Union[Outcome, str]] = ..., acquired: _Optional[bool] = ..., token: _Optional[int] = ..., lease_remaining_ms: _Optional[int] = ..., holders: _Optional[_Iterable[_Union[Holder, _Mapping]]] = ..., clock_ms: _Optional[int] = ..., waited_ms: _Optional[int] = ..., queue_position: _Optional[int] = ..., cycle: _Optional[_Iterable[_Union[CycleLink, _Mapping]]] = ..., delayed_until_ms: _Optional[int] = ..., waiters: _Optional[int] = ..., count: _Optional[int] = ..., granted: _Optional[_Iterable[_Union[Want, _Mapping]]] = ..., run: _Optional[_Union[Run, _Mapping]] = ...) -> None: ...

class ConvertRequest(_message.Message):
    __slots__ = ("token", "wants", "request")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    WANTS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    token: int
    wants: _containers.RepeatedCompositeFieldContainer[Want]
    request: RequestId
    def __init__(self, token: _Optional[int] = ..., wants: _Optional[_Iterable[_Union[Want, _Mapping]]] = ..., request: _Optional[_Union[RequestId, _Mapping]] = ...) -> None: ...

class TakeOverRequest(_message.Message):
    __slots__ = ("token", "ttl_ms", "session_id", "agent", "owner", "reason", "metadata", "lock_delay_ms", "heir", "request", "in_use", "global_agent", "by_holder")
    class MetadataEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    SESSION_ID_FIELD_NUMBER: _ClassVar[int]
    AGENT_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    METADATA_FIELD_NUMBER: _ClassVar[int]
    LOCK_DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    HEIR_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    IN_USE_FIELD_NUMBER: _ClassVar[int]
    GLOBAL_AGENT_FIELD_NUMBER: _ClassVar[int]
    BY_HOLDER_FIELD_NUMBER: _ClassVar[int]
    token: int
    ttl_ms: int
    session_id: int
    agent: str
    owner: str
    reason: str
    metadata: _containers.ScalarMap[str, str]
    lock_delay_ms: int
    heir: str
    request: RequestId
    in_use: bool
    global_agent: bool
    by_holder: bool
    def __init__(self, token: _Optional[int] = ..., ttl_ms: _Optional[int] = ..., session_id: _Optional[int] = ..., agent: _Optional[str] = ..., owner: _Optional[str] = ..., reason: _Optional[str] = ..., metadata: _Optional[_Mapping[str, str]] = ..., lock_delay_ms: _Optional[int] = ..., heir: _Optional[str] = ..., request: _Optional[_Union[RequestId, _Mapping]] = ..., in_use: _Optional[bool] = ..., global_agent: _Optional[bool] = ..., by_holder: _Optional[bool] = ...) -> None: ...

class AskRequest(_message.Message):
    __slots__ = ("token", "reason", "owner", "name")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    token: int
    reason: str
    owner: str
    name: str
    def __init__(self, token: _Optional[int] = ..., reason: _Optional[str] = ..., owner: _Optional[str] = ..., name: _Optional[str] = ...) -> None: ...

class AskResponse(_message.Message):
    __slots__ = ("outcome", "asked", "clock_ms")
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    ASKED_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    outcome: Outcome
    asked: Asked
    clock_ms: int
    def __init__(self, outcome: _Optional[_Union[Outcome, str]] = ..., asked: _Optional[_Union[Asked, _Mapping]] = ..., clock_ms: _Optional[int] = ...) -> None: ...

class SetSizeRequest(_message.Message):
    __slots__ = ("name", "size", "request")
    NAME_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    name: str
    size: int
    request: RequestId
    def __init__(self, name: _Optional[str] = ..., size: _Optional[int] = ..., request: _Optional[_Union[RequestId, _Mapping]] = ...) -> None: ...

class SetSizeResponse(_message.Message):
    __slots__ = ("previous_size", "clock_ms")
    PREVIOUS_SIZE_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    previous_size: int
    clock_ms: int
    def __init__(self, previous_size: _Optional[int] = ..., clock_ms: _Optional[int] = ...) -> None: ...

class ListSizesRequest(_message.Message):
    __slots__ = ("prefix", "after", "limit")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    prefix: str
    after: str
    limit: int
    def __init__(self, prefix: _Optional[str] = ..., after: _Optional[str] = ..., limit: _Optional[int] = ...) -> None: ...

class ListSizesResponse(_message.Message):
    __slots__ = ("sizes", "next", "clock_ms")
    SIZES_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    sizes: _containers.RepeatedCompositeFieldContainer[SemaphoreSize]
    next: str
    clock_ms: int
    def __init__(self, sizes: _Optional[_Iterable[_Union[SemaphoreSize, _Mapping]]] = ..., next: _Optional[str] = ..., clock_ms: _Optional[int] = ...) -> None: ...

class SemaphoreSize(_message.Message):
    __slots__ = ("name", "size", "held", "waiters")
    NAME_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    HELD_FIELD_NUMBER: _ClassVar[int]
    WAITERS_FIELD_NUMBER: _ClassVar[int]
    name: str
    size: int
    held: int
    waiters: int
    def __init__(self, name: _Optional[str] = ..., size: _Optional[int] = ..., held: _Optional[int] = ..., waiters: _Optional[int] = ...) -> None: ...

class Intervention(_message.Message):
    __slots__ = ("reason", "by", "by_identity", "since_unix_ms", "until_unix_ms")
    REASON_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    BY_IDENTITY_FIELD_NUMBER: _ClassVar[int]
    SINCE_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    reason: str
    by: str
    by_identity: str
    since_unix_ms: int
    until_unix_ms: int
    def __init__(self, reason: _Optional[str] = ..., by: _Optional[str] = ..., by_identity: _Optional[str] = ..., since_unix_ms: _Optional[int] = ..., until_unix_ms: _Optional[int] = ...) -> None: ...

class Run(_message.Message):
    __slots__ = ("name", "key", "succeeded", "held", "attempts", "token", "owner", "identity", "began_unix_ms", "ended_unix_ms", "expires_ms", "keep_ms", "period_ms", "schedule", "failure", "failure_code", "is_final", "next_due_unix_ms", "cancelled", "paused", "max_attempts", "state")
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SUCCEEDED_FIELD_NUMBER: _ClassVar[int]
    HELD_FIELD_NUMBER: _ClassVar[int]
    ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    BEGAN_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    ENDED_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_MS_FIELD_NUMBER: _ClassVar[int]
    KEEP_MS_FIELD_NUMBER: _ClassVar[int]
    PERIOD_MS_FIELD_NUMBER: _ClassVar[int]
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    FAILURE_CODE_FIELD_NUMBER: _ClassVar[int]
    IS_FINAL_FIELD_NUMBER: _ClassVar[int]
    NEXT_DUE_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    CANCELLED_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    MAX_ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    name: str
    key: str
    succeeded: bool
    held: bool
    attempts: int
    token: int
    owner: str
    identity: str
    began_unix_ms: int
    ended_unix_ms: int
    expires_ms: int
    keep_ms: int
    period_ms: int
    schedule: str
    failure: Failure
    failure_code: int
    is_final: bool
    next_due_unix_ms: int
    cancelled: Intervention
    paused: Intervention
    max_attempts: int
    state: RunState
    def __init__(self, name: _Optional[str] = ..., key: _Optional[str] = ..., succeeded: _Optional[bool] = ..., held: _Optional[bool] = ..., attempts: _Optional[int] = ..., token: _Optional[int] = ..., owner: _Optional[str] = ..., identity: _Optional[str] = ..., began_unix_ms: _Optional[int] = ..., ended_unix_ms: _Optional[int] = ..., expires_ms: _Optional[int] = ..., keep_ms: _Optional[int] = ..., period_ms: _Optional[int] = ..., schedule: _Optional[str] = ..., failure: _Optional[_Union[Failure, str]] = ..., failure_code: _Optional[int] = ..., is_final: _Optional[bool] = ..., next_due_unix_ms: _Optional[int] = ..., cancelled: _Optional[_Union[Intervention, _Mapping]] = ..., paused: _Optional[_Union[Intervention, _Mapping]] = ..., max_attempts: _Optional[int] = ..., state: _Optional[_Union[RunState, str]] = ...) -> None: ...

class ListRunsRequest(_message.Message):
    __slots__ = ("prefix", "name", "key", "after", "limit")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    prefix: str
    name: str
    key: str
    after: str
    limit: int
    def __init__(self, prefix: _Optional[str] = ..., name: _Optional[str] = ..., key: _Optional[str] = ..., after: _Optional[str] = ..., limit: _Optional[int] = ...) -> None: ...

class ListRunsResponse(_message.Message):
    __slots__ = ("runs", "next", "clock_ms")
    RUNS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    runs: _containers.RepeatedCompositeFieldContainer[Run]
    next: str
    clock_ms: int
    def __init__(self, runs: _Optional[_Iterable[_Union[Run, _Mapping]]] = ..., next: _Optional[str] = ..., clock_ms: _Optional[int] = ...) -> None: ...

class PeriodicJob(_message.Message):
    __slots__ = ("name", "period_ms", "last_attempt", "last_success", "overdue_unix_ms", "overdue", "schedule", "due_unix_ms", "failed", "paused", "pause", "state", "allowance_ms", "last_failure", "latest_duration_ms", "usual_duration_ms", "counts", "may_run_again")
    NAME_FIELD_NUMBER: _ClassVar[int]
    PERIOD_MS_FIELD_NUMBER: _ClassVar[int]
    LAST_ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    LAST_SUCCESS_FIELD_NUMBER: _ClassVar[int]
    OVERDUE_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    OVERDUE_FIELD_NUMBER: _ClassVar[int]
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    DUE_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    FAILED_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    PAUSE_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    ALLOWANCE_MS_FIELD_NUMBER: _ClassVar[int]
    LAST_FAILURE_FIELD_NUMBER: _ClassVar[int]
    LATEST_DURATION_MS_FIELD_NUMBER: _ClassVar[int]
    USUAL_DURATION_MS_FIELD_NUMBER: _ClassVar[int]
    COUNTS_FIELD_NUMBER: _ClassVar[int]
    MAY_RUN_AGAIN_FIELD_NUMBER: _ClassVar[int]
    name: str
    period_ms: int
    last_attempt: Run
    last_success: Run
    overdue_unix_ms: int
    overdue: bool
    schedule: str
    due_unix_ms: int
    failed: bool
    paused: bool
    pause: Intervention
    state: JobState
    allowance_ms: int
    last_failure: Run
    latest_duration_ms: int
    usual_duration_ms: int
    counts: RunCounts
    may_run_again: bool
    def __init__(self, name: _Optional[str] = ..., period_ms: _Optional[int] = ..., last_attempt: _Optional[_Union[Run, _Mapping]] = ..., last_success: _Optional[_Union[Run, _Mapping]] = ..., overdue_unix_ms: _Optional[int] = ..., overdue: _Optional[bool] = ..., schedule: _Optional[str] = ..., due_unix_ms: _Optional[int] = ..., failed: _Optional[bool] = ..., paused: _Optional[bool] = ..., pause: _Optional[_Union[Intervention, _Mapping]] = ..., state: _Optional[_Union[JobState, str]] = ..., allowance_ms: _Optional[int] = ..., last_failure: _Optional[_Union[Run, _Mapping]] = ..., latest_duration_ms: _Optional[int] = ..., usual_duration_ms: _Optional[int] = ..., counts: _Optional[_Union[RunCounts, _Mapping]] = ..., may_run_again: _Optional[bool] = ...) -> None: ...

class RunCounts(_message.Message):
    __slots__ = ("succeeded", "failed", "skipped", "missed", "running", "since_unix_ms", "may_have_missed_more", "note")
    SUCCEEDED_FIELD_NUMBER: _ClassVar[int]
    FAILED_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_FIELD_NUMBER: _ClassVar[int]
    MISSED_FIELD_NUMBER: _ClassVar[int]
    RUNNING_FIELD_NUMBER: _ClassVar[int]
    SINCE_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    MAY_HAVE_MISSED_MORE_FIELD_NUMBER: _ClassVar[int]
    NOTE_FIELD_NUMBER: _ClassVar[int]
    succeeded: int
    failed: int
    skipped: int
    missed: int
    running: int
    since_unix_ms: int
    may_have_missed_more: bool
    note: str
    def __init__(self, succeeded: _Optional[int] = ..., failed: _Optional[int] = ..., skipped: _Optional[int] = ..., missed: _Optional[int] = ..., running: _Optional[int] = ..., since_unix_ms: _Optional[int] = ..., may_have_missed_more: _Optional[bool] = ..., note: _Optional[str] = ...) -> None: ...

class ListPeriodicJobsRequest(_message.Message):
    __slots__ = ("prefix", "after", "limit", "since_ms")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    prefix: str
    after: str
    limit: int
    since_ms: int
    def __init__(self, prefix: _Optional[str] = ..., after: _Optional[str] = ..., limit: _Optional[int] = ..., since_ms: _Optional[int] = ...) -> None: ...

class ListPeriodicJobsResponse(_message.Message):
    __slots__ = ("jobs", "next", "clock_ms")
    JOBS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    jobs: _containers.RepeatedCompositeFieldContainer[PeriodicJob]
    next: str
    clock_ms: int
    def __init__(self, jobs: _Optional[_Iterable[_Union[PeriodicJob, _Mapping]]] = ..., next: _Optional[str] = ..., clock_ms: _Optional[int] = ...) -> None: ...

class ForgetRunRequest(_message.Message):
    __slots__ = ("name", "key", "job", "request", "prefix", "after", "owner")
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    JOB_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    name: str
    key: str
    job: bool
    request: RequestId
    prefix: str
    after: str
    owner: str
    def __init__(self, name: _Optional[str] = ..., key: _Optional[str] = ..., job: _Optional[bool] = ..., request: _Optional[_Union[RequestId, _Mapping]] = ..., prefix: _Optional[str] = ..., after: _Optional[str] = ..., owner: _Optional[str] = ...) -> None: ...

class ForgetRunResponse(_message.Message):
    __slots__ = ("forgotten", "run", "clock_ms", "count", "kept", "next")
    FORGOTTEN_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    KEPT_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    forgotten: bool
    run: Run
    clock_ms: int
    count: int
    kept: int
    next: str
    def __init__(self, forgotten: _Optional[bool] = ..., run: _Optional[_Union[Run, _Mapping]] = ..., clock_ms: _Optional[int] = ..., count: _Optional[int] = ..., kept: _Optional[int] = ..., next: _Optional[str] = ...) -> None: ...

class CancelRunRequest(_message.Message):
    __slots__ = ("name", "key", "reason", "owner", "now", "request")
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    NOW_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    name: str
    key: str
    reason: str
    owner: str
    now: bool
    request: RequestId
    def __init__(self, name: _Optional[str] = ..., key: _Optional[str] = ..., reason: _Optional[str] = ..., owner: _Optional[str] = ..., now: _Optional[bool] = ..., request: _Optional[_Union[RequestId, _Mapping]] = ...) -> None: ...

class CancelRunResponse(_message.Message):
    __slots__ = ("cancelled", "run", "outcome", "clock_ms", "told_to_stop", "confirmed", "may_run_ms")
    CANCELLED_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    TOLD_TO_STOP_FIELD_NUMBER: _ClassVar[int]
    CONFIRMED_FIELD_NUMBER: _ClassVar[int]
    MAY_RUN_MS_FIELD_NUMBER: _ClassVar[int]
    cancelled: bool
    run: Run
    outcome: Outcome
    clock_ms: int
    told_to_stop: bool
    confirmed: bool
    may_run_ms: int
    def __init__(self, cancelled: _Optional[bool] = ..., run: _Optional[_Union[Run, _Mapping]] = ..., outcome: _Optional[_Union[Outcome, str]] = ..., clock_ms: _Optional[int] = ..., told_to_stop: _Optional[bool] = ..., confirmed: _Optional[bool] = ..., may_run_ms: _Optional[int] = ...) -> None: ...

class PauseJobRequest(_message.Message):
    __slots__ = ("name", "duration_ms", "reason", "owner", "request")
    NAME_FIELD_NUMBER: _ClassVar[int]
    DURATION_MS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    name: str
    duration_ms: int
    reason: str
    owner: str
    request: RequestId
    def __init__(self, name: _Optional[str] = ..., duration_ms: _Optional[int] = ..., reason: _Optional[str] = ..., owner: _Optional[str] = ..., request: _Optional[_Union[RequestId, _Mapping]] = ...) -> None: ...

class PauseJobResponse(_message.Message):
    __slots__ = ("paused", "job", "clock_ms")
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    JOB_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    paused: bool
    job: PeriodicJob
    clock_ms: int
    def __init__(self, paused: _Optional[bool] = ..., job: _Optional[_Union[PeriodicJob, _Mapping]] = ..., clock_ms: _Optional[int] = ...) -> None: ...

class ResumeJobRequest(_message.Message):
    __slots__ = ("name", "owner", "request")
    NAME_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    name: str
    owner: str
    request: RequestId
    def __init__(self, name: _Optional[str] = ..., owner: _Optional[str] = ..., request: _Optional[_Union[RequestId, _Mapping]] = ...) -> None: ...

class ResumeJobResponse(_message.Message):
    __slots__ = ("resumed", "job", "clock_ms")
    RESUMED_FIELD_NUMBER: _ClassVar[int]
    JOB_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    resumed: bool
    job: PeriodicJob
    clock_ms: int
    def __init__(self, resumed: _Optional[bool] = ..., job: _Optional[_Union[PeriodicJob, _Mapping]] = ..., clock_ms: _Optional[int] = ...) -> None: ...

class JobDeclaration(_message.Message):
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

class DeclareJobsRequest(_message.Message):
    __slots__ = ("jobs",)
    JOBS_FIELD_NUMBER: _ClassVar[int]
    jobs: _containers.RepeatedCompositeFieldContainer[JobDeclaration]
    def __init__(self, jobs: _Optional[_Iterable[_Union[JobDeclaration, _Mapping]]] = ...) -> None: ...

class DeclareJobsResponse(_message.Message):
    __slots__ = ("refused", "why_refused", "clock_ms")
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    WHY_REFUSED_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    refused: _containers.RepeatedScalarFieldContainer[str]
    why_refused: str
    clock_ms: int
    def __init__(self, refused: _Optional[_Iterable[str]] = ..., why_refused: _Optional[str] = ..., clock_ms: _Optional[int] = ...) -> None: ...

class KeepOutputRequest(_message.Message):
    __slots__ = ("name", "key", "attempt", "host", "text")
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    HOST_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    name: str
    key: str
    attempt: int
    host: str
    text: str
    def __init__(self, name: _Optional[str] = ..., key: _Optional[str] = ..., attempt: _Optional[int] = ..., host: _Optional[str] = ..., text: _Optional[str] = ...) -> None: ...

class KeepOutputResponse(_message.Message):
    __slots__ = ("kept", "clock_ms")
    KEPT_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    kept: bool
    clock_ms: int
    def __init__(self, kept: _Optional[bool] = ..., clock_ms: _Optional[int] = ...) -> None: ...

class KeptOutput(_message.Message):
    __slots__ = ("key", "attempt", "host", "text", "kept_unix_ms")
    KEY_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    HOST_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    KEPT_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    key: str
    attempt: int
    host: str
    text: str
    kept_unix_ms: int
    def __init__(self, key: _Optional[str] = ..., attempt: _Optional[int] = ..., host: _Optional[str] = ..., text: _Optional[str] = ..., kept_unix_ms: _Optional[int] = ...) -> None: ...

class GetOutputRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class GetOutputResponse(_message.Message):
    __slots__ = ("output", "clock_ms")
    OUTPUT_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    output: KeptOutput
    clock_ms: int
    def __init__(self, output: _Optional[_Union[KeptOutput, _Mapping]] = ..., clock_ms: _Optional[int] = ...) -> None: ...

class UnlockRequest(_message.Message):
    __slots__ = ("token", "name", "request", "session_id", "agent", "force", "reason", "owner", "succeeded", "stop_ms", "unused", "lost")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    SESSION_ID_FIELD_NUMBER: _ClassVar[int]
    AGENT_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    SUCCEEDED_FIELD_NUMBER: _ClassVar[int]
    STOP_MS_FIELD_NUMBER: _ClassVar[int]
    UNUSED_FIELD_NUMBER: _ClassVar[int]
    LOST_FIELD_NUMBER: _ClassVar[int]
    token: int
    name: str
    request: RequestId
    session_id: int
    agent: str
    force: bool
    reason: str
    owner: str
    succeeded: bool
    stop_ms: int
    unused: bool
    lost: bool
    def __init__(self, token: _Optional[int] = ..., name: _Optional[str] = ..., request: _Optional[_Union[RequestId, _Mapping]] = ..., session_id: _Optional[int] = ..., agent: _Optional[str] = ..., force: _Optional[bool] = ..., reason: _Optional[str] = ..., owner: _Optional[str] = ..., succeeded: _Optional[bool] = ..., stop_ms: _Optional[int] = ..., unused: _Optional[bool] = ..., lost: _Optional[bool] = ...) -> None: ...

class UnlockResponse(_message.Message):
    __slots__ = ("outcome", "released", "holders", "clock_ms", "count", "run", "told_to_stop", "confirmed", "may_run_ms")
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    RELEASED_FIELD_NUMBER: _ClassVar[int]
    HOLDERS_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    TOLD_TO_STOP_FIELD_NUMBER: _ClassVar[int]
    CONFIRMED_FIELD_NUMBER: _ClassVar[int]
    MAY_RUN_MS_FIELD_NUMBER: _ClassVar[int]
    outcome: Outcome
    released: bool
    holders: _containers.RepeatedCompositeFieldContainer[Holder]
    clock_ms: int
    count: int
    run: Run
    told_to_stop: bool
    confirmed: bool
    may_run_ms: int
    def __init__(self, outcome: _Optional[_Union[Outcome, str]] = ..., released: _Optional[bool] = ..., holders: _Optional[_Iterable[_Union[Holder, _Mapping]]] = ..., clock_ms: _Optional[int] = ..., count: _Optional[int] = ..., run: _Optional[_Union[Run, _Mapping]] = ..., told_to_stop: _Optional[bool] = ..., confirmed: _Optional[bool] = ..., may_run_ms: _Optional[int] = ...) -> None: ...

class CancelRequest(_message.Message):
    __slots__ = ("request",)
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    request: RequestId
    def __init__(self, request: _Optional[_Union[RequestId, _Mapping]] = ...) -> None: ...

class CancelResponse(_message.Message):
    __slots__ = ("outcome", "clock_ms", "token")
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    outcome: Outcome
    clock_ms: int
    token: int
    def __init__(self, outcome: _Optional[_Union[Outcome, str]] = ..., clock_ms: _Optional[int] = ..., token: _Optional[int] = ...) -> None: ...

class IsLockedRequest(_message.Message):
    __slots__ = ("name", "consistency")
    NAME_FIELD_NUMBER: _ClassVar[int]
    CONSISTENCY_FIELD_NUMBER: _ClassVar[int]
    name: str
    consistency: Consistency
    def __init__(self, name: _Optional[str] = ..., consistency: _Optional[_Union[Consistency, str]] = ...) -> None: ...

class Staleness(_message.Message):
    __slots__ = ("applied_index", "news_age_ms")
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    NEWS_AGE_MS_FIELD_NUMBER: _ClassVar[int]
    applied_index: int
    news_age_ms: int
    def __init__(self, applied_index: _Optional[int] = ..., news_age_ms: _Optional[int] = ...) -> None: ...

class IsLockedResponse(_message.Message):
    __slots__ = ("is_locked", "holders", "clock_ms", "delayed_until_ms", "staleness", "holders_count")
    IS_LOCKED_FIELD_NUMBER: _ClassVar[int]
    HOLDERS_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    DELAYED_UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    STALENESS_FIELD_NUMBER: _ClassVar[int]
    HOLDERS_COUNT_FIELD_NUMBER: _ClassVar[int]
    is_locked: bool
    holders: _containers.RepeatedCompositeFieldContainer[Holder]
    clock_ms: int
    delayed_until_ms: int
    staleness: Staleness
    holders_count: int
    def __init__(self, is_locked: _Optional[bool] = ..., holders: _Optional[_Iterable[_Union[Holder, _Mapping]]] = ..., clock_ms: _Optional[int] = ..., delayed_until_ms: _Optional[int] = ..., staleness: _Optional[_Union[Staleness, _Mapping]] = ..., holders_count: _Optional[int] = ...) -> None: ...

class GetRequest(_message.Message):
    __slots__ = ("name", "limit", "consistency", "after")
    NAME_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    CONSISTENCY_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    name: str
    limit: int
    consistency: Consistency
    after: str
    def __init__(self, name: _Optional[str] = ..., limit: _Optional[int] = ..., consistency: _Optional[_Union[Consistency, str]] = ..., after: _Optional[str] = ...) -> None: ...

class GetResponse(_message.Message):
    __slots__ = ("holders", "waiters", "holders_count", "waiters_count", "delayed_until_ms", "clock_ms", "staleness", "size", "slots_held", "slots_reserved", "next")
    HOLDERS_FIELD_NUMBER: _ClassVar[int]
    WAITERS_FIELD_NUMBER: _ClassVar[int]
    HOLDERS_COUNT_FIELD_NUMBER: _ClassVar[int]
    WAITERS_COUNT_FIELD_NUMBER: _ClassVar[int]
    DELAYED_UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    STALENESS_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    SLOTS_HELD_FIELD_NUMBER: _ClassVar[int]
    SLOTS_RESERVED_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    holders: _containers.RepeatedCompositeFieldContainer[Holder]
    waiters: _containers.RepeatedCompositeFieldContainer[Waiter]
    holders_count: int
    waiters_count: int
    delayed_until_ms: int
    clock_ms: int
    staleness: Staleness
    size: int
    slots_held: int
    slots_reserved: int
    next: str
    def __init__(self, holders: _Optional[_Iterable[_Union[Holder, _Mapping]]] = ..., waiters: _Optional[_Iterable[_Union[Waiter, _Mapping]]] = ..., holders_count: _Optional[int] = ..., waiters_count: _Optional[int] = ..., delayed_until_ms: _Optional[int] = ..., clock_ms: _Optional[int] = ..., staleness: _Optional[_Union[Staleness, _Mapping]] = ..., size: _Optional[int] = ..., slots_held: _Optional[int] = ..., slots_reserved: _Optional[int] = ..., next: _Optional[str] = ...) -> None: ...

class ListRequest(_message.Message):
    __slots__ = ("prefix", "after", "limit", "owner", "mode", "with_waiters", "consistency", "token", "names_only")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    WITH_WAITERS_FIELD_NUMBER: _ClassVar[int]
    CONSISTENCY_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    NAMES_ONLY_FIELD_NUMBER: _ClassVar[int]
    prefix: str
    after: str
    limit: int
    owner: str
    mode: ModeFilter
    with_waiters: bool
    consistency: Consistency
    token: int
    names_only: bool
    def __init__(self, prefix: _Optional[str] = ..., after: _Optional[str] = ..., limit: _Optional[int] = ..., owner: _Optional[str] = ..., mode: _Optional[_Union[ModeFilter, str]] = ..., with_waiters: _Optional[bool] = ..., consistency: _Optional[_Union[Consistency, str]] = ..., token: _Optional[int] = ..., names_only: _Optional[bool] = ...) -> None: ...

class ListResponse(_message.Message):
    __slots__ = ("holders", "next", "clock_ms", "waiters", "staleness", "names")
    HOLDERS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    WAITERS_FIELD_NUMBER: _ClassVar[int]
    STALENESS_FIELD_NUMBER: _ClassVar[int]
    NAMES_FIELD_NUMBER: _ClassVar[int]
    holders: _containers.RepeatedCompositeFieldContainer[Holder]
    next: str
    clock_ms: int
    waiters: _containers.RepeatedCompositeFieldContainer[Waiter]
    staleness: Staleness
    names: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, holders: _Optional[_Iterable[_Union[Holder, _Mapping]]] = ..., next: _Optional[str] = ..., clock_ms: _Optional[int] = ..., waiters: _Optional[_Iterable[_Union[Waiter, _Mapping]]] = ..., staleness: _Optional[_Union[Staleness, _Mapping]] = ..., names: _Optional[_Iterable[str]] = ...) -> None: ...

class RenewRequest(_message.Message):
    __slots__ = ("token", "ttl_ms", "finished", "failure", "failure_code", "is_final")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    FINISHED_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    FAILURE_CODE_FIELD_NUMBER: _ClassVar[int]
    IS_FINAL_FIELD_NUMBER: _ClassVar[int]
    token: int
    ttl_ms: int
    finished: bool
    failure: Failure
    failure_code: int
    is_final: bool
    def __init__(self, token: _Optional[int] = ..., ttl_ms: _Optional[int] = ..., finished: _Optional[bool] = ..., failure: _Optional[_Union[Failure, str]] = ..., failure_code: _Optional[int] = ..., is_final: _Optional[bool] = ...) -> None: ...

class RenewResponse(_message.Message):
    __slots__ = ("outcome", "lease_remaining_ms", "clock_ms")
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    LEASE_REMAINING_MS_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    outcome: Outcome
    lease_remaining_ms: int
    clock_ms: int
    def __init__(self, outcome: _Optional[_Union[Outcome, str]] = ..., lease_remaining_ms: _Optional[int] = ..., clock_ms: _Optional[int] = ...) -> None: ...

class CheckTokenRequest(_message.Message):
    __slots__ = ("name", "token")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    name: str
    token: int
    def __init__(self, name: _Optional[str] = ..., token: _Optional[int] = ...) -> None: ...

class CheckTokenResponse(_message.Message):
    __slots__ = ("is_current", "holders", "clock_ms", "wanted", "asked")
    IS_CURRENT_FIELD_NUMBER: _ClassVar[int]
    HOLDERS_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    WANTED_FIELD_NUMBER: _ClassVar[int]
    ASKED_FIELD_NUMBER: _ClassVar[int]
    is_current: bool
    holders: _containers.RepeatedCompositeFieldContainer[Holder]
    clock_ms: int
    wanted: bool
    asked: Asked
    def __init__(self, is_current: _Optional[bool] = ..., holders: _Optional[_Iterable[_Union[Holder, _Mapping]]] = ..., clock_ms: _Optional[int] = ..., wanted: _Optional[bool] = ..., asked: _Optional[_Union[Asked, _Mapping]] = ...) -> None: ...

class OpenSessionRequest(_message.Message):
    __slots__ = ("ttl_ms", "owner", "request")
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    ttl_ms: int
    owner: str
    request: RequestId
    def __init__(self, ttl_ms: _Optional[int] = ..., owner: _Optional[str] = ..., request: _Optional[_Union[RequestId, _Mapping]] = ...) -> None: ...

class OpenSessionResponse(_message.Message):
    __slots__ = ("session_id", "lease_remaining_ms", "ttl_ms", "clock_ms")
    SESSION_ID_FIELD_NUMBER: _ClassVar[int]
    LEASE_REMAINING_MS_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    session_id: int
    lease_remaining_ms: int
    ttl_ms: int
    clock_ms: int
    def __init__(self, session_id: _Optional[int] = ..., lease_remaining_ms: _Optional[int] = ..., ttl_ms: _Optional[int] = ..., clock_ms: _Optional[int] = ...) -> None: ...

class KeepAliveRequest(_message.Message):
    __slots__ = ("session_id",)
    SESSION_ID_FIELD_NUMBER: _ClassVar[int]
    session_id: int
    def __init__(self, session_id: _Optional[int] = ...) -> None: ...

class KeepAliveResponse(_message.Message):
    __slots__ = ("lease_remaining_ms", "clock_ms", "taken")
    LEASE_REMAINING_MS_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    TAKEN_FIELD_NUMBER: _ClassVar[int]
    lease_remaining_ms: int
    clock_ms: int
    taken: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, lease_remaining_ms: _Optional[int] = ..., clock_ms: _Optional[int] = ..., taken: _Optional[_Iterable[int]] = ...) -> None: ...

class CloseSessionRequest(_message.Message):
    __slots__ = ("session_id",)
    SESSION_ID_FIELD_NUMBER: _ClassVar[int]
    session_id: int
    def __init__(self, session_id: _Optional[int] = ...) -> None: ...

class CloseSessionResponse(_message.Message):
    __slots__ = ("clock_ms",)
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    clock_ms: int
    def __init__(self, clock_ms: _Optional[int] = ...) -> None: ...

class WatchRequest(_message.Message):
    __slots__ = ("prefix", "from_revision", "progress")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    FROM_REVISION_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    prefix: str
    from_revision: int
    progress: bool
    def __init__(self, prefix: _Optional[str] = ..., from_revision: _Optional[int] = ..., progress: _Optional[bool] = ...) -> None: ...

class WatchResponse(_message.Message):
    __slots__ = ("events", "revision", "clock_ms", "progress")
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    events: _containers.RepeatedCompositeFieldContainer[Event]
    revision: int
    clock_ms: int
    progress: bool
    def __init__(self, events: _Optional[_Iterable[_Union[Event, _Mapping]]] = ..., revision: _Optional[int] = ..., clock_ms: _Optional[int] = ..., progress: _Optional[bool] = ...) -> None: ...

class Event(_message.Message):
    __slots__ = ("revision", "kind", "wants", "clock_ms", "token", "owner", "session_id", "reason", "by", "by_identity", "by_credential", "replaces", "replaced_by", "key", "pause_ms")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    WANTS_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    SESSION_ID_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    BY_IDENTITY_FIELD_NUMBER: _ClassVar[int]
    BY_CREDENTIAL_FIELD_NUMBER: _ClassVar[int]
    REPLACES_FIELD_NUMBER: _ClassVar[int]
    REPLACED_BY_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    PAUSE_MS_FIELD_NUMBER: _ClassVar[int]
    revision: int
    kind: EventKind
    wants: _containers.RepeatedCompositeFieldContainer[Want]
    clock_ms: int
    token: int
    owner: str
    session_id: int
    reason: str
    by: str
    by_identity: str
    by_credential: str
    replaces: int
    replaced_by: int
    key: str
    pause_ms: int
    def __init__(self, revision: _Optional[int] = ..., kind: _Optional[_Union[EventKind, str]] = ..., wants: _Optional[_Iterable[_Union[Want, _Mapping]]] = ..., clock_ms: _Optional[int] = ..., token: _Optional[int] = ..., owner: _Optional[str] = ..., session_id: _Optional[int] = ..., reason: _Optional[str] = ..., by: _Optional[str] = ..., by_identity: _Optional[str] = ..., by_credential: _Optional[str] = ..., replaces: _Optional[int] = ..., replaced_by: _Optional[int] = ..., key: _Optional[str] = ..., pause_ms: _Optional[int] = ...) -> None: ...

class HistoryRequest(_message.Message):
    __slots__ = ("name", "prefix", "after", "limit", "from_unix_ms", "until_unix_ms", "condensed")
    NAME_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    FROM_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    CONDENSED_FIELD_NUMBER: _ClassVar[int]
    name: str
    prefix: str
    after: str
    limit: int
    from_unix_ms: int
    until_unix_ms: int
    condensed: bool
    def __init__(self, name: _Optional[str] = ..., prefix: _Optional[str] = ..., after: _Optional[str] = ..., limit: _Optional[int] = ..., from_unix_ms: _Optional[int] = ..., until_unix_ms: _Optional[int] = ..., condensed: _Optional[bool] = ...) -> None: ...

class HistoryResponse(_message.Message):
    __slots__ = ("entries", "next", "clock_ms", "complete_since_ms", "complete_since_unix_ms", "staleness")
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    COMPLETE_SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    COMPLETE_SINCE_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    STALENESS_FIELD_NUMBER: _ClassVar[int]
    entries: _containers.RepeatedCompositeFieldContainer[HistoryEntry]
    next: str
    clock_ms: int
    complete_since_ms: int
    complete_since_unix_ms: int
    staleness: Staleness
    def __init__(self, entries: _Optional[_Iterable[_Union[HistoryEntry, _Mapping]]] = ..., next: _Optional[str] = ..., clock_ms: _Optional[int] = ..., complete_since_ms: _Optional[int] = ..., complete_since_unix_ms: _Optional[int] = ..., staleness: _Optional[_Union[Staleness, _Mapping]] = ...) -> None: ...

class HistoryEntry(_message.Message):
    __slots__ = ("name", "mode", "others", "token", "owner", "identity", "session_id", "reason", "began_ms", "began_unix_ms", "waited_ms", "ended_ms", "ended_unix_ms", "end", "why", "by", "by_identity", "by_credential", "revision", "tree", "held_slots", "replaces", "replaced_by", "asked", "refused", "outage_ms", "key", "run_attempt", "succeeded", "pause_ms", "failure", "failure_code", "taken_over_ms")
    NAME_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    OTHERS_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    SESSION_ID_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    BEGAN_MS_FIELD_NUMBER: _ClassVar[int]
    BEGAN_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    WAITED_MS_FIELD_NUMBER: _ClassVar[int]
    ENDED_MS_FIELD_NUMBER: _ClassVar[int]
    ENDED_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    WHY_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    BY_IDENTITY_FIELD_NUMBER: _ClassVar[int]
    BY_CREDENTIAL_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    TREE_FIELD_NUMBER: _ClassVar[int]
    HELD_SLOTS_FIELD_NUMBER: _ClassVar[int]
    REPLACES_FIELD_NUMBER: _ClassVar[int]
    REPLACED_BY_FIELD_NUMBER: _ClassVar[int]
    ASKED_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    OUTAGE_MS_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    RUN_ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    SUCCEEDED_FIELD_NUMBER: _ClassVar[int]
    PAUSE_MS_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    FAILURE_CODE_FIELD_NUMBER: _ClassVar[int]
    TAKEN_OVER_MS_FIELD_NUMBER: _ClassVar[int]
    name: str
    mode: Mode
    others: _containers.RepeatedCompositeFieldContainer[Want]
    token: int
    owner: str
    identity: str
    session_id: int
    reason: str
    began_ms: int
    began_unix_ms: int
    waited_ms: int
    ended_ms: int
    ended_unix_ms: int
    end: EventKind
    why: str
    by: str
    by_identity: str
    by_credential: str
    revision: int
    tree: str
    held_slots: _containers.RepeatedScalarFieldContainer[int]
    replaces: int
    replaced_by: int
    asked: Asked
    refused: int
    outage_ms: int
    key: str
    run_attempt: int
    succeeded: bool
    pause_ms: int
    failure: Failure
    failure_code: int
    taken_over_ms: int
    def __init__(self, name: _Optional[str] = ..., mode: _Optional[_Union[Mode, str]] = ..., others: _Optional[_Iterable[_Union[Want, _Mapping]]] = ..., token: _Optional[int] = ..., owner: _Optional[str] = ..., identity: _Optional[str] = ..., session_id: _Optional[int] = ..., reason: _Optional[str] = ..., began_ms: _Optional[int] = ..., began_unix_ms: _Optional[int] = ..., waited_ms: _Optional[int] = ..., ended_ms: _Optional[int] = ..., ended_unix_ms: _Optional[int] = ..., end: _Optional[_Union[EventKind, str]] = ..., why: _Optional[str] = ..., by: _Optional[str] = ..., by_identity: _Optional[str] = ..., by_credential: _Optional[str] = ..., revision: _Optional[int] = ..., tree: _Optional[str] = ..., held_slots: _Optional[_Iterable[int]] = ..., replaces: _Optional[int] = ..., replaced_by: _Optional[int] = ..., asked: _Optional[_Union[Asked, _Mapping]] = ..., refused: _Optional[int] = ..., outage_ms: _Optional[int] = ..., key: _Optional[str] = ..., run_attempt: _Optional[int] = ..., succeeded: _Optional[bool] = ..., pause_ms: _Optional[int] = ..., failure: _Optional[_Union[Failure, str]] = ..., failure_code: _Optional[int] = ..., taken_over_ms: _Optional[int] = ...) -> None: ...

class ReportRequest(_message.Message):
    __slots__ = ("prefix", "from_unix_ms", "until_unix_ms", "duration_ms", "limit")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    FROM_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    DURATION_MS_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    prefix: str
    from_unix_ms: int
    until_unix_ms: int
    duration_ms: int
    limit: int
    def __init__(self, prefix: _Optional[str] = ..., from_unix_ms: _Optional[int] = ..., until_unix_ms: _Optional[int] = ..., duration_ms: _Optional[int] = ..., limit: _Optional[int] = ...) -> None: ...

class ReportResponse(_message.Message):
    __slots__ = ("coverage", "totals", "names", "patterns", "holders", "timeouts", "expiries", "breaks", "refusals")
    COVERAGE_FIELD_NUMBER: _ClassVar[int]
    TOTALS_FIELD_NUMBER: _ClassVar[int]
    NAMES_FIELD_NUMBER: _ClassVar[int]
    PATTERNS_FIELD_NUMBER: _ClassVar[int]
    HOLDERS_FIELD_NUMBER: _ClassVar[int]
    TIMEOUTS_FIELD_NUMBER: _ClassVar[int]
    EXPIRIES_FIELD_NUMBER: _ClassVar[int]
    BREAKS_FIELD_NUMBER: _ClassVar[int]
    REFUSALS_FIELD_NUMBER: _ClassVar[int]
    coverage: Coverage
    totals: ReportTotals
    names: _containers.RepeatedCompositeFieldContainer[Contention]
    patterns: _containers.RepeatedCompositeFieldContainer[Contention]
    holders: _containers.RepeatedCompositeFieldContainer[BlockingOwner]
    timeouts: _containers.RepeatedCompositeFieldContainer[Span]
    expiries: _containers.RepeatedCompositeFieldContainer[Span]
    breaks: _containers.RepeatedCompositeFieldContainer[Span]
    refusals: _containers.RepeatedCompositeFieldContainer[Refusals]
    def __init__(self, coverage: _Optional[_Union[Coverage, _Mapping]] = ..., totals: _Optional[_Union[ReportTotals, _Mapping]] = ..., names: _Optional[_Iterable[_Union[Contention, _Mapping]]] = ..., patterns: _Optional[_Iterable[_Union[Contention, _Mapping]]] = ..., holders: _Optional[_Iterable[_Union[BlockingOwner, _Mapping]]] = ..., timeouts: _Optional[_Iterable[_Union[Span, _Mapping]]] = ..., expiries: _Optional[_Iterable[_Union[Span, _Mapping]]] = ..., breaks: _Optional[_Iterable[_Union[Span, _Mapping]]] = ..., refusals: _Optional[_Iterable[_Union[Refusals, _Mapping]]] = ...) -> None: ...

class Coverage(_message.Message):
    __slots__ = ("from_unix_ms", "until_unix_ms", "complete", "complete_since_unix_ms", "kept_since_unix_ms", "staleness", "gaps", "outages", "total_outages", "standby_waits")
    FROM_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    COMPLETE_FIELD_NUMBER: _ClassVar[int]
    COMPLETE_SINCE_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    KEPT_SINCE_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    STALENESS_FIELD_NUMBER: _ClassVar[int]
    GAPS_FIELD_NUMBER: _ClassVar[int]
    OUTAGES_FIELD_NUMBER: _ClassVar[int]
    TOTAL_OUTAGES_FIELD_NUMBER: _ClassVar[int]
    STANDBY_WAITS_FIELD_NUMBER: _ClassVar[int]
    from_unix_ms: int
    until_unix_ms: int
    complete: bool
    complete_since_unix_ms: int
    kept_since_unix_ms: int
    staleness: Staleness
    gaps: _containers.RepeatedCompositeFieldContainer[HistoryGap]
    outages: _containers.RepeatedCompositeFieldContainer[Outage]
    total_outages: int
    standby_waits: int
    def __init__(self, from_unix_ms: _Optional[int] = ..., until_unix_ms: _Optional[int] = ..., complete: _Optional[bool] = ..., complete_since_unix_ms: _Optional[int] = ..., kept_since_unix_ms: _Optional[int] = ..., staleness: _Optional[_Union[Staleness, _Mapping]] = ..., gaps: _Optional[_Iterable[_Union[HistoryGap, _Mapping]]] = ..., outages: _Optional[_Iterable[_Union[Outage, _Mapping]]] = ..., total_outages: _Optional[int] = ..., standby_waits: _Optional[int] = ...) -> None: ...

class HistoryGap(_message.Message):
    __slots__ = ("from_unix_ms", "until_unix_ms", "reason")
    FROM_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    from_unix_ms: int
    until_unix_ms: int
    reason: GapReason
    def __init__(self, from_unix_ms: _Optional[int] = ..., until_unix_ms: _Optional[int] = ..., reason: _Optional[_Union[GapReason, str]] = ...) -> None: ...

class Outage(_message.Message):
    __slots__ = ("from_unix_ms", "until_unix_ms", "certain", "ongoing")
    FROM_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    CERTAIN_FIELD_NUMBER: _ClassVar[int]
    ONGOING_FIELD_NUMBER: _ClassVar[int]
    from_unix_ms: int
    until_unix_ms: int
    certain: bool
    ongoing: bool
    def __init__(self, from_unix_ms: _Optional[int] = ..., until_unix_ms: _Optional[int] = ..., certain: _Optional[bool] = ..., ongoing: _Optional[bool] = ...) -> None: ...

class Refusals(_message.Message):
    __slots__ = ("name", "tree", "attempts", "first_unix_ms", "last_unix_ms", "first_owner", "holder", "holds")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TREE_FIELD_NUMBER: _ClassVar[int]
    ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    FIRST_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    LAST_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    FIRST_OWNER_FIELD_NUMBER: _ClassVar[int]
    HOLDER_FIELD_NUMBER: _ClassVar[int]
    HOLDS_FIELD_NUMBER: _ClassVar[int]
    name: str
    tree: bool
    attempts: int
    first_unix_ms: int
    last_unix_ms: int
    first_owner: str
    holder: Span
    holds: int
    def __init__(self, name: _Optional[str] = ..., tree: _Optional[bool] = ..., attempts: _Optional[int] = ..., first_unix_ms: _Optional[int] = ..., last_unix_ms: _Optional[int] = ..., first_owner: _Optional[str] = ..., holder: _Optional[_Union[Span, _Mapping]] = ..., holds: _Optional[int] = ...) -> None: ...

class ReportTotals(_message.Message):
    __slots__ = ("holds", "held_ms", "waits", "waited_ms", "unattributed_ms", "timeouts", "expiries", "breaks", "contended_names", "blocking_owners", "refused", "refusal_groups", "outage_wait_ms")
    HOLDS_FIELD_NUMBER: _ClassVar[int]
    HELD_MS_FIELD_NUMBER: _ClassVar[int]
    WAITS_FIELD_NUMBER: _ClassVar[int]
    WAITED_MS_FIELD_NUMBER: _ClassVar[int]
    UNATTRIBUTED_MS_FIELD_NUMBER: _ClassVar[int]
    TIMEOUTS_FIELD_NUMBER: _ClassVar[int]
    EXPIRIES_FIELD_NUMBER: _ClassVar[int]
    BREAKS_FIELD_NUMBER: _ClassVar[int]
    CONTENDED_NAMES_FIELD_NUMBER: _ClassVar[int]
    BLOCKING_OWNERS_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_GROUPS_FIELD_NUMBER: _ClassVar[int]
    OUTAGE_WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    holds: int
    held_ms: int
    waits: int
    waited_ms: int
    unattributed_ms: int
    timeouts: int
    expiries: int
    breaks: int
    contended_names: int
    blocking_owners: int
    refused: int
    refusal_groups: int
    outage_wait_ms: int
    def __init__(self, holds: _Optional[int] = ..., held_ms: _Optional[int] = ..., waits: _Optional[int] = ..., waited_ms: _Optional[int] = ..., unattributed_ms: _Optional[int] = ..., timeouts: _Optional[int] = ..., expiries: _Optional[int] = ..., breaks: _Optional[int] = ..., contended_names: _Optional[int] = ..., blocking_owners: _Optional[int] = ..., refused: _Optional[int] = ..., refusal_groups: _Optional[int] = ..., outage_wait_ms: _Optional[int] = ...) -> None: ...

class Contention(_message.Message):
    __slots__ = ("name", "waited_ms", "waits", "longest_wait_ms", "timeouts", "names", "tree")
    NAME_FIELD_NUMBER: _ClassVar[int]
    WAITED_MS_FIELD_NUMBER: _ClassVar[int]
    WAITS_FIELD_NUMBER: _ClassVar[int]
    LONGEST_WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    TIMEOUTS_FIELD_NUMBER: _ClassVar[int]
    NAMES_FIELD_NUMBER: _ClassVar[int]
    TREE_FIELD_NUMBER: _ClassVar[int]
    name: str
    waited_ms: int
    waits: int
    longest_wait_ms: int
    timeouts: int
    names: int
    tree: bool
    def __init__(self, name: _Optional[str] = ..., waited_ms: _Optional[int] = ..., waits: _Optional[int] = ..., longest_wait_ms: _Optional[int] = ..., timeouts: _Optional[int] = ..., names: _Optional[int] = ..., tree: _Optional[bool] = ...) -> None: ...

class BlockingOwner(_message.Message):
    __slots__ = ("owner", "caused_wait_ms", "holds", "worst")
    OWNER_FIELD_NUMBER: _ClassVar[int]
    CAUSED_WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    HOLDS_FIELD_NUMBER: _ClassVar[int]
    WORST_FIELD_NUMBER: _ClassVar[int]
    owner: str
    caused_wait_ms: int
    holds: int
    worst: Span
    def __init__(self, owner: _Optional[str] = ..., caused_wait_ms: _Optional[int] = ..., holds: _Optional[int] = ..., worst: _Optional[_Union[Span, _Mapping]] = ...) -> None: ...

class Span(_message.Message):
    __slots__ = ("kind", "name", "mode", "tree", "other_names", "owner", "identity", "reason", "token", "began_ms", "began_unix_ms", "ended_unix_ms", "duration_ms", "end", "why", "by", "caused_wait_ms", "outage_ms", "refused")
    KIND_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    TREE_FIELD_NUMBER: _ClassVar[int]
    OTHER_NAMES_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    BEGAN_MS_FIELD_NUMBER: _ClassVar[int]
    BEGAN_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    ENDED_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    DURATION_MS_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    WHY_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    CAUSED_WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    OUTAGE_MS_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    kind: SpanKind
    name: str
    mode: Mode
    tree: bool
    other_names: int
    owner: str
    identity: str
    reason: str
    token: int
    began_ms: int
    began_unix_ms: int
    ended_unix_ms: int
    duration_ms: int
    end: EventKind
    why: str
    by: str
    caused_wait_ms: int
    outage_ms: int
    refused: int
    def __init__(self, kind: _Optional[_Union[SpanKind, str]] = ..., name: _Optional[str] = ..., mode: _Optional[_Union[Mode, str]] = ..., tree: _Optional[bool] = ..., other_names: _Optional[int] = ..., owner: _Optional[str] = ..., identity: _Optional[str] = ..., reason: _Optional[str] = ..., token: _Optional[int] = ..., began_ms: _Optional[int] = ..., began_unix_ms: _Optional[int] = ..., ended_unix_ms: _Optional[int] = ..., duration_ms: _Optional[int] = ..., end: _Optional[_Union[EventKind, str]] = ..., why: _Optional[str] = ..., by: _Optional[str] = ..., caused_wait_ms: _Optional[int] = ..., outage_ms: _Optional[int] = ..., refused: _Optional[int] = ...) -> None: ...

class TimelineRequest(_message.Message):
    __slots__ = ("prefix", "from_unix_ms", "until_unix_ms", "duration_ms", "group_by", "name", "name_contains", "owner_contains", "limit", "offset", "columns", "owner", "without_owner")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    FROM_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    DURATION_MS_FIELD_NUMBER: _ClassVar[int]
    GROUP_BY_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    NAME_CONTAINS_FIELD_NUMBER: _ClassVar[int]
    OWNER_CONTAINS_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    COLUMNS_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    WITHOUT_OWNER_FIELD_NUMBER: _ClassVar[int]
    prefix: str
    from_unix_ms: int
    until_unix_ms: int
    duration_ms: int
    group_by: TimelineGrouping
    name: str
    name_contains: str
    owner_contains: str
    limit: int
    offset: int
    columns: int
    owner: str
    without_owner: bool
    def __init__(self, prefix: _Optional[str] = ..., from_unix_ms: _Optional[int] = ..., until_unix_ms: _Optional[int] = ..., duration_ms: _Optional[int] = ..., group_by: _Optional[_Union[TimelineGrouping, str]] = ..., name: _Optional[str] = ..., name_contains: _Optional[str] = ..., owner_contains: _Optional[str] = ..., limit: _Optional[int] = ..., offset: _Optional[int] = ..., columns: _Optional[int] = ..., owner: _Optional[str] = ..., without_owner: _Optional[bool] = ...) -> None: ...

class TimelineResponse(_message.Message):
    __slots__ = ("coverage", "rows", "total_rows", "merged_spans", "routine")
    COVERAGE_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    TOTAL_ROWS_FIELD_NUMBER: _ClassVar[int]
    MERGED_SPANS_FIELD_NUMBER: _ClassVar[int]
    ROUTINE_FIELD_NUMBER: _ClassVar[int]
    coverage: Coverage
    rows: _containers.RepeatedCompositeFieldContainer[TimelineRow]
    total_rows: int
    merged_spans: int
    routine: _containers.RepeatedCompositeFieldContainer[TimelineRow]
    def __init__(self, coverage: _Optional[_Union[Coverage, _Mapping]] = ..., rows: _Optional[_Iterable[_Union[TimelineRow, _Mapping]]] = ..., total_rows: _Optional[int] = ..., merged_spans: _Optional[int] = ..., routine: _Optional[_Iterable[_Union[TimelineRow, _Mapping]]] = ...) -> None: ...

class TimelineRow(_message.Message):
    __slots__ = ("label", "holds", "held_ms", "waits", "waited_ms", "spans", "merged", "refused", "refusals")
    LABEL_FIELD_NUMBER: _ClassVar[int]
    HOLDS_FIELD_NUMBER: _ClassVar[int]
    HELD_MS_FIELD_NUMBER: _ClassVar[int]
    WAITS_FIELD_NUMBER: _ClassVar[int]
    WAITED_MS_FIELD_NUMBER: _ClassVar[int]
    SPANS_FIELD_NUMBER: _ClassVar[int]
    MERGED_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    REFUSALS_FIELD_NUMBER: _ClassVar[int]
    label: str
    holds: int
    held_ms: int
    waits: int
    waited_ms: int
    spans: _containers.RepeatedCompositeFieldContainer[Span]
    merged: _containers.RepeatedCompositeFieldContainer[MergedSpans]
    refused: int
    refusals: _containers.RepeatedCompositeFieldContainer[Refusals]
    def __init__(self, label: _Optional[str] = ..., holds: _Optional[int] = ..., held_ms: _Optional[int] = ..., waits: _Optional[int] = ..., waited_ms: _Optional[int] = ..., spans: _Optional[_Iterable[_Union[Span, _Mapping]]] = ..., merged: _Optional[_Iterable[_Union[MergedSpans, _Mapping]]] = ..., refused: _Optional[int] = ..., refusals: _Optional[_Iterable[_Union[Refusals, _Mapping]]] = ...) -> None: ...

class MergedSpans(_message.Message):
    __slots__ = ("kind", "began_unix_ms", "ended_unix_ms", "count", "total_ms", "failures")
    KIND_FIELD_NUMBER: _ClassVar[int]
    BEGAN_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    ENDED_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    TOTAL_MS_FIELD_NUMBER: _ClassVar[int]
    FAILURES_FIELD_NUMBER: _ClassVar[int]
    kind: SpanKind
    began_unix_ms: int
    ended_unix_ms: int
    count: int
    total_ms: int
    failures: int
    def __init__(self, kind: _Optional[_Union[SpanKind, str]] = ..., began_unix_ms: _Optional[int] = ..., ended_unix_ms: _Optional[int] = ..., count: _Optional[int] = ..., total_ms: _Optional[int] = ..., failures: _Optional[int] = ...) -> None: ...

class BlockersRequest(_message.Message):
    __slots__ = ("name", "owner", "began_ms", "limit")
    NAME_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    BEGAN_MS_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    name: str
    owner: str
    began_ms: int
    limit: int
    def __init__(self, name: _Optional[str] = ..., owner: _Optional[str] = ..., began_ms: _Optional[int] = ..., limit: _Optional[int] = ...) -> None: ...

class BlockersResponse(_message.Message):
    __slots__ = ("coverage", "wait", "holders", "total_holders", "ahead", "total_ahead", "unattributed_ms")
    COVERAGE_FIELD_NUMBER: _ClassVar[int]
    WAIT_FIELD_NUMBER: _ClassVar[int]
    HOLDERS_FIELD_NUMBER: _ClassVar[int]
    TOTAL_HOLDERS_FIELD_NUMBER: _ClassVar[int]
    AHEAD_FIELD_NUMBER: _ClassVar[int]
    TOTAL_AHEAD_FIELD_NUMBER: _ClassVar[int]
    UNATTRIBUTED_MS_FIELD_NUMBER: _ClassVar[int]
    coverage: Coverage
    wait: Span
    holders: _containers.RepeatedCompositeFieldContainer[Span]
    total_holders: int
    ahead: _containers.RepeatedCompositeFieldContainer[Span]
    total_ahead: int
    unattributed_ms: int
    def __init__(self, coverage: _Optional[_Union[Coverage, _Mapping]] = ..., wait: _Optional[_Union[Span, _Mapping]] = ..., holders: _Optional[_Iterable[_Union[Span, _Mapping]]] = ..., total_holders: _Optional[int] = ..., ahead: _Optional[_Iterable[_Union[Span, _Mapping]]] = ..., total_ahead: _Optional[int] = ..., unattributed_ms: _Optional[int] = ...) -> None: ...

class ActivityRequest(_message.Message):
    __slots__ = ("prefix", "from_unix_ms", "until_unix_ms", "duration_ms", "buckets")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    FROM_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    DURATION_MS_FIELD_NUMBER: _ClassVar[int]
    BUCKETS_FIELD_NUMBER: _ClassVar[int]
    prefix: str
    from_unix_ms: int
    until_unix_ms: int
    duration_ms: int
    buckets: int
    def __init__(self, prefix: _Optional[str] = ..., from_unix_ms: _Optional[int] = ..., until_unix_ms: _Optional[int] = ..., duration_ms: _Optional[int] = ..., buckets: _Optional[int] = ...) -> None: ...

class ActivityResponse(_message.Message):
    __slots__ = ("coverage", "buckets")
    COVERAGE_FIELD_NUMBER: _ClassVar[int]
    BUCKETS_FIELD_NUMBER: _ClassVar[int]
    coverage: Coverage
    buckets: _containers.RepeatedCompositeFieldContainer[ActivityBucket]
    def __init__(self, coverage: _Optional[_Union[Coverage, _Mapping]] = ..., buckets: _Optional[_Iterable[_Union[ActivityBucket, _Mapping]]] = ...) -> None: ...

class ActivityBucket(_message.Message):
    __slots__ = ("from_unix_ms", "grants", "waits", "timeouts", "expiries", "breaks", "held", "waiting", "complete")
    FROM_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    GRANTS_FIELD_NUMBER: _ClassVar[int]
    WAITS_FIELD_NUMBER: _ClassVar[int]
    TIMEOUTS_FIELD_NUMBER: _ClassVar[int]
    EXPIRIES_FIELD_NUMBER: _ClassVar[int]
    BREAKS_FIELD_NUMBER: _ClassVar[int]
    HELD_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    COMPLETE_FIELD_NUMBER: _ClassVar[int]
    from_unix_ms: int
    grants: int
    waits: int
    timeouts: int
    expiries: int
    breaks: int
    held: float
    waiting: float
    complete: bool
    def __init__(self, from_unix_ms: _Optional[int] = ..., grants: _Optional[int] = ..., waits: _Optional[int] = ..., timeouts: _Optional[int] = ..., expiries: _Optional[int] = ..., breaks: _Optional[int] = ..., held: _Optional[float] = ..., waiting: _Optional[float] = ..., complete: _Optional[bool] = ...) -> None: ...

class StreamRequest(_message.Message):
    __slots__ = ("operations", "client")
    OPERATIONS_FIELD_NUMBER: _ClassVar[int]
    CLIENT_FIELD_NUMBER: _ClassVar[int]
    operations: _containers.RepeatedCompositeFieldContainer[Operation]
    client: bytes
    def __init__(self, operations: _Optional[_Iterable[_Union[Operation, _Mapping]]] = ..., client: _Optional[bytes] = ...) -> None: ...

class Operation(_message.Message):
    __slots__ = ("id", "timeout_ms", "lock", "unlock", "cancel", "is_locked", "get", "list", "renew", "check_token", "open_session", "keep_alive", "close_session", "status", "convert", "take_over", "ask")
    ID_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    LOCK_FIELD_NUMBER: _ClassVar[int]
    UNLOCK_FIELD_NUMBER: _ClassVar[int]
    CANCEL_FIELD_NUMBER: _ClassVar[int]
    IS_LOCKED_FIELD_NUMBER: _ClassVar[int]
    GET_FIELD_NUMBER: _ClassVar[int]
    LIST_FIELD_NUMBER: _ClassVar[int]
    RENEW_FIELD_NUMBER: _ClassVar[int]
    CHECK_TOKEN_FIELD_NUMBER: _ClassVar[int]
    OPEN_SESSION_FIELD_NUMBER: _ClassVar[int]
    KEEP_ALIVE_FIELD_NUMBER: _ClassVar[int]
    CLOSE_SESSION_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    CONVERT_FIELD_NUMBER: _ClassVar[int]
    TAKE_OVER_FIELD_NUMBER: _ClassVar[int]
    ASK_FIELD_NUMBER: _ClassVar[int]
    id: int
    timeout_ms: int
    lock: LockRequest
    unlock: UnlockRequest
    cancel: CancelRequest
    is_locked: IsLockedRequest
    get: GetRequest
    list: ListRequest
    renew: RenewRequest
    check_token: CheckTokenRequest
    open_session: OpenSessionRequest
    keep_alive: KeepAliveRequest
    close_session: CloseSessionRequest
    status: StatusRequest
    convert: ConvertRequest
    take_over: TakeOverRequest
    ask: AskRequest
    def __init__(self, id: _Optional[int] = ..., timeout_ms: _Optional[int] = ..., lock: _Optional[_Union[LockRequest, _Mapping]] = ..., unlock: _Optional[_Union[UnlockRequest, _Mapping]] = ..., cancel: _Optional[_Union[CancelRequest, _Mapping]] = ..., is_locked: _Optional[_Union[IsLockedRequest, _Mapping]] = ..., get: _Optional[_Union[GetRequest, _Mapping]] = ..., list: _Optional[_Union[ListRequest, _Mapping]] = ..., renew: _Optional[_Union[RenewRequest, _Mapping]] = ..., check_token: _Optional[_Union[CheckTokenRequest, _Mapping]] = ..., open_session: _Optional[_Union[OpenSessionRequest, _Mapping]] = ..., keep_alive: _Optional[_Union[KeepAliveRequest, _Mapping]] = ..., close_session: _Optional[_Union[CloseSessionRequest, _Mapping]] = ..., status: _Optional[_Union[StatusRequest, _Mapping]] = ..., convert: _Optional[_Union[ConvertRequest, _Mapping]] = ..., take_over: _Optional[_Union[TakeOverRequest, _Mapping]] = ..., ask: _Optional[_Union[AskRequest, _Mapping]] = ...) -> None: ...

class StreamResponse(_message.Message):
    __slots__ = ("results", "leader_address", "slow_disk", "notices", "stalled")
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    LEADER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    SLOW_DISK_FIELD_NUMBER: _ClassVar[int]
    NOTICES_FIELD_NUMBER: _ClassVar[int]
    STALLED_FIELD_NUMBER: _ClassVar[int]
    results: _containers.RepeatedCompositeFieldContainer[Result]
    leader_address: str
    slow_disk: bool
    notices: _containers.RepeatedCompositeFieldContainer[Notice]
    stalled: bool
    def __init__(self, results: _Optional[_Iterable[_Union[Result, _Mapping]]] = ..., leader_address: _Optional[str] = ..., slow_disk: _Optional[bool] = ..., notices: _Optional[_Iterable[_Union[Notice, _Mapping]]] = ..., stalled: _Optional[bool] = ...) -> None: ...

class Notice(_message.Message):
    __slots__ = ("token", "session_id", "stop_ms", "reason", "by", "by_identity")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    SESSION_ID_FIELD_NUMBER: _ClassVar[int]
    STOP_MS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    BY_IDENTITY_FIELD_NUMBER: _ClassVar[int]
    token: int
    session_id: int
    stop_ms: int
    reason: str
    by: str
    by_identity: str
    def __init__(self, token: _Optional[int] = ..., session_id: _Optional[int] = ..., stop_ms: _Optional[int] = ..., reason: _Optional[str] = ..., by: _Optional[str] = ..., by_identity: _Optional[str] = ...) -> None: ...

class Result(_message.Message):
    __slots__ = ("id", "lock", "unlock", "cancel", "is_locked", "get", "list", "renew", "check_token", "open_session", "keep_alive", "close_session", "status", "error", "convert", "take_over", "ask")
    ID_FIELD_NUMBER: _ClassVar[int]
    LOCK_FIELD_NUMBER: _ClassVar[int]
    UNLOCK_FIELD_NUMBER: _ClassVar[int]
    CANCEL_FIELD_NUMBER: _ClassVar[int]
    IS_LOCKED_FIELD_NUMBER: _ClassVar[int]
    GET_FIELD_NUMBER: _ClassVar[int]
    LIST_FIELD_NUMBER: _ClassVar[int]
    RENEW_FIELD_NUMBER: _ClassVar[int]
    CHECK_TOKEN_FIELD_NUMBER: _ClassVar[int]
    OPEN_SESSION_FIELD_NUMBER: _ClassVar[int]
    KEEP_ALIVE_FIELD_NUMBER: _ClassVar[int]
    CLOSE_SESSION_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    CONVERT_FIELD_NUMBER: _ClassVar[int]
    TAKE_OVER_FIELD_NUMBER: _ClassVar[int]
    ASK_FIELD_NUMBER: _ClassVar[int]
    id: int
    lock: LockResponse
    unlock: UnlockResponse
    cancel: CancelResponse
    is_locked: IsLockedResponse
    get: GetResponse
    list: ListResponse
    renew: RenewResponse
    check_token: CheckTokenResponse
    open_session: OpenSessionResponse
    keep_alive: KeepAliveResponse
    close_session: CloseSessionResponse
    status: StatusResponse
    error: Error
    convert: LockResponse
    take_over: LockResponse
    ask: AskResponse
    def __init__(self, id: _Optional[int] = ..., lock: _Optional[_Union[LockResponse, _Mapping]] = ..., unlock: _Optional[_Union[UnlockResponse, _Mapping]] = ..., cancel: _Optional[_Union[CancelResponse, _Mapping]] = ..., is_locked: _Optional[_Union[IsLockedResponse, _Mapping]] = ..., get: _Optional[_Union[GetResponse, _Mapping]] = ..., list: _Optional[_Union[ListResponse, _Mapping]] = ..., renew: _Optional[_Union[RenewResponse, _Mapping]] = ..., check_token: _Optional[_Union[CheckTokenResponse, _Mapping]] = ..., open_session: _Optional[_Union[OpenSessionResponse, _Mapping]] = ..., keep_alive: _Optional[_Union[KeepAliveResponse, _Mapping]] = ..., close_session: _Optional[_Union[CloseSessionResponse, _Mapping]] = ..., status: _Optional[_Union[StatusResponse, _Mapping]] = ..., error: _Optional[_Union[Error, _Mapping]] = ..., convert: _Optional[_Union[LockResponse, _Mapping]] = ..., take_over: _Optional[_Union[LockResponse, _Mapping]] = ..., ask: _Optional[_Union[AskResponse, _Mapping]] = ...) -> None: ...

class Error(_message.Message):
    __slots__ = ("code", "reason", "message", "detail")
    CODE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    code: int
    reason: str
    message: str
    detail: ErrorDetail
    def __init__(self, code: _Optional[int] = ..., reason: _Optional[str] = ..., message: _Optional[str] = ..., detail: _Optional[_Union[ErrorDetail, _Mapping]] = ...) -> None: ...

class ErrorDetail(_message.Message):
    __slots__ = ("limit", "field", "given", "least", "most", "required_role")
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    GIVEN_FIELD_NUMBER: _ClassVar[int]
    LEAST_FIELD_NUMBER: _ClassVar[int]
    MOST_FIELD_NUMBER: _ClassVar[int]
    REQUIRED_ROLE_FIELD_NUMBER: _ClassVar[int]
    limit: str
    field: str
    given: int
    least: int
    most: int
    required_role: str
    def __init__(self, limit: _Optional[str] = ..., field: _Optional[str] = ..., given: _Optional[int] = ..., least: _Optional[int] = ..., most: _Optional[int] = ..., required_role: _Optional[str] = ...) -> None: ...

class StatusRequest(_message.Message):
    __slots__ = ("brief",)
    BRIEF_FIELD_NUMBER: _ClassVar[int]
    brief: bool
    def __init__(self, brief: _Optional[bool] = ...) -> None: ...

class StatusResponse(_message.Message):
    __slots__ = ("node_id", "version", "role", "leader_id", "leader_address", "term", "epoch", "clock_ms", "commit_index", "applied_index", "first_log_index", "last_log_index", "held_locks", "request_records", "machine_version", "peers", "waiters", "sessions", "revision", "refused", "recently_refused", "identity", "prefixes", "state_bytes", "state_bytes_max", "certificate_expires_ms", "caller_role", "version_in_force", "unix_ms", "disk_free_bytes", "disk_bytes", "write_us", "write_max_us", "members", "members_complaint", "extra_node_id", "quotas", "members_settled", "cluster_id", "restored_from", "problems", "slow_disk", "max_machine_version", "has_next_peer_secret", "commit", "restored_token", "warnings", "stalled")
    class RefusedEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    class RecentlyRefusedEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    LEADER_ID_FIELD_NUMBER: _ClassVar[int]
    LEADER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    COMMIT_INDEX_FIELD_NUMBER: _ClassVar[int]
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    FIRST_LOG_INDEX_FIELD_NUMBER: _ClassVar[int]
    LAST_LOG_INDEX_FIELD_NUMBER: _ClassVar[int]
    HELD_LOCKS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_RECORDS_FIELD_NUMBER: _ClassVar[int]
    MACHINE_VERSION_FIELD_NUMBER: _ClassVar[int]
    PEERS_FIELD_NUMBER: _ClassVar[int]
    WAITERS_FIELD_NUMBER: _ClassVar[int]
    SESSIONS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    RECENTLY_REFUSED_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    PREFIXES_FIELD_NUMBER: _ClassVar[int]
    STATE_BYTES_FIELD_NUMBER: _ClassVar[int]
    STATE_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATE_EXPIRES_MS_FIELD_NUMBER: _ClassVar[int]
    CALLER_ROLE_FIELD_NUMBER: _ClassVar[int]
    VERSION_IN_FORCE_FIELD_NUMBER: _ClassVar[int]
    UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    DISK_FREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    DISK_BYTES_FIELD_NUMBER: _ClassVar[int]
    WRITE_US_FIELD_NUMBER: _ClassVar[int]
    WRITE_MAX_US_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_COMPLAINT_FIELD_NUMBER: _ClassVar[int]
    EXTRA_NODE_ID_FIELD_NUMBER: _ClassVar[int]
    QUOTAS_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_SETTLED_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    RESTORED_FROM_FIELD_NUMBER: _ClassVar[int]
    PROBLEMS_FIELD_NUMBER: _ClassVar[int]
    SLOW_DISK_FIELD_NUMBER: _ClassVar[int]
    MAX_MACHINE_VERSION_FIELD_NUMBER: _ClassVar[int]
    HAS_NEXT_PEER_SECRET_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    RESTORED_TOKEN_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    STALLED_FIELD_NUMBER: _ClassVar[int]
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
    peers: _containers.RepeatedCompositeFieldContainer[Peer]
    waiters: int
    sessions: int
    revision: int
    refused: _containers.ScalarMap[str, int]
    recently_refused: _containers.ScalarMap[str, int]
    identity: str
    prefixes: _containers.RepeatedScalarFieldContainer[str]
    state_bytes: int
    state_bytes_max: int
    certificate_expires_ms: int
    caller_role: Role
    version_in_force: int
    unix_ms: int
    disk_free_bytes: int
    disk_bytes: int
    write_us: int
    write_max_us: int
    members: _containers.RepeatedCompositeFieldContainer[Member]
    members_complaint: str
    extra_node_id: int
    quotas: _containers.RepeatedCompositeFieldContainer[Quota]
    members_settled: bool
    cluster_id: str
    restored_from: _containers.RepeatedScalarFieldContainer[str]
    problems: _containers.RepeatedCompositeFieldContainer[Problem]
    slow_disk: str
    max_machine_version: int
    has_next_peer_secret: bool
    commit: str
    restored_token: int
    warnings: _containers.RepeatedCompositeFieldContainer[Problem]
    stalled: bool
    def __init__(self, node_id: _Optional[int] = ..., version: _Optional[str] = ..., role: _Optional[str] = ..., leader_id: _Optional[int] = ..., leader_address: _Optional[str] = ..., term: _Optional[int] = ..., epoch: _Optional[int] = ..., clock_ms: _Optional[int] = ..., commit_index: _Optional[int] = ..., applied_index: _Optional[int] = ..., first_log_index: _Optional[int] = ..., last_log_index: _Optional[int] = ..., held_locks: _Optional[int] = ..., request_records: _Optional[int] = ..., machine_version: _Optional[int] = ..., peers: _Optional[_Iterable[_Union[Peer, _Mapping]]] = ..., waiters: _Optional[int] = ..., sessions: _Optional[int] = ..., revision: _Optional[int] = ..., refused: _Optional[_Mapping[str, int]] = ..., recently_refused: _Optional[_Mapping[str, int]] = ..., identity: _Optional[str] = ..., prefixes: _Optional[_Iterable[str]] = ..., state_bytes: _Optional[int] = ..., state_bytes_max: _Optional[int] = ..., certificate_expires_ms: _Optional[int] = ..., caller_role: _Optional[_Union[Role, str]] = ..., version_in_force: _Optional[int] = ..., unix_ms: _Optional[int] = ..., disk_free_bytes: _Optional[int] = ..., disk_bytes: _Optional[int] = ..., write_us: _Optional[int] = ..., write_max_us: _Optional[int] = ..., members: _Optional[_Iterable[_Union[Member, _Mapping]]] = ..., members_complaint: _Optional[str] = ..., extra_node_id: _Optional[int] = ..., quotas: _Optional[_Iterable[_Union[Quota, _Mapping]]] = ..., members_settled: _Optional[bool] = ..., cluster_id: _Optional[str] = ..., restored_from: _Optional[_Iterable[str]] = ..., problems: _Optional[_Iterable[_Union[Problem, _Mapping]]] = ..., slow_disk: _Optional[str] = ..., max_machine_version: _Optional[int] = ..., has_next_peer_secret: _Optional[bool] = ..., commit: _Optional[str] = ..., restored_token: _Optional[int] = ..., warnings: _Optional[_Iterable[_Union[Problem, _Mapping]]] = ..., stalled: _Optional[bool] = ...) -> None: ...

class Problem(_message.Message):
    __slots__ = ("kind", "node_id", "message", "verdict")
    KIND_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    VERDICT_FIELD_NUMBER: _ClassVar[int]
    kind: str
    node_id: int
    message: str
    verdict: str
    def __init__(self, kind: _Optional[str] = ..., node_id: _Optional[int] = ..., message: _Optional[str] = ..., verdict: _Optional[str] = ...) -> None: ...

class DiagnoseRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class DiagnoseResponse(_message.Message):
    __slots__ = ("summary", "findings", "nodes", "jobs")
    SUMMARY_FIELD_NUMBER: _ClassVar[int]
    FINDINGS_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    JOBS_FIELD_NUMBER: _ClassVar[int]
    summary: str
    findings: _containers.RepeatedCompositeFieldContainer[Finding]
    nodes: _containers.RepeatedCompositeFieldContainer[StatusResponse]
    jobs: JobSummary
    def __init__(self, summary: _Optional[str] = ..., findings: _Optional[_Iterable[_Union[Finding, _Mapping]]] = ..., nodes: _Optional[_Iterable[_Union[StatusResponse, _Mapping]]] = ..., jobs: _Optional[_Union[JobSummary, _Mapping]] = ...) -> None: ...

class JobSummary(_message.Message):
    __slots__ = ("overdue", "failed", "examples", "paused")
    OVERDUE_FIELD_NUMBER: _ClassVar[int]
    FAILED_FIELD_NUMBER: _ClassVar[int]
    EXAMPLES_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    overdue: int
    failed: int
    examples: _containers.RepeatedCompositeFieldContainer[PeriodicJob]
    paused: int
    def __init__(self, overdue: _Optional[int] = ..., failed: _Optional[int] = ..., examples: _Optional[_Iterable[_Union[PeriodicJob, _Mapping]]] = ..., paused: _Optional[int] = ...) -> None: ...

class Finding(_message.Message):
    __slots__ = ("about", "what", "advice")
    ABOUT_FIELD_NUMBER: _ClassVar[int]
    WHAT_FIELD_NUMBER: _ClassVar[int]
    ADVICE_FIELD_NUMBER: _ClassVar[int]
    about: str
    what: str
    advice: str
    def __init__(self, about: _Optional[str] = ..., what: _Optional[str] = ..., advice: _Optional[str] = ...) -> None: ...

class TransferRequest(_message.Message):
    __slots__ = ("to_node",)
    TO_NODE_FIELD_NUMBER: _ClassVar[int]
    to_node: int
    def __init__(self, to_node: _Optional[int] = ...) -> None: ...

class TransferResponse(_message.Message):
    __slots__ = ("leader_id",)
    LEADER_ID_FIELD_NUMBER: _ClassVar[int]
    leader_id: int
    def __init__(self, leader_id: _Optional[int] = ...) -> None: ...

class ShortenGraceRequest(_message.Message):
    __slots__ = ("remaining_ms",)
    REMAINING_MS_FIELD_NUMBER: _ClassVar[int]
    remaining_ms: int
    def __init__(self, remaining_ms: _Optional[int] = ...) -> None: ...

class ShortenGraceResponse(_message.Message):
    __slots__ = ("remaining_ms",)
    REMAINING_MS_FIELD_NUMBER: _ClassVar[int]
    remaining_ms: int
    def __init__(self, remaining_ms: _Optional[int] = ...) -> None: ...

class BackupRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class BackupResponse(_message.Message):
    __slots__ = ("data", "records", "records_all")
    DATA_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    RECORDS_ALL_FIELD_NUMBER: _ClassVar[int]
    data: bytes
    records: int
    records_all: int
    def __init__(self, data: _Optional[bytes] = ..., records: _Optional[int] = ..., records_all: _Optional[int] = ...) -> None: ...

class Member(_message.Message):
    __slots__ = ("node_id", "part", "address", "connected", "priority", "slow_disk", "behind")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    PART_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    CONNECTED_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    SLOW_DISK_FIELD_NUMBER: _ClassVar[int]
    BEHIND_FIELD_NUMBER: _ClassVar[int]
    node_id: int
    part: Part
    address: str
    connected: bool
    priority: int
    slow_disk: bool
    behind: bool
    def __init__(self, node_id: _Optional[int] = ..., part: _Optional[_Union[Part, str]] = ..., address: _Optional[str] = ..., connected: _Optional[bool] = ..., priority: _Optional[int] = ..., slow_disk: _Optional[bool] = ..., behind: _Optional[bool] = ...) -> None: ...

class ChangeMemberRequest(_message.Message):
    __slots__ = ("node_id", "change")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    CHANGE_FIELD_NUMBER: _ClassVar[int]
    node_id: int
    change: MemberChange
    def __init__(self, node_id: _Optional[int] = ..., change: _Optional[_Union[MemberChange, str]] = ...) -> None: ...

class ChangeMemberResponse(_message.Message):
    __slots__ = ("changed", "refused", "passing", "clock_ms")
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    PASSING_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    changed: bool
    refused: str
    passing: bool
    clock_ms: int
    def __init__(self, changed: _Optional[bool] = ..., refused: _Optional[str] = ..., passing: _Optional[bool] = ..., clock_ms: _Optional[int] = ...) -> None: ...

class ResolveRequest(_message.Message):
    __slots__ = ("keep_node",)
    KEEP_NODE_FIELD_NUMBER: _ClassVar[int]
    keep_node: int
    def __init__(self, keep_node: _Optional[int] = ...) -> None: ...

class ResolveResponse(_message.Message):
    __slots__ = ("kept", "rejected")
    KEPT_FIELD_NUMBER: _ClassVar[int]
    REJECTED_FIELD_NUMBER: _ClassVar[int]
    kept: bool
    rejected: bool
    def __init__(self, kept: _Optional[bool] = ..., rejected: _Optional[bool] = ...) -> None: ...

class Peer(_message.Message):
    __slots__ = ("node_id", "address", "connected", "match_index", "http_address", "machine_version", "round_trip_us")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    CONNECTED_FIELD_NUMBER: _ClassVar[int]
    MATCH_INDEX_FIELD_NUMBER: _ClassVar[int]
    HTTP_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    MACHINE_VERSION_FIELD_NUMBER: _ClassVar[int]
    ROUND_TRIP_US_FIELD_NUMBER: _ClassVar[int]
    node_id: int
    address: str
    connected: bool
    match_index: int
    http_address: str
    machine_version: int
    round_trip_us: int
    def __init__(self, node_id: _Optional[int] = ..., address: _Optional[str] = ..., connected: _Optional[bool] = ..., match_index: _Optional[int] = ..., http_address: _Optional[str] = ..., machine_version: _Optional[int] = ..., round_trip_us: _Optional[int] = ...) -> None: ...

class CreateTokenRequest(_message.Message):
    __slots__ = ("name", "role", "prefixes", "secret_sha256", "request")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    PREFIXES_FIELD_NUMBER: _ClassVar[int]
    SECRET_SHA256_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    name: str
    role: Role
    prefixes: _containers.RepeatedScalarFieldContainer[str]
    secret_sha256: bytes
    request: RequestId
    def __init__(self, name: _Optional[str] = ..., role: _Optional[_Union[Role, str]] = ..., prefixes: _Optional[_Iterable[str]] = ..., secret_sha256: _Optional[bytes] = ..., request: _Optional[_Union[RequestId, _Mapping]] = ...) -> None: ...

class CreateTokenResponse(_message.Message):
    __slots__ = ("token_id", "clock_ms")
    TOKEN_ID_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    token_id: int
    clock_ms: int
    def __init__(self, token_id: _Optional[int] = ..., clock_ms: _Optional[int] = ...) -> None: ...

class ListTokensRequest(_message.Message):
    __slots__ = ("after", "limit")
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    after: int
    limit: int
    def __init__(self, after: _Optional[int] = ..., limit: _Optional[int] = ...) -> None: ...

class ListTokensResponse(_message.Message):
    __slots__ = ("tokens", "next", "clock_ms")
    TOKENS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    tokens: _containers.RepeatedCompositeFieldContainer[AccessToken]
    next: int
    clock_ms: int
    def __init__(self, tokens: _Optional[_Iterable[_Union[AccessToken, _Mapping]]] = ..., next: _Optional[int] = ..., clock_ms: _Optional[int] = ...) -> None: ...

class AccessToken(_message.Message):
    __slots__ = ("token_id", "name", "role", "prefixes", "created_ms", "created_by")
    TOKEN_ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    PREFIXES_FIELD_NUMBER: _ClassVar[int]
    CREATED_MS_FIELD_NUMBER: _ClassVar[int]
    CREATED_BY_FIELD_NUMBER: _ClassVar[int]
    token_id: int
    name: str
    role: Role
    prefixes: _containers.RepeatedScalarFieldContainer[str]
    created_ms: int
    created_by: str
    def __init__(self, token_id: _Optional[int] = ..., name: _Optional[str] = ..., role: _Optional[_Union[Role, str]] = ..., prefixes: _Optional[_Iterable[str]] = ..., created_ms: _Optional[int] = ..., created_by: _Optional[str] = ...) -> None: ...

class RevokeTokenRequest(_message.Message):
    __slots__ = ("token_id",)
    TOKEN_ID_FIELD_NUMBER: _ClassVar[int]
    token_id: int
    def __init__(self, token_id: _Optional[int] = ...) -> None: ...

class RevokeTokenResponse(_message.Message):
    __slots__ = ("revoked", "clock_ms")
    REVOKED_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    revoked: bool
    clock_ms: int
    def __init__(self, revoked: _Optional[bool] = ..., clock_ms: _Optional[int] = ...) -> None: ...

class SetQuotaRequest(_message.Message):
    __slots__ = ("prefix", "identity", "holds", "waiters", "sessions", "request", "runs")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    HOLDS_FIELD_NUMBER: _ClassVar[int]
    WAITERS_FIELD_NUMBER: _ClassVar[int]
    SESSIONS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    RUNS_FIELD_NUMBER: _ClassVar[int]
    prefix: str
    identity: str
    holds: int
    waiters: int
    sessions: int
    request: RequestId
    runs: int
    def __init__(self, prefix: _Optional[str] = ..., identity: _Optional[str] = ..., holds: _Optional[int] = ..., waiters: _Optional[int] = ..., sessions: _Optional[int] = ..., request: _Optional[_Union[RequestId, _Mapping]] = ..., runs: _Optional[int] = ...) -> None: ...

class SetQuotaResponse(_message.Message):
    __slots__ = ("quota", "clock_ms")
    QUOTA_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    quota: Quota
    clock_ms: int
    def __init__(self, quota: _Optional[_Union[Quota, _Mapping]] = ..., clock_ms: _Optional[int] = ...) -> None: ...

class ListQuotasRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListQuotasResponse(_message.Message):
    __slots__ = ("quotas", "clock_ms")
    QUOTAS_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    quotas: _containers.RepeatedCompositeFieldContainer[Quota]
    clock_ms: int
    def __init__(self, quotas: _Optional[_Iterable[_Union[Quota, _Mapping]]] = ..., clock_ms: _Optional[int] = ...) -> None: ...

class RemoveQuotaRequest(_message.Message):
    __slots__ = ("prefix", "identity", "request")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    prefix: str
    identity: str
    request: RequestId
    def __init__(self, prefix: _Optional[str] = ..., identity: _Optional[str] = ..., request: _Optional[_Union[RequestId, _Mapping]] = ...) -> None: ...

class RemoveQuotaResponse(_message.Message):
    __slots__ = ("removed", "clock_ms")
    REMOVED_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    removed: bool
    clock_ms: int
    def __init__(self, removed: _Optional[bool] = ..., clock_ms: _Optional[int] = ...) -> None: ...

class Quota(_message.Message):
    __slots__ = ("prefix", "identity", "holds", "waiters", "sessions", "runs")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    HOLDS_FIELD_NUMBER: _ClassVar[int]
    WAITERS_FIELD_NUMBER: _ClassVar[int]
    SESSIONS_FIELD_NUMBER: _ClassVar[int]
    RUNS_FIELD_NUMBER: _ClassVar[int]
    prefix: str
    identity: str
    holds: QuotaBound
    waiters: QuotaBound
    sessions: QuotaBound
    runs: QuotaBound
    def __init__(self, prefix: _Optional[str] = ..., identity: _Optional[str] = ..., holds: _Optional[_Union[QuotaBound, _Mapping]] = ..., waiters: _Optional[_Union[QuotaBound, _Mapping]] = ..., sessions: _Optional[_Union[QuotaBound, _Mapping]] = ..., runs: _Optional[_Union[QuotaBound, _Mapping]] = ...) -> None: ...

class QuotaBound(_message.Message):
    __slots__ = ("most", "used")
    MOST_FIELD_NUMBER: _ClassVar[int]
    USED_FIELD_NUMBER: _ClassVar[int]
    most: int
    used: int
    def __init__(self, most: _Optional[int] = ..., used: _Optional[int] = ...) -> None: ...

class RegisterRequest(_message.Message):
    __slots__ = ("kind", "name")
    KIND_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    kind: Kind
    name: str
    def __init__(self, kind: _Optional[_Union[Kind, str]] = ..., name: _Optional[str] = ...) -> None: ...

class RegisterResponse(_message.Message):
    __slots__ = ("id", "clock_ms")
    ID_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    id: int
    clock_ms: int
    def __init__(self, id: _Optional[int] = ..., clock_ms: _Optional[int] = ...) -> None: ...

class UnregisterRequest(_message.Message):
    __slots__ = ("kind", "id")
    KIND_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    kind: Kind
    id: int
    def __init__(self, kind: _Optional[_Union[Kind, str]] = ..., id: _Optional[int] = ...) -> None: ...

class UnregisterResponse(_message.Message):
    __slots__ = ("removed", "in_use", "clock_ms")
    REMOVED_FIELD_NUMBER: _ClassVar[int]
    IN_USE_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    removed: bool
    in_use: bool
    clock_ms: int
    def __init__(self, removed: _Optional[bool] = ..., in_use: _Optional[bool] = ..., clock_ms: _Optional[int] = ...) -> None: ...

class ListRegisteredRequest(_message.Message):
    __slots__ = ("kind", "after", "limit", "name", "id")
    KIND_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    kind: Kind
    after: int
    limit: int
    name: str
    id: int
    def __init__(self, kind: _Optional[_Union[Kind, str]] = ..., after: _Optional[int] = ..., limit: _Optional[int] = ..., name: _Optional[str] = ..., id: _Optional[int] = ...) -> None: ...

class ListRegisteredResponse(_message.Message):
    __slots__ = ("entries", "next", "clock_ms")
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    entries: _containers.RepeatedCompositeFieldContainer[RegistryEntry]
    next: int
    clock_ms: int
    def __init__(self, entries: _Optional[_Iterable[_Union[RegistryEntry, _Mapping]]] = ..., next: _Optional[int] = ..., clock_ms: _Optional[int] = ...) -> None: ...

class RegistryEntry(_message.Message):
    __slots__ = ("id", "name")
    ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    id: int
    name: str
    def __init__(self, id: _Optional[int] = ..., name: _Optional[str] = ...) -> None: ...

class ListAwaitedRequest(_message.Message):
    __slots__ = ("prefix", "after", "limit", "token")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    prefix: str
    after: int
    limit: int
    token: int
    def __init__(self, prefix: _Optional[str] = ..., after: _Optional[int] = ..., limit: _Optional[int] = ..., token: _Optional[int] = ...) -> None: ...

class ListAwaitedResponse(_message.Message):
    __slots__ = ("locks", "next", "clock_ms", "staleness", "hides_nothing")
    LOCKS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    STALENESS_FIELD_NUMBER: _ClassVar[int]
    HIDES_NOTHING_FIELD_NUMBER: _ClassVar[int]
    locks: _containers.RepeatedCompositeFieldContainer[AwaitedLock]
    next: int
    clock_ms: int
    staleness: Staleness
    hides_nothing: bool
    def __init__(self, locks: _Optional[_Iterable[_Union[AwaitedLock, _Mapping]]] = ..., next: _Optional[int] = ..., clock_ms: _Optional[int] = ..., staleness: _Optional[_Union[Staleness, _Mapping]] = ..., hides_nothing: _Optional[bool] = ...) -> None: ...

class AwaitedLock(_message.Message):
    __slots__ = ("name", "waiters_count", "since_ms", "holders_count", "holder", "tree", "waiter")
    NAME_FIELD_NUMBER: _ClassVar[int]
    WAITERS_COUNT_FIELD_NUMBER: _ClassVar[int]
    SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    HOLDERS_COUNT_FIELD_NUMBER: _ClassVar[int]
    HOLDER_FIELD_NUMBER: _ClassVar[int]
    TREE_FIELD_NUMBER: _ClassVar[int]
    WAITER_FIELD_NUMBER: _ClassVar[int]
    name: str
    waiters_count: int
    since_ms: int
    holders_count: int
    holder: Holder
    tree: str
    waiter: Waiter
    def __init__(self, name: _Optional[str] = ..., waiters_count: _Optional[int] = ..., since_ms: _Optional[int] = ..., holders_count: _Optional[int] = ..., holder: _Optional[_Union[Holder, _Mapping]] = ..., tree: _Optional[str] = ..., waiter: _Optional[_Union[Waiter, _Mapping]] = ...) -> None: ...

class SearchRequest(_message.Message):
    __slots__ = ("prefix", "owner", "mode", "session_id", "only_awaited", "group", "order", "reverse", "after", "limit")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    SESSION_ID_FIELD_NUMBER: _ClassVar[int]
    ONLY_AWAITED_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    ORDER_FIELD_NUMBER: _ClassVar[int]
    REVERSE_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    prefix: str
    owner: str
    mode: ModeFilter
    session_id: int
    only_awaited: bool
    group: bool
    order: SearchOrder
    reverse: bool
    after: str
    limit: int
    def __init__(self, prefix: _Optional[str] = ..., owner: _Optional[str] = ..., mode: _Optional[_Union[ModeFilter, str]] = ..., session_id: _Optional[int] = ..., only_awaited: _Optional[bool] = ..., group: _Optional[bool] = ..., order: _Optional[_Union[SearchOrder, str]] = ..., reverse: _Optional[bool] = ..., after: _Optional[str] = ..., limit: _Optional[int] = ...) -> None: ...

class SearchResponse(_message.Message):
    __slots__ = ("rows", "next", "total_rows", "total_locks", "clock_ms")
    ROWS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    TOTAL_ROWS_FIELD_NUMBER: _ClassVar[int]
    TOTAL_LOCKS_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    rows: _containers.RepeatedCompositeFieldContainer[SearchRow]
    next: str
    total_rows: int
    total_locks: int
    clock_ms: int
    def __init__(self, rows: _Optional[_Iterable[_Union[SearchRow, _Mapping]]] = ..., next: _Optional[str] = ..., total_rows: _Optional[int] = ..., total_locks: _Optional[int] = ..., clock_ms: _Optional[int] = ...) -> None: ...

class SearchRow(_message.Message):
    __slots__ = ("name", "locks", "holders_count", "waiters_count", "holder", "size", "slots_held", "awaited_since_ms")
    NAME_FIELD_NUMBER: _ClassVar[int]
    LOCKS_FIELD_NUMBER: _ClassVar[int]
    HOLDERS_COUNT_FIELD_NUMBER: _ClassVar[int]
    WAITERS_COUNT_FIELD_NUMBER: _ClassVar[int]
    HOLDER_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    SLOTS_HELD_FIELD_NUMBER: _ClassVar[int]
    AWAITED_SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    name: str
    locks: int
    holders_count: int
    waiters_count: int
    holder: Holder
    size: int
    slots_held: int
    awaited_since_ms: int
    def __init__(self, name: _Optional[str] = ..., locks: _Optional[int] = ..., holders_count: _Optional[int] = ..., waiters_count: _Optional[int] = ..., holder: _Optional[_Union[Holder, _Mapping]] = ..., size: _Optional[int] = ..., slots_held: _Optional[int] = ..., awaited_since_ms: _Optional[int] = ...) -> None: ...

class ListSessionsRequest(_message.Message):
    __slots__ = ("after", "limit", "owner", "owner_part")
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    OWNER_PART_FIELD_NUMBER: _ClassVar[int]
    after: int
    limit: int
    owner: str
    owner_part: str
    def __init__(self, after: _Optional[int] = ..., limit: _Optional[int] = ..., owner: _Optional[str] = ..., owner_part: _Optional[str] = ...) -> None: ...

class ListSessionsResponse(_message.Message):
    __slots__ = ("sessions", "next", "clock_ms", "staleness")
    SESSIONS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    STALENESS_FIELD_NUMBER: _ClassVar[int]
    sessions: _containers.RepeatedCompositeFieldContainer[SessionEntry]
    next: int
    clock_ms: int
    staleness: Staleness
    def __init__(self, sessions: _Optional[_Iterable[_Union[SessionEntry, _Mapping]]] = ..., next: _Optional[int] = ..., clock_ms: _Optional[int] = ..., staleness: _Optional[_Union[Staleness, _Mapping]] = ...) -> None: ...

class SessionEntry(_message.Message):
    __slots__ = ("session_id", "owner", "identity", "ttl_ms", "lease_remaining_ms", "holds", "waiters")
    SESSION_ID_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    LEASE_REMAINING_MS_FIELD_NUMBER: _ClassVar[int]
    HOLDS_FIELD_NUMBER: _ClassVar[int]
    WAITERS_FIELD_NUMBER: _ClassVar[int]
    session_id: int
    owner: str
    identity: str
    ttl_ms: int
    lease_remaining_ms: int
    holds: int
    waiters: int
    def __init__(self, session_id: _Optional[int] = ..., owner: _Optional[str] = ..., identity: _Optional[str] = ..., ttl_ms: _Optional[int] = ..., lease_remaining_ms: _Optional[int] = ..., holds: _Optional[int] = ..., waiters: _Optional[int] = ...) -> None: ...
