"""What is known of a job. Times are seconds since 1970."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any


class State(StrEnum):
    QUEUED = "QUEUED"  # no worker has it
    RUNNING = "RUNNING"
    WAITING = "WAITING"  # for locks; Job.waits_for says who has them
    RETRYING = "RETRYING"  # a step met trouble that may pass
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


@dataclass(frozen=True, slots=True)
class Submission:
    """What is to be done. spec: what JSON can hold. labels: what Jobs.list() can look for; `contact` is also the mail
    address that is told of a failure. id: 1 to 128 letters, digits and ._@:+-; empty: one is made.
    """

    spec: Mapping[str, Any] = field(repr=False)  # may hold passwords
    labels: Mapping[str, str] = field(default_factory=dict)
    progress_total: int = 0
    id: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Job:
    """number: rises from job to job, over all kinds. revision: rises with each change. step: the one that is under way,
    or was the last. message: of the newest report. waits_for: owners of the locks that it needs. memory: what its steps
    remembered. ended: None where it has not.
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
    """Why the stored record cannot be read, if it cannot. The unreadable fields are then empty, `spec` included."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """What people are told of a job. id: rises from report to report."""

    id: int
    level: Level
    message: str
    time: float


@dataclass(frozen=True, slots=True)
class Page:
    """jobs: the newest first. before: what list() takes to give the next page; 0: there are no more."""

    jobs: tuple[Job, ...]
    before: int
