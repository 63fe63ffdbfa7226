"""Serves a test node's HTTP application on loopback, and provides a client for it."""

import socket
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

import httpx

from lockd.config import Auth
from lockd.gateway.application import application
from lockd.server.api import ROUTES
from lockd.serving.http.calls import HttpContext
from lockd.serving.http.web_server import WebServer
from tests.support.eventually import TIMEOUT_S
from tests.support.node import Node, running


@asynccontextmanager
async def serving(
    *,
    auth: Auth | None = None,
    origins: Sequence[str] = (),
    connections_max: int = 100,
    leads: bool = True,
    **limits: int,
) -> AsyncIterator[tuple[httpx.AsyncClient, Node]]:
    async with running(auth=auth, leads=leads, redis=None, records=None, **limits) as node:
        edge = HttpContext(
            node.services, node.authentication, node.refusals, node.room, node.admission.limits.message_bytes
        )
        place = socket.create_server(("127.0.0.1", 0))
        app = application(ROUTES, edge, ("db1",), origins, requires_tokens=auth is not None)
        listener = WebServer(app, place, None, connections_max)
        base = f"http://127.0.0.1:{place.getsockname()[1]}"
        listener.start()
        try:
            async with httpx.AsyncClient(base_url=base, timeout=TIMEOUT_S, trust_env=False) as client:
                yield client, node
        finally:
            await listener.stop()
