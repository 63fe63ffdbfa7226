"""Implements both versions of the Go lockd's REST API, in which a lock is identified by its name alone.

Locks taken here never expire. They are released here or through the Go lockd's gRPC API, and locks taken in any other
way cannot be released here. Requests have no IDs, so a retry counts as a new request.
"""

from http import HTTPStatus
from typing import Any

from google.protobuf import json_format
from starlette.responses import JSONResponse, Response
from starlette.routing import BaseRoute, Route

from lockd.gateway.calls import Edge
from lockd.gateway.compat.base import Asked, Form, invalid
from lockd.gateway.requests import REST
from lockd_client.proto.lockapi_pb2 import LockName
from lockd_client.proto.lockd_pb2 import UnlockResponse

LOCK = "/lock"
CONFLICT = {"error": "Lock conflict"}
NOT_LOCKED = {"error": "Not Found"}


def routes(edge: Edge) -> list[BaseRoute]:
    by_path = Form(edge, GET=_look, POST=_take, DELETE=_free)
    taking, freeing = Form(edge, GET=_look_first, POST=_take_first), Form(edge, POST=_free_first)
    return [
        Route(f"{LOCK}/{{name:{REST}}}", by_path, methods=by_path.methods),
        *(Route(path, taking, methods=taking.methods) for path in ("/api/lock", "/lock")),
        *(Route(path, freeing, methods=freeing.methods) for path in ("/api/unlock", "/unlock")),
    ]


async def _look(asked: Asked) -> Response:
    return await _looked(asked, asked.rest_of_path(LOCK))


async def _take(asked: Asked) -> Response:
    return await _taken(asked, asked.rest_of_path(LOCK))


async def _free(asked: Asked) -> Response:
    found = await _freed(asked, asked.rest_of_path(LOCK))
    if found.released:
        return _answer({})
    if not found.holders:
        return _answer(NOT_LOCKED, HTTPStatus.NOT_FOUND)
    return _answer({"error": _kept(found), "holders": _shown(found)}, HTTPStatus.CONFLICT)


async def _look_first(asked: Asked) -> Response:
    name = asked.query("name").get("name")
    if name is None:
        raise invalid("the query has no name")
    return await _looked(asked, name)


async def _take_first(asked: Asked) -> Response:
    return await _taken(asked, asked.text("name"))


async def _free_first(asked: Asked) -> Response:
    found = await _freed(asked, asked.text("name"))
    if found.released:
        return _answer({})
    return _answer({"error": _kept(found) if found.holders else "Not locked"}, HTTPStatus.CONFLICT)


async def _looked(asked: Asked, name: str) -> Response:
    found = await asked.ask("Locking", "IsLocked", LockName(name=name))
    return _answer({}) if found.is_locked else _answer(NOT_LOCKED, HTTPStatus.NOT_FOUND)


async def _taken(asked: Asked, name: str) -> Response:
    found = await asked.ask("Locking", "Lock", LockName(name=name))
    return _answer({}) if found.success else _answer(CONFLICT, HTTPStatus.CONFLICT)


async def _freed(asked: Asked, name: str) -> UnlockResponse:
    found: UnlockResponse = await asked.ask("Locking", "Free", LockName(name=name))
    return found


def _kept(found: UnlockResponse) -> str:
    holder = found.holders[0]
    return f"Held by {holder.owner or 'somebody'} with token {holder.token}, who did not lock it by its name alone"


def _shown(found: UnlockResponse) -> Any:
    return json_format.MessageToDict(found, always_print_fields_with_no_presence=True)["holders"]


def _answer(found: Any, status: int = HTTPStatus.OK) -> Response:
    return JSONResponse(found, status)
