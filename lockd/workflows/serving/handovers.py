"""Implements the gRPC methods of the handover service, lockd.handover.v1."""

import re
import threading
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any

import structlog

from lockd.logs.setup import AUDIT_LOGGER
from lockd.machine.commands import Role
from lockd.passwords import MASK
from lockd.serving.caller import Caller
from lockd.serving.errors import Reason, Refused
from lockd.serving.grpc.rpc import Send
from lockd.serving.limits.slots import FairSlots
from lockd.workflows import handover
from lockd.workflows.databases import Address, BadAddress
from lockd.workflows.handover.aftermath import after_deletion
from lockd.workflows.handover.memory import HandoverMemory
from lockd.workflows.handover.required_checks import OwnChecks
from lockd.workflows.handover.successors import successor_of
from lockd.workflows.handover.workflow import KIND, STEP_NAMES, place_of
from lockd.workflows.http_client import Challenge
from lockd.workflows.jobs import Backlog, Job, State, Submission, UnknownJob
from lockd.workflows.jobs.context import storable
from lockd.workflows.jobs.listing import AnyCase, Containing, Wanted
from lockd.workflows.jobs.tables import ID_MAX
from lockd.workflows.memory import JobMemory
from lockd.workflows.passwords import mask_passwords
from lockd.workflows.serving.callers import Callers
from lockd.workflows.serving.event_jobs import EventJobs
from lockd.workflows.serving.health import ServiceHealth
from lockd.workflows.serving.job_api import (
    JobApi,
    Reject,
    milliseconds,
    page_size,
    page_start,
    report_fields,
    states_of,
)
from lockd.workflows.serving.paging import RESPONSE_BYTES, PageBuilder, batches
from lockd_client.proto import handover_pb2 as pb

DRY_RUNS_MAX = 16  # at a time; each occupies one of the threads that also check submissions

log = structlog.get_logger(AUDIT_LOGGER)


