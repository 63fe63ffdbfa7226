"""Implements the gRPC methods of the event service, lockd.event.v1."""

import asyncio
import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Any

import structlog

from lockd.logs.setup import AUDIT_LOGGER
from lockd.machine.commands import Role
from lockd.serving.caller import Caller
from lockd.serving.errors import Reason, Refused
from lockd.serving.grpc.rpc import Send
from lockd.workflows import event
from lockd.workflows.databases import Address, BadAddress
from lockd.workflows.event import checks
from lockd.workflows.event.portable import portable
from lockd.workflows.event.values import (
    ALL_LOCKS,
    KIND,
    OVERLAPPED,
    database_label,
    database_of,
    lock_of,
    locks_of,
    state_of,
    stored_states,
)
from lockd.workflows.jobs import Job
from lockd.workflows.jobs.listing import Containing
from lockd.workflows.serving.callers import Callers
from lockd.workflows.serving.event_messages import from_struct, job_message, job_messages
from lockd.workflows.serving.health import ServiceHealth
from lockd.workflows.serving.job_api import JobApi, Reject, page_size, page_start, states_of
from lockd.workflows.serving.paging import PageBuilder
from lockd_client.proto import event_pb2 as pb

FOREIGN_PAGE = "others"
"""The prefix of a page token that points into the eHive jobs which other programs created."""

FOREIGN_TIMEOUT_S = 5.0
"""List waits this many seconds for the eHive jobs of other programs, and then answers without them."""

REPORT_BYTES = 512 * 1024  # The job itself may take 3 MiB of a response, and gRPC clients accept 4.

_REPORTED_BYTES_MAX = 100_000
_REPORTED_DEPTH_MAX = 20
_REPORTED_TEXT_MAX = 300

log = structlog.get_logger(AUDIT_LOGGER)


