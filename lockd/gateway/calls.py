"""A protocol's calls over HTTP: the same messages, implementations, callers, turns and bounds as over gRPC."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Protocol
from urllib.parse import parse_qsl

import structlog
from google.protobuf.descriptor import MethodDescriptor, ServiceDescriptor
from google.protobuf.message import Message
from starlette.datastructures import Headers
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from lockd.access.audit import Refusals
from lockd.access.authentication import HEADER, Certificate, KnowsCallers
from lockd.access.caller import Caller
from lockd.access.errors import FULL, Reason, Refused
from lockd.access.limits.per_caller import Room
from lockd.gateway import messages, problems, requests
from lockd.gateway.problems import Problem
from lockd.gateway.requests import CallerGone
from lockd.gateway.routes import Route
from lockd.metrics.calls import HTTP, Calls, label
from lockd.metrics.health import Checks

log = structlog.get_logger("lockd.gateway.calls")

LIMIT_PAUSE_S = 0.05
"""Who met a limit is told so after this time: asking faster serves nobody."""

CERTIFICATE = "certificate"
"""Where a connection's client certificate stands in the state of its requests."""

Services = Mapping[ServiceDescriptor, tuple[object, ...]]
"""What each service is made of. Each of its calls is a method of one of these, given a message and a Caller."""

Shown = Callable[[Refused | Problem], Response]
"""How an error looks."""


class Checkup(Protocol):
    """Whether a process lives and whether it can serve, each as named checks."""

    def live(self) -> Checks: ...
    def ready(self) -> Checks: ...


class Monitored(Protocol):
    """What a process says of itself."""

    @property
    def health(self) -> Checkup: ...

    def text(self, accepted: str, credential: str) -> tuple[bytes, str]:
        """Its metrics as this caller may see them, and their media type. accepted: the media types that the caller
        takes. Raises Refused.
        """
        ...


@dataclass(frozen=True, slots=True)
class Edge:
    """What all calls over HTTP share."""

    services: Services
    authentication: KnowsCallers
    refusals: Refusals
    room: Room
    message_bytes: int
    """The longest body that is looked at."""
    calls: Calls = field(default_factory=Calls)
    monitor: Monitored | None = None
    """None: there is nothing to say of this process."""

    def method(self, service: str, call: str) -> tuple[MethodDescriptor, Any]:
        """Its descriptor and its implementation."""
        descriptor, implementation = self._found(service, call)
        return descriptor.methods_by_name[call], implementation

    def _found(self, service: str, call: str) -> tuple[ServiceDescriptor, Any]:
        descriptor, parts = next((each, parts) for each, parts in self.services.items() if each.name == service)
        return descriptor, next(getattr(part, call) for part in parts if hasattr(part, call))

    async def caller(self, scope: Scope) -> Caller:
        """Raises Refused."""
        host, port = scope["client"] or ("", 0)
        certificate: Certificate | None = scope["state"].get(CERTIFICATE)
        identity = await self.authentication.identity(Headers(scope=scope).getlist(HEADER), certificate)
        return Caller(f"http:{host}:{port}", None, identity.name, identity.credential)

    async def ask(self, service: str, call: str, message: Message, caller: Caller) -> Any:
        """The answer to a call that has one. Raises Refused."""
        descriptor, implementation = self._found(service, call)
        with self.calls.one(label(descriptor, call)) as counted:
            self.room.unsent.check(caller.key)
            await self.room.turns.take(caller.key)
            return counted.answer(await implementation(message, caller))

    async def answer(self, response: Response, caller: Caller, scope: Scope, receive: Receive, send: Send) -> None:
        """Its size counts until the caller has taken it."""
        size = len(response.body)
        self.room.turns.charge(size)
        self.room.unsent.add(caller.key, size)
        try:
            await response(scope, receive, send)
        finally:
            self.room.unsent.drop(caller.key, size)

    async def serve(
        self,
        answer: Callable[[Caller], Awaitable[Response]],
        scope: Scope,
        receive: Receive,
        send: Send,
        shown: Shown = problems.of,
    ) -> None:
        """One request, from who calls to what they get. answer: may raise Refused, Problem and CallerGone."""
        with suppress(CallerGone), self.calls.caused_by(Headers(scope=scope).items):
            try:
                with self.calls.refusals(HTTP):
                    caller = await self.caller(scope)
                found = await answer(caller)
            except (Refused, Problem) as error:
                await self.refuse(error, scope, receive, send, shown)
            except CallerGone:
                raise
            except Exception as error:  # noqa: BLE001  # the edge: the fault is logged, and its caller told
                await self.refuse(_fault(error, scope["path"]), scope, receive, send, shown)
            else:
                await self.answer(found, caller, scope, receive, send)

    async def refuse(
        self, error: Refused | Problem, scope: Scope, receive: Receive, send: Send, shown: Shown = problems.of
    ) -> None:
        if isinstance(error, Refused):
            host, port = scope["client"] or ("", 0)
            self.refusals.note(error, f"http:{host}:{port}")
            if error.reason in FULL:
                await asyncio.sleep(LIMIT_PAUSE_S)
        await shown(error)(scope, receive, send)


def _fault(error: Exception, path: str) -> Refused:
    """The caller is told that it failed, and the log has the rest."""
    log.error("a request over HTTP failed", path=path, exc_info=error)
    return Refused(Reason.INTERNAL)


class Call:
    """An ASGI application that answers one route."""

    def __init__(self, route: Route, edge: Edge) -> None:
        self._route, self._edge = route, edge
        self._method, _ = edge.method(route.service, route.call)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        edge, route = self._edge, self._route

        async def answer(caller: Caller) -> Response:
            with edge.calls.refusals(route.call):
                message = await self._message(scope, receive)
            found = await requests.while_there(edge.ask(route.service, route.call, message, caller), receive)
            return Response(messages.to_json(found), media_type="application/json")

        await edge.serve(answer, scope, receive, send)

    async def _message(self, scope: Scope, receive: Receive) -> Message:
        """Raises Refused, Problem, and CallerGone."""
        route, kind = self._route, self._method.input_type
        fields = fields_of_path(scope, route)
        if route.verb == "POST":
            body = await requests.json_body(scope, receive, self._edge.message_bytes)
            return messages.from_json(kind, body, fields)
        await requests.body(receive, 0)
        return messages.from_query(kind, query(scope), fields)


def fields_of_path(scope: Scope, route: Route) -> dict[str, str]:
    """Raises Refused, Problem."""
    if not route.field:
        return {}
    values = requests.parts_of_path(scope, route.path, route.then, len(route.fields))
    return dict(zip(route.fields, values, strict=True))


def query(scope: Scope) -> list[tuple[str, str]]:
    """Raises Refused where it is not UTF-8."""
    try:
        return parse_qsl(scope["query_string"].decode("ascii"), keep_blank_values=True, errors="strict")
    except ValueError:
        raise Refused(Reason.INVALID_ARGUMENT, "the query is not UTF-8") from None
