"""Submits events, and reads, retries and deletes their jobs, on behalf of the API."""

import json
import re
import uuid
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import replace
from functools import cached_property, partial
from itertools import count, islice
from typing import Any, Final, Literal

from lockd.workflows.databases import Address, changes
from lockd.workflows.event import ehive, order
from lockd.workflows.event.checks import DEPTH_MAX, check_for_ehive, processes_of, validate
from lockd.workflows.event.corrections import retry_advice
from lockd.workflows.event.lookups import PROCESS_MAX, Process
from lockd.workflows.event.memory import EventMemory
from lockd.workflows.event.settings import Settings
from lockd.workflows.event.submit import (
    check_runnable,
    create_jobs,
    ehive_job_of,
    hive_of,
    jobs_of_event,
    jobs_of_request,
)
from lockd.workflows.event.values import (
    IN_PROGRESS,
    KIND,
    PROCESS_STEP,
    AlreadyRunning,
    EventJob,
    State,
    database_of,
    label_of,
    lock_of,
    name_of,
    shown_state,
    state_of,
    view_of,
    view_of_foreign,
)
from lockd.workflows.jobs import Backlog, Job, Jobs, UnknownJob, WrongState
from lockd.workflows.jobs.backlog import EXPLAIN_AGE_S
from lockd.workflows.jobs.tables import ID_MAX as TASK_MAX
from lockd.workflows.jobs.values import FINAL, Rejected
from lockd.workflows.jobs.values import State as EngineState
from lockd.workflows.memory import Values
from lockd.workflows.steps import Failed, TryAgain
from lockd_client import LockdClient, LockdError

IfRunning = Literal["wait", "refuse"]
ID_MAX: Final = TASK_MAX - PROCESS_MAX - 1
FOREIGN_MAX: Final = 100
MARIADB_DEPTH_MAX: Final = 29  # its JSON columns refuse 32 levels, and an event is stored inside another object
UNFINISHED: Final = frozenset(EngineState) - FINAL

_ID: Final = re.compile(rf"[A-Za-z0-9._@:+-]{{1,{ID_MAX}}}")
_NUMBER: Final = re.compile(r"[1-9][0-9]{0,17}")  # an id that fits into eHive's job table
_UNSUCCESSFUL: Final = (State.FAILED, State.CANCELLED)
# for ids that are derived from an event's content
_NAMESPACE: Final = uuid.UUID("5d0e6a38-2f0c-4f4d-9f37-6d1b1c0f7a52")


