"""Defines the handover service's HTTP routes and OpenAPI description, including the REST API of Ensembl's service.

Ensembl's older clients use /handovers and its newer ones use /jobs. Both paths behave the same.
"""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from typing import Any
from urllib.parse import urlencode

from google.protobuf.descriptor import Descriptor
from google.protobuf.json_format import MessageToDict
from google.protobuf.message import Message
from starlette.datastructures import Headers
from starlette.responses import JSONResponse, Response
from starlette.routing import BaseRoute, Route

from lockd.serving.errors import Reason, Refused, invalid
from lockd.serving.http import messages
from lockd.serving.http.calls import HttpContext
from lockd.serving.http.compat import CompatEndpoint, CompatRequest, check_unicode, ensembl_routes
from lockd.serving.http.openapi.document import Api
from lockd.serving.http.openapi.schemas import (
    COMPAT_PREFIX,
    JsonObject,
    compat_operation,
    errors,
    json_response,
    parameter,
    schema,
)
from lockd.serving.http.routes import Route as ApiRoute
from lockd.workflows.passwords import mask_passwords
from lockd.workflows.serving import rest
from lockd.workflows.serving.handovers import HandoverService
from lockd_client.proto import handover_pb2 as pb

SERVICE = "HandoverService"
TITLE = "Handover REST endpoints"
BASES = ("/handovers", "/jobs")

LISTED_MAX = 10_000
"""A list response stops growing once it has this many handovers."""

ROLLBACK_S = 25.0  # how long /jobs/restart waits for a running handover to stop
ROLLBACK_POLL_S = 0.2
TASKS = ("datacheck", "dbcopy", "metadata")

_FIELDS = {
    name: field.name
    for field in pb.SubmitRequest.DESCRIPTOR.fields
    if field.type == field.TYPE_STRING
    for name in (field.name, field.json_name)
}
_ENDED = (pb.SUCCEEDED, pb.FAILED, pb.CANCELLED)

_EXAMPLE = {
    "src_uri": "sqlite:////tmp/workflows/homo_sapiens_core_100_38.db",
    "tgt_uri": "sqlite:////tmp/workflows/staging/",
    "contact": "me@example.org",
    "comment": "tried in a browser",
}
"""The first handover of the manual."""

_V1_EXAMPLE = {pb.SubmitRequest.DESCRIPTOR.fields_by_name[name].json_name: text for name, text in _EXAMPLE.items()}
_RETRY = {"recheck": False}

_SUBMIT = ApiRoute("POST", "/v1/handovers", SERVICE, "Submit", errors=(409,), example=_V1_EXAMPLE)
ROUTES = (
    _SUBMIT,
    ApiRoute("GET", "/v1/handovers", SERVICE, "List"),
    ApiRoute("GET", "/v1/handovers", SERVICE, "Get", "token", errors=(404,)),
    ApiRoute("GET", "/v1/handovers", SERVICE, "ListEventJobs", "token", "/event-jobs", errors=(404,)),
    ApiRoute("GET", "/v1/overlaps", SERVICE, "CountOverlaps"),
    ApiRoute("POST", "/v1/dry-runs", SERVICE, "DryRun", example=_V1_EXAMPLE),
    ApiRoute("POST", "/v1/handovers", SERVICE, "Retry", "token", "/retry", errors=(404, 409), example=_RETRY),
    ApiRoute("POST", "/v1/handovers", SERVICE, "Cancel", "token", "/cancel", errors=(404, 409), example={}),
    ApiRoute("DELETE", "/v1/handovers", SERVICE, "Delete", "token", errors=(404,)),
    ApiRoute("GET", "/v1/handovers", SERVICE, "Watch", "token", "/watch", errors=(404,)),
    ApiRoute("GET", "/v1/status", SERVICE, "Status"),
)


