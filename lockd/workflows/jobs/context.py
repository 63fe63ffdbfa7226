"""Implements steps.Run, the object through which a step reports progress, stores values and takes locks."""

import json
import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from enum import Enum
from typing import Any

from lockd.workflows.jobs.claims import Cancelled, Claim, ClaimLost, NewReport, PrepareReport
from lockd.workflows.jobs.database import DatabaseDown
from lockd.workflows.jobs.locks import JobLocks, LocksLost
from lockd.workflows.jobs.retry import backoff_delay
from lockd.workflows.jobs.sessions import TooLarge
from lockd.workflows.jobs.slots import Slot
from lockd.workflows.jobs.store import now_ms
from lockd.workflows.jobs.texts import fit_message
from lockd.workflows.jobs.trace import Trace, join
from lockd.workflows.jobs.values import Job, Level, State
from lockd.workflows.memory import JobMemory, Values
from lockd.workflows.passwords import mask_passwords
from lockd.workflows.steps import Failed, Mark, Step, Stopped
from lockd_client import LockdClient
from lockd_client.errors import LockdError

DATABASE_BACKOFF_MAX_S = 10.0  # the longest delay between two attempts to write to the job database
POLL_MIN_S, POLL_MAX_S = 0.2, 5.0  # the range of the intervals of wait_until()
STABLE_S = 60.0  # a run that is still polling after this long has got past whatever killed its predecessors


class Halt(Enum):
    """The reason why a worker must stop running a job. The value becomes the message of the Stopped exception."""

    SHUTDOWN = "this worker is shutting down"
    DELETED = "the job was cancelled or deleted"
    LOST = "another worker has taken over the job, or a lock was lost"


def storable(message: str) -> str:
    """Returns a message without passwords, of limited length, and with only characters that every database stores."""
    return fit_message(mask_passwords(message))


