"""Provides a minimal Redis client that shows replies exactly as they arrive, and nodes for it to call."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any
from unittest.mock import patch

from lockd.config import RedisSettings
from lockd.redis_port.listener import RedisListener
from lockd.redis_port.scripts import DIGESTS
from tests.support.eventually import TIMEOUT_S, async_eventually
from tests.support.node import HOST, Node, running

DIGEST_OF: dict[str, str] = {operation: digest for digest, operation in DIGESTS.items()}


def packed(*words: object) -> bytes:
    encoded = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(encoded) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in encoded)


def script(operation: str, keys: str | list[str], *arguments: object) -> tuple[object, ...]:
    """Returns the command that calls a known script with this operation."""
    keys = [keys] if isinstance(keys, str) else keys
    return "EVALSHA", DIGEST_OF[operation], len(keys), *keys, *arguments


class RawClient:
    """Returns status and error replies as strings that keep their + or -, and raises EOFError once it is closed."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    def send(self, *words: object) -> None:
        self.writer.write(packed(*words))

    async def __call__(self, *words: object) -> Any:
        self.send(*words)
        return await self.read()

    async def read(self) -> Any:
        try:
            line = await asyncio.wait_for(self.reader.readline(), TIMEOUT_S)
        except ConnectionError:
            line = b""
        kind, rest = line[:1], line[1:-2]
        match kind:
            case b"":
                raise EOFError
            case b"+" | b"-":
                return line[:-2].decode()
            case b":":
                return int(rest)
            case b"$" if rest != b"-1":
                return (await self.reader.readexactly(int(rest) + 2))[:-2]
            case b"*" | b">":
                return [await self.read() for _ in range(int(rest))]
            case b"%":
                return {await self.read(): await self.read() for _ in range(int(rest))}
        assert line in (b"$-1\r\n", b"_\r\n")
        return None


def listener_of(node: Node) -> RedisListener:
    assert node.daemon.redis is not None
    return node.daemon.redis


@asynccontextmanager
async def connected(port: int, password: str = "", **options: Any) -> AsyncIterator[RawClient]:
    client = RawClient(*await asyncio.open_connection(HOST, port, **options))
    try:
        if password:
            assert await client("AUTH", password) == "+OK"
        yield client
    finally:
        client.writer.transport.abort()
        await asyncio.sleep(0)


@asynccontextmanager
async def serving(redis: RedisSettings | None = None, **options: Any) -> AsyncIterator[tuple[Node, RawClient]]:
    """Runs a node with a Redis port in the test's event loop, and yields it with a connected client.

    The node refuses no command as delayed, because only a stall of the machine could have delayed it.
    """
    with patch("lockd.redis_port.locks.STALE_S", TIMEOUT_S):
        async with running(redis=redis or RedisSettings(), **options) as node:
            await async_eventually(lambda: node.daemon.redis_port)  # A node without a leader may open it later.
            async with connected(node.daemon.redis_port) as client:
                yield node, client
