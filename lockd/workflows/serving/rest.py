"""Builds the parts of the HTTP routes and of the OpenAPI description that both services have."""

from collections.abc import Awaitable, Callable

from google.protobuf.descriptor import Descriptor, FileDescriptor
from google.protobuf.message import Message
from starlette.types import Receive, Scope

from lockd.serving.caller import Caller
from lockd.serving.http import requests
from lockd.serving.http.calls import HttpContext, UnaryEndpoint
from lockd.serving.http.compat import CompatRequest
from lockd.serving.http.openapi.document import Api, CompatApis
from lockd.serving.http.openapi.schemas import JsonObject, compat_operation, json_response
from lockd.serving.http.routes import Route as ApiRoute
from lockd.workflows.serving.diagnosis import DIAGNOSIS_ROUTE

_CONVENTIONS = """\
- Errors have a `reason`. URIs in responses contain no passwords.
- Times are in milliseconds. 64-bit integers are strings in responses; requests may use strings or numbers.
- If the service requires authentication, send a lockd access token: `Authorization: Bearer TOKEN`.
"""


class Submit(UnaryEndpoint):
    """Answers a POST like the generated route of Submit, but `parse` converts the body and reports an invalid one."""

    def __init__(
        self, route: ApiRoute, context: HttpContext, parse: Callable[[CompatRequest, Descriptor], Awaitable[Message]]
    ) -> None:
        super().__init__(route, context)
        self._parse = parse

    async def _message(self, caller: Caller, scope: Scope, receive: Receive) -> Message:
        body = await requests.json_body(scope, receive, self._context.message_bytes)
        return await self._parse(CompatRequest(self._context, caller, scope, body), self._method.input_type)


def describe(
    kind: str, summary: str, proto: FileDescriptor, routes: tuple[ApiRoute, ...], paths: JsonObject, schemas: JsonObject
) -> Api:
    """Describes the API of the service `kind`. `paths` and `schemas` are those of Ensembl's service of that kind."""
    tag, is_up = f"Ensembl's {kind} service", json_response("It is up.", {"type": "object"})
    paths = {"/ping": {"get": compat_operation(tag, "Check that the service is up", {"200": is_up})}, **paths}
    tags = [{"name": tag, "description": f"Routes for existing clients of {tag}."}]
    return Api(
        title=f"lockd: {kind}s",
        introduction=f"{summary}\n\n{_CONVENTIONS}",
        protocol=proto,
        routes=routes,
        compat=CompatApis(tags=tags, paths=paths, schemas=schemas),
        forwarded=(DIAGNOSIS_ROUTE,),
    )
