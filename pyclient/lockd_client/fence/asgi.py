"""Provides ASGI middleware that rejects requests with a stale fencing token.

    app = FenceMiddleware(app, SqlMarks(engine, fence), name="nightly-report")
    app.add_middleware(FenceMiddleware, marks=..., name=...)  # Starlette, FastAPI

The check and the handler are not atomic: a slow request that has passed the check is not stopped by a later holder's
request. If that matters, pass `marks=None`, and check in the handler. It finds the parsed header in
`scope["lockd_client.fences"]`, and can call `SqlFence.check()` in its own transaction or write inside
`FileFence.write()`.

A StaleToken from the application becomes a 409 response if no part of the body has been sent yet. To allow that, the
middleware holds back the response headers of a fenced request until the first part of the body.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, MutableMapping
from typing import Any

from lockd_client.fence.errors import FenceError
from lockd_client.fence.marks import Marks
from lockd_client.fence.values import Fence
from lockd_client.fence.web import HEADER, KEY, PROBLEM_TYPE, REFUSALS, WRITING, NameOf, Rules, check, problem

Message = MutableMapping[str, Any]
Scope = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
App = Callable[[Scope, Receive, Send], Awaitable[None]]

_HEADER = HEADER.lower().encode()
_HEAD = "http.response.start"


class FenceMiddleware:
    """ASGI middleware that checks the Lockd-Fence header of HTTP requests.

    WebSocket and lifespan events pass through.
    """

    def __init__(
        self,
        app: App,
        marks: Marks | None = None,
        *,
        name: NameOf = None,
        methods: Collection[str] = WRITING,
        slots: bool = False,
    ) -> None:
        """Wrap an ASGI application.

        `marks` stores the highest tokens, and is called in a thread because it may block. With None, the handler must
        check the tokens. `name` and `methods` select the requests that need a token, as described in `web.Rules`.
        With `slots`, a slot of a semaphore permits writing, and each slot has its own mark.
        """
        self._app, self._marks = app, marks
        self._rules = Rules(name=name, methods=methods, slots=slots)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        fences: tuple[Fence, ...] = ()
        buffered: list[Message] = []
        has_begun = False

        async def guarded_send(message: Message) -> None:
            nonlocal has_begun
            if fences and not has_begun and not buffered and message["type"] == _HEAD:
                buffered.append(message)
                return
            has_begun = True
            await flush()
            await send(message)

        async def flush() -> None:
            while buffered:
                await send(buffered.pop())

        try:
            fences = await self._checked(scope)
            await self._app({**scope, KEY: fences}, receive, guarded_send)
        except REFUSALS as error:
            if has_begun:
                raise
            await _refuse(send, error)
        else:
            await flush()

    async def _checked(self, scope: Scope) -> tuple[Fence, ...]:
        lines = [value.decode("latin-1") for name, value in scope["headers"] if name.lower() == _HEADER]
        fences = self._rules.fences(scope["method"], scope["path"], lines)
        if self._marks is not None:
            for fence in fences:
                await asyncio.to_thread(check, self._marks, fence)
        return fences


async def _refuse(send: Send, error: FenceError) -> None:
    status, body = problem(error)
    fields = [(b"content-type", PROBLEM_TYPE.encode()), (b"content-length", b"%d" % len(body))]
    await send({"type": _HEAD, "status": int(status), "headers": fields})
    await send({"type": "http.response.body", "body": body})
