"""Serves lockd's diagnosis at a workflow service, whose pages show it in their health bar."""

from starlette.datastructures import Headers
from starlette.responses import Response
from starlette.routing import BaseRoute, Route
from starlette.types import Receive, Scope, Send

from lockd.access.authentication import HEADER, secret_of
from lockd.access.caller import Caller
from lockd.gateway import messages, requests
from lockd.gateway.calls import HttpContext
from lockd.workflows.serving.nodes import LockdNodes
from lockd_client.proto import lockd_pb2 as pb


def routes(context: HttpContext, nodes: LockdNodes, *, requires_tokens: bool) -> list[BaseRoute]:
    """Returns GET /v1/diagnosis. It passes on the caller's access token, so lockd applies that token's prefixes."""

    class Diagnosis:
        async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
            async def diagnose(_caller: Caller) -> Response:
                secret = secret_of(Headers(scope=scope).getlist(HEADER)) if requires_tokens else None
                call = nodes.call("Diagnose", pb.DiagnoseRequest(), pb.DiagnoseResponse, secret)
                found = await requests.cancel_on_disconnect(call, receive)
                return Response(messages.to_json(found), media_type="application/json")

            await context.serve(diagnose, scope, receive, send)

    return [Route("/v1/diagnosis", Diagnosis(), methods=["GET"])]
