"""Serves lockd's diagnosis at a workflow service, whose pages show it in their health bar."""

import asyncio

import structlog
from starlette.datastructures import Headers
from starlette.responses import Response
from starlette.types import Receive, Scope

from lockd.serving.caller import Caller
from lockd.serving.http import messages, requests
from lockd.serving.http.calls import Endpoint, HttpContext
from lockd.serving.http.routes import DIAGNOSIS
from lockd.serving.identity import HEADER, secret_of
from lockd.workflows.serving.nodes import LockdNodes
from lockd.workflows.settings import LockdSettings
from lockd_client.errors import InvalidArgument
from lockd_client.proto import lockd_pb2 as pb

log = structlog.get_logger("lockd.workflows")

DIAGNOSIS_ROUTE = (pb.DESCRIPTOR, DIAGNOSIS)
"""lockd's protocol and its diagnosis route, which each service adds to its OpenAPI document."""

CALLS_MAX = 16
"""At most this many diagnoses are fetched at a time."""


class Diagnosis(Endpoint):
    """Handles GET /v1/diagnosis. The response is empty if this process has no usable settings for lockd.

    The caller's access token is passed on, so lockd applies its prefixes. A service that requires no tokens lets every
    caller do everything, and uses its own token.
    """

    def __init__(self, context: HttpContext, lockd: LockdSettings) -> None:
        super().__init__(context)
        self._slots = asyncio.Semaphore(CALLS_MAX)
        self._nodes: LockdNodes | None = None
        try:
            self._nodes = LockdNodes(lockd)
        except InvalidArgument as error:  # For example, only the machines of the workers have the credentials.
            log.warning("the console cannot show lockd's health", reason=str(error))

    async def answer(self, caller: Caller, scope: Scope, receive: Receive) -> Response:
        secret = secret_of(Headers(scope=scope).getlist(HEADER)) if caller.credential else None
        found = await requests.cancel_on_disconnect(self._fetch(secret), receive)
        return Response(messages.to_json(found or pb.DiagnoseResponse()), media_type="application/json")

    async def close(self) -> None:
        if self._nodes:
            await self._nodes.close()

    async def _fetch(self, secret: str | None) -> pb.DiagnoseResponse | None:
        async with self._slots:
            return await self._nodes.diagnose(secret) if self._nodes else None
