"""Tests that an HTTP connection loses its slot at its deadline, even if the client never closes its end."""

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from lockd.pki.files import read
from lockd.serving.http import web_server
from lockd.serving.http.listener import ReloadableTls
from lockd.serving.http.web_server import WebServer
from tests.raft.transport.loops import on_each_loop, run_on
from tests.support.certificates import CertificateAuthority
from tests.support.eventually import async_eventually

GRACE_S = 10.0
"""This is far less than the 30 s for which a TLS transport waits for its peer. Stalls of the machine do not count."""

pytestmark = [pytest.mark.slow, on_each_loop]


async def app(_scope: Any, _receive: Any, send: Any) -> None:
    """Refuses every request without reading its body."""
    await send({"type": "http.response.start", "status": 401, "headers": [(b"content-length", b"0")]})
    await send({"type": "http.response.body"})


@asynccontextmanager
async def serving(tls: ssl.SSLContext | None) -> AsyncIterator[WebServer]:
    server = WebServer(app, socket.create_server(("127.0.0.1", 0)), tls, 1)
    server.start()
    try:
        yield server
    finally:
        await server.stop()


def tls_contexts(folder: Path) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """Returns the contexts of a server and of a client with a certificate."""
    authority = CertificateAuthority(folder)
    material = read(authority.ca, *authority.node(1), 1, "127.0.0.1")
    client = ssl.create_default_context(cafile=str(authority.ca))
    client.load_cert_chain(*authority.client("ann"))
    return ReloadableTls(material, requires_client_certs=True).context, client


async def connect(server: WebServer, tls: ssl.SSLContext | None) -> socket.socket:
    """Returns a connection that the server has accepted. Unlike asyncio's, it does not answer a TLS shutdown."""
    client = socket.create_connection(server.address)
    await async_eventually(lambda: server._acceptor._admitted_at > 0)
    if tls is None:
        return client
    return await asyncio.to_thread(tls.wrap_socket, client, server_hostname="127.0.0.1")


@pytest.mark.parametrize("uses_tls", [False, True])
@pytest.mark.parametrize("sent", [b"", b"GET / HTTP/1.1\r\n"], ids=["nothing", "half a request"])
def test_connection_without_a_request_loses_its_slot_at_the_deadline(loop, tmp_path, monkeypatch, uses_tls, sent):
    server_tls, client_tls = tls_contexts(tmp_path) if uses_tls else (None, None)

    async def scenario() -> None:
        async with serving(server_tls) as server:
            monkeypatch.setattr(web_server, "HEAD_S", 0.1)  # The TLS handshake keeps its own deadline.
            with await connect(server, client_tls) as client:
                with suppress(OSError):  # The deadline may have passed already.
                    client.sendall(sent)
                await async_eventually(lambda: server.count_connections() == (0, 0), GRACE_S)

    run_on(loop, scenario())


async def send_body_after_refusal(server: WebServer, client: socket.socket, body: bytes, idle_s: int) -> None:
    """Announces a body of two bytes, and sends `body` after the response. Only then does `idle_s` apply."""
    client.sendall(b"POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\n")
    assert (await asyncio.to_thread(client.recv, 4096)).startswith(b"HTTP/1.1 401")
    [connection] = server._server.server_state.connections
    assert isinstance(connection, web_server._Protocol)
    connection.timeout_keep_alive = idle_s
    client.sendall(body)


def test_connection_is_idle_once_the_body_of_a_refused_request_has_arrived(loop):
    async def scenario() -> None:
        async with serving(None) as server:
            with await connect(server, None) as client:
                await send_body_after_refusal(server, client, b"{}", idle_s=3600)
                await async_eventually(lambda: server.count_connections() == (1, 0), GRACE_S)

    run_on(loop, scenario())


@pytest.mark.parametrize("body", [b"{", b"{}"], ids=["half", "whole"])
def test_connection_that_is_silent_after_the_body_of_a_refused_request_loses_its_slot(loop, body):
    async def scenario() -> None:
        async with serving(None) as server:
            with await connect(server, None) as client:
                await send_body_after_refusal(server, client, body, idle_s=0)
                await async_eventually(lambda: server.count_connections() == (0, 0), GRACE_S)

    run_on(loop, scenario())


@pytest.mark.parametrize("changes", [1, 2])
def test_silent_connection_loses_its_slot_when_the_trusted_cas_change(loop, tmp_path, monkeypatch, changes):
    server_tls, client_tls = tls_contexts(tmp_path)
    monkeypatch.setattr(web_server, "HEAD_S", 3600.0)
    monkeypatch.setattr(web_server, "CERTIFICATE_DRAIN_S", 0.0)

    async def scenario() -> None:
        async with serving(server_tls) as server:
            with await connect(server, client_tls):
                await async_eventually(lambda: server._server.server_state.connections)
                for _ in range(changes):
                    server.renew()
                await async_eventually(lambda: server.count_connections() == (0, 0), GRACE_S)

    run_on(loop, scenario())
