"""The value types of the job engine. Times are in seconds since the Unix epoch."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, NamedTuple

from lockd.workflows.jobs.trace import StepTime, Trace


class State(StrEnum):
    QUEUED = "QUEUED"  # no worker has claimed it
    RUNNING = "RUNNING"
    WAITING = "WAITING"  # waiting for locks, whose owners are in Job.waits_for
    RETRYING = "RETRYING"  # backing off after a transient error
    SUCCEEDED = "SUCCEEDED"
    FAILED = "FAILED"  # Job.message says why
    CANCELLED = "CANCELLED"  # cancelled and kept, or deleted and about to be removed (then Job.ended is None)

    @property
    def is_final(self) -> bool:
        return self in FINAL


FINAL = frozenset({State.SUCCEEDED, State.FAILED, State.CANCELLED})


class Level(StrEnum):
    INFO = "INFO"
    WARN = "WARN"
    ERROR = "ERROR"


class Rejected(ValueError):
    """A submitted handover or event is invalid. The message names the field and reason, and contains no password."""

    def __init__(self, field: str, reason: str) -> None:
        super().__init__(f"{field}: {reason}")
        self.field = field
        self.reason = reason


@dataclass(frozen=True, slots=True)
class Submission:
    """A request for a new job.

    `spec` is the job's input, and must be JSON-serializable. Jobs.list() can filter by `labels`; the label `contact` is
    also the email address that is notified of a failure. `id` has 1 to 128 letters, digits and ._@:+- characters, and
    is generated if it is empty.
    """

    spec: Mapping[str, Any] = field(repr=False)  # may hold passwords
    labels: Mapping[str, str] = field(default_factory=dict)
    progress_total: int = 0
    id: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Job:
    """A snapshot of a stored job.

    `number` increases with each new job of any kind, and `revision` with each change to this one.
    `step` is the current or last step, and `done` lists the finished ones.
    `message` is the newest report or status line.
    `waits_for` lists the owners of the locks that the job is waiting for.
    `memory` holds the values that its steps stored with Run.remember().
    `ended` is None until the job has ended.
    """

    number: int
    kind: str
    id: str
    spec: Mapping[str, Any] = field(repr=False)  # may hold passwords
    labels: Mapping[str, str]
    state: State
    step: str
    done: tuple[str, ...]
    message: str
    waits_for: tuple[str, ...]
    progress_complete: int
    progress_total: int
    memory: Mapping[str, Any] = field(repr=False)  # may hold passwords
    created: float
    changed: float
    ended: float | None
    revision: int
    damage: str = ""
    """The reason why the stored record cannot be read, if any. The unreadable fields, even `spec`, are then empty."""
    trace: Trace = field(default_factory=Trace)

    @property
    def waits_for_locks(self) -> tuple[str, ...]:
        """The names of the locks that the job is waiting for."""
        return self.trace.locks if self.state is State.WAITING else ()

    def remaining_steps(self, names: Sequence[str]) -> Sequence[str]:
        """Returns the steps after the last finished one, given the names of the workflow's steps in order."""
        position = max((place for place, name in enumerate(names, 1) if name in self.done), default=0)
        return names[position:]

    def step_states(self, names: Sequence[str]) -> tuple[StepState, ...]:
        """Describes the workflow's steps, except those that were added after the job had passed their place."""
        times = self.trace.steps
        own = [*(name for name in names if name in self.done), *self.remaining_steps(names)]
        return tuple(StepState(name, name in self.done, *times.get(name, StepTime())) for name in own)


class StepState(NamedTuple):
    """Describes one step of a job. Its times are Unix times in milliseconds, or 0 if they are unknown."""

    name: str
    done: bool
    began_ms: int
    ended_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """One message in a job's history. `id` increases with each new report."""

    id: int
    level: Level
    message: str
    time: float


@dataclass(frozen=True, slots=True)
class Page:
    """One page of jobs, newest first. Pass `before` to Jobs.list() for the next page; it is 0 on the last one."""

    jobs: tuple[Job, ...]
    before: int