class EventService:
    """Implements the gRPC service EventService. A method raises Refused to reply with an error."""

    def __init__(
        self, api: JobApi, events: event.Events, callers: Callers, health: ServiceHealth, reject: Reject
    ) -> None:
        self._api, self._events, self._callers = api, events, callers
        self._health, self._reject = health, reject
        health.count_shown = events.counts

    @property
    def public_url(self) -> str:
        return self._health.public_url

    async def parse[T](self, given: Any, caller: Caller, build: Callable[[], T]) -> T:
        """Validates an event that came as JSON, and then builds its request. A refusal is reported like one of Submit.

        This has to happen before the event becomes a Struct. That conversion rounds large integers, and protobuf's
        JSON parser takes quadratic time for a long array under a long key.
        """
        self._callers.check(caller, Role.LOCK)

        def parse() -> T:
            with self._reporting(given):
                checks.check_numbers(checks.validate(given))
                return build()

        return await self._api.run_slow(parse)

    async def Submit(self, message: pb.SubmitRequest, caller: Caller) -> pb.SubmitResponse:  # noqa: N802 - gRPC's name
        self._callers.check(caller, Role.LOCK)
        refuses = message.if_running == pb.REFUSE

        def submit() -> pb.SubmitResponse:
            given = from_struct(message.event)
            with self._reporting(given):
                self._callers.check(caller, Role.LOCK, self._events.locks(given))
                checks.check_event_id(given)
                jobs = self._events.submit(given, if_running="refuse" if refuses else "wait", id=message.id or None)
            return pb.SubmitResponse(jobs=job_messages(jobs), existed=any(job.existed for job in jobs))

        found = await self._api.run_slow(submit)
        ids = [f"{job.process}/{job.id}" for job in found.jobs]
        if not found.existed:
            log.info("event submitted", jobs=ids, identity=caller.identity, peer=caller.peer)
        return found

    async def Get(self, message: pb.GetRequest, caller: Caller) -> pb.GetResponse:  # noqa: N802 - gRPC's name
        job = await self._get(message.process, message.id, caller, Role.READ)
        reports = await self._api.reports(KIND, job.task, REPORT_BYTES) if job.task else []
        converted = await self._api.run(partial(job_message, job))
        is_unsuccessful = job.state in (event.State.FAILED, event.State.CANCELLED)
        if job.task and is_unsuccessful and not self._health.problem:  # An outage of lockd would delay the answer.
            converted.cannot_retry = await self._api.run_slow(partial(self._events.retry_obstacle, job.task))
        return pb.GetResponse(job=converted, reports=reports)

    async def List(self, message: pb.ListRequest, caller: Caller) -> pb.ListResponse:  # noqa: N802 - gRPC's name
        self._callers.check(caller, Role.READ)
        if message.process and not await self._api.run(partial(self._events.knows, message.process)):
            raise Refused(Reason.NOT_FOUND, f"there is no process {message.process[:200]}")
        states = set(map(event.State, states_of(message.states, pb.State.DESCRIPTOR)))
        page: PageBuilder[pb.Job] = PageBuilder(page_size(message.page_size))
        before = page_start(message.page_token.removeprefix(FOREIGN_PAGE))
        labels = await self._api.run_slow(partial(_labels, message)) if message.database else _labels(message)
        if not message.genome.isprintable() or (message.process and not self._covers_process(caller, message.process)):
            return pb.ListResponse()

        def is_wanted(state: event.State, locks: Iterable[str]) -> bool:
            return (not states or state in states) and self._callers.covers(caller, locks)

        def convert_stored(job: Job) -> pb.Job | None:
            if not is_wanted(state_of(job), locks_of(job)):
                return None
            shown = self._events.view(job)
            return job_message(replace(shown, output=None) if message.overlapped else shown)

        def convert(job: event.EventJob) -> pb.Job | None:
            return job_message(job) if _matches(job, labels) and is_wanted(job.state, job.locks) else None

        if not message.page_token.startswith(FOREIGN_PAGE):
            load = partial(self._api.jobs.list, kind=KIND, states=stored_states(states), labels=labels)
            before = await self._api.run(partial(page.fill, load, before, convert_stored))
            if before:
                return pb.ListResponse(jobs=page.messages, next_page_token=str(before), public_url=self.public_url)
        found = await self._add_foreign_jobs(page, message.process, before, convert)
        found.public_url = self.public_url
        return found

    async def Retry(self, message: pb.RetryRequest, caller: Caller) -> pb.RetryResponse:  # noqa: N802 - gRPC's name
        job = await self._get(message.process, message.id, caller, Role.LOCK)
        retry = partial(
            self._events.retry,
            job.process,
            job.id,
            by=caller.identity,
            request_id=message.request_id,
            out_of_order=message.out_of_order,
        )
        retried = await self._api.run_slow(lambda: job_message(retry()))
        log.info("event job retried", process=job.process, id=job.id, identity=caller.identity, peer=caller.peer)
        return pb.RetryResponse(job=retried)

    async def Cancel(self, message: pb.CancelRequest, caller: Caller) -> pb.CancelResponse:  # noqa: N802 - gRPC's name
        job = await self._get(message.process, message.id, caller, Role.LOCK)
        cancel = partial(self._events.cancel, job.process, job.id, by=caller.identity)
        cancelled = await self._api.run_slow(lambda: job_message(cancel()))
        log.info("event job cancelled", process=job.process, id=job.id, identity=caller.identity, peer=caller.peer)
        return pb.CancelResponse(job=cancelled)

    async def Delete(self, message: pb.DeleteRequest, caller: Caller) -> pb.DeleteResponse:  # noqa: N802 - gRPC's name
        job = await self._get(message.process, message.id, caller, Role.LOCK)
        await self._api.run_slow(lambda: self._events.delete(job.process, job.id))
        log.info("event job deleted", process=job.process, id=job.id, identity=caller.identity, peer=caller.peer)
        if job.state.is_final:
            return pb.DeleteResponse(message="It had already ended, and what it has done stays.")
        return pb.DeleteResponse(message="It is being stopped, and what it has done so far stays.")

    async def Watch(self, message: pb.WatchRequest, caller: Caller, send: Send) -> None:  # noqa: N802 - gRPC's name
        job = await self._get(message.process, message.id, caller, Role.READ)
        if not job.task:
            what = f"{job.process}/{job.id} was created by another program, so it cannot be watched; use Get"
            raise Refused(Reason.NOT_FOUND, what)
        async for stored, _ in self._api.watch(caller, KIND, job.task):
            job = await self._api.run(partial(self._events.view, stored))
            converted = await self._api.run(partial(job_message, job))
            await send(pb.WatchResponse(job=converted).SerializeToString())
            if job.state.is_final:  # after a failure, other eHive jobs may still run, and the stored job tracks them
                return

    async def ListTypes(self, message: pb.ListTypesRequest, caller: Caller) -> pb.ListTypesResponse:  # noqa: N802 - gRPC's name
        self._callers.check(caller, Role.READ)
        types = self._events.settings.lookups.types
        found = [pb.Type(type=type, processes=processes) for type, processes in types.items()]
        return pb.ListTypesResponse(types=found, processes=self._events.settings.lookups.processes)

    async def Status(self, message: pb.StatusRequest, caller: Caller) -> pb.StatusResponse:  # noqa: N802 - gRPC's name
        counts = self._health.latest.shown_counts if self._callers.covers(caller, [ALL_LOCKS]) else {}
        return pb.StatusResponse(**self._health.status_for(caller), jobs=counts)

    async def _add_foreign_jobs(
        self, page: PageBuilder[pb.Job], process: str, before: int, convert: Callable[[event.EventJob], pb.Job | None]
    ) -> pb.ListResponse:
        """Fills the rest of a page with the jobs that other programs created in the process's eHive pipeline."""
        known = self._events.settings.lookups.processes.get(process)
        if known is None or known.hive is None:
            return pb.ListResponse(jobs=page.messages)
        if not page.slots:
            return pb.ListResponse(jobs=page.messages, next_page_token=FOREIGN_PAGE)

        def read() -> tuple[tuple[event.EventJob, ...], bool]:
            jobs = self._events.foreign_jobs(process, before=before)
            return jobs, self._events.has_older_foreign_jobs(process)

        try:
            found, has_older = await asyncio.wait_for(self._api.run_slow(read), FOREIGN_TIMEOUT_S)
        except TimeoutError:
            missing = f"jobs that other programs created are missing: the eHive pipeline of {process} timed out"
            return pb.ListResponse(jobs=page.messages, missing=missing)
        except Refused as refused:
            missing = f"jobs of {process} that other programs created cannot be read: {refused}"
            return pb.ListResponse(jobs=page.messages, missing=missing)

        def fill() -> str:
            for job in found:
                if (message := convert(job)) is not None and not page.add(message):
                    return f"{FOREIGN_PAGE}{int(job.id) + 1}"
            return ""

        token = await self._api.run(fill)
        if has_older and not token:
            missing = f"older jobs of {process} that other programs created are not listed; see its eHive pipeline"
            return pb.ListResponse(jobs=page.messages, missing=missing)
        return pb.ListResponse(jobs=page.messages, next_page_token=token)

    async def _get(self, process: str, id: str, caller: Caller, role: Role) -> event.EventJob:
        """Returns a job that the caller may see. A refusal does not name the job's lock, which contains its genome."""
        self._callers.check(caller, role)
        for name, value in (("process", process), ("id", id)):
            if not value:
                raise Refused(Reason.INVALID_ARGUMENT, f"{name} is missing")
        if self._covers_process(caller, process):
            job = await self._api.run_slow(lambda: self._events.get(process, id))
            if self._callers.covers(caller, job.locks):
                return job
        prefixes = ", ".join(self._callers.prefixes(caller))
        what = f"{process[:200]} {id[:200]} is outside of the prefixes of {caller.identity}: {prefixes}"
        raise Refused(Reason.PERMISSION_DENIED, what)

    def _covers_process(self, caller: Caller, process: str) -> bool:
        """Returns whether the caller's prefixes cover any genome of a process. If not, its pipeline is not opened."""
        locks, prefixes = lock_of(process, ""), self._callers.prefixes(caller)
        return not prefixes or any(locks.startswith(each) or each.startswith(locks) for each in prefixes)

    @contextmanager
    def _reporting(self, given: Any) -> Iterator[None]:
        """Reports a submission that is refused as invalid."""
        try:
            yield
        except (event.Rejected, Refused) as error:
            if isinstance(error, event.Rejected) or error.reason is Reason.INVALID_ARGUMENT:
                self._reject(_reportable(given), str(error))
            raise


