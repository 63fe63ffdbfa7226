"""The HTTP server holds no more connections than its limit, whatever state they are in."""

import asyncio
import os
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress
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

LIMIT = 3

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


@pytest.fixture(autouse=True)
def _no_patience(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes a full port turn connections away at once."""
    monkeypatch.setattr(web_server, "PATIENCE_S", 0.0)


async def app(scope: Any, receive: Any, send: Any) -> None:
    """Answer every request. The response to /stream goes on until the client leaves."""
    is_stream = scope["path"] == "/stream"
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": b"hello", "more_body": is_stream})
    while is_stream and (await receive())["type"] != "http.disconnect":
        pass


@asynccontextmanager
async def serving(tls: ssl.SSLContext | None = None) -> AsyncIterator[tuple[str, int]]:
    place = socket.create_server(("127.0.0.1", 0))
    listener = WebServer(app, place, tls, LIMIT)
    listener.start()
    try:
        yield place.getsockname()
    finally:
        await listener.stop()


async def request(address: tuple[str, int], path: str = "/", tls: ssl.SSLContext | None = None) -> Connection | None:
    """Return the open connection once the response has begun, or None if the server has closed it."""
    try:
        reader, writer = await asyncio.open_connection(*address, ssl=tls)
    except OSError:
        return None
    writer.write(f"GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
    with suppress(OSError, asyncio.IncompleteReadError):
        await reader.readuntil(b"hello")
        return reader, writer
    writer.transport.abort()
    return None


def is_closed(client: socket.socket) -> bool:
    try:
        return client.recv(1, socket.MSG_DONTWAIT) == b""
    except BlockingIOError:
        return False


def open_descriptors() -> int:
    return len(os.listdir("/dev/fd"))  # only the number matters


@pytest.mark.slow_but_first
@on_each_loop
@pytest.mark.parametrize("uses_tls", [False, True])
def test_burst_of_idle_connections_uses_no_more_file_descriptors_than_the_connection_limit(
    loop: str, uses_tls: bool, tmp_path: Path
) -> None:
    """With TLS these connections are still in the handshake, where no protocol has seen them."""
    authority = CertificateAuthority(tmp_path)
    material = read(authority.ca, *authority.node(1), 1, "127.0.0.1")
    server_tls = ReloadableTls(material, requires_client_certs=False).context if uses_tls else None
    client_tls = ssl.create_default_context(cafile=authority.ca) if uses_tls else None

    async def scenario() -> None:
        async with serving(server_tls) as address:
            with ExitStack() as stack:
                clients = [stack.enter_context(socket.create_connection(address)) for _ in range(100)]
                before = open_descriptors() + (loop == "uvloop")  # libuv opens a spare one with its first stream
                async with asyncio.timeout(60):
                    while sum(map(is_closed, clients)) < len(clients) - LIMIT:
                        await asyncio.sleep(0)
                        assert open_descriptors() <= before + LIMIT
                assert not any(map(is_closed, clients[:LIMIT]))
            streams: list[Connection] = []

            async def all_slots_are_reused() -> Any:
                if stream := await request(address, "/stream", client_tls):
                    streams.append(stream)
                return len(streams) == LIMIT

            await async_eventually(all_slots_are_reused)
            assert await request(address, tls=client_tls) is None
            for _, writer in streams:
                writer.transport.abort()

    run_on(loop, scenario())


@on_each_loop
def test_the_oldest_idle_connection_makes_room_for_a_new_one(loop: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario() -> None:
        async with serving() as address:
            stream, oldest, newer = [await request(address, path) for path in ("/stream", "/", "/")]
            assert stream
            assert oldest
            assert newer
            monkeypatch.setattr(web_server, "EVICT_AFTER_S", 3600.0)
            assert await request(address) is None
            monkeypatch.setattr(web_server, "EVICT_AFTER_S", 0.0)
            probe = await request(address)
            assert probe
            await asyncio.wait_for(oldest[0].read(), 60)
            assert [writer.is_closing() or reader.at_eof() for reader, writer in (stream, newer)] == [False, False]
            for _, writer in (stream, oldest, newer, probe):
                writer.transport.abort()

    run_on(loop, scenario())


async def test_burst_of_short_requests_is_delayed_but_not_turned_away(monkeypatch: pytest.MonkeyPatch) -> None:
    """The clients would keep their connections, so the server has to close each after its response."""
    monkeypatch.setattr(web_server, "PATIENCE_S", 3600.0)
    monkeypatch.setattr(web_server, "EVICT_AFTER_S", 3600.0)
    async with serving() as address:
        with ExitStack() as stack:
            clients = [stack.enter_context(socket.create_connection(address)) for _ in range(5 * LIMIT)]
            for client in clients:
                client.sendall(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
                client.setblocking(False)
            for client in clients:
                assert b"200 OK" in await asyncio.wait_for(asyncio.get_running_loop().sock_recv(client, 1000), 60)
