"""Converts stored jobs and eHive jobs to the form in which the event service's callers see them."""

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import StrEnum
from typing import Any, Final

from lockd.workflows.databases import Address, BadAddress
from lockd.workflows.databases.fingerprint import digest
from lockd.workflows.event.corrections import Correction, warning
from lockd.workflows.event.ehive import JobState
from lockd.workflows.event.memory import EventMemory
from lockd.workflows.event.portable import portable
from lockd.workflows.jobs import Job, WrongState
from lockd.workflows.jobs import State as EngineState
from lockd.workflows.jobs.values import StepState
from lockd.workflows.passwords import mask_passwords

KIND: Final = "event"
ALL_LOCKS: Final = "event:"  # the prefix of the locks of all processes
OVERLAPPED: Final = "overlapped"  # the label of the jobs that a handover has ever overlapped; its value is "yes"
PROCESS_STEP: Final = "process"
STEP_NAMES: Final = (PROCESS_STEP, "events")
LATEST: Final = 1e11  # a Unix time in the year 5138; a greater number must be in another unit


class State(StrEnum):
    SUBMITTED = "SUBMITTED"
    RUNNING = "RUNNING"
    WAITING = "WAITING"  # someone else holds the lock of its process and genome
    COMPLETE = "COMPLETE"
    FAILED = "FAILED"
    CANCELLED = "CANCELLED"

    @property
    def is_final(self) -> bool:
        return self in (State.COMPLETE, State.FAILED, State.CANCELLED)


IN_PROGRESS: Final = frozenset({EngineState.RUNNING, EngineState.RETRYING})
"""A job in one of these states is shown in the state of its process, which is one of _STAGES."""
_STAGES: Final = frozenset({State.SUBMITTED, State.RUNNING, State.FAILED})
_SHOWN_AS: Final = {
    EngineState.QUEUED: State.SUBMITTED,
    EngineState.WAITING: State.WAITING,
    EngineState.SUCCEEDED: State.COMPLETE,
    EngineState.FAILED: State.FAILED,
    EngineState.CANCELLED: State.CANCELLED,
}


class AlreadyRunning(WrongState):
    """The request was refused because a process is still running."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EventJob:
    """The run of one process for one event, as callers see it. Passwords are masked, and times are Unix times.

    `id` is unique within the process, and is the eHive job's id if there is one. `task` is the id of the stored job
    that tracks the run, or is empty if another program created it. `locks` are the names that a caller's prefixes must
    cover to see the job. `overtaken_by` is the id of a newer job that a retry of this one would run after.
    `correction` is the change of its database because of which it cannot succeed. `existed` is set in the result of
    a submission that has found the job instead of creating it.
    """

    process: str
    id: str
    task: str = ""
    event: Mapping[str, Any] | None = None
    state: State
    message: str = ""
    waits_for: tuple[str, ...] = ()
    waits_for_locks: tuple[str, ...] = ()
    steps: tuple[StepState, ...] = ()
    progress_complete: int = 0
    progress_total: int = 0
    output: Mapping[str, Any] | None = None
    created: float | None = None
    completed: float | None = None
    locks: tuple[str, ...] = (ALL_LOCKS,)
    overtaken_by: str = ""
    correction: Correction | None = None
    overlapped_by: tuple[str, ...] = ()
    existed: bool = field(default=False, compare=False)


def view_of(job: Job) -> EventJob:
    """Returns a job of this service as callers see it. A damaged job is named by its labels."""
    process, id = name_of(job)
    memory, message = EventMemory.of(job.memory), job.damage or job.message
    if memory.correction and state_of(job) is State.RUNNING and memory.correction["text"] not in message:
        message = f"{warning(memory.correction, process)}. {message}"  # eHive's progress has replaced that report.
    return EventJob(
        process=process,
        id=id,
        task=job.id,
        event=_displayable(job.spec.get("event"), "event"),
        state=state_of(job),
        message=mask_passwords(message),
        waits_for=job.waits_for,
        waits_for_locks=job.waits_for_locks,
        steps=job.step_states(STEP_NAMES),
        progress_complete=job.progress_complete,
        progress_total=job.progress_total,
        output=_displayable(memory.output, "output"),
        created=job.created,
        completed=job.ended,
        locks=locks_of(job),
        correction=memory.correction,
        overlapped_by=memory.overlappers(),
    )


def name_of(job: Job) -> tuple[str, str]:
    """Returns the process and the id by which callers know a job."""
    event_id, _, process = job.id.rpartition(":")
    return process, str(job.spec.get("job") or job.labels.get("job") or event_id)


def locks_of(job: Job) -> tuple[str]:
    """Returns the names that a caller's prefixes must cover to see a job."""
    genome = job.labels.get("genome")
    return (lock_of(name_of(job)[0], genome) if genome else ALL_LOCKS,)


