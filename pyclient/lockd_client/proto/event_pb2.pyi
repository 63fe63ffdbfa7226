from google.protobuf import struct_pb2 as _struct_pb2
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
    SUBMITTED: _ClassVar[State]
    RUNNING: _ClassVar[State]
    WAITING: _ClassVar[State]
    COMPLETE: _ClassVar[State]
    FAILED: _ClassVar[State]
    CANCELLED: _ClassVar[State]

class IfRunning(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    WAIT: _ClassVar[IfRunning]
    REFUSE: _ClassVar[IfRunning]
STATE_UNSPECIFIED: State
SUBMITTED: State
RUNNING: State
WAITING: State
COMPLETE: State
FAILED: State
CANCELLED: State
WAIT: IfRunning
REFUSE: IfRunning

class Job(_message.Message):
    __slots__ = ("process", "id", "task", "event", "state", "message", "waits_for", "progress_complete", "progress_total", "output", "created_ms", "completed_ms", "omitted", "waits_for_locks", "steps", "overtaken_by", "correction", "overlapped_by", "cannot_retry")
    PROCESS_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    EVENT_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    WAITS_FOR_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_COMPLETE_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_TOTAL_FIELD_NUMBER: _ClassVar[int]
    OUTPUT_FIELD_NUMBER: _ClassVar[int]
    CREATED_MS_FIELD_NUMBER: _ClassVar[int]
    COMPLETED_MS_FIELD_NUMBER: _ClassVar[int]
    OMITTED_FIELD_NUMBER: _ClassVar[int]
    WAITS_FOR_LOCKS_FIELD_NUMBER: _ClassVar[int]
    STEPS_FIELD_NUMBER: _ClassVar[int]
    OVERTAKEN_BY_FIELD_NUMBER: _ClassVar[int]
    CORRECTION_FIELD_NUMBER: _ClassVar[int]
    OVERLAPPED_BY_FIELD_NUMBER: _ClassVar[int]
    CANNOT_RETRY_FIELD_NUMBER: _ClassVar[int]
    process: str
    id: str
    task: str
    event: _struct_pb2.Struct
    state: State
    message: str
    waits_for: _containers.RepeatedScalarFieldContainer[str]
    progress_complete: int
    progress_total: int
    output: _struct_pb2.Struct
    created_ms: int
    completed_ms: int
    omitted: _containers.RepeatedScalarFieldContainer[str]
    waits_for_locks: _containers.RepeatedScalarFieldContainer[str]
    steps: _containers.RepeatedCompositeFieldContainer[Step]
    overtaken_by: str
    correction: Correction
    overlapped_by: _containers.RepeatedScalarFieldContainer[str]
    cannot_retry: str
    def __init__(self, process: _Optional[str] = ..., id: _Optional[str] = ..., task: _Optional[str] = ..., event: _Optional[_Union[_struct_pb2.Struct, _Mapping]] = ..., state: _Optional[_Union[State, str]] = ..., message: _Optional[str] = ..., waits_for: _Optional[_Iterable[str]] = ..., progress_complete: _Optional[int] = ..., progress_total: _Optional[int] = ..., output: _Optional[_Union[_struct_pb2.Struct, _Mapping]] = ..., created_ms: _Optional[int] = ..., completed_ms: _Optional[int] = ..., omitted: _Optional[_Iterable[str]] = ..., waits_for_locks: _Optional[_Iterable[str]] = ..., steps: _Optional[_Iterable[_Union[Step, _Mapping]]] = ..., overtaken_by: _Optional[str] = ..., correction: _Optional[_Union[Correction, _Mapping]] = ..., overlapped_by: _Optional[_Iterable[str]] = ..., cannot_retry: _Optional[str] = ...) -> None: ...

class Correction(_message.Message):
    __slots__ = ("kind", "handover", "url")
    class Kind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        KIND_UNSPECIFIED: _ClassVar[Correction.Kind]
        REPLACED: _ClassVar[Correction.Kind]
        ROLLED_BACK: _ClassVar[Correction.Kind]
        DROPPED: _ClassVar[Correction.Kind]
        UNKNOWN: _ClassVar[Correction.Kind]
    KIND_UNSPECIFIED: Correction.Kind
    REPLACED: Correction.Kind
    ROLLED_BACK: Correction.Kind
    DROPPED: Correction.Kind
    UNKNOWN: Correction.Kind
    KIND_FIELD_NUMBER: _ClassVar[int]
    HANDOVER_FIELD_NUMBER: _ClassVar[int]
    URL_FIELD_NUMBER: _ClassVar[int]
    kind: Correction.Kind
    handover: str
    url: str
    def __init__(self, kind: _Optional[_Union[Correction.Kind, str]] = ..., handover: _Optional[str] = ..., url: _Optional[str] = ...) -> None: ...

class Step(_message.Message):
    __slots__ = ("name", "done", "began_ms", "ended_ms")
    NAME_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    BEGAN_MS_FIELD_NUMBER: _ClassVar[int]
    ENDED_MS_FIELD_NUMBER: _ClassVar[int]
    name: str
    done: bool
    began_ms: int
    ended_ms: int
    def __init__(self, name: _Optional[str] = ..., done: _Optional[bool] = ..., began_ms: _Optional[int] = ..., ended_ms: _Optional[int] = ...) -> None: ...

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

class SubmitRequest(_message.Message):
    __slots__ = ("event", "if_running", "id")
    EVENT_FIELD_NUMBER: _ClassVar[int]
    IF_RUNNING_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    event: _struct_pb2.Struct
    if_running: IfRunning
    id: str
    def __init__(self, event: _Optional[_Union[_struct_pb2.Struct, _Mapping]] = ..., if_running: _Optional[_Union[IfRunning, str]] = ..., id: _Optional[str] = ...) -> None: ...

class SubmitResponse(_message.Message):
    __slots__ = ("jobs", "existed")
    JOBS_FIELD_NUMBER: _ClassVar[int]
    EXISTED_FIELD_NUMBER: _ClassVar[int]
    jobs: _containers.RepeatedCompositeFieldContainer[Job]
    existed: bool
    def __init__(self, jobs: _Optional[_Iterable[_Union[Job, _Mapping]]] = ..., existed: _Optional[bool] = ...) -> None: ...

class GetRequest(_message.Message):
    __slots__ = ("process", "id")
    PROCESS_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    process: str
    id: str
    def __init__(self, process: _Optional[str] = ..., id: _Optional[str] = ...) -> None: ...

class GetResponse(_message.Message):
    __slots__ = ("job", "reports")
    JOB_FIELD_NUMBER: _ClassVar[int]
    REPORTS_FIELD_NUMBER: _ClassVar[int]
    job: Job
    reports: _containers.RepeatedCompositeFieldContainer[Report]
    def __init__(self, job: _Optional[_Union[Job, _Mapping]] = ..., reports: _Optional[_Iterable[_Union[Report, _Mapping]]] = ...) -> None: ...

class ListRequest(_message.Message):
    __slots__ = ("process", "genome", "states", "page_size", "page_token", "genome_contains", "database", "overlapped")
    PROCESS_FIELD_NUMBER: _ClassVar[int]
    GENOME_FIELD_NUMBER: _ClassVar[int]
    STATES_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    GENOME_CONTAINS_FIELD_NUMBER: _ClassVar[int]
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    OVERLAPPED_FIELD_NUMBER: _ClassVar[int]
    process: str
    genome: str
    states: _containers.RepeatedScalarFieldContainer[State]
    page_size: int
    page_token: str
    genome_contains: str
    database: str
    overlapped: bool
    def __init__(self, process: _Optional[str] = ..., genome: _Optional[str] = ..., states: _Optional[_Iterable[_Union[State, str]]] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ..., genome_contains: _Optional[str] = ..., database: _Optional[str] = ..., overlapped: _Optional[bool] = ...) -> None: ...

class ListResponse(_message.Message):
    __slots__ = ("jobs", "next_page_token", "missing", "public_url")
    JOBS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    PUBLIC_URL_FIELD_NUMBER: _ClassVar[int]
    jobs: _containers.RepeatedCompositeFieldContainer[Job]
    next_page_token: str
    missing: str
    public_url: str
    def __init__(self, jobs: _Optional[_Iterable[_Union[Job, _Mapping]]] = ..., next_page_token: _Optional[str] = ..., missing: _Optional[str] = ..., public_url: _Optional[str] = ...) -> None: ...

class DeleteRequest(_message.Message):
    __slots__ = ("process", "id")
    PROCESS_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    process: str
    id: str
    def __init__(self, process: _Optional[str] = ..., id: _Optional[str] = ...) -> None: ...

class DeleteResponse(_message.Message):
    __slots__ = ("message",)
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    message: str
    def __init__(self, message: _Optional[str] = ...) -> None: ...

class RetryRequest(_message.Message):
    __slots__ = ("process", "id", "request_id", "out_of_order")
    PROCESS_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    OUT_OF_ORDER_FIELD_NUMBER: _ClassVar[int]
    process: str
    id: str
    request_id: str
    out_of_order: bool
    def __init__(self, process: _Optional[str] = ..., id: _Optional[str] = ..., request_id: _Optional[str] = ..., out_of_order: _Optional[bool] = ...) -> None: ...

class RetryResponse(_message.Message):
    __slots__ = ("job",)
    JOB_FIELD_NUMBER: _ClassVar[int]
    job: Job
    def __init__(self, job: _Optional[_Union[Job, _Mapping]] = ...) -> None: ...

class CancelRequest(_message.Message):
    __slots__ = ("process", "id")
    PROCESS_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    process: str
    id: str
    def __init__(self, process: _Optional[str] = ..., id: _Optional[str] = ...) -> None: ...

class CancelResponse(_message.Message):
    __slots__ = ("job",)
    JOB_FIELD_NUMBER: _ClassVar[int]
    job: Job
    def __init__(self, job: _Optional[_Union[Job, _Mapping]] = ...) -> None: ...

class WatchRequest(_message.Message):
    __slots__ = ("process", "id")
    PROCESS_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    process: str
    id: str
    def __init__(self, process: _Optional[str] = ..., id: _Optional[str] = ...) -> None: ...

class WatchResponse(_message.Message):
    __slots__ = ("job",)
    JOB_FIELD_NUMBER: _ClassVar[int]
    job: Job
    def __init__(self, job: _Optional[_Union[Job, _Mapping]] = ...) -> None: ...

class ListTypesRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListTypesResponse(_message.Message):
    __slots__ = ("types", "processes")
    TYPES_FIELD_NUMBER: _ClassVar[int]
    PROCESSES_FIELD_NUMBER: _ClassVar[int]
    types: _containers.RepeatedCompositeFieldContainer[Type]
    processes: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, types: _Optional[_Iterable[_Union[Type, _Mapping]]] = ..., processes: _Optional[_Iterable[str]] = ...) -> None: ...

class Type(_message.Message):
    __slots__ = ("type", "processes")
    TYPE_FIELD_NUMBER: _ClassVar[int]
    PROCESSES_FIELD_NUMBER: _ClassVar[int]
    type: str
    processes: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, type: _Optional[str] = ..., processes: _Optional[_Iterable[str]] = ...) -> None: ...

class StatusRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class StatusResponse(_message.Message):
    __slots__ = ("version", "identity", "caller_role", "trouble", "jobs", "lockd_console")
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
    version: str
    identity: str
    caller_role: str
    trouble: str
    jobs: _containers.ScalarMap[str, int]
    lockd_console: str
    def __init__(self, version: _Optional[str] = ..., identity: _Optional[str] = ..., caller_role: _Optional[str] = ..., trouble: _Optional[str] = ..., jobs: _Optional[_Mapping[str, int]] = ..., lockd_console: _Optional[str] = ...) -> None: ...
