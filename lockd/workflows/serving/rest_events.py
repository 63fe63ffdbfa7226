"""Defines the event service's HTTP routes and OpenAPI description, including the REST API of Ensembl's service."""

from datetime import UTC, datetime
from email.utils import format_datetime
from functools import partial
from typing import Any
from urllib.parse import quote, urlencode

from google.protobuf.descriptor import Descriptor
from google.protobuf.message import Message
from starlette.responses import JSONResponse, Response
from starlette.routing import BaseRoute, Route

from lockd.serving.errors import invalid
from lockd.serving.http import messages
from lockd.serving.http.calls import HttpContext
from lockd.serving.http.compat import CompatEndpoint, CompatRequest, ensembl_routes
from lockd.serving.http.openapi.document import Api
from lockd.serving.http.openapi.schemas import (
    COMPAT_PREFIX,
    TEXT,
    JsonObject,
    array_of,
    compat_operation,
    errors,
    json_response,
    object_of,
    parameter,
    schema,
)
from lockd.serving.http.routes import Route as ApiRoute
from lockd.workflows.passwords import mask_passwords
from lockd.workflows.serving import rest
from lockd.workflows.serving.event_messages import from_struct
from lockd.workflows.serving.events import EventService
from lockd_client.proto import event_pb2 as pb

SERVICE = "EventService"
TITLE = "Event REST endpoints"
JOBS = "/jobs"

LISTED_MAX = 10_000
LISTED_BYTES_MAX = 16 * 1024 * 1024
"""The limits of one response to GET /jobs/PROCESS, which has no pages. A Link header leads to the remaining jobs."""

_EXAMPLE = {"type": "new_assembly", "genome": "homo_sapiens", "database_uri": "sqlite:///homo_sapiens_core_100_38.db"}

_SUBMIT = ApiRoute("POST", "/v1/jobs", SERVICE, "Submit", errors=(409,), example={"event": _EXAMPLE})
ROUTES = (
    _SUBMIT,
    ApiRoute("GET", "/v1/jobs", SERVICE, "List", errors=(404,)),
    ApiRoute("GET", "/v1/jobs", SERVICE, "Watch", "process/id", "/watch", errors=(404,)),
    ApiRoute("GET", "/v1/jobs", SERVICE, "Get", "process/id", errors=(404,)),
    ApiRoute("DELETE", "/v1/jobs", SERVICE, "Delete", "process/id", errors=(404, 409)),
    ApiRoute("POST", "/v1/jobs", SERVICE, "Retry", "process/id", "/retry", errors=(404, 409), example={}),
    ApiRoute("POST", "/v1/jobs", SERVICE, "Cancel", "process/id", "/cancel", errors=(404, 409), example={}),
    ApiRoute("GET", "/v1/types", SERVICE, "ListTypes"),
    ApiRoute("GET", "/v1/status", SERVICE, "Status"),
)

_STATUS = {
    pb.SUBMITTED: "submitted",
    pb.WAITING: "submitted",
    pb.RUNNING: "running",
    pb.COMPLETE: "complete",
    pb.FAILED: "failed",
    pb.CANCELLED: "failed",
}


def routes(calls: EventService, context: HttpContext) -> list[BaseRoute]:
    endpoints = {
        JOBS: CompatEndpoint(context, POST=partial(_submit, calls)),
        f"{JOBS}/{{process}}": CompatEndpoint(context, GET=_list),
        f"{JOBS}/{{process}}/{{id}}": CompatEndpoint(context, GET=_get, DELETE=_delete),
        f"{JOBS}/{{process}}/{{id}}/retry": CompatEndpoint(context, POST=_retry),
        "/events": CompatEndpoint(context, GET=_events),
        "/processes": CompatEndpoint(context, GET=_processes),
    }
    submit = Route(_SUBMIT.path, rest.Submit(_SUBMIT, context, partial(_parse, calls)), methods=["POST"])
    return [submit, *ensembl_routes(context, TITLE, endpoints)]


async def _parse(calls: EventService, request: CompatRequest, kind: Descriptor) -> Message:
    """Parses the body of POST /v1/jobs. The event is validated before protobuf sees it."""
    given = request.json().get("event", {}) if request.body.strip() else {}
    build = partial(messages.from_json, kind, request.body, {})
    return await calls.parse(given, request.caller, build)