class JobRun:
    """One worker's run of one job. It implements steps.Run, which documents the methods that steps use.

    Any thread may use halt(), is_halted(), interrupt(), lease_remaining(), notify() and refresh_waits(). Only
    the job's own thread may use the rest.
    """

    def __init__(self, job: Job, claim: Claim, locks: JobLocks, slot: Slot, prepare_report: PrepareReport) -> None:
        """Creates the run of a job that has been claimed."""
        self._slot, self._slots = slot, slot.slots
        self._job, self._claim, self._locks, self._prepare_report = job, claim, locks, prepare_report
        self._memory, self._trace = dict(job.memory), job.trace
        self._halts: set[Halt] = set()
        self._ignored: set[Halt] = set()
        self._halted = threading.Condition()
        self._wanted: dict[str, bool] = {}  # the locks that the run is waiting for, each with whether it is shared
        self._identities: dict[str, tuple[str, bool]] = {}  # maps a name to its identity, and whether that is shared
        self._wants_slots = False  # whether those locks are semaphores
        self._owners: tuple[str, ...] = ()  # the owners that block those locks, as last stored with the job
        self._refreshing = threading.Lock()  # during a wait, another thread writes to the job too
        self._started = time.monotonic()
        self.problem = ""
        """The job database's error while the run waits to repeat a write, and otherwise an empty string."""
        self.last_progress = time.monotonic()
        """The monotonic time when a step last made progress. Progress restarts the `outage_max` timeout."""

    # ---- methods for steps

    @property
    def job_id(self) -> str:
        return self._job.id

    @property
    def spec(self) -> Mapping[str, Any]:
        return self._job.spec

    @property
    def lockd(self) -> LockdClient:
        return self._locks.client

    def stored_spec(self) -> Mapping[str, Any]:
        return self._until_answered(self._claim.stored_spec)

    def recall(self, key: str, default: Any = None) -> Any:
        return self._memory.get(key, default)

    def remember(self, **values: Any) -> None:
        memory = self._memory | json.loads(json.dumps(values, allow_nan=False))
        if memory != self._memory:
            self._write_memory(memory, self._trace, {})
            self.last_progress = time.monotonic()

    def show_output(self, output: Mapping[str, Any]) -> None:
        memory = Values(self._memory)
        JobMemory(memory).output = dict(output)
        with suppress(TooLarge):
            with suppress(ClaimLost, DatabaseDown):  # the next write deals with these
                self._claim.write({"memory": join(memory, self._trace)}, also_cancelled=True)
            self._memory = memory

    def report(self, message: str, level: str = "INFO") -> None:
        self.write({}, [self.new_report(message, Level(level))])

    def status(self, message: str) -> None:
        self.write({"message": storable(message)})

    def progress(self, complete: int, total: int) -> None:
        self.write({"progress_complete": complete, "progress_total": total})

    def add_label(self, name: str, value: str) -> None:
        self._until_answered(lambda: self._claim.add_label(name, value))

    def set_mark(self, name: str, mark: Mark | None) -> None:
        self._until_answered(lambda: self._claim.set_mark(self._job, name, mark))

    def newer_marks(self, subject: str) -> Sequence[tuple[str, Mark]]:
        return self._until_answered(lambda: self._claim.newer_marks(self._job, subject))

    def lock(
        self,
        *,
        exclusive: Collection[str] = (),
        shared: Collection[str] = (),
        identities: Mapping[str, str] | None = None,
    ) -> None:
        names = dict.fromkeys(shared, True) | dict.fromkeys(exclusive, False)
        self._acquire(names)
        before = self._identity_locks()
        for name, identity in (identities or {}).items():
            was_shared = self._identities.get(name, (identity, True))[1]
            self._identities[name] = identity, names[name] and was_shared
        self._locks.release(before.keys() - self._identity_locks().keys())
        if self._identities:
            self._acquire(self._identity_locks())

    def _identity_locks(self) -> dict[str, bool]:
        """Maps the identity of each locked name to whether all names that have it are shared."""
        exclusive = {identity for identity, is_shared in self._identities.values() if not is_shared}
        return {identity: identity not in exclusive for identity, _ in self._identities.values()}

    def take_slots(self, names: Collection[str], size: int) -> None:
        self._acquire(dict.fromkeys(names, False), slots=size)

    def _acquire(self, names: dict[str, bool], slots: int = 0) -> None:
        """Acquires the locks that the run does not hold yet. See JobLocks.acquire() for the arguments."""
        self.check()
        try:
            wanted = self._locks.keep(names)
            if not wanted:
                return
            if not self._locks.acquire(wanted, blocking=False, slots=slots):
                if self._identities and not slots:  # whoever holds a slot never waits, so slots cause no deadlock
                    self._locks.release(self._identity_locks())
                    wanted = self._locks.keep(names)
                self._wait_for(wanted, slots)
        except LocksLost:
            self.check()
            raise
        self.check()

    def unlock(self, *names: str) -> None:
        before = self._identity_locks()
        self._identities = {name: each for name, each in self._identities.items() if name not in names}
        self._locks.release([*before.keys() - self._identity_locks().keys(), *names])

    def recording(self, name: str, key: str, keep: float) -> AbstractContextManager[Callable[[], None]]:
        self.check()
        return self._locks.recording(name, key, keep)

    def wait_until(self, is_over: Callable[[], bool], owner: str, message: str) -> None:
        waits = {"state": State.WAITING, "waits_for": [owner]}
        self._write_trace(Trace(self._trace.steps), waits, [self.new_report(message, Level.INFO)])
        interval = POLL_MIN_S
        with self._without_slot():
            while not is_over():
                self.wait(interval)
                interval = min(1.5 * interval, POLL_MAX_S)
        self.write({"state": State.RUNNING, "waits_for": []})

    def check(self) -> None:
        with self._halted:
            halts = self._halts - self._ignored
        if halts:
            loss = self._locks.loss
            raise Stopped("; ".join(loss if halt is Halt.LOST and loss else halt.value for halt in halts))
        self._locks.check()

    def pause(self, seconds: float) -> None:
        self._slots.settle(self._slot)
        self.wait(seconds)
        if seconds:
            self.last_progress = time.monotonic()
        if JobMemory(self).crashes and time.monotonic() - self._started >= STABLE_S:
            JobMemory(self).crashes = None

    # ---- methods for the executor

    def begin_step(self, step: Step) -> None:
        """Stores that a step is running, and takes or gives up the job's slot as that step needs. Raises Stopped."""
        self._slot.is_needed = step.needs_slot
        if not step.needs_slot:
            self._slots.suspend(self._slot)
        self._slots.resume(self._slot, self.is_halted)
        values = {"step": step.name, "state": State.RUNNING, "waits_for": []}
        self._write_trace(self._trace.begin(step.name, now_ms()), values)

    def end_step(self, name: str, done: Sequence[str]) -> None:
        """Stores that a step has finished. `done` lists all finished steps, including this one. Raises Stopped."""
        self._write_trace(self._trace.end(name, now_ms()), {"done": list(done)})

    def _write_trace(self, trace: Trace, values: Mapping[str, Any], reports: Sequence[NewReport] = ()) -> None:
        self._write_memory(self._memory, trace, values, reports)

    def _write_memory(
        self, memory: dict[str, Any], trace: Trace, values: Mapping[str, Any], reports: Sequence[NewReport] = ()
    ) -> None:
        """Stores the job's memory and trace. An output that is too large for the server is left out, with a warning."""
        try:
            self.write({**values, "memory": join(memory, trace)}, reports)
        except TooLarge as error:
            smaller = Values(memory)
            if JobMemory(smaller).output is None:
                raise Failed(str(error)) from None
            warning = self.new_report(f"Its output is not kept, because {error}", Level.WARN)
            JobMemory(smaller).output = None
            self._write_memory(smaller, trace, values, [warning, *reports])
        else:
            self._memory = memory
            self._trace = trace

    def wait(self, seconds: float) -> None:
        """Sleeps like pause(), but does not count as progress. Raises Stopped as soon as the run is halted."""
        with self._halted:
            self._halted.wait_for(lambda: self._halts - self._ignored, seconds)
        self.check()

    def back_off(self, seconds: float) -> None:
        """Gives the job's slot to another job for this long, then waits for a free slot. Raises Stopped."""
        with self._without_slot():
            self.wait(seconds)

    @contextmanager
    def _without_slot(self) -> Iterator[None]:
        """Gives up the job's slot during the block, and then waits for a free one. Raises Stopped."""
        self._slots.suspend(self._slot)
        try:
            yield
        finally:
            self._slots.resume(self._slot, self.is_halted)
        self.check()

    def write(self, values: Mapping[str, Any], reports: Sequence[NewReport] = ()) -> bool:
        """Updates the job, and retries for as long as the job database is down. Raises Stopped.

        Returns True if the job has been deleted. That can only happen during a rollback; before it, a deletion stops
        the run.
        """
        also_cancelled = Halt.DELETED in self._ignored
        return self._until_answered(lambda: self._claim.write(values, reports, also_cancelled=also_cancelled))

    def _until_answered[T](self, call: Callable[[], T]) -> T:
        """Calls a method of the claim, and repeats it for as long as the job database is down. Raises Stopped."""
        self.check()
        tries = 0
        while True:
            try:
                result = call()
            except DatabaseDown as error:
                self.problem = str(error)
                tries += 1
                self.wait(min(backoff_delay(tries), DATABASE_BACKOFF_MAX_S))
            except Cancelled:
                self.halt(Halt.DELETED)
                self.check()
            except ClaimLost as error:
                self.halt(Halt.LOST)
                raise Stopped(Halt.LOST.value) from error
            else:
                self.problem = ""
                return result

    def new_report(self, message: str, level: Level) -> NewReport:
        """Builds a report with its passwords masked, and logs it. Pass the result to write() to store it."""
        return self._prepare_report(self._job, NewReport(level, storable(message)))

    def begin_rollback(self) -> None:
        """Starts the rollback, during which a cancellation or deletion no longer stops the run."""
        self._ignored.add(Halt.DELETED)

    @property
    def was_cancelled(self) -> bool:
        """True if the job was cancelled or deleted, and nothing else keeps this worker from rolling it back."""
        return self._halts == {Halt.DELETED}

    @property
    def has_lost_locks(self) -> bool:
        return Halt.LOST in self._halts

    def release_all(self) -> None:
        """Releases all locks that the steps took, but not the job's own lock. Raises Stopped."""
        with suppress(LockdError):  # the client keeps retrying in the background
            self.unlock(*self._locks.held_by_steps)

    # ---- methods for other threads

    def notify(self, message: str, level: str | None) -> None:
        reports = [self.new_report(message, Level(level))] if level else []
        with suppress(ClaimLost, DatabaseDown):  # the job's own thread deals with these
            self._claim.write({"message": storable(message)}, reports, also_cancelled=True)

    def lease_remaining(self) -> float:
        return self._locks.lease_remaining()

    def is_halted(self) -> bool:
        with self._halted:
            return bool(self._halts - self._ignored)

    def halt(self, reason: Halt) -> None:
        """Asks the run to stop. The job's thread raises Stopped at its next check()."""
        with self._halted:
            self._halts.add(reason)
            self._halted.notify_all()
        self._slots.interrupt()

    def interrupt(self) -> None:
        """Ends a wait for locks after halt(), by closing the session. This releases all of the job's locks."""
        with self._halted:
            must_interrupt = bool(self._wanted) and bool(self._halts - self._ignored)
        if must_interrupt:
            self._locks.close()

    def refresh_waits(self) -> None:
        """Updates the job's list of the owners that it is waiting for. Raises DatabaseDown or LockdError."""
        with self._refreshing:
            if not self._wanted:
                return
            owners = self._locks.blockers(self._wanted)
            if owners and owners != self._owners:
                with suppress(ClaimLost, Cancelled):  # Worker.poll() will notice and halt the run
                    self._claim.write({"waits_for": list(owners)}, [self._wait_report(self._wanted, owners)])
                self._owners = owners

    def _wait_for(self, wanted: dict[str, bool], slots: int) -> None:
        """Marks the job WAITING and blocks until it has the locks. Raises Failed or Stopped."""
        self._owners = self._locks.blockers(wanted)
        self._wants_slots = bool(slots)
        waits = {"state": State.WAITING, "waits_for": list(self._owners)}
        self._write_trace(
            Trace(self._trace.steps, tuple(sorted(wanted))), waits, [self._wait_report(wanted, self._owners)]
        )
        with self._halted:
            self._wanted = wanted
        with self._without_slot():
            try:
                self.check()
                self._locks.acquire(wanted, blocking=True, slots=slots)
            finally:
                with self._refreshing, self._halted:
                    self._wanted = {}
        self.write({"state": State.RUNNING, "waits_for": []})

    def _wait_report(self, wanted: dict[str, bool], owners: Sequence[str]) -> NewReport:
        held = f", held by {', '.join(owners)}" if owners else ""
        what = "a slot of " if self._wants_slots else ""
        return self.new_report(f"Waiting for {what}{', '.join(sorted(wanted))}{held}", Level.INFO)