class Events:
    """The thread-safe core of the event service.

    Its methods raise TryAgain or OSError if a database or lockd is unreachable.
    """

    def __init__(self, settings: Settings, jobs: Jobs, lockd: LockdClient) -> None:
        """Creates the service. The lockd client serves if_running="refuse", and reads the changes of databases."""
        self.settings = settings
        self.jobs = jobs
        self.lockd = lockd
        self._backlog = Backlog(jobs.database, KIND, order.place_of)

    @cached_property
    def depth_max(self) -> int:
        """The deepest nesting of JSON that can be stored with a job."""
        with self.jobs.database.reading() as connection:
            return MARIADB_DEPTH_MAX if getattr(connection.dialect, "is_mariadb", False) else DEPTH_MAX

    def submit(
        self,
        given: Mapping[str, Any],
        *,
        if_running: IfRunning = "wait",
        id: str | None = None,
        is_follow_up: bool = False,
    ) -> tuple[EventJob, ...]:
        """Creates a job for each process of an event, or none at all, and returns the jobs in order.

        `given` must have `type` and `genome`; its other fields are passed to the processes unchanged. `if_running` says
        whether to wait or to refuse the event if one of its processes is already running for that genome.

        Repeating a submission with the same `id` changes nothing. Neither does repeating an event that has an
        `event_id` field, unless one of its jobs has failed or was deleted. Without either id, each call is a new event.
        A follow-up event has only inherited its `event_id`, so that field does not identify it.

        Raises Rejected, AlreadyRunning, or IdConflict if `id` belongs to a different event.
        """
        event = validate(given, self.depth_max)
        processes = processes_of(event, self.settings.lookups)
        if any(process.hive for process in processes):
            check_for_ehive(event)
        if id is not None and not _ID.fullmatch(id):
            raise Rejected("id", f"is {id[: 2 * ID_MAX]!r}; it must have 1 to {ID_MAX} letters, digits and ._@:+-")
        if if_running not in ("wait", "refuse"):
            raise Rejected("if_running", f"is {if_running!r}; it must be wait or refuse")
        existing = jobs_of_request(self.jobs, id, event) if id else ()
        event_id = id or str(uuid.uuid4())
        if not existing and not is_follow_up and event.get("event_id") is not None:
            event_id, existing = self._find_by_event_id(event, processes)
        if existing or not processes:
            return tuple(replace(view_of(job), existed=True) for job in existing)
        with self._unless_running(event, processes) if if_running == "refuse" else nullcontext():
            return tuple(map(view_of, create_jobs(self.jobs, event_id, event, processes, request=id)))

    def locks(self, given: Mapping[str, Any]) -> tuple[str, ...]:
        """Returns the names of the locks that an event's jobs will take. Raises Rejected if the event is invalid."""
        event = validate(given)
        return _locks(event, processes_of(event, self.settings.lookups))

    def get(self, process: str, id: str) -> EventJob:
        """Returns a job of this service, or one that another program created in the process's eHive pipeline.

        Raises UnknownJob if there is neither.
        """
        if found := self._newest(process, id):
            newer = self._overtaker(found) if state_of(found) in _UNSUCCESSFUL else ""
            job = replace(self.view(found), overtaken_by=newer)
            if job.correction and _has_redone(self._newest(process, newer), found):
                news = f"The newer job {newer} has since succeeded on that database, so this one needs no retry"
                return replace(job, message=job.message.replace(retry_advice(process, id), news))
            return job
        hive = self._process(process).hive
        if hive is None or not _NUMBER.fullmatch(id):
            raise _unknown(process, id)
        try:
            return self._foreign(process, int(id), ehive.read_state(hive, int(id)))
        except ehive.NoSuchJob:
            raise _unknown(process, id) from None

    def view(self, job: Job) -> EventJob:
        """Returns a stored job as callers see it. The jobs that it waits for are named like `dump_dna 21`."""
        found = view_of(self._backlog.explain(job))
        message = found.message + self._trouble_ahead(job)
        return replace(found, message=message, waits_for=tuple(map(self._owner_name, found.waits_for)))

    def knows(self, process: str) -> bool:
        """Returns whether a process is defined, or has stored jobs from the time when it was."""
        if process in self.settings.lookups.processes:
            return True
        is_valid = len(process) <= PROCESS_MAX and process.isprintable()
        return is_valid and bool(self.jobs.list(kind=KIND, labels={"process": process}, limit=1).jobs)

    def counts(self) -> Mapping[str, int]:
        """Returns the number of stored jobs in each of the states that callers see."""
        stored = self.jobs.counts(KIND)
        found = Counter({state.name: 0 for state in State})
        for state in stored.keys() - IN_PROGRESS:
            found[shown_state(state, "").name] += stored[state]
        entries = self._backlog.read().entries.values()
        found.update(shown_state(each.state, each.place.stage).name for each in entries if each.state in IN_PROGRESS)
        return found

    def foreign_jobs(self, process: str, *, before: int = 0) -> tuple[EventJob, ...]:
        """Returns the jobs that other programs created, among the newest 100 eHive jobs of a process, newest first.

        If `before` is not 0, only smaller ids are included. Raises UnknownJob, or Failed if the pipeline cannot be
        read.
        """
        hive, analysis = self._process(process).hive, self._process(process).analysis
        if hive is None:
            return ()
        numbers = (id for id in ehive.newest(hive, analysis, FOREIGN_MAX) if not before or id < before)
        wanted = [id for id in numbers if self._newest(process, str(id)) is None]
        found = ehive.read_states(hive, wanted)
        return tuple(self._foreign(process, id, remote) for id, remote in found.items() if not _is_repetition(remote))

    def has_older_foreign_jobs(self, process: str) -> bool:
        """Returns whether other programs created any of the 100 eHive jobs before those that `foreign_jobs()` reads."""
        known = self._process(process)
        if known.hive is None:
            return False
        older = islice(ehive.newest(known.hive, known.analysis, 2 * FOREIGN_MAX), FOREIGN_MAX, None)
        return any(self._newest(process, str(id)) is None for id in older)

    def retry(
        self, process: str, id: str, *, by: str = "", request_id: str = "", out_of_order: bool = False
    ) -> EventJob:
        """Queues a failed or cancelled job again, ahead of the newer jobs that have not started.

        `by` names the caller in the job's reports. Repeating the latest retry with the same `request_id` changes
        nothing. If a newer job has already run the process for the genome, this one is retried only with
        `out_of_order`.

        Raises Rejected, UnknownJob, or WrongState if the job cannot be retried.
        """
        if len(request_id) > TASK_MAX:
            raise Rejected("request_id", f"is too long; the limit is {TASK_MAX} characters")
        job = self._newest(process, id)
        if job is None:
            self.get(process, id)
            raise WrongState(f"{process} {id} was not started by an event; reset it with eHive's beekeeper.pl")
        if request_id and EventMemory.of(job.memory).retry_request == request_id:
            return self.view(job)
        if state_of(job) not in _UNSUCCESSFUL:
            raise WrongState(f"{process} {id} has not failed; only a failed or cancelled job can be retried")
        try:
            self._check_can_run_again(job)
            if not job.state.is_final:
                self._check_no_worker_runs(job)
        except Failed as error:
            raise WrongState(f"{process} {id} cannot be retried: {error}") from None
        if not out_of_order and (newer := self._overtaker(job)):
            raise WrongState(
                f"{process} {id} is older than job {newer}, which has already run for {job.labels['genome']}, so "
                "a retry could replace newer results with older ones. To retry it anyway, set out_of_order, or use "
                "`lockd event retry --yes`"
            )
        rewind = partial(_rewind, request_id=request_id, out_of_order=out_of_order)
        return self.view(self.jobs.retry(KIND, job.id, by=by, rewind=rewind, has_failed=_has_failed))

    def retry_obstacle(self, task: str) -> str:
        """Returns the lasting reason why retry() would refuse a failed or cancelled job, or "". This asks lockd."""
        try:
            self._check_can_run_again(self.jobs.get(KIND, task))
        except Failed as error:
            return str(error)
        return ""

    def delete(self, process: str, id: str) -> None:
        """Deletes one job, but not its descendants in eHive.

        Raises UnknownJob, or AlreadyRunning if eHive has started it and has work left.
        """
        found = self._newest(process, id)
        if found is None:
            self._delete_foreign(process, id)
            return
        self._withdraw_from_ehive(found, ehive.remove)
        note = Values()
        EventMemory(note).overtaken_by = id
        for other in order.competitors_of(self.jobs, found) if order.has_started(found) else ():
            if other.number < found.number:
                self.jobs.annotate(KIND, other.id, **note)
        self.jobs.delete(KIND, found.id)
        self._withdraw_again(found)

    def cancel(self, process: str, id: str, *, by: str = "") -> EventJob:
        """Stops a job as delete() does, but keeps its record. `by` names the caller in the job's reports.

        Raises UnknownJob, AlreadyRunning like delete(), or WrongState if it has succeeded or failed.
        """
        found = self._newest(process, id)
        if found is None:
            self.get(process, id)
            raise WrongState(f"{process} {id} was not started by an event, so it has no record to keep; delete it")
        if view_of(found).state in (State.COMPLETE, State.FAILED):
            refusal = f"{process} {id} has already {'ended' if found.state.is_final else 'failed'}"
            details = "" if found.state.is_final else f": {found.message}"
            raise WrongState(f"{refusal}, so it cannot be cancelled{details}")
        self._withdraw_from_ehive(found, ehive.cancel)
        cancelled = self.jobs.cancel(KIND, found.id, by=by)
        self._withdraw_again(cancelled)
        return self.view(cancelled)

    def ehive_job_of(self, job: Job) -> tuple[int, ehive.Origin]:
        """Returns the id and the origin of the eHive job that a stored job tracks."""
        return ehive_job_of(job.spec, EventMemory.of(job.memory), self.settings.lookups)

    def _check_can_run_again(self, job: Job) -> None:
        """Raises Failed if a job's process has yet to succeed, and its definition or its database is gone."""
        if job.damage or PROCESS_STEP in job.done:
            return
        check_runnable(job.spec, self.settings.lookups)
        database = database_of(job.spec["event"])
        if database is None or self._process(job.spec["process"]).ignores_corrections:
            return
        with suppress(LockdError):  # The process then finds out by itself.
            found = changes.changes_of(self.lockd, database)
            if changes.is_dropped(found):
                raise Failed(
                    f"handover:{found[-1].handover} has dropped {database}, because another database supersedes it. "
                    "If it exists again, submit the event again"
                )

    def _check_no_worker_runs(self, job: Job) -> None:
        """Raises Failed if eHive's workers are running any of a failed job's other eHive jobs.

        Ready jobs are no obstacle to a retry, because a `wait_for` rule may block them until the failed ones are reset.
        """
        if hive := hive_of(job.spec, self.settings.lookups):
            remote = ehive.read_state(hive, *self.ehive_job_of(job))
            if remote.working:
                raise Failed(f"it still has jobs in eHive that may run. {remote.remaining}")

    def _trouble_ahead(self, job: Job) -> str:
        """Returns a further sentence for the message of a job that is queued behind a failed one, or else ""."""
        if job.state is not EngineState.QUEUED or not job.spec.get("hive"):
            return ""
        snapshot = self._backlog.read(EXPLAIN_AGE_S)
        entry = snapshot.entries.get(job.number)
        first = snapshot.ahead_of(entry) if entry else None
        if first and first.place.stage == State.FAILED:
            with suppress(UnknownJob):
                return f". It has failed: {view_of(self.jobs.get(KIND, first.ref.id)).message}"
        return ""

    def _withdraw_again(self, found: Job) -> None:
        """Removes the eHive job that a worker may have created just before its job was stopped."""
        with suppress(AlreadyRunning, TryAgain):  # The genome's next job waits for it.
            self._withdraw_from_ehive(found, ehive.cancel)

    def _withdraw_from_ehive(self, found: Job, withdraw: Callable[[Address, int, ehive.Origin], None]) -> None:
        """Cancels or removes a job in its eHive pipeline, if it has one. Raises AlreadyRunning if it may still run."""
        try:
            if hive := hive_of(found.spec, self.settings.lookups):
                withdraw(hive, *self.ehive_job_of(found))
        except ehive.JobInProgress as error:
            raise AlreadyRunning(str(error)) from None
        except ehive.NoSuchJob:
            pass
        except Failed as error:  # the job's pipeline is no longer configured, or cannot be read
            if not found.state.is_final:
                raise AlreadyRunning(str(error)) from None

    def _delete_foreign(self, process: str, id: str) -> None:
        known = self._process(process)
        if known.hive is None or not _NUMBER.fullmatch(id):
            raise _unknown(process, id)
        try:
            if ehive.read_state(known.hive, int(id)).analysis != known.analysis:
                raise _unknown(process, id)
            ehive.remove(known.hive, int(id))
        except ehive.JobInProgress as error:
            raise AlreadyRunning(str(error)) from None
        except ehive.NoSuchJob:
            raise _unknown(process, id) from None

    def _foreign(self, process: str, id: int, remote: ehive.JobState) -> EventJob:
        """Converts an eHive job that another program created.

        Several processes may share a pipeline. The job belongs to those that run its analysis, whichever process the
        caller named.
        """
        hive = self._process(process).hive
        owners = [
            each.name
            for each in self.settings.lookups.processes.values()
            if hive and each.hive and each.hive.resource == hive.resource and each.analysis == remote.analysis
        ]
        return view_of_foreign(process, str(id), remote, owners)

    def _overtaker(self, job: Job) -> str:
        return order.overtaker_of(job, order.competitors_of(self.jobs, job))

    def _owner_name(self, owner: str) -> str:
        kind, _, task = owner.partition(":")
        if kind != KIND:
            return owner
        try:
            return label_of(self.jobs.get(KIND, task))
        except UnknownJob:
            return owner

    def _process(self, name: str) -> Process:
        if name not in self.settings.lookups.processes:
            raise UnknownJob(f"there is no process {name}")
        return self.settings.lookups.processes[name]

    def _newest(self, process: str, id: str) -> Job | None:
        if not 0 < len(process) <= PROCESS_MAX or not 0 < len(id) <= ID_MAX or not f"{process}{id}".isprintable():
            return None
        page = self.jobs.list(kind=KIND, labels={"process": process, "job": id}, limit=1)
        return page.jobs[0] if page.jobs else None

    def _find_by_event_id(self, event: Mapping[str, Any], processes: Sequence[Process]) -> tuple[str, tuple[Job, ...]]:
        """Returns the id that is derived from an event with an `event_id`, and the jobs that already exist under it.

        An id whose jobs have failed or were deleted is skipped, so that the event can run again.
        """
        event_id = str(uuid.uuid5(_NAMESPACE, json.dumps(event, sort_keys=True)))
        for number in count(2):
            found = jobs_of_event(self.jobs, event_id, event, processes)
            is_complete = len(found) == len(processes)
            if not found or (is_complete and not any(state_of(job) in _UNSUCCESSFUL for job in found)):
                return event_id, found
            event_id = f"{event_id.partition('.')[0]}.{number}"
        raise AssertionError  # count() is endless

    @contextmanager
    def _unless_running(self, event: Mapping[str, Any], processes: Sequence[Process]) -> Iterator[None]:
        """Raises AlreadyRunning if any of the processes is running or queued for this genome.

        Their locks are held during the `with` block, to exclude other submissions with if_running="refuse". The jobs
        later take the locks again, one by one.
        """
        names = _locks(event, processes)
        lock = self.lockd.lock_all(names, reason="submitting an event with if_running=refuse")
        try:
            is_free = lock.acquire(blocking=False)
            holders = () if is_free else tuple(each for name in names for each in self.lockd.holders(name))
        except LockdError as error:
            raise TryAgain(f"cannot take the locks of this event; is `lockd serve` running? {error}") from None
        try:
            for process in processes:
                labels = {"process": process.name, "genome": event["genome"]}
                if others := self.jobs.list(kind=KIND, labels=labels, states=UNFINISHED, limit=1).jobs:
                    _, id = name_of(others[0])
                    raise AlreadyRunning(f"{process.name} is already running for {event['genome']}: job {id}")
            if not is_free:
                held = [f"{each.name} is held by {self._owner_name(each.owner)}" for each in holders]
                raise AlreadyRunning("; ".join(held) or "another event was submitted at the same moment")
            yield
        finally:
            if is_free:
                with suppress(LockdError):  # the lease will expire instead
                    lock.release()