class HandoverService:
    """Implements the gRPC service HandoverService. A method raises Refused to reply with an error."""

    def __init__(
        self, api: JobApi, settings: handover.Settings, callers: Callers, health: ServiceHealth, reject: Reject
    ) -> None:
        self._api, self._settings, self._callers = api, settings, callers
        self._health, self._reject = health, reject
        self._backlog = Backlog(api.jobs.database, KIND, place_of)
        self._challenge = Challenge()
        self._dry_runs = FairSlots("dry_runs_max", DRY_RUNS_MAX)

    async def report_bad_request(self, caller: Caller, given: Mapping[str, str], reason: str) -> None:
        """Reports a request that cannot be parsed, given its readable fields and the reason."""
        self._callers.check(caller, Role.LOCK)
        await self._api.run(lambda: self._reject(_reportable(given), reason))

    async def Submit(self, message: pb.SubmitRequest, caller: Caller) -> pb.SubmitResponse:  # noqa: N802 - gRPC's name
        self._callers.check(caller, Role.LOCK)
        if message.unless_submitted and (earlier := await self._api.run(lambda: self._earlier(message, caller))):
            return pb.SubmitResponse(handover=earlier, existed=True)
        job, existed = await self._api.run_slow(lambda: self._submit(_fields(message), caller))
        if not existed:
            log.info("handover submitted", handover=job.id, identity=caller.identity, peer=caller.peer)
        return pb.SubmitResponse(handover=handover_message(job), existed=existed)

    async def DryRun(self, message: pb.SubmitRequest, caller: Caller) -> pb.DryRunResponse:  # noqa: N802 - gRPC's name
        self._callers.check(caller, Role.LOCK)
        abort = threading.Event()
        with self._dry_runs.slot(caller.key):
            try:
                forecast = await self._api.run_slow(lambda: self._dry_run(_fields(message), caller, abort))
            finally:
                abort.set()  # datachecks may run for hours, so they end when the caller has gone
        return pb.DryRunResponse(
            src_uri=forecast.source.safe_uri,
            tgt_uri=forecast.target.safe_uri,
            creates=map(str, forecast.creates),
            replaces=map(str, forecast.replaces),
            drops=map(str, forecast.drops),
            problems=map(storable, forecast.problems),
            notes=map(storable, forecast.notes),
        )

    async def Get(self, message: pb.GetRequest, caller: Caller) -> pb.GetResponse:  # noqa: N802 - gRPC's name
        job = await self._get(message.token, caller, Role.READ)
        found = pb.GetResponse(
            reports=await self._api.reports(KIND, job.id, RESPONSE_BYTES),
            handover=await self._api.run(partial(self._explained, job)),
            event_jobs=HandoverMemory.of(job.memory).event_jobs,
        )
        if job.ended and (
            successor := await self._api.run_slow(partial(successor_of, self._settings, self._api.jobs, job))
        ):
            found.successor.token = successor.id
            found.successor.database = successor.assembly
            found.cannot_retry = "" if job.state is State.SUCCEEDED else successor.obstacle
        return found

    async def ListEventJobs(self, message: pb.ListEventJobsRequest, caller: Caller) -> pb.ListEventJobsResponse:  # noqa: N802 - gRPC's name
        job = await self._get(message.token, caller, Role.READ)
        return await self._api.run_slow(partial(self._event_jobs(caller).of, job))

    async def CountOverlaps(self, message: pb.CountOverlapsRequest, caller: Caller) -> pb.CountOverlapsResponse:  # noqa: N802 - gRPC's name
        self._callers.check(caller, Role.READ)
        return await self._api.run_slow(self._event_jobs(caller).count_overlaps)

    async def List(self, message: pb.ListRequest, caller: Caller) -> pb.ListResponse:  # noqa: N802 - gRPC's name
        self._callers.check(caller, Role.READ)
        release = str(message.release) if message.release else ""
        labels = {"release": release, "database": message.database}
        states = set(map(State, states_of(message.states, pb.State.DESCRIPTOR)))
        wanted: dict[str, Wanted] = {name: value for name, value in labels.items() if value}
        if message.contact:
            wanted["contact"] = AnyCase(message.contact)
        if message.database_contains:
            if message.database:
                raise Refused(Reason.INVALID_ARGUMENT, "database_contains cannot be combined with database")
            wanted["database"] = Containing(message.database_contains)
        load = partial(self._api.jobs.list, kind=KIND, states=states, labels=wanted)
        page: PageBuilder[pb.Handover] = PageBuilder(page_size(message.page_size))

        def convert(job: Job) -> pb.Handover | None:
            return self._explained(job) if self._is_visible(job, caller) else None

        before = await self._api.run(partial(page.fill, load, page_start(message.page_token), convert))
        return pb.ListResponse(handovers=page.messages, next_page_token=str(before or ""))

    async def Retry(self, message: pb.RetryRequest, caller: Caller) -> pb.RetryResponse:  # noqa: N802 - gRPC's name
        job = await self._get(message.token, caller, Role.LOCK)
        if len(message.request_id) > ID_MAX:
            raise Refused(Reason.INVALID_ARGUMENT, f"request_id is too long; the limit is {ID_MAX} characters")
        if message.request_id and JobMemory.of(job.memory).retry_request == message.request_id:
            return pb.RetryResponse(handover=handover_message(job))
        prefixes = self._callers.prefixes(caller)
        rewind = partial(handover.rewind, recheck=message.recheck, prefixes=prefixes, request_id=message.request_id)
        await self._api.run_slow(partial(handover.check_order, self._settings, self._api.jobs, job))
        checks = await self._api.run(lambda: OwnChecks.read(self._settings).changes_for_retry(job.spec))
        retry = partial(self._api.jobs.retry, KIND, job.id, by=caller.identity, rewind=rewind, spec_changes=checks)
        job = await self._api.run(retry)
        log.info("handover retried", handover=job.id, identity=caller.identity, peer=caller.peer)
        return pb.RetryResponse(handover=handover_message(job))

    async def Cancel(self, message: pb.CancelRequest, caller: Caller) -> pb.CancelResponse:  # noqa: N802 - gRPC's name
        job = await self._get(message.token, caller, Role.LOCK)
        job = await self._api.run(partial(self._api.jobs.cancel, KIND, job.id, by=caller.identity))
        log.info("handover cancelled", handover=job.id, identity=caller.identity, peer=caller.peer)
        return pb.CancelResponse(handover=handover_message(job))

    async def Delete(self, message: pb.DeleteRequest, caller: Caller) -> pb.DeleteResponse:  # noqa: N802 - gRPC's name
        job = await self._get(message.token, caller, Role.LOCK)
        job = await self._api.run(partial(self._api.jobs.delete, KIND, job.id))
        log.info("handover deleted", handover=job.id, identity=caller.identity, peer=caller.peer)
        return pb.DeleteResponse(message=await self._api.run(partial(after_deletion, self._settings, job)))

    async def Watch(self, message: pb.WatchRequest, caller: Caller, send: Send) -> None:  # noqa: N802 - gRPC's name
        job = await self._get(message.token, caller, Role.READ)
        async for current, reports in self._api.watch(caller, KIND, job.id):
            shown = await self._api.run(partial(self._explained, current))
            for batch in batches(pb.Report(**report_fields(each)) for each in reports):
                await send(pb.WatchResponse(handover=shown, reports=batch).SerializeToString())

    async def Status(self, message: pb.StatusRequest, caller: Caller) -> pb.StatusResponse:  # noqa: N802 - gRPC's name
        counts = {} if self._callers.prefixes(caller) else self._health.latest.counts  # They include others' handovers.
        return pb.StatusResponse(
            **self._health.status_for(caller),
            jobs={state.name: count for state, count in counts.items()},
            has_staging=self._settings.secondary_staging is not None,  # It defaults to the main one.
        )

    def _event_jobs(self, caller: Caller) -> EventJobs:
        return EventJobs(self._settings, self._challenge, lambda lock: self._callers.covers(caller, [lock]))

    # ---- blocking helpers, which run in threads

    def _explained(self, job: Job) -> pb.Handover:
        """Returns a job as a message that says what it waits for, if it is queued."""
        return handover_message(self._backlog.explain(job))

    def _submit(self, given: Mapping[str, str], caller: Caller) -> tuple[Job, bool]:
        """Submits a handover, and returns its job and whether it already existed.

        Raises Refused, or one of the errors that JobApi.run_slow() translates.
        """
        try:
            if existing := self._existing(given, caller):
                return existing, True
            submission = self._validate(given, caller)
        except handover.Rejected as error:
            self._reject(_reportable(given), str(error))
            raise
        if caller.identity:
            submission = replace(submission, labels={**submission.labels, "submitted_by": caller.identity})
        return self._api.jobs.submit(KIND, submission), False

    def _earlier(self, message: pb.SubmitRequest, caller: Caller) -> pb.Handover | None:
        """Returns the handover that makes this request unnecessary, if there is one that the caller may see."""
        try:
            found = handover.earlier_attempt(_fields(message), self._api.jobs, KIND)
        except handover.Rejected:
            return None  # The submission reports it.
        if isinstance(found, Job):
            return handover_message(found) if self._is_visible(found, caller) else None
        source = Address.parse(message.src_uri.strip())
        if found is None or not self._callers.covers(caller, [source.resource]):
            return None
        return pb.Handover(
            token=found,
            src_uri=source.safe_uri,
            contact=message.contact,
            comment=mask_passwords(message.comment),
            state=pb.SUCCEEDED,
            message="Handover successful; its record has been deleted",
            database=source.name,
        )

    def _dry_run(self, given: Mapping[str, str], caller: Caller, abort: threading.Event) -> handover.Forecast:
        submission = self._validate(given, caller)
        return handover.dry_run(self._settings, submission.spec, abort)

    def _validate(self, given: Mapping[str, str], caller: Caller) -> Submission:
        try:
            found = handover.check(self._settings, given, self._callers.prefixes(caller))
        except handover.Forbidden as error:
            raise Refused(Reason.PERMISSION_DENIED, str(error)) from None
        return replace(found, spec={**found.spec, "console": self._health.own_console})

    def _existing(self, given: Mapping[str, str], caller: Caller) -> Job | None:
        """Returns the handover that was submitted with this ID before, if any.

        Raises Refused if it is a different one.
        """
        token = given.get("token", "").strip()
        if not token or not token.isprintable():
            return None
        try:
            job = self._api.jobs.get(KIND, token)
        except UnknownJob:
            return None
        self._check_visible(job, caller)
        if not handover.is_repeat(self._settings, given, job):
            raise Refused(Reason.ID_REUSED, f"a different handover already has the ID {token}")
        return job

    def _load(self, token: str) -> Job:
        try:
            return self._api.jobs.get(KIND, token)
        except UnknownJob:
            raise Refused(Reason.NOT_FOUND, f"there is no handover {token[:200]}") from None

    # ---- access checks

    async def _get(self, token: str, caller: Caller, role: Role) -> Job:
        """Returns a handover. Raises Refused unless it exists, and the caller has the role and may see it."""
        self._callers.check(caller, role)
        if not token:
            raise Refused(Reason.INVALID_ARGUMENT, "token is missing")
        job = await self._api.run(lambda: self._load(token))
        self._check_visible(job, caller)
        return job

    def _check_visible(self, job: Job, caller: Caller) -> None:
        """Checks that the caller's prefixes cover a handover's databases. Raises Refused without naming them."""
        if not self._is_visible(job, caller):
            prefixes = ", ".join(self._callers.prefixes(caller))
            raise Refused(Reason.PERMISSION_DENIED, f"this handover is outside of your token's prefixes: {prefixes}")

    def _is_visible(self, job: Job, caller: Caller) -> bool:
        if not self._callers.prefixes(caller):
            return True
        try:
            return self._callers.covers(caller, handover.locks(self._settings, job.spec))
        except KeyError, ValueError:  # a damaged job has no lock names to check
            return False