def label_of(job: Job) -> str:
    """Returns a job's name in messages, such as `dump_dna 21`."""
    return " ".join(name_of(job))


def lock_of(process: str, genome: str) -> str:
    """Returns the name of the lock whose holder alone may run a process for a genome."""
    return f"{ALL_LOCKS}{process}:{genome}"


def database_of(event: Mapping[str, Any]) -> Address | None:
    """Returns the database in an event's `database_uri`, also with options that only the process understands."""
    uri = event.get("database_uri")
    for text in (uri, uri.rpartition("?")[0]) if isinstance(uri, str) else ():
        with suppress(BadAddress):
            return Address.parse(text)
    return None


def database_label(database: Address) -> str:
    """Returns the label by which the jobs on a database are found. It is a hash, because a path may be too long."""
    return digest(database.resource)


def view_of_foreign(process: str, id: str, remote: JobState, owners: Sequence[str]) -> EventJob:
    """Converts an eHive job that this service did not create. `owners` are the processes that run its analysis."""
    input = _as_object(remote.input, "input") or {}
    event = _as_object(input.get("event", input), "event") or {}
    genome = event.get("genome")
    return EventJob(
        process=process,
        id=id,
        event=_displayable(event, "event"),
        state=State[remote.status.name],
        message=mask_passwords(remote.message),
        progress_complete=remote.complete,
        progress_total=remote.total,
        output=_displayable(remote.output, "output"),
        created=_unix_time(input.get("timestamp")),
        completed=_unix_time(remote.completed),
        locks=tuple(lock_of(owner, genome if isinstance(genome, str) else "") for owner in owners) or (ALL_LOCKS,),
    )


def _unix_time(value: Any) -> float | None:
    """Converts a Unix time or an ISO date, in UTC by default, to a Unix time. Returns None for anything else."""
    if isinstance(value, int | float):
        return value if 0 < value < LATEST else None
    try:
        found = datetime.fromisoformat(value)
    except TypeError, ValueError:
        return None
    return _unix_time((found if found.tzinfo else found.replace(tzinfo=UTC)).timestamp())


def _displayable(value: Any, name: str) -> Any:
    return mask_passwords(portable(_as_object(value, name)))


def _as_object(value: Any, name: str) -> Any:
    """Wraps a value in an object with the single field `name`, unless it is already an object or is None."""
    return value if value is None or isinstance(value, dict) else {name: value}


def state_of(job: Job) -> State:
    """Returns the state in which callers see a job."""
    return shown_state(job.state, str(EventMemory.of(job.memory).stage))


def shown_state(stored: EngineState, stage: str) -> State:
    """Converts the job engine's state. `stage` is the state of the job's process, as the job last stored it."""
    if stored in IN_PROGRESS:
        return State(stage) if stage in _STAGES else State.SUBMITTED
    return _SHOWN_AS[stored]


def stored_states(shown: Collection[State]) -> set[EngineState]:
    """Returns the job engine's states in which jobs that are shown in these states can be stored."""
    stored = {each for each, state in _SHOWN_AS.items() if state in shown}
    return stored | IN_PROGRESS if _STAGES.intersection(shown) else stored
