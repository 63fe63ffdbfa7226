"""Defines the interface between the job engine and a workflow: its steps, their context and their exceptions.

A step may be restarted at any time: after a crash, on another worker, or after a transient error. It must therefore be
idempotent, and use the job's memory (memory.py) to find out what an earlier attempt has done.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol

from lockd.wording import duration as duration
from lockd.workflows.memory import Store
from lockd_client import LockdClient


class Failed(Exception):
    """The job cannot succeed. The message is shown to users, so it must not contain passwords."""


class TryAgain(Exception):
    """A step met a transient error, such as an unreachable server, and should be retried.

    The engine retries it with backoff for up to `outage_max` seconds. OSError and the connection errors of SQLAlchemy
    and lockd_client have the same effect.
    """


class Signalled(TryAgain):
    """A signal told the supervisor of a step's command to stop. The command may have sent it, so retries are few."""


class Stopped(Exception):
    """This worker must stop running the job: it is shutting down, a lock was lost, or the job was cancelled or deleted.

    Steps must not catch this exception. A step may raise it to put its job back into the queue.
    """


class Mark(NamedTuple):
    """A job leaves a mark to tell older jobs that it has changed something. The mark stays if the job is deleted."""

    subject: str
    """What the job has changed, as one word of up to 32 characters."""
    note: str
    """Details for the jobs that read the mark, in up to 128 characters."""


class Run(Store, Protocol):
    """The context that a step receives: the job's input, its stored values, its reports and its locks."""

    @property
    def job_id(self) -> str: ...

    @property
    def spec(self) -> Mapping[str, Any]:
        """The job's input, as it was submitted."""

    @property
    def lockd(self) -> LockdClient | None:
        """The client of the job's locks, for run records and queries. A run without locks has none."""

    def stored_spec(self) -> Mapping[str, Any]:
        """Reads the job's input again, with what the service has changed since this run began. Raises Stopped."""

    def show_output(self, output: Mapping[str, Any]) -> None:
        """Stores the output so far in the job's memory, also while the job is being stopped. It never raises."""

    def report(self, message: str, level: str = "INFO") -> None:
        """Adds a report to the job, logs it, and queues it for delivery. `level` is INFO, WARN or ERROR."""

    def status(self, message: str) -> None:
        """Replaces the job's message without adding a report. Use it for a status that changes every few seconds."""

    def notify(self, message: str, level: str | None) -> None:
        """Replaces the job's message from another thread, and with a `level` also adds a report.

        This works while a cancellation is pending too. It never raises, and drops a message that cannot be stored.
        """

    def progress(self, complete: int, total: int) -> None:
        """Stores how many parts of the job are complete. Call it before the report that announces the progress."""

    def add_label(self, name: str, value: str) -> None:
        """Lets Jobs.list() find the job by another label, which Job.labels does not show. Raises Stopped."""

    def set_mark(self, name: str, mark: Mark | None) -> None:
        """Durably stores or replaces the job's mark of this name, or removes it if `mark` is None. Raises Stopped."""

    def newer_marks(self, subject: str) -> Sequence[tuple[str, Mark]]:
        """Returns the marks of the jobs that were submitted later, newest first, with their ids. Raises Stopped."""

    def lock(
        self,
        *,
        exclusive: Collection[str] = (),
        shared: Collection[str] = (),
        identities: Mapping[str, str] | None = None,
    ) -> None:
        """Acquires all of these locks at once. While it waits, the job shows which owners it is waiting for.

        The locks are held until unlock() or the end of the job. They do not survive a crash, so each step must request
        all the locks that it needs; those that the run already holds are kept. A shared lock that is now needed
        exclusively is released first, so another owner may hold it in between.

        `identities` maps some of the names to a second lock each, which is held in the same mode until the name is
        unlocked. Unrelated names may have one identity, so these locks must never cause a deadlock. A run therefore
        acquires them last, and gives all of them up for as long as it has to wait in this method.

        Raises Stopped, or Failed if waiting would cause a deadlock.
        """

    def take_slots(self, names: Collection[str], size: int) -> None:
        """Takes one slot of each of these semaphores at once, and waits for them like lock(). unlock() releases them.

        Each semaphore has `size` slots. To rule out deadlocks, take slots after all other locks, and release them
        before taking another lock. Raises Stopped, or Failed if waiting would cause a deadlock.
        """

    def unlock(self, *names: str) -> None:
        """Releases locks. A group that was acquired together stays held until its last name is released.

        Raises Stopped if a lock had already been lost.
        """

    def recording(self, name: str, key: str, keep: float) -> AbstractContextManager[Callable[[], None]]:
        """Holds the lock of a new run record during a block. lockd keeps that record for `keep` seconds.

        The name must be new. The lock counts as one of the job's. If the block calls the function that it gets, no
        record is left. Raises Stopped.
        """

    def wait_until(self, is_over: Callable[[], bool], owner: str, message: str) -> None:
        """Polls `is_over`. Meanwhile the job gives up its slot, and shows that it waits for `owner`. Raises Stopped."""

    def check(self) -> None:
        """Raises Stopped if this worker must stop running the job. Call it before every irreversible action."""

    def lease_remaining(self) -> float:
        """Returns the seconds until the job's locks expire unless they are renewed. Any thread may call it."""

    def is_halted(self) -> bool:
        """Returns whether this worker has been told to stop running the job. Any thread may call it."""

    def pause(self, seconds: float) -> None:
        """Sleeps between two polls, and raises Stopped as soon as this worker must stop running the job.

        A pause counts as progress unless it is 0, so the next transient error starts a new `outage_max` timeout.
        """


