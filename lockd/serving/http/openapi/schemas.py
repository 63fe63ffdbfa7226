"""Provides the OpenAPI 3.1 building blocks that the main API and the compatibility APIs share."""

from collections.abc import Iterable
from http import HTTPStatus
from typing import Any

from lockd.serving.errors import Reason
from lockd.serving.http import problems

JsonObject = dict[str, Any]
TEXT: JsonObject = {"type": "string"}

_HTTP_ERRORS = {
    403: "the request comes from another site's web page",
    404: "no such path",
    408: "the body did not arrive in time",
    413: "the body is too large, or the request must not have one",
    415: "the body is not JSON",
    421: "the request names an unknown host",
}
"""The descriptions of errors that only HTTP has, by status. They are listed beside the reasons shared with gRPC."""

COMMON_ERRORS = (400, 401, 403, 408, 413, 421, 429, 500, 503, 504)
"""The error statuses that any request can get."""


def schema(name: str) -> JsonObject:
    return {"$ref": f"#/components/schemas/{name}"}


def array_of(kind: JsonObject) -> JsonObject:
    return {"type": "array", "items": kind}


def object_of(required: JsonObject, **optional: JsonObject) -> JsonObject:
    """Returns the schema of an object, given those of its required properties and of its optional ones."""
    return {"type": "object", "required": list(required), "properties": required | optional}


def content(kind: JsonObject, media_type: str = "application/json") -> JsonObject:
    return {media_type: {"schema": kind}}


def json_response(description: str, kind: JsonObject) -> JsonObject:
    return {"description": description, "content": content(kind)}


def body(kind: JsonObject, *, is_required: bool = True, example: JsonObject | None = None) -> JsonObject:
    media = content(kind)
    if example is not None:
        media["application/json"]["example"] = example
    return {"required": is_required, "content": media}


def parameter(
    name: str, location: str, kind: JsonObject, description: str = "", *, is_required: bool = False
) -> JsonObject:
    """Returns an OpenAPI parameter object. `location` is "path", "query" or "header"."""
    result: JsonObject = {"name": name, "in": location, "required": is_required or location == "path", "schema": kind}
    return {**result, "description": description} if description else result


def errors(statuses: Iterable[int], prefix: str = "") -> JsonObject:
    """Returns references to the shared error responses for these statuses.

    `prefix` selects the compatibility variants.
    """
    return {str(status): {"$ref": f"#/components/responses/{prefix}{status}"} for status in sorted(statuses)}


def error_responses() -> JsonObject:
    """Returns the shared error responses. Each status has one that lists its reasons, and a compatibility variant."""
    responses: JsonObject = {}
    for status in sorted({*problems.STATUS.values(), *_HTTP_ERRORS}):
        description = "\n".join(f"- {line}" for line in _reasons(status))
        problem = content(schema("Problem"), problems.MEDIA_TYPE)
        responses[str(status)] = {"description": description, "content": problem}
        responses[f"{COMPAT_PREFIX}{status}"] = {
            "description": description,
            "content": {**content(schema("Error")), **problem},
        }
    return responses


COMPAT_PREFIX = "older-"
"""The name prefix of the error responses that the compatibility APIs use."""


def compat_operation(
    tag: str, summary: str, responses: JsonObject, *parameters: JsonObject, request_body: JsonObject | None = None
) -> JsonObject:
    """Returns an OpenAPI operation of a compatibility API.

    The errors that any request can get are added to `responses`. `request_body` is the body's schema, if it has one.
    """
    common = errors({*COMMON_ERRORS, 415} if request_body else COMMON_ERRORS, COMPAT_PREFIX)
    operation: JsonObject = {"tags": [tag], "summary": summary, "responses": {**common, **responses}}
    if parameters:
        operation["parameters"] = list(parameters)
    return {**operation, "requestBody": body(request_body)} if request_body else operation


def _reasons(status: int) -> Iterable[str]:
    if status in _HTTP_ERRORS:
        yield _HTTP_ERRORS[status]
    for reason, reason_status in problems.STATUS.items():
        if reason_status == status:
            yield f"`{reason.name}`: {reason.value}"


def error_schemas() -> JsonObject:
    reason = {"type": "string", "enum": [reason.name for reason in Reason], "description": "The same as over gRPC."}
    kind = {"type": "string", "examples": ["urn:lockd:reason:NO_LEADER", "about:blank"]}
    status = {"type": "integer", "examples": [int(HTTPStatus.SERVICE_UNAVAILABLE)]}
    problem = object_of({"type": kind, "title": TEXT, "status": status}, detail=TEXT, reason=reason)
    return {
        "Problem": {"description": "An error in the format of RFC 9457.", **problem},
        "Error": {"description": "An error from a compatibility API.", **object_of({"error": TEXT}, reason=reason)},
    }
