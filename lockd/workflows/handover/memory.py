"""Declares everything that a handover remembers between its steps and its attempts."""

from collections.abc import Mapping, Sequence
from typing import Any, TypedDict

from lockd.workflows.handover.source_state import State
from lockd.workflows.memory import Field, JobMemory, Phase, Store, View

# These occur in the stored JSON, so that a query can pass over the other jobs without decoding them.
LOADED_JSON = '"loaded": true'
FINISHED_COPY_JSON = '_begun": false'


class Receipt(TypedDict):
    """Identifies a job that one of Ensembl's services has accepted, at the Unix time `since`."""

    id: int | str
    since: float


class RemoteJob(View):
    """Tracks a job in one of Ensembl's services."""

    receipt = Field[Receipt | None]("", None)
    was_requested = Field("_asked", False)  # The service may have the job even without a receipt.
    server_errors = Field("_errors", 0)
    list_errors = Field("_list_errors", 0)
    outdated_ids = Field[Sequence[int | str] | None]("_earlier", ())  # None if the service could not list them

    @property
    def id(self) -> int | str:
        assert self.receipt is not None
        return self.receipt["id"]

    @property
    def was_reset(self) -> bool:
        """Whether the service may have jobs of earlier attempts, which look like this one."""
        return self.store.recall(self.prefix, False) is None

    def reset(self) -> None:
        """Forgets the job, so that it is submitted again."""
        if self.receipt or self.was_requested:
            initial = {"": None, "_asked": False, "_errors": 0, "_list_errors": 0}
            self.store.remember(**{self.prefix + key: value for key, value in initial.items()})


class Copy(View):
    """Tracks the copy to one target. Once it is FINISHED, the target's former content is gone."""

    content = Field[str | None]("_content", None)  # a hash of the source's state
    incomplete_tries = Field("_tries", 0)  # how often the copy service has left tables out

    def __init__(self, store: Store, name: str) -> None:
        super().__init__(store, name)
        self.name = name
        self.job = RemoteJob(store, name)

    @property
    def phase(self) -> Phase:
        return Phase.of(self.store.recall(f"{self.name}_begun"))

    @property
    def is_verified(self) -> bool:
        """Whether a copy that is in place was verified. Only lockd 0.4 and earlier placed copies that were not."""
        return self.content is not None

    def begin(self, content: str) -> None:
        self.store.remember(**{f"{self.name}_begun": Phase.BEGUN.value, f"{self.name}_content": content})

    def finish(self) -> None:
        self.store.remember(**{f"{self.name}_begun": Phase.FINISHED.value})


class HandoverMemory(JobMemory):
    """Presents the memory of a handover."""

    checked = Field[State | None]("checked", None)  # the state of the source that passed the datachecks
    write_times = Field[str | None]("write_times", None)  # those of the source before its fingerprint was taken
    is_loaded = Field("loaded", False)  # The target keeps its new content, whatever happens next.
    is_resumed = Field("resumed", False)  # It was retried after that, and must look for newer handovers.
    retry_prefixes = Field[Sequence[str]]("retry_prefixes", ())  # those of the caller who retried it
    events = Field[Sequence[Mapping[str, Any]] | None]("events", None)  # None until the metadata are loaded
    event_jobs = Field[Sequence[Mapping[str, str]]]("event_jobs", ())  # those that its events have started
    superseded = Field[Sequence[str]]("superseded", ())  # the names of the databases to drop
    skipped_steps = Field[Sequence[str]]("skipped", ())  # those that had nothing to do when they last ran
    sent_event_ids = Field[Sequence[str]]("sent", ())  # Only earlier releases wrote this.

    def __init__(self, store: Store) -> None:
        super().__init__(store)
        self.copy = Copy(store, "copy")
        self.dispatch = Copy(store, "dispatch")
        self.datacheck_job = RemoteJob(store, "datachecks")
        self.metadata_job = RemoteJob(store, "metadata")

    def begin_checks(self, state: State) -> None:
        """Marks the source as unchecked, and forgets a job of the datacheck service that saw other content."""
        before = self.store.recall("checking") or self.checked
        if before and before != state:
            self.datacheck_job.reset()
        self.store.remember(checking=state, checked=None)

    def pass_checks(self, state: State, write_times: str | None) -> None:
        self.store.remember(checking=None, checked=state, write_times=write_times)

    def set_remaining_work(self, events: Sequence[Mapping[str, Any]], superseded: Sequence[str]) -> None:
        self.store.remember(events=events, superseded=superseded)

    def set_skipped(self, step: str, is_skipped: bool) -> None:
        if is_skipped != (step in self.skipped_steps):
            self.skipped_steps = sorted({*self.skipped_steps} ^ {step})