current_run: ContextVar[Run | None] = ContextVar("run", default=None)
"""The run whose step or rollback this thread is executing. Its lease limits every change to a database."""


class Step(NamedTuple):
    """One step of a workflow. Its name is stored with running jobs, so it must never change.

    A job resumes after its last finished step. It therefore never runs a step that a later release adds before that.
    """

    name: str
    action: Callable[[Run], None]
    needs_slot: bool = True
    """False for a step that only waits for others, and so does not count towards any limit on running jobs."""


class Place(NamedTuple):
    """Describes where an unfinished job stands in relation to the others."""

    queue: str = ""
    """Jobs with the same queue run one at a time, oldest first. A job without one has no such order."""
    name: str = ""
    """The name under which the job is shown to those that wait for it."""
    lane: str = ""
    """The key in Workflow.lanes of the limit that applies to the job."""
    group: str = ""
    """Jobs that one cause may hold up share a group. At most SUSPENDED_MAX of them are claimed without a slot."""
    is_under_way: bool = False
    """True if the job's work goes on without a worker, so that it must end before even an older job starts."""
    stage: str = ""
    """The workflow's own word for the job's progress, by which its API can count jobs."""
    obstacle: str = ""
    """The reason why this process's settings cannot run the job, if any.

    A separate worker may be out of date, so it leaves such a job to the others. A service takes it, and the job's next
    step must then fail with this reason.
    """
    can_wait: bool = False
    """True if even a service leaves the job in the queue while it has an obstacle."""

    def rank(self, number: int) -> tuple[bool, int]:
        """Returns the key by which the job with this number is ordered within its queue."""
        return not self.is_under_way, number


type PlaceOf = Callable[[str, Mapping[str, Any], Mapping[str, Any]], Place]
"""A function that returns a job's place, given its id, its spec and its memory. It must not block or raise."""


@dataclass(frozen=True, slots=True)
class Workflow:
    """The steps that every job of one kind goes through.

    `kind` is also the name of the broker queue. `at_once` limits how many of these jobs one process runs at a time, not
    counting those that are waiting for locks or for their next attempt.
    """

    kind: str
    steps: tuple[Step, ...]
    rollback: Callable[[Run, str], str | None] | None = None
    """Undoes the unfinished work of a job that has failed, or was cancelled or deleted, and receives the reason.

    The job's locks are still held. Like a step, it is restarted after a crash or a transient error. It may return
    sentences for the job's final report.
    """
    rollback_needs_slot: bool = True
    """False for a rollback that only adds to the final report, so that a cancellation waits for no other job."""
    at_once: int = 4
    lanes: Mapping[str, float] = field(default_factory=dict)
    """The most jobs of each lane that one process runs at a time. See Slots for how lanes share `at_once`."""
    place_of: PlaceOf = lambda _id, _spec, _memory: Place()
    reload: Callable[[], object] = lambda: None
    """Reads the settings that can change at any time, and returns them. It is called before each search for jobs.

    Whenever its result changes, `place_of` is called again for every job.
    """

    def owner(self, job_id: str) -> str:
        """Returns the owner that a job's locks show, such as handover:ID."""
        return f"{self.kind}:{job_id}"
