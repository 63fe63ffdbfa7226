"""Serves the REST API of Ensembl's lock service, with the logic of `lockd_client._ensembl.resources`."""

import asyncio
from collections.abc import Awaitable, Callable
from datetime import UTC
from email.utils import format_datetime
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, TypeVar

from starlette.responses import JSONResponse, Response
from starlette.routing import BaseRoute, Route

from lockd.access.errors import Reason, Refused
from lockd.gateway.calls import Edge
from lockd.gateway.compat.base import Asked, Form, checked
from lockd.gateway.problems import Problem
from lockd_client._ensembl import resources
from lockd_client._ensembl.resources import Client, LockException, Missing, Resource, ResourceLock
from lockd_client._rpc import calls
from lockd_client._rpc.registry import Entry, Kind
from lockd_client.errors import InvalidArgument

if TYPE_CHECKING:
    from lockd_client._core.lock_state import Flow

TITLE = "Production resource lock REST endpoints"
ID_DIGITS_MAX = 20

T = TypeVar("T")


def routes(edge: Edge) -> list[BaseRoute]:
    forms = {
        "/ping": Form(edge, GET=_ping),
        "/locks": Form(edge, GET=_list_locks, POST=_lock),
        "/locks/{id}": Form(edge, GET=_get_lock, DELETE=_unlock),
    }
    for path, kind, field in (("/clients", Kind.CLIENT, "client_name"), ("/resources", Kind.RESOURCE, "resource_uri")):
        entries = _Entries(path, kind, field)
        forms[path] = Form(edge, GET=entries.list, POST=entries.make)
        forms[f"{path}/{{id}}"] = Form(edge, GET=entries.get, DELETE=entries.delete)
    return [Route(path, form, methods=form.methods) for path, form in forms.items()]


def info() -> Response:
    """Returns the response that `/` gives to clients other than browsers."""
    return JSONResponse({"title": TITLE})


async def _ping(_asked: Asked) -> Response:
    return JSONResponse({"status": "ok"})


# ---- locks


async def _lock(asked: Asked) -> Response:
    if not asked.body:
        raise Problem(HTTPStatus.UNSUPPORTED_MEDIA_TYPE, "the body is empty; it is a lock request in JSON")
    wanted = asked.json()
    client_name, resource_uri = (_unicode(wanted, name) for name in ("client_name", "resource_uri"))
    given_back: list[int] = []
    try:
        found = await _run(
            asked, resources.locking(client_name, resource_uri, wanted.get("lock_type"), given_back.append)
        )
    finally:
        for token in given_back:
            _in_background(_run(asked, resources.unlocking(token)))
    return JSONResponse(_shown(found))


async def _list_locks(asked: Asked) -> Response:
    wanted = asked.query("client_name", "resource_uri", "lock_type")
    flow = resources.locks_of(wanted.get("client_name"), wanted.get("resource_uri"), wanted.get("lock_type"))
    return JSONResponse([_shown(each) for each in await _run(asked, flow)])


async def _get_lock(asked: Asked) -> Response:
    id = _id(asked, "/locks")
    found = await _run(asked, resources.lock_of(id))
    if found is None:
        raise _no_such("lock", id)
    return JSONResponse(_shown(found))


async def _unlock(asked: Asked) -> Response:
    id = _id(asked, "/locks")
    await _run(asked, resources.unlocking(id))
    return JSONResponse({"id": id})


# ---- clients and resources