def routes(calls: HandoverService, release: int | None, context: HttpContext) -> list[BaseRoute]:
    """Returns the routes. A list shows the handovers of `release` by default, or all of them if it is None."""
    all = CompatEndpoint(context, GET=partial(_list, release), POST=partial(_submit, calls))
    one = CompatEndpoint(context, GET=_get, DELETE=_delete)
    endpoints = {
        "/jobs/stop/{token}": CompatEndpoint(context, GET=_stop, POST=_stop),
        "/jobs/restart": CompatEndpoint(context, GET=_restart, POST=_restart),
        **dict.fromkeys(BASES, all),
        **{f"{base}/{{token}}{end}": one for base in BASES for end in ("", "/")},
    }
    submit = Route(_SUBMIT.path, rest.Submit(_SUBMIT, context, partial(_parse, calls)), methods=["POST"])
    return [submit, *ensembl_routes(context, TITLE, endpoints)]


async def _parse(calls: HandoverService, request: CompatRequest, kind: Descriptor) -> Message:
    """Parses the body of POST /v1/handovers, and reports one that it cannot read like any other rejected submission."""
    try:
        return messages.from_json(kind, request.body, {})
    except Refused as refused:
        reason = mask_passwords(str(refused))
        await calls.report_bad_request(request.caller, {}, reason)
        raise invalid(reason) from None


async def _list(default_release: int | None, request: CompatRequest) -> Response:
    wanted = request.query("release", "format")
    release = wanted.get("release", str(default_release or 0))
    if not (release.isascii() and release.isdecimal() and len(release) < 9):
        raise invalid(f"release is {release[:40]!r}; it must be a number, such as 100")
    found: list[pb.Handover] = []
    page = ""
    while len(found) < LISTED_MAX:
        message = pb.ListRequest(release=int(release), page_size=min(1000, LISTED_MAX), page_token=page)
        listed: pb.ListResponse = await request.invoke(SERVICE, "List", message)
        found += listed.handovers
        page = listed.next_page_token
        if not page:
            break
    content = [_handover_json(each, each.token, each.message, each.changed_ms) for each in found]
    query = urlencode({"release": release, "pageToken": page})
    return JSONResponse(content, headers={"Link": f'<v1/handovers?{query}>; rel="next"'} if page else None)


async def _submit(calls: HandoverService, request: CompatRequest) -> Response:
    """Submits a handover. Unknown fields are ignored, because older clients send some."""
    fields: dict[str, Any] = {}
    try:
        body = request.json()
        _read_fields(body, fields)
        dry_run, drops = _flag(body, "dry_run", "dryRun"), _flag(body, "drop_unreadable", "dropUnreadable")
    except Refused as refused:
        await calls.report_bad_request(request.caller, fields, str(refused))
        raise
    message = pb.SubmitRequest(**fields, drop_unreadable=drops)
    if dry_run:
        forecast = await request.invoke(SERVICE, "DryRun", message)
        return JSONResponse(
            MessageToDict(forecast, preserving_proto_field_name=True, always_print_fields_with_no_presence=True)
        )
    found: pb.SubmitResponse = await request.invoke(SERVICE, "Submit", message)
    return JSONResponse(found.handover.token)


def _flag(body: Mapping[str, Any], name: str, json_name: str) -> bool:
    value = body.get(name, body.get(json_name))
    if not isinstance(value, bool | None):
        raise invalid(f"{name} must be true or false")
    return bool(value)


def _read_fields(body: Mapping[str, Any], fields: dict[str, str]) -> None:
    """Copies the text fields of a submission into `fields`, then raises Refused if any other had the wrong type."""
    known = [(_FIELDS[key], value) for key, value in body.items() if key in _FIELDS and value is not None]
    for name, value in known:
        if name in fields:
            raise invalid(f"{name} is given twice")
        if isinstance(value, str):
            fields[name] = check_unicode(name, value)
    if wrong := [name for name, value in known if not isinstance(value, str)]:
        raise invalid(f"{wrong[0]} must be a string")


