"""Locks of Terraform's and OpenTofu's state, for their `http` backend: lock_address and unlock_address.

Such a lock has no time limit, and its id is Terraform's own. The state itself is kept elsewhere.
"""

import base64
import binascii
import json
from collections.abc import Iterable
from http import HTTPStatus

from starlette.responses import JSONResponse, Response
from starlette.routing import BaseRoute, Route
from starlette.types import Receive, Scope, Send

from lockd.access.authentication import HEADER
from lockd.gateway.calls import Edge
from lockd.gateway.compat.base import Asked, Form, checked, invalid
from lockd.gateway.problems import Problem
from lockd.gateway.requests import REST
from lockd_client.proto import lockd_pb2 as pb

PATH = "/terraform"
INFO = "terraform"
"""In a hold's metadata: what Terraform says of the lock, in JSON."""

_WORDS = ("ID", "Operation", "Info", "Who", "Version", "Created", "Path")


def routes(edge: Edge) -> list[BaseRoute]:
    """POST and DELETE are for those whose way to the node lets no LOCK and UNLOCK through."""
    form = Form(edge, LOCK=_lock, UNLOCK=_unlock, POST=_lock, DELETE=_unlock)
    return [Route(f"{PATH}/{{name:{REST}}}", _WithPassword(form), methods=form.methods)]


async def _lock(asked: Asked) -> Response:
    """200 also for who has the lock already: Terraform asks again where an answer was lost."""
    name, info = asked.rest_of_path(PATH), _info(asked)
    found = await asked.ask(
        "LockService",
        "Lock",
        pb.LockRequest(
            name=name,
            owner=info.get("Who", ""),
            reason=info.get("Operation", ""),
            metadata={INFO: json.dumps(info, ensure_ascii=False)},
        ),
    )
    if found.acquired or any(_info_of(holder).get("ID") == info["ID"] for holder in found.holders):
        return JSONResponse({})
    if not found.holders:
        raise Problem(HTTPStatus.LOCKED, "the lock is free, and others wait for it or a lock delay goes on")
    return JSONResponse(_shown(found.holders[0]), HTTPStatus.LOCKED)


async def _unlock(asked: Asked) -> Response:
    """200 also where nobody has the lock: it may have been freed by a request whose answer was lost.

    `terraform force-unlock` sends the id alone or, as Terraform 1.11 does, nothing: then it means whoever has the lock.
    """
    name, id = asked.rest_of_path(PATH), _info(asked)["ID"] if asked.body else ""
    holders = (await asked.ask("LockService", "Get", pb.GetRequest(name=name))).holders
    for holder in holders:
        info = _info_of(holder)
        if info and id in ("", info["ID"]):
            await _free(asked, name, holder.token)
            return JSONResponse({})
    return JSONResponse(_shown(holders[0]), HTTPStatus.CONFLICT) if holders else JSONResponse({})


async def _free(asked: Asked, name: str, token: int) -> None:
    """Another identity's lock is broken, which an admin may do: that is what `terraform force-unlock` is for."""
    found = await asked.ask("LockService", "Unlock", pb.UnlockRequest(token=token, name=name))
    if any(holder.token == token for holder in found.holders):
        await asked.ask("LockService", "Unlock", pb.UnlockRequest(token=token, force=True, reason="force-unlock"))


def _info(asked: Asked) -> dict[str, str]:
    """Raises Refused."""
    given = asked.json()
    for word in _WORDS:
        if not isinstance(given.get(word, ""), str):
            raise invalid(f"{word} is no text")
    info = {word: checked(word, given[word]) for word in _WORDS if given.get(word)}
    if "ID" not in info:
        raise invalid("the body has no ID")
    return info


def _info_of(holder: pb.Holder) -> dict[str, str]:
    """Empty where the lock was taken in another way."""
    try:
        found = json.loads(holder.metadata[INFO]) if INFO in holder.metadata else None
    except ValueError:  # anybody may write there
        return {}
    return found if isinstance(found, dict) and isinstance(found.get("ID"), str) else {}


def _shown(holder: pb.Holder) -> dict[str, str]:
    """For people: Terraform shows them the ID, whatever it is."""
    who = holder.owner or "somebody"
    return _info_of(holder) or {"ID": f"none, it is held by {who} with token {holder.token}", "Who": holder.owner}


class _WithPassword:
    """An ASGI application. Terraform sends a user and a password, and the password is the caller's token."""

    def __init__(self, app: Form) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        await self._app({**scope, "headers": list(_with_token(scope["headers"]))}, receive, send)


def _with_token(headers: Iterable[tuple[bytes, bytes]]) -> Iterable[tuple[bytes, bytes]]:
    for name, value in headers:
        scheme, _, given = value.partition(b" ")
        if name == HEADER.encode() and scheme.lower() == b"basic":
            try:
                _, _, password = base64.b64decode(given, validate=True).partition(b":")
            except binascii.Error:
                password = b""
            yield name, b"Bearer " + password
        else:
            yield name, value
