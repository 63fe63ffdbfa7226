from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class State(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    STATE_UNSPECIFIED: _ClassVar[State]
    QUEUED: _ClassVar[State]
    RUNNING: _ClassVar[State]
    WAITING: _ClassVar[State]
    RETRYING: _ClassVar[State]
    SUCCEEDED: _ClassVar[State]
    FAILED: _ClassVar[State]
    CANCELLED: _ClassVar[State]
STATE_UNSPECIFIED: State
QUEUED: State
RUNNING: State
WAITING: State
RETRYING: State
SUCCEEDED: State
FAILED: State
CANCELLED: State

class Handover(_message.Message):
    __slots__ = ("token", "src_uri", "tgt_uri", "contact", "comment", "state", "step", "message", "waits_for", "progress_complete", "progress_total", "created_ms", "changed_ms", "ended_ms", "database", "release", "submitted_by", "waits_for_locks", "steps", "summary")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    SRC_URI_FIELD_NUMBER: _ClassVar[int]
    TGT_URI_FIELD_NUMBER: _ClassVar[int]
    CONTACT_FIELD_NUMBER: _ClassVar[int]
    COMMENT_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    WAITS_FOR_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_COMPLETE_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_TOTAL_FIELD_NUMBER: _ClassVar[int]
    CREATED_MS_FIELD_NUMBER: _ClassVar[int]
    CHANGED_MS_FIELD_NUMBER: _ClassVar[int]
    ENDED_MS_FIELD_NUMBER: _ClassVar[int]
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    SUBMITTED_BY_FIELD_NUMBER: _ClassVar[int]
    WAITS_FOR_LOCKS_FIELD_NUMBER: _ClassVar[int]
    STEPS_FIELD_NUMBER: _ClassVar[int]
    SUMMARY_FIELD_NUMBER: _ClassVar[int]
    token: str
    src_uri: str
    tgt_uri: str
    contact: str
    comment: str
    state: State
    step: str
    message: str
    waits_for: _containers.RepeatedScalarFieldContainer[str]
    progress_complete: int
    progress_total: int
    created_ms: int
    changed_ms: int
    ended_ms: int
    database: str
    release: int
    submitted_by: str
    waits_for_locks: _containers.RepeatedScalarFieldContainer[str]
    steps: _containers.RepeatedCompositeFieldContainer[Step]
    summary: str
    def __init__(self, token: _Optional[str] = ..., src_uri: _Optional[str] = ..., tgt_uri: _Optional[str] = ..., contact: _Optional[str] = ..., comment: _Optional[str] = ..., state: _Optional[_Union[State, str]] = ..., step: _Optional[str] = ..., message: _Optional[str] = ..., waits_for: _Optional[_Iterable[str]] = ..., progress_complete: _Optional[int] = ..., progress_total: _Optional[int] = ..., created_ms: _Optional[int] = ..., changed_ms: _Optional[int] = ..., ended_ms: _Optional[int] = ..., database: _Optional[str] = ..., release: _Optional[int] = ..., submitted_by: _Optional[str] = ..., waits_for_locks: _Optional[_Iterable[str]] = ..., steps: _Optional[_Iterable[_Union[Step, _Mapping]]] = ..., summary: _Optional[str] = ...) -> None: ...

class Step(_message.Message):
    __slots__ = ("name", "done", "began_ms", "ended_ms", "skipped")
    NAME_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    BEGAN_MS_FIELD_NUMBER: _ClassVar[int]
    ENDED_MS_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_FIELD_NUMBER: _ClassVar[int]
    name: str
    done: bool
    began_ms: int
    ended_ms: int
    skipped: bool
    def __init__(self, name: _Optional[str] = ..., done: _Optional[bool] = ..., began_ms: _Optional[int] = ..., ended_ms: _Optional[int] = ..., skipped: _Optional[bool] = ...) -> None: ...

class Report(_message.Message):
    __slots__ = ("id", "level", "message", "time_ms")
    ID_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    id: int
    level: str
    message: str
    time_ms: int
    def __init__(self, id: _Optional[int] = ..., level: _Optional[str] = ..., message: _Optional[str] = ..., time_ms: _Optional[int] = ...) -> None: ...

class EventJob(_message.Message):
    __slots__ = ("type", "genome", "process", "url", "id", "state", "retried")
    TYPE_FIELD_NUMBER: _ClassVar[int]
    GENOME_FIELD_NUMBER: _ClassVar[int]
    PROCESS_FIELD_NUMBER: _ClassVar[int]
    URL_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    RETRIED_FIELD_NUMBER: _ClassVar[int]
    type: str
    genome: str
    process: str
    url: str
    id: str
    state: str
    retried: bool
    def __init__(self, type: _Optional[str] = ..., genome: _Optional[str] = ..., process: _Optional[str] = ..., url: _Optional[str] = ..., id: _Optional[str] = ..., state: _Optional[str] = ..., retried: _Optional[bool] = ...) -> None: ...

class Successor(_message.Message):
    __slots__ = ("token", "database")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    token: str
    database: str
    def __init__(self, token: _Optional[str] = ..., database: _Optional[str] = ...) -> None: ...

class SubmitRequest(_message.Message):
    __slots__ = ("src_uri", "tgt_uri", "contact", "comment", "token", "drop_unreadable", "unless_submitted")
    SRC_URI_FIELD_NUMBER: _ClassVar[int]
    TGT_URI_FIELD_NUMBER: _ClassVar[int]
    CONTACT_FIELD_NUMBER: _ClassVar[int]
    COMMENT_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    DROP_UNREADABLE_FIELD_NUMBER: _ClassVar[int]
    UNLESS_SUBMITTED_FIELD_NUMBER: _ClassVar[int]
    src_uri: str
    tgt_uri: str
    contact: str
    comment: str
    token: str
    drop_unreadable: bool
    unless_submitted: bool
    def __init__(self, src_uri: _Optional[str] = ..., tgt_uri: _Optional[str] = ..., contact: _Optional[str] = ..., comment: _Optional[str] = ..., token: _Optional[str] = ..., drop_unreadable: _Optional[bool] = ..., unless_submitted: _Optional[bool] = ...) -> None: ...

class SubmitResponse(_message.Message):
    __slots__ = ("handover", "existed")
    HANDOVER_FIELD_NUMBER: _ClassVar[int]
    EXISTED_FIELD_NUMBER: _ClassVar[int]
    handover: Handover
    existed: bool
    def __init__(self, handover: _Optional[_Union[Handover, _Mapping]] = ..., existed: _Optional[bool] = ...) -> None: ...

class DryRunResponse(_message.Message):
    __slots__ = ("src_uri", "tgt_uri", "creates", "replaces", "drops", "problems", "notes")
    SRC_URI_FIELD_NUMBER: _ClassVar[int]
    TGT_URI_FIELD_NUMBER: _ClassVar[int]
    CREATES_FIELD_NUMBER: _ClassVar[int]
    REPLACES_FIELD_NUMBER: _ClassVar[int]
    DROPS_FIELD_NUMBER: _ClassVar[int]
    PROBLEMS_FIELD_NUMBER: _ClassVar[int]
    NOTES_FIELD_NUMBER: _ClassVar[int]
    src_uri: str
    tgt_uri: str
    creates: _containers.RepeatedScalarFieldContainer[str]
    replaces: _containers.RepeatedScalarFieldContainer[str]
    drops: _containers.RepeatedScalarFieldContainer[str]
    problems: _containers.RepeatedScalarFieldContainer[str]
    notes: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, src_uri: _Optional[str] = ..., tgt_uri: _Optional[str] = ..., creates: _Optional[_Iterable[str]] = ..., replaces: _Optional[_Iterable[str]] = ..., drops: _Optional[_Iterable[str]] = ..., problems: _Optional[_Iterable[str]] = ..., notes: _Optional[_Iterable[str]] = ...) -> None: ...