async def _get(request: CompatRequest) -> Response:
    """Returns a list of one element: the newest report that is not a warning.

    An ERROR ends a handover, so only the INFO of a retry can follow it.
    """
    request.query("format")
    found: pb.GetResponse = await request.invoke(SERVICE, "Get", pb.GetRequest(token=_token(request)))
    handover, reports = found.handover, found.reports
    for report in reversed(reports):
        if report.level != "WARN":
            return JSONResponse([_handover_json(handover, str(report.id), report.message, report.time_ms)])
    # Until its first report, the message of a running handover is only its progress.
    message = "" if handover.state == pb.RUNNING and not reports else handover.message
    return JSONResponse([_handover_json(handover, handover.token, message, handover.created_ms)])


async def _stop(request: CompatRequest) -> Response:
    """Cancels a handover. As in Ensembl's service, stopping one that has already failed is not an error."""
    _refuse_unintended(request)
    token = request.query("handover_token", "format").get("handover_token") or request.rest_of_path("/jobs/stop")
    try:
        handover = (await request.invoke(SERVICE, "Cancel", pb.CancelRequest(token=token))).handover
    except Refused as refused:
        if refused.reason is not Reason.BUSY:
            raise
        handover = await _handover(request, token)
        return _outcome(handover, "" if handover.state == pb.FAILED else str(refused))
    return _outcome(handover)


async def _restart(request: CompatRequest) -> Response:
    """Retries a handover, cancelling it first if it is running. No task_name skips a step that has not succeeded."""
    query = request.query("handover_token", "task_name", "format")
    if not query.keys() & {"handover_token", "task_name"}:
        with suppress(Refused):  # a handover may have the ID "restart"
            return await _get(request)
    _refuse_unintended(request)
    token, task = query.get("handover_token"), query.get("task_name")
    if not token or task not in TASKS:
        raise invalid(f"handover_token and task_name are required; task_name is one of {', '.join(TASKS)}")
    if (await _handover(request, token)).state not in _ENDED:
        await request.invoke(SERVICE, "Cancel", pb.CancelRequest(token=token))
        try:
            async with asyncio.timeout(ROLLBACK_S):
                while (await _handover(request, token)).state not in _ENDED:  # noqa: ASYNC110 - another process ends it
                    await asyncio.sleep(ROLLBACK_POLL_S)
        except TimeoutError:
            raise Refused(Reason.BUSY, "the handover is cancelled but still rolling back; restart it again") from None
    retry = pb.RetryRequest(token=token, recheck=task == "datacheck")
    return _outcome((await request.invoke(SERVICE, "Retry", retry)).handover)


def _refuse_unintended(request: CompatRequest) -> None:
    """Refuses a HEAD, and a request caused by another site's page: Ensembl's API changes state on a plain GET."""
    if request.scope["method"] == "HEAD":
        raise invalid("this path changes a handover, so it needs GET or POST")
    if Headers(scope=request.scope).get("sec-fetch-site", "none") not in ("none", "same-origin"):
        raise Refused(Reason.PERMISSION_DENIED, "a page of another site may not stop or restart a handover")


async def _handover(request: CompatRequest, token: str) -> pb.Handover:
    found: pb.GetResponse = await request.invoke(SERVICE, "Get", pb.GetRequest(token=token))
    return found.handover


def _outcome(handover: pb.Handover, error: str = "") -> Response:
    spec = _handover_json(handover, handover.token, handover.message, handover.changed_ms)
    return JSONResponse({"status": not error, "error": error, "spec": spec})


async def _delete(request: CompatRequest) -> Response:
    token = _token(request)
    await request.invoke(SERVICE, "Delete", pb.DeleteRequest(token=token))
    return JSONResponse(token)


def _token(request: CompatRequest) -> str:
    base = next(base for base in BASES if request.scope["path"].startswith(f"{base}/"))
    return request.rest_of_path(base).removesuffix("/")


