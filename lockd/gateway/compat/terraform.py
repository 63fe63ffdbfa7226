"""Implements state locking for the `http` backend of Terraform and OpenTofu (lock_address and unlock_address).

These locks never expire, and Terraform chooses their IDs. lockd does not store the state itself.
"""

import base64
import binascii
import json
from collections.abc import Iterable
from http import HTTPStatus

from starlette.responses import JSONResponse, Response
from starlette.routing import BaseRoute, Route
from starlette.types import Receive, Scope, Send

from lockd.serving.http.calls import HttpContext
from lockd.serving.http.compat import CompatEndpoint, CompatRequest, check_unicode, describe_holder, invalid
from lockd.serving.http.requests import REST
from lockd.serving.identity import HEADER
from lockd_client.proto import lockd_pb2 as pb

PATH = "/terraform"
INFO = "terraform"
"""The metadata key under which a hold stores Terraform's lock info, as JSON."""

_INFO_FIELDS = ("ID", "Operation", "Info", "Who", "Version", "Created", "Path")
_UNHELD = "the lock is free, but others are waiting for it, or a lock delay or a restore's grace period applies"


def routes(context: HttpContext) -> list[BaseRoute]:
    """Returns the Terraform route.

    POST and DELETE are alternatives for proxies that block the LOCK and UNLOCK methods.
    """
    endpoint = CompatEndpoint(context, LOCK=_lock, UNLOCK=_unlock, POST=_lock, DELETE=_unlock)
    return [Route(f"{PATH}/{{name:{REST}}}", _BasicAuthAdapter(endpoint), methods=endpoint.methods)]


async def _lock(request: CompatRequest) -> Response:
    """Acquires the lock.

    This also succeeds if the same ID already holds it, because Terraform retries lost requests.
    """
    name, info = request.rest_of_path(PATH), _info(request)
    result = await request.invoke(
        "LockService",
        "Lock",
        pb.LockRequest(
            name=name,
            owner=info.get("Who", ""),
            reason=info.get("Operation", ""),
            metadata={INFO: json.dumps(info, ensure_ascii=False)},
            in_use=True,
        ),
    )
    if result.acquired or any(_info_of(holder).get("ID") == info["ID"] for holder in result.holders):
        return JSONResponse({})
    if not result.holders:
        # Terraform keeps trying for its -lock-timeout only if the refusal has an ID.
        return JSONResponse({"ID": f"none, {_UNHELD}", "error": _UNHELD}, HTTPStatus.LOCKED)
    return JSONResponse(_conflict_info(result.holders[0]), HTTPStatus.LOCKED)


async def _unlock(request: CompatRequest) -> Response:
    """Releases the lock. This also succeeds if the lock is free, because the request may be a retry.

    `terraform force-unlock` sends only the ID or, in Terraform 1.11, no body at all. An empty body releases whichever
    Terraform run holds the lock.
    """
    name, id = request.rest_of_path(PATH), _info(request)["ID"] if request.body else ""
    holders = (await request.invoke("LockService", "Get", pb.GetRequest(name=name))).holders
    for holder in holders:
        info = _info_of(holder)
        if info and id in ("", info["ID"]):
            await _release(request, name, holder.token)
            return JSONResponse({})
    return JSONResponse(_conflict_info(holders[0]), HTTPStatus.CONFLICT) if holders else JSONResponse({})


async def _release(request: CompatRequest, name: str, token: int) -> None:
    """Releases a hold. If another identity owns it, the hold is broken for `terraform force-unlock`, which requires an
    admin.
    """
    result = await request.invoke("LockService", "Unlock", pb.UnlockRequest(token=token, name=name))
    if any(holder.token == token for holder in result.holders):
        await request.invoke("LockService", "Unlock", pb.UnlockRequest(token=token, force=True, reason="force-unlock"))


def _info(request: CompatRequest) -> dict[str, str]:
    """Returns Terraform's lock info from the request body. Raises Refused if it is malformed or has no ID."""
    given = request.json()
    for key in _INFO_FIELDS:
        if not isinstance(given.get(key, ""), str):
            raise invalid(f"{key} must be a string")
    info = {key: check_unicode(key, given[key]) for key in _INFO_FIELDS if given.get(key)}
    if "ID" not in info:
        raise invalid("the body has no ID")
    return info


def _info_of(holder: pb.Holder) -> dict[str, str]:
    """Returns the Terraform lock info stored with a hold. It is empty if the lock was not taken through this API."""
    if holder.tree or holder.held_slots:  # force-unlock must never end a freeze, whatever its metadata
        return {}
    try:
        result = json.loads(holder.metadata[INFO]) if INFO in holder.metadata else None
    except ValueError:  # Any client can write anything into the metadata.
        return {}
    return result if isinstance(result, dict) and isinstance(result.get("ID"), str) and result["ID"] else {}


def _conflict_info(holder: pb.Holder) -> dict[str, str]:
    """Returns lock info to report a conflict. Terraform prints the ID, so for other holders the ID explains who they
    are.
    """
    return _info_of(holder) or {"ID": f"none, it is held by {describe_holder(holder)}", "Who": holder.owner}


class _BasicAuthAdapter:
    """An ASGI wrapper that turns the password of HTTP basic authentication, which Terraform sends, into a
    bearer token.
    """

    def __init__(self, app: CompatEndpoint) -> None:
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