async def _submit(calls: EventService, request: CompatRequest) -> Response:
    """Answers POST /jobs. The response's `job_id`, which some clients read, is the id of the first process's job."""
    given, wanted = request.json(), request.query("id", "if_running")
    if_running = wanted.get("if_running", "wait").upper()
    if if_running not in ("WAIT", "REFUSE"):
        raise invalid(f"if_running is {if_running.lower()[:40]!r}; it must be wait or refuse")

    def build() -> pb.SubmitRequest:
        message = pb.SubmitRequest(if_running=if_running, id=wanted.get("id", ""))
        message.event.update(given)
        return message

    message = await calls.parse(given, request.caller, build)
    found: pb.SubmitResponse = await request.invoke(SERVICE, "Submit", message)
    processes = [
        {"process": job.process, "job": _id(job.id), "task": job.task, "page": page_of(job, calls.public_url)}
        for job in found.jobs
    ]
    return JSONResponse(
        {"event": mask_passwords(given), "processes": processes, "job_id": processes[0]["job"] if processes else None}
    )


async def _list(request: CompatRequest) -> Response:
    request.query()
    process = request.rest_of_path(JOBS)
    found: list[Any] = []
    page, size = "", 0
    while len(found) < LISTED_MAX and size < LISTED_BYTES_MAX:
        message = pb.ListRequest(process=process, page_size=1000, page_token=page)
        listed: pb.ListResponse = await request.invoke(SERVICE, "List", message)
        found += map(_job_json, listed.jobs)
        page, size = listed.next_page_token, size + listed.ByteSize()
        if not page:
            missing = quote(listed.missing[:500], safe=" :;")
            return JSONResponse(found, headers={"Lockd-Missing": missing} if missing else None)
    query = urlencode({"process": process, "pageToken": page})
    return JSONResponse(found, headers={"Link": f'<../v1/jobs?{query}>; rel="next"'})


async def _get(request: CompatRequest) -> Response:
    wanted = request.query("format", "email")
    form = wanted.get("format")
    if form not in (None, "email", "failures"):
        raise invalid(f"format is {form[:40]!r}; it must be email or failures, if given")
    process, id = _process_and_id(request)
    found: pb.GetResponse = await request.invoke(SERVICE, "Get", pb.GetRequest(process=process, id=id))
    if form == "failures":
        return JSONResponse({"msg": found.job.message if found.job.state == pb.FAILED else ""})
    job_fields = _job_json(found.job)
    return JSONResponse({**job_fields, "email": wanted.get("email")} if form == "email" else job_fields)


async def _delete(request: CompatRequest) -> Response:
    """Deletes a job. The `kill` parameter of Ensembl's clients is accepted and ignored, as a deletion stops the job."""
    request.query("kill")
    process, id = _process_and_id(request)
    await request.invoke(SERVICE, "Delete", pb.DeleteRequest(process=process, id=id))
    return JSONResponse({"id": _id(id), "process": process})


async def _retry(request: CompatRequest) -> Response:
    wanted = request.query("request_id", "out_of_order")
    out_of_order = wanted.get("out_of_order", "false").lower()
    if out_of_order not in ("true", "false"):
        raise invalid(f"out_of_order is {out_of_order[:40]!r}; it must be true or false")
    process, id = _process_and_id(request)
    message = pb.RetryRequest(
        process=process,
        id=id.removesuffix("/retry"),
        request_id=wanted.get("request_id", ""),
        out_of_order=out_of_order == "true",
    )
    found: pb.RetryResponse = await request.invoke(SERVICE, "Retry", message)
    return JSONResponse(_job_json(found.job))


async def _events(request: CompatRequest) -> Response:
    found: pb.ListTypesResponse = await request.invoke(SERVICE, "ListTypes", pb.ListTypesRequest())
    return JSONResponse([each.type for each in found.types])


async def _processes(request: CompatRequest) -> Response:
    found: pb.ListTypesResponse = await request.invoke(SERVICE, "ListTypes", pb.ListTypesRequest())
    return JSONResponse(list(found.processes))


def _process_and_id(request: CompatRequest) -> tuple[str, str]:
    process, _, id = request.rest_of_path(JOBS).partition("/")
    return process, id


def _id(text: str) -> int | str:
    """Returns a job id as Ensembl's clients expect it: as an integer if it is the id of an eHive job."""
    return int(text) if text.isascii() and text.isdecimal() else text