def _handover_json(handover: pb.Handover, id: str, message: str, at_ms: int) -> Any:
    message = message or f"Handling {handover.src_uri}"
    if handover.state == pb.CANCELLED:  # older clients recognise the end of a handover by the word "failed"
        message = f"Handover failed: it was cancelled ({handover.message})"
    return {
        "id": id,
        "message": message,
        "current_message": message,
        "state": pb.State.Name(handover.state),
        "comment": handover.comment,
        "handover_token": handover.token,
        "contact": handover.contact,
        "src_uri": handover.src_uri,
        "tgt_uri": handover.tgt_uri,
        "report_time": format_time(at_ms),
        "progress_complete": handover.progress_complete,
        "progress_total": handover.progress_total,
    }


def format_time(at_ms: int) -> str:
    """Formats a time as Ensembl's clients require it: ISO 8601 in UTC, with milliseconds and without a time zone."""
    return datetime.fromtimestamp(at_ms / 1000, UTC).replace(tzinfo=None).isoformat(timespec="milliseconds")


# ---- the OpenAPI description

_TEXT, _NUMBER = {"type": "string"}, {"type": "integer"}
_TAG = "Ensembl's handover service"


def _describe() -> Api:
    names = _handover_json(pb.Handover(), "", "", 0)
    properties = {name: _NUMBER if name.startswith("progress") else _TEXT for name in names}
    schemas: JsonObject = {
        "HandoverRequest": {
            "type": "object",
            "required": ["src_uri", "contact", "comment"],
            "properties": dict.fromkeys(("src_uri", "tgt_uri", "contact", "comment", "token"), _TEXT)
            | {"drop_unreadable": {"type": "boolean"}},
            "examples": [_EXAMPLE],
        },
        "HandoverDetail": {"type": "object", "required": list(properties), "properties": properties},
    }
    details, missing = {"type": "array", "items": schema("HandoverDetail")}, errors((404,), COMPAT_PREFIX)
    listed, one = json_response("A list of handovers.", details), json_response("A list with one handover.", details)
    token = json_response("The handover ID.", _TEXT)
    by_token = parameter("token", "path", _TEXT, "The handover ID.")
    release = parameter("release", "query", _NUMBER, "List only the handovers of this release, such as 100.")
    paths: JsonObject = {}
    for base in BASES:
        body = schema("HandoverRequest")
        paths[base] = {
            "get": compat_operation(_TAG, "List handovers, newest first", {"200": listed}, release),
            "post": compat_operation(_TAG, "Submit a handover", {"200": token}, request_body=body),
        }
        paths[f"{base}/{{token}}"] = {
            "get": compat_operation(_TAG, "Get the last report of a handover", {"200": one, **missing}, by_token),
            "delete": compat_operation(_TAG, "Delete a handover", {"200": token, **missing}, by_token),
        }
    outcome = json_response("`status`, `error` and the handover as `spec`.", {"type": "object"})
    conflict = errors((404, 409), COMPAT_PREFIX)
    restarts = [
        parameter("handover_token", "query", {**_TEXT, "minLength": 1}, "The handover ID."),
        parameter("task_name", "query", {"type": "string", "enum": list(TASKS)}, "`datacheck` repeats the datachecks."),
    ]
    restarts = [{**each, "required": True} for each in restarts]
    for path, summary, parameters in (
        ("/jobs/stop/{token}", "Cancel a handover", [by_token]),
        ("/jobs/restart", "Retry a handover, cancelling it first if it is running", restarts),
    ):
        operation = compat_operation(_TAG, summary, {"200": outcome, **conflict}, *parameters)
        paths[path] = {"get": operation, "post": operation}
    deletion = compat_operation(_TAG, "Delete the handover whose ID is `restart`", {"200": token, **missing})
    paths["/jobs/restart"]["delete"] = deletion
    summary = "Checks each submitted database, copies it to its target, and announces the change."
    return rest.describe("handover", summary, pb.DESCRIPTOR, ROUTES, paths, schemas)


API = _describe()
