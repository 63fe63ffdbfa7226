"""Tests how soon a node drops the connection of a client whose host has lost power."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace

from lockd.config import Flags, load
from lockd.daemon.node import Node
from lockd.persistence.memory import MemorySnapshots, MemoryStore
from lockd.serving.grpc.listener import KEEPALIVE
from tests.support.eventually import async_eventually

FASTER = 20
CLOSE_TIMEOUT_S = 30.0
"""The test's timeout is half of gRPC's default ping timeout, so a busy machine cannot confuse that default with ours.
"""

SETTINGS, HEADERS, DATA, ACK, END_STREAM, END_HEADERS = 4, 1, 0, 1, 1, 4


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3, "big") + bytes((kind, flags)) + stream.to_bytes(4, "big") + payload


def watch_of_health() -> bytes:
    """Returns the HTTP/2 bytes that a client sends to open a health watch, which stays open."""
    fields = {
        ":method": "POST",
        ":scheme": "http",
        ":path": "/grpc.health.v1.Health/Watch",
        ":authority": "lockd",
        "te": "trailers",
        "content-type": "application/grpc",
    }
    packed = b"".join(
        b"\0" + b"".join(bytes((len(text),)) + text.encode() for text in field) for field in fields.items()
    )
    return (
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
        + frame(SETTINGS, 0, 0)
        + frame(SETTINGS, ACK, 0)
        + frame(HEADERS, END_HEADERS, 1, packed)
        + frame(DATA, END_STREAM, 1, bytes(5))
    )


def test_server_closes_a_connection_whose_client_does_not_answer_keepalive_pings() -> None:
    """The connection breaks after keepalive_time plus keepalive_timeout (scaled down 20 times), not after gRPC's
    minute.
    """

    async def run(worker: ThreadPoolExecutor) -> None:
        config = replace(load(Flags(persistence="memory"), {}), listen_port=0)
        options = [(name, value // FASTER) for name, value in KEEPALIVE]
        node = Node(config, MemoryStore(), MemorySnapshots(), worker, lambda: config, options=options)
        running = asyncio.ensure_future(node.run())
        await async_eventually(lambda: node.port, CLOSE_TIMEOUT_S)
        reader, writer = await asyncio.open_connection("127.0.0.1", node.port)
        writer.write(watch_of_health())
        answer = await reader.readuntil(b"application/grpc")
        assert answer
        with suppress(ConnectionResetError):
            async with asyncio.timeout(CLOSE_TIMEOUT_S):
                await reader.read()  # until the node closes the connection
        writer.close()
        node.stop()
        await running

    with ThreadPoolExecutor(1) as worker:
        asyncio.run(run(worker))