def _labels(message: pb.ListRequest) -> dict[str, str | Containing]:
    """Returns the labels of the jobs that a request asks for. A database's path is resolved. Raises Refused."""
    labels = {name: value for name in ("process", "genome") if (value := getattr(message, name))}
    if message.genome_contains:
        if message.genome:
            raise Refused(Reason.INVALID_ARGUMENT, "genome_contains cannot be combined with genome")
        labels["genome"] = Containing(message.genome_contains)
    if message.overlapped:
        labels[OVERLAPPED] = "yes"
    if message.database:
        try:
            labels["database"] = database_label(Address.parse(message.database, "database"))
        except BadAddress as error:
            raise Refused(Reason.INVALID_ARGUMENT, str(error)) from None
    return labels


def _matches(job: event.EventJob, labels: Mapping[str, str | Containing]) -> bool:
    """Returns whether a job that another program created has the genome and the database in `labels`."""
    fields = job.event or {}
    if OVERLAPPED in labels:
        return False
    if "database" in labels:
        database = database_of(fields)
        if database is None or database_label(database) != labels["database"]:
            return False
    genome, wanted = fields.get("genome"), labels.get("genome")
    if isinstance(wanted, Containing):
        return isinstance(genome, str) and wanted.matches(genome)
    return wanted in (None, genome)


def _reportable(given: Any) -> Mapping[str, Any]:
    """Returns a refused event in a form that can be stored. An oversized one is reduced to its type and genome."""
    fields: dict[str, Any] = portable(given, _REPORTED_DEPTH_MAX) if isinstance(given, dict) else {}
    if len(json.dumps(fields)) <= _REPORTED_BYTES_MAX:
        return fields
    names = (name for name in ("type", "genome") if isinstance(fields.get(name), str))
    return {name: fields[name] for name in names if len(fields[name]) <= _REPORTED_TEXT_MAX}