class _Entries:
    """Handles the requests for either clients or resources. `field` is the query parameter that names a new entry."""

    def __init__(self, path: str, kind: Kind, field: str) -> None:
        self._path, self._kind, self._field = path, kind, field

    async def list(self, asked: Asked) -> Response:
        found = await _run(asked, resources.entries(self._kind))
        return JSONResponse([self._shown(each) for each in found])

    async def make(self, asked: Asked) -> Response:
        check = resources.client_name_of if self._kind is Kind.CLIENT else resources.resource_uri_of
        name = asked.query(self._field).get(self._field)
        found = await _run(asked, resources.entry_of(self._kind, _valid(check, self._field, name)))
        return JSONResponse(self._shown(found))

    async def get(self, asked: Asked) -> Response:
        id = _id(asked, self._path)
        found = await _run(asked, resources.entry_by_id(self._kind, id))
        if found is None:
            raise _no_such(self._kind.lower(), id)
        return JSONResponse(self._shown(found))

    async def delete(self, asked: Asked) -> Response:
        """Deletes an entry. An entry that has locks is kept, and the status is 400 rather than the 424 of a lock
        conflict.
        """
        id = _id(asked, self._path)
        await _run(asked, resources.deleting(self._kind, id), HTTPStatus.BAD_REQUEST)
        return JSONResponse({"id": id})

    def _shown(self, entry: Entry) -> Any:
        kind = Client if self._kind is Kind.CLIENT else Resource
        return kind(entry.id, entry.name).to_dict()


# ---- running the client library's flows


async def _run(asked: Asked, flow: "Flow[T]", conflict: int = HTTPStatus.FAILED_DEPENDENCY) -> T:
    """Runs one of the client library's generator flows by making its calls in order on this node.

    `conflict` is the HTTP status for a LockException. Raises Refused or Problem if the flow fails.
    """
    try:
        call = next(flow)
        while True:
            try:
                answer = await _answer(asked, call)
            except BaseException as error:  # noqa: BLE001  # The flow handles it or raises it again.
                call = flow.throw(error)
            else:
                call = flow.send(answer)
    except StopIteration as stop:
        result: T = stop.value
        return result
    except LockException as error:
        raise Problem(conflict, str(error)) from None
    except Missing as error:
        raise Problem(HTTPStatus.NOT_FOUND, str(error)) from None
    except ValueError as error:
        raise Refused(Reason.INVALID_ARGUMENT, str(error)) from None


async def _answer(asked: Asked, call: calls.Call[T]) -> T:
    """Makes one call of a flow. A bad argument raises InvalidArgument, as in the client, and other errors raise
    Refused.
    """
    _, service, method = call.method.path.split("/")
    try:
        found = await asked.ask(service.rpartition(".")[2], method, call.message)
    except Refused as refused:
        if refused.reason is Reason.INVALID_ARGUMENT:
            raise InvalidArgument(str(refused)) from None
        raise
    return call.decode(found, 0.0)


_background: set[asyncio.Task[None]] = set()


def _in_background(work: Awaitable[None]) -> None:
    """Runs clean-up work in a task, because the client already has its response or has disconnected."""

    async def do() -> None:
        try:
            await work
        except (Refused, Problem):  # The lock stays held, and still shows up in the list of locks.
            return

    task = asyncio.ensure_future(do())
    _background.add(task)
    task.add_done_callback(_background.discard)


# ---- parsing requests and formatting responses


def _id(asked: Asked, before: str) -> int:
    """Returns the numeric ID at the end of the path. Raises a 404 Problem if it is not a number."""
    text = asked.rest_of_path(before)
    if not (text.isascii() and text.isdecimal() and len(text) <= ID_DIGITS_MAX):
        raise Problem(HTTPStatus.NOT_FOUND, f"{text[:100]!r} is no id")
    return int(text)


def _unicode(wanted: dict[str, Any], name: str) -> object:
    """Returns a field of the body, after checking that it is valid Unicode if it is a string."""
    found = wanted.get(name)
    return checked(name, found) if isinstance(found, str) else found


def _valid(check: Callable[[str, object], str], what: str, value: object) -> str:
    try:
        return check(what, value)
    except ValueError as error:
        raise Refused(Reason.INVALID_ARGUMENT, str(error)) from None


def _no_such(what: str, id: int) -> Problem:
    return Problem(HTTPStatus.NOT_FOUND, f"No {what} found for ID {id}")


def _shown(lock: ResourceLock) -> Any:
    return {**lock.to_dict(), "created": format_datetime(lock.created.replace(tzinfo=UTC), usegmt=True)}