class GetRequest(_message.Message):
    __slots__ = ("token",)
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    token: str
    def __init__(self, token: _Optional[str] = ...) -> None: ...

class GetResponse(_message.Message):
    __slots__ = ("handover", "reports", "event_jobs", "successor", "cannot_retry")
    HANDOVER_FIELD_NUMBER: _ClassVar[int]
    REPORTS_FIELD_NUMBER: _ClassVar[int]
    EVENT_JOBS_FIELD_NUMBER: _ClassVar[int]
    SUCCESSOR_FIELD_NUMBER: _ClassVar[int]
    CANNOT_RETRY_FIELD_NUMBER: _ClassVar[int]
    handover: Handover
    reports: _containers.RepeatedCompositeFieldContainer[Report]
    event_jobs: _containers.RepeatedCompositeFieldContainer[EventJob]
    successor: Successor
    cannot_retry: str
    def __init__(self, handover: _Optional[_Union[Handover, _Mapping]] = ..., reports: _Optional[_Iterable[_Union[Report, _Mapping]]] = ..., event_jobs: _Optional[_Iterable[_Union[EventJob, _Mapping]]] = ..., successor: _Optional[_Union[Successor, _Mapping]] = ..., cannot_retry: _Optional[str] = ...) -> None: ...

class ListEventJobsRequest(_message.Message):
    __slots__ = ("token",)
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    token: str
    def __init__(self, token: _Optional[str] = ...) -> None: ...

