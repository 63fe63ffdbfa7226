"""Declares everything that an event's job remembers between its steps and its attempts."""

import uuid
from collections.abc import Sequence
from typing import Any, TypedDict

from lockd.workflows.event.corrections import Correction
from lockd.workflows.memory import Field, JobMemory, Phase, Values


class Version(TypedDict):
    """Identifies the version of an event's database at which a run began."""

    change: str
    """The name of the latest record in databases.changes, or "" if there was none."""
    since: float
    """The Unix time at which it was read."""


class Repetition(TypedDict):
    """Identifies the eHive job that has taken the place of the one in a job's spec."""

    id: int
    timestamp: str


class EventMemory(JobMemory):
    """Presents the memory of an event's job."""

    stage = Field("state", "")  # the values.State of its process
    may_run_late = Field("out_of_order", False)  # An operator has let it run after a newer job.
    overtaken_by = Field("overtaken_by", "")  # the id of a newer job that has run, and has then been deleted
    follow_up_seed = Field("follow_up_seed", "")  # the random value behind the ids of its follow-up events
    accepted_follow_ups = Field[Sequence[str]]("accepted", ())  # their types
    must_reset_failed = Field("reset_failed", False)  # A retry asks the worker to reset the failed eHive jobs.
    ready_since = Field("began", 0.0)  # the Unix time at which eHive could first claim it
    timeout_reason = Field("timed_out", "")  # its reason to fail, once its time limit has passed
    has_alerted = Field("alerted", False)  # Its failure has been reported as an error.
    version = Field[Version | None]("version", None)
    correction = Field[Correction | None]("correction", None)  # the one that has overlapped this run
    overlapped_by = Field[Sequence[str]]("overlapped_by", ())  # the handovers that have overlapped any of its runs
    must_start_over = Field("start_over", False)  # A retry must not build on the finished eHive jobs.
    repetition_in_ehive = Field[Repetition | None]("repetition", None)

    @property
    def phase(self) -> Phase:
        """How far the process has come since the job was submitted or last retried."""
        return Phase.of(self.store.recall("under_way"))

    @property
    def phase_before_retry(self) -> Phase:
        return Phase.of(self.store.recall("was_under_way"))

    @property
    def has_succeeded(self) -> bool:
        """Whether the process has succeeded. Jobs that releases up to 0.10 stored show that only as a finished step."""
        return bool(self.follow_up_seed)

    def overlappers(self) -> tuple[str, ...]:
        """Returns `overlapped_by`. Jobs that release 0.21 stored have only their correction."""
        return tuple(self.overlapped_by or filter(None, [self.correction and self.correction["handover"]]))

    def begin_in_ehive(self) -> None:
        self.store.remember(under_way=Phase.BEGUN.value)

    def repeat_in_ehive(self, repetition: Repetition) -> None:
        self.store.remember(repetition=repetition, version=None, began=0.0, start_over=False)

    def begin_command(self, stage: str) -> None:
        self.store.remember(state=stage, output=None, under_way=Phase.BEGUN.value, starts=self.starts + 1)

    def fail(self, output: Any) -> None:
        self.store.remember(output=output, under_way=Phase.FINISHED.value)

    def succeed(self, output: Any) -> None:
        self.store.remember(output=output, under_way=Phase.FINISHED.value, follow_up_seed=str(uuid.uuid4()))

    def for_new_attempt(self) -> Values:
        """Returns the memory with which a retry starts the process over.

        eHive keeps its finished work, unless the database has changed since the `version` that this work has read.
        """
        values = Values(reset_failed=True, version=self.version, repetition=self.repetition_in_ehive)
        if handovers := self.overlappers():
            values.remember(overlapped_by=handovers)
        if self.correction or self.must_start_over:
            values.remember(start_over=True)
        phase = self.phase_before_retry if self.phase is Phase.NOT_BEGUN else self.phase
        if phase is not Phase.NOT_BEGUN:
            values.remember(was_under_way=phase.value)
        return values
