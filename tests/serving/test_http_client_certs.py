"""Tests that an HTTP connection is closed when its client certificate expires or the trusted CAs change."""

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from lockd.pki.files import read
from lockd.serving.http.listener import ReloadableTls
from lockd.serving.http.web_server import WebServer
from tests.support.certificates import CertificateAuthority
from tests.support.eventually import TIMEOUT_S

ANSWER = b"HTTP/1.1 200 OK"


async def app(scope: Any, receive: Any, send: Any) -> None:
    """Answers every request. The response to /events never ends."""
    await send({"type": "http.response.start", "status": 200, "headers": []})
    has_more = scope["path"] == "/events"
    await send({"type": "http.response.body", "body": b"begun", "more_body": has_more})
    if has_more:
        await asyncio.Event().wait()


@asynccontextmanager
async def serving(authority: CertificateAuthority) -> AsyncIterator[WebServer]:
    cert, key = authority.node(1)
    material = read(authority.ca, cert, key, 1, "127.0.0.1")
    sock = socket.create_server(("127.0.0.1", 0))
    listener = WebServer(app, sock, ReloadableTls(material, requires_client_certs=True).context, 10)
    listener.start()
    try:
        yield listener
    finally:
        await listener.stop()


Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


async def asked(listener: WebServer, authority: CertificateAuthority, path: str, days: float = 30) -> Connection:
    """Returns a connection on which `path` was requested and the response has begun."""
    context = ssl.create_default_context(cafile=str(authority.ca))
    context.load_cert_chain(*authority.client("ann", days=days))
    reader, writer = await asyncio.open_connection(*listener.address, ssl=context)
    writer.write(f"GET {path} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n".encode())
    assert (await reader.readuntil(b"begun")).startswith(ANSWER)
    return reader, writer


async def ends(connection: Connection) -> bool:
    reader, writer = connection
    await asyncio.wait_for(reader.read(), TIMEOUT_S)
    writer.close()
    return reader.at_eof()


@pytest.mark.slow
async def test_connections_close_when_the_trusted_cas_change(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    authority = CertificateAuthority(tmp_path)

    async with serving(authority) as listener:
        idle, watching = await asked(listener, authority, "/"), await asked(listener, authority, "/events")
        listener.renew()
        assert await ends(idle)
        assert not watching[0].at_eof()
        monkeypatch.setattr("lockd.serving.http.web_server.CERTIFICATE_DRAIN_S", 0.0)
        listener.renew()
        assert await ends(watching)


@pytest.mark.slow
async def test_connection_closes_when_its_certificate_expires(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lockd.serving.http.web_server.CERTIFICATE_DRAIN_S", 0.0)
    authority = CertificateAuthority(tmp_path)

    async with serving(authority) as listener:
        assert await ends(await asked(listener, authority, "/events", days=5 / 86400))