def page_of(job: pb.Job, root: str) -> str:
    """Returns the URL of a job's page, to which handovers link. Without the service's `root`, it is relative."""
    return f"{root}/ui/job?{urlencode({'process': job.process, 'id': job.id})}".removeprefix("/")


def _job_json(job: pb.Job) -> Any:
    input: dict[str, Any] = {"event": from_struct(job.event)}
    if job.created_ms:
        input["timestamp"] = job.created_ms / 1000
    found: dict[str, Any] = {
        "id": _id(job.id),
        "input": input,
        "status": _STATUS[job.state],
    }
    if job.completed_ms:
        found["when_completed"] = format_datetime(datetime.fromtimestamp(job.completed_ms / 1000, UTC), usegmt=True)
    if job.HasField("output"):
        found["output"] = from_struct(job.output)
    if job.omitted:
        found["omitted"] = list(job.omitted)
    if job.progress_total:
        progress = {"complete": job.progress_complete, "total": job.progress_total}
        found["progress"] = {**progress, "message": job.message} if job.message else progress
    return found


# ---- the OpenAPI description

_OBJECT = {"type": "object"}
_ID: JsonObject = {"type": ["integer", "string"]}
_operation = partial(compat_operation, "Ensembl's event service")


def _describe() -> Api:
    started = {"type": "object", "properties": {"process": TEXT, "job": _ID, "task": TEXT, "page": TEXT}}
    schemas: JsonObject = {
        "Event": {**object_of({"type": TEXT, "genome": TEXT}), "examples": [_EXAMPLE]},
        "EventStarted": {
            "type": "object",
            "properties": {"event": schema("Event"), "processes": array_of(started), "job_id": _ID},
        },
        "EventJob": object_of(
            {"id": _ID, "input": _OBJECT, "status": {"type": "string", "enum": sorted(set(_STATUS.values()))}},
            when_completed={"type": "string", "examples": ["Tue, 17 Apr 2018 13:39:57 GMT"]},
            output=_OBJECT,
            progress=_OBJECT,
            omitted=array_of(TEXT),
        ),
    }
    process, id = parameter("process", "path", TEXT), parameter("id", "path", _ID)
    job, missing = schema("EventJob"), errors((404,), COMPAT_PREFIX)
    names = json_response("A list of names.", array_of(TEXT))
    jobs = json_response("A list of jobs.", array_of(job))
    formats = [
        parameter("format", "query", {"type": "string", "enum": ["email", "failures"]}),
        parameter("email", "query", TEXT, "With format=email."),
    ]
    how = [
        parameter(
            "if_running",
            "query",
            {"type": "string", "enum": ["wait", "refuse"]},
            "What to do if one of the event's processes is already running for that genome.",
        ),
        parameter("id", "query", TEXT, "Repeating an event with the same id changes nothing."),
    ]
    created = json_response("The event's jobs were created.", schema("EventStarted"))
    submitted = {"200": created, **errors((409,), COMPAT_PREFIX)}
    deleted = json_response("The job was deleted.", _OBJECT)
    paths: JsonObject = {
        "/events": {"get": _operation("List the event types", {"200": names})},
        "/processes": {"get": _operation("List the processes", {"200": names})},
        JOBS: {"post": _operation("Submit an event", submitted, *how, request_body=schema("Event"))},
        f"{JOBS}/{{process}}": {"get": _operation("List the jobs of a process", {"200": jobs, **missing}, process)},
        f"{JOBS}/{{process}}/{{id}}": {
            "get": _operation("Get a job", {"200": json_response("The job.", job), **missing}, process, id, *formats),
            "delete": _operation("Delete a job", {"200": deleted, **missing}, process, id),
        },
        f"{JOBS}/{{process}}/{{id}}/retry": {
            "post": _operation(
                "Retry a failed or cancelled job",
                {"200": json_response("The job is queued again.", job), **errors((404, 409), COMPAT_PREFIX)},
                process,
                id,
                parameter("request_id", "query", TEXT, "Repeating the latest retry with the same id changes nothing."),
                parameter("out_of_order", "query", {"type": "boolean"}, "Retry it even if a newer job has run."),
            )
        },
    }
    summary = "Starts the processes that are configured for each type of event, and tracks them until they end."
    return rest.describe("event", summary, pb.DESCRIPTOR, ROUTES, paths, schemas)


API = _describe()