def _rewind(job: Job, *, request_id: str, out_of_order: bool) -> Job:
    """Prepares a job for a retry.

    A failed process starts over; after a successful one, only follow-up events remain.
    """
    before = EventMemory.of(job.memory)
    if PROCESS_STEP not in job.done and not before.has_succeeded:
        job = replace(job, memory=before.for_new_attempt(), progress_complete=0)
    values = Values(job.memory)
    memory = EventMemory(values)
    memory.retry_request = request_id
    memory.may_run_late = out_of_order
    memory.overtaken_by = before.overtaken_by
    return replace(job, memory=values)


def _locks(event: Mapping[str, Any], processes: Sequence[Process]) -> tuple[str, ...]:
    return tuple(lock_of(process.name, event["genome"]) for process in processes)


def _is_repetition(remote: ehive.JobState) -> bool:
    return isinstance(remote.input, dict) and ehive.REPEATS in remote.input


def _has_redone(newer: Job | None, job: Job) -> bool:
    """Returns whether a newer job has succeeded on the same database since this one last ended."""
    database = job.labels.get("database")
    if not (newer and newer.ended and job.ended and database):
        return False
    return newer.labels.get("database") == database and state_of(newer) is State.COMPLETE and newer.ended >= job.ended


def _has_failed(job: Job) -> bool:
    return state_of(job) is State.FAILED


def _unknown(process: str, id: str) -> UnknownJob:
    return UnknownJob(f"{process} has no job {id}")