class ListEventJobsResponse(_message.Message):
    __slots__ = ("started", "overlapped", "running", "missing")
    STARTED_FIELD_NUMBER: _ClassVar[int]
    OVERLAPPED_FIELD_NUMBER: _ClassVar[int]
    RUNNING_FIELD_NUMBER: _ClassVar[int]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    started: _containers.RepeatedCompositeFieldContainer[EventJob]
    overlapped: _containers.RepeatedCompositeFieldContainer[EventJob]
    running: _containers.RepeatedCompositeFieldContainer[EventJob]
    missing: str
    def __init__(self, started: _Optional[_Iterable[_Union[EventJob, _Mapping]]] = ..., overlapped: _Optional[_Iterable[_Union[EventJob, _Mapping]]] = ..., running: _Optional[_Iterable[_Union[EventJob, _Mapping]]] = ..., missing: _Optional[str] = ...) -> None: ...

class CountOverlapsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class CountOverlapsResponse(_message.Message):
    __slots__ = ("jobs", "missing")
    class JobsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    JOBS_FIELD_NUMBER: _ClassVar[int]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    jobs: _containers.ScalarMap[str, int]
    missing: str
    def __init__(self, jobs: _Optional[_Mapping[str, int]] = ..., missing: _Optional[str] = ...) -> None: ...

class ListRequest(_message.Message):
    __slots__ = ("release", "contact", "states", "page_size", "page_token", "database", "database_contains")
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    CONTACT_FIELD_NUMBER: _ClassVar[int]
    STATES_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    DATABASE_CONTAINS_FIELD_NUMBER: _ClassVar[int]
    release: int
    contact: str
    states: _containers.RepeatedScalarFieldContainer[State]
    page_size: int
    page_token: str
    database: str
    database_contains: str
    def __init__(self, release: _Optional[int] = ..., contact: _Optional[str] = ..., states: _Optional[_Iterable[_Union[State, str]]] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ..., database: _Optional[str] = ..., database_contains: _Optional[str] = ...) -> None: ...

class ListResponse(_message.Message):
    __slots__ = ("handovers", "next_page_token")
    HANDOVERS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    handovers: _containers.RepeatedCompositeFieldContainer[Handover]
    next_page_token: str
    def __init__(self, handovers: _Optional[_Iterable[_Union[Handover, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class RetryRequest(_message.Message):
    __slots__ = ("token", "recheck", "request_id")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    RECHECK_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    token: str
    recheck: bool
    request_id: str
    def __init__(self, token: _Optional[str] = ..., recheck: _Optional[bool] = ..., request_id: _Optional[str] = ...) -> None: ...

class RetryResponse(_message.Message):
    __slots__ = ("handover",)
    HANDOVER_FIELD_NUMBER: _ClassVar[int]
    handover: Handover
    def __init__(self, handover: _Optional[_Union[Handover, _Mapping]] = ...) -> None: ...

class CancelRequest(_message.Message):
    __slots__ = ("token",)
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    token: str
    def __init__(self, token: _Optional[str] = ...) -> None: ...

class CancelResponse(_message.Message):
    __slots__ = ("handover",)
    HANDOVER_FIELD_NUMBER: _ClassVar[int]
    handover: Handover
    def __init__(self, handover: _Optional[_Union[Handover, _Mapping]] = ...) -> None: ...

class DeleteRequest(_message.Message):
    __slots__ = ("token",)
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    token: str
    def __init__(self, token: _Optional[str] = ...) -> None: ...

class DeleteResponse(_message.Message):
    __slots__ = ("message",)
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    message: str
    def __init__(self, message: _Optional[str] = ...) -> None: ...

class WatchRequest(_message.Message):
    __slots__ = ("token",)
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    token: str
    def __init__(self, token: _Optional[str] = ...) -> None: ...

class WatchResponse(_message.Message):
    __slots__ = ("handover", "reports")
    HANDOVER_FIELD_NUMBER: _ClassVar[int]
    REPORTS_FIELD_NUMBER: _ClassVar[int]
    handover: Handover
    reports: _containers.RepeatedCompositeFieldContainer[Report]
    def __init__(self, handover: _Optional[_Union[Handover, _Mapping]] = ..., reports: _Optional[_Iterable[_Union[Report, _Mapping]]] = ...) -> None: ...

class StatusRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class StatusResponse(_message.Message):
    __slots__ = ("version", "identity", "caller_role", "trouble", "jobs", "lockd_console", "has_staging")
    class JobsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    VERSION_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    CALLER_ROLE_FIELD_NUMBER: _ClassVar[int]
    TROUBLE_FIELD_NUMBER: _ClassVar[int]
    JOBS_FIELD_NUMBER: _ClassVar[int]
    LOCKD_CONSOLE_FIELD_NUMBER: _ClassVar[int]
    HAS_STAGING_FIELD_NUMBER: _ClassVar[int]
    version: str
    identity: str
    caller_role: str
    trouble: str
    jobs: _containers.ScalarMap[str, int]
    lockd_console: str
    has_staging: bool
    def __init__(self, version: _Optional[str] = ..., identity: _Optional[str] = ..., caller_role: _Optional[str] = ..., trouble: _Optional[str] = ..., jobs: _Optional[_Mapping[str, int]] = ..., lockd_console: _Optional[str] = ..., has_staging: _Optional[bool] = ...) -> None: ...
