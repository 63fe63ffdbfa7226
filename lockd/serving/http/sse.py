"""Serves server-streaming RPCs over HTTP as server-sent events.

Each event carries one message. If the messages have a revision, as those of LockService.Watch do, it becomes the
event's ID. A client that reconnects with that ID in Last-Event-ID, as browsers do, misses nothing.
"""

import asyncio
import json
from contextlib import suppress
from typing import Any

from google.protobuf import message_factory
from google.protobuf.descriptor import Descriptor
from google.protobuf.message import Message
from starlette.datastructures import Headers
from starlette.types import Receive, Scope, Send

from lockd.serving.errors import Reason, Refused, drop_traceback
from lockd.serving.http import messages, problems, requests
from lockd.serving.http.calls import HttpContext, fields_of_path, query
from lockd.serving.http.problems import Problem
from lockd.serving.http.requests import ClientDisconnected
from lockd.serving.http.routes import Route
from lockd.serving.metrics.calls import label

KEEPALIVE_S = 15.0
"""A comment is sent at this interval, in seconds, to keep proxies from closing the stream and to detect dead clients.
"""

SEND_TIMEOUT_S = 30.0
"""A client that reads nothing for this many seconds is disconnected."""

_HEADERS = [
    (b"content-type", b"text/event-stream; charset=utf-8"),
    (b"cache-control", b"no-store"),
    (b"x-accel-buffering", b"no"),
]


class StreamEndpoint:
    """An ASGI application that serves one server-streaming RPC as server-sent events."""

    def __init__(self, route: Route, context: HttpContext) -> None:
        self._route, self._context = route, context
        self._method, self._implementation = context.method(route.service, route.call)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        events = _EventStream(send, self._method.output_type)
        caller = None
        with suppress(ClientDisconnected, TimeoutError):
            try:
                caller = await self._context.caller(scope)
                await requests.body(receive, 0)
                message = self._message(scope)
                keep_alive = asyncio.ensure_future(events.keep_alive())
                name = label(self._method.containing_service, self._method.name)
                try:
                    with self._context.calls.measure(name, ClientDisconnected, TimeoutError):
                        await requests.cancel_on_disconnect(
                            self._implementation(message, caller, events.send_message), receive
                        )
                finally:
                    keep_alive.cancel()
                await events.close()
            except TimeoutError as error:  # The client has stopped reading.
                drop_traceback(error)
            except (Refused, Problem) as error:
                if events.has_started:
                    await events.fail(error)
                else:
                    await self._context.respond_with_error(error, scope, receive, send, caller=caller)

    def _message(self, scope: Scope) -> Message:
        """Builds the request message from the query, the path and Last-Event-ID. Raises Refused or Problem for bad
        input.
        """
        kind = self._method.input_type
        message: Any = messages.from_query(kind, query(scope), fields_of_path(scope, self._route))
        last = Headers(scope=scope).get("last-event-id")
        if last and "from_revision" in kind.fields_by_name:
            message.from_revision = _revision(last) + 1
        return message  # type: ignore[no-any-return]  # its class is made from its descriptor


class _EventStream:
    """Writes one stream of server-sent events. The response headers are sent with the first event."""

    def __init__(self, send: Send, kind: Descriptor) -> None:
        self._send = send
        self._class = message_factory.GetMessageClass(kind)
        self._has_revision = "revision" in kind.fields_by_name
        self.has_started = False

    async def send_message(self, message: bytes) -> None:
        """Sends a serialised protobuf message as one JSON event."""
        await self._start()
        decoded: Any = self._class.FromString(message)
        id = f"id: {decoded.revision}\n" if self._has_revision else ""
        await self._write(f"{id}data: {messages.to_json(decoded)}\n\n")

    async def keep_alive(self) -> None:
        while True:
            await asyncio.sleep(KEEPALIVE_S)
            if self.has_started:
                await self._write(":\n\n")

    async def fail(self, error: Refused | Problem) -> None:
        """Ends the stream with a `problem` event. It has no ID, so a client that reconnects resumes after the last
        message.
        """
        drop_traceback(error)
        problem = json.loads(bytes(problems.to_response(error).body))
        await self._write(f"event: problem\ndata: {json.dumps(problem)}\n\n")
        await self.close()

    async def close(self) -> None:
        """Ends the stream normally."""
        await self._start()
        await self._send({"type": "http.response.body", "body": b"", "more_body": False})

    async def _start(self) -> None:
        if not self.has_started:
            self.has_started = True
            await self._send({"type": "http.response.start", "status": 200, "headers": _HEADERS})

    async def _write(self, text: str) -> None:
        async with asyncio.timeout(SEND_TIMEOUT_S):
            await self._send({"type": "http.response.body", "body": text.encode(), "more_body": True})


def _revision(text: str) -> int:
    if not (text.isascii() and text.isdecimal() and len(text) < 20):
        raise Refused(Reason.INVALID_ARGUMENT, f"Last-Event-ID must be a revision, not {text[:40]!r}")
    return int(text)