def _fields(message: pb.SubmitRequest) -> dict[str, Any]:
    return {field.name: value for field, value in message.ListFields() if field.name != "unless_submitted"}


def _reportable(given: Mapping[str, str]) -> dict[str, str]:
    """Returns the fields of a rejected request for a report. Its URIs may be malformed, so text before an @ is cut."""
    fields = dict(given)
    for name in fields.keys() & {"src_uri", "tgt_uri"}:
        fields[name] = _safe_uri(fields[name])
    return fields


def _safe_uri(uri: Any) -> str:
    try:
        return Address.parse(uri).safe_uri
    except BadAddress:
        text = str(mask_passwords(str(uri)))
        return f"{MASK}@{text.rpartition('@')[2]}" if "@" in text else text


def _summary(message: str, source: str, target: str) -> str:
    """Shortens a message for a list, whose other columns have the database and the state."""
    for uri, name in ((source, "the source"), (target, "the target")):
        if uri:
            message = re.sub(rf"{re.escape(uri)}(?![\w-]|\.\w)", name, message)
    return re.sub("^Handover (failed|successful): ", "", message)


def handover_message(job: Job) -> pb.Handover:
    """Returns a job as a message, without passwords. Fields that a damaged job lacks are left empty."""
    skipped = HandoverMemory.of(job.memory).skipped_steps
    release = job.labels.get("release", "")
    source, target = (_safe_uri(job.spec.get(name, "")) for name in ("src_uri", "tgt_uri"))
    message = mask_passwords(job.message)
    return pb.Handover(
        token=job.id,
        src_uri=source,
        tgt_uri=target,
        contact=job.labels.get("contact", ""),
        comment=mask_passwords(str(job.spec.get("comment", ""))),
        state=job.state.name,
        step=job.step,
        message=message,
        summary=_summary(message, source, target),
        waits_for=job.waits_for,
        waits_for_locks=job.waits_for_locks,
        steps=[
            pb.Step(**step._asdict(), skipped=step.done and step.name in skipped)
            for step in job.step_states(STEP_NAMES)
        ],
        progress_complete=job.progress_complete,
        progress_total=job.progress_total,
        created_ms=milliseconds(job.created),
        changed_ms=milliseconds(job.changed),
        ended_ms=milliseconds(job.ended),
        database=job.labels.get("database", ""),
        release=int(release) if release.isdecimal() else 0,
        submitted_by=job.labels.get("submitted_by", ""),
    )
