"""Starts links on loopback for tests, and provides raw connections that speak their wire format."""

import asyncio
import select
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

from lockd.pki.names import identifies_node
from lockd.raft.transport import Address, LinkLimits, Security, TcpLink, contexts
from lockd.raft.transport.frames import framed
from lockd.raft.transport.handshake import RAFT, AcceptorHandshake, DiallerHandshake
from tests.support.eventually import TIMEOUT_S, async_eventually
from tests.support.ports import free_port

SECRET = b"a secret between these tests"

CLUSTER = 0xC1, 2
CHUNK = 256 * 1024

Body = Callable[[bytes, int], AsyncIterator[bytes] | None]
Nodes = dict[int, tuple[TcpLink, "Events"]]


class Events:
    """Implements LinkEvents by recording every event."""

    def __init__(self, body: Body = lambda sha256, offset: None) -> None:
        self.told: list[tuple[str, int]] = []
        self.frames: list[tuple[int, int, bytes]] = []
        self.clusters: dict[int, tuple[int, int]] = {}
        self._body = body

    def link_up(self, peer: int) -> None:
        self.told.append(("up", peer))

    def link_down(self, peer: int) -> None:
        self.told.append(("down", peer))

    def link_refused(self, peer: int) -> None:
        self.told.append(("refused", peer))

    def on_duplicate(self, node: int, detail: str) -> None:
        self.told.append(("duplicate", node))

    def own_cluster(self) -> tuple[int, int]:
        return CLUSTER

    def on_peer_cluster(self, peer: int, cluster_id: int, since: int) -> None:
        self.clusters[peer] = cluster_id, since

    def on_frame(self, peer: int, connection: int, data: bytes) -> None:
        self.frames.append((peer, connection, data))

    def open_snapshot(self, sha256: bytes, offset: int) -> AsyncIterator[bytes] | None:
        return self._body(sha256, offset)

    def data(self, peer: int) -> list[bytes]:
        return [data for sender, _, data in self.frames if sender == peer]

    def has(self, peer: int, count: int) -> bool:
        return len(self.data(peer)) >= count


def security_of(*ca: Path, pair: tuple[Path, Path]) -> Security:
    """Returns TLS settings that trust these CAs, built as the daemon builds them."""
    cert, key = pair
    server, client = contexts(b"".join(path.read_bytes() for path in ca), cert.read_bytes(), key.read_bytes())
    return Security(
        server=server, client=client, names=lambda node, uris, hosts: identifies_node(node, "127.0.0.1", uris, hosts)
    )


def addresses_of(*nodes: int) -> dict[int, Address]:
    """Returns a loopback address with a reserved port for each node."""
    return {node: ("127.0.0.1", free_port()) for node in nodes}


@asynccontextmanager
async def links(
    count: int,
    *,
    members: int | None = None,
    body: Body = lambda sha256, offset: None,
    security: Callable[[int], Security | None] = lambda node: None,
    **limits: Any,
) -> AsyncIterator[Nodes]:
    """Starts links 1 to `count` of a cluster."""
    addresses = addresses_of(*range(1, (members or count) + 1))
    nodes: Nodes = {}
    try:
        for me in range(1, count + 1):
            link = TcpLink(me, addresses, SECRET, limits=LinkLimits(**limits), security=security(me))
            nodes[me] = link, Events(body)
            await nodes[me][0].start(nodes[me][1])
        yield nodes
    finally:
        for link, _ in nodes.values():
            await link.stop()


@asynccontextmanager
async def started(link: TcpLink, events: Events) -> AsyncIterator[None]:
    await link.start(events)
    try:
        yield
    finally:
        await link.stop()


async def joined(nodes: Nodes) -> None:
    def each_to_each() -> bool:
        return all(link.connected(peer) for me, (link, _) in nodes.items() for peer in nodes if peer != me)

    await async_eventually(each_to_each)


@asynccontextmanager
async def pair(**options: Any) -> AsyncIterator[tuple[tuple[TcpLink, Events], tuple[TcpLink, Events]]]:
    async with links(2, **options) as nodes:
        await joined(nodes)
        yield nodes[1], nodes[2]


class Raw:
    """One end of a TCP connection that a test controls directly."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    @classmethod
    async def dial(cls, link: TcpLink, tls: ssl.SSLContext | None = None) -> Raw:
        return cls(*await asyncio.open_connection(*link._addresses[link._me], ssl=tls))

    @classmethod
    async def authenticated(cls, link: TcpLink, me: int, purpose: str = RAFT, tls: ssl.SSLContext | None = None) -> Raw:
        raw = await cls.dial(link, tls)
        handshake = DiallerHandshake(me=me, peer=link._me, secret=SECRET, purpose=purpose)
        try:
            raw.write(framed(handshake.hello(await raw.frame())))
            handshake.verify(await raw.frame())
        except BaseException:
            await raw.close()
            raise
        return raw

    async def welcome(self, handshake: AcceptorHandshake) -> None:
        self.write(framed(handshake.challenge()))
        self.write(framed(handshake.welcome(handshake.verify(await self.frame()))))

    def write(self, data: bytes) -> None:
        self._writer.write(data)

    async def frame(self) -> bytes:
        async with asyncio.timeout(TIMEOUT_S):
            size = int.from_bytes(await self._reader.readexactly(4), "big")
            return await self._reader.readexactly(size)

    def has_more(self) -> bool:
        """Returns whether any data arrives while the event loop is blocked."""
        return bool(select.select([self._writer.get_extra_info("socket")], [], [], 5.0)[0])

    async def ended(self) -> bytes:
        """Returns the data that arrived before the other end closed, and closes this end."""
        rest = b""
        try:
            async with asyncio.timeout(TIMEOUT_S):
                while data := await self._reader.read(65536):
                    rest += data
        except ConnectionError:
            pass
        await self.close()
        return rest

    async def close(self) -> None:
        self._writer.transport.abort()
        with suppress(ConnectionError):
            await self._writer.wait_closed()


@asynccontextmanager
async def raw_listener(
    tls: ssl.SSLContext | None = None,
) -> AsyncIterator[tuple[Address, Callable[[], Awaitable[Raw]]]]:
    """Listens on loopback, and provides the address and a function that waits for the next connection."""
    waiting: asyncio.Queue[Raw] = asyncio.Queue()
    accepted: list[Raw] = []

    def greet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        accepted.append(Raw(reader, writer))
        waiting.put_nowait(accepted[-1])

    async def next_one() -> Raw:
        async with asyncio.timeout(TIMEOUT_S):
            return await waiting.get()

    (address,) = addresses_of(1).values()
    server = await asyncio.start_server(greet, *address, ssl=tls)
    try:
        yield address, next_one
    finally:
        server.close()
        for raw in accepted:
            await raw.close()
        await server.wait_closed()


def body_of(data: bytes, fail_at: int | None = None) -> Body:
    """Returns a snapshot with this body. Reading it beyond `fail_at` bytes raises a disk error."""

    async def chunks(offset: int) -> AsyncIterator[bytes]:
        for start in range(offset, len(data), CHUNK):
            if fail_at is not None and start >= fail_at:
                raise OSError(5, "Input/output error")
            yield data[start : start + CHUNK]

    return lambda sha256, offset: chunks(offset) if sha256 == b"sha" else None


async def exhaust(chunks: AsyncIterator[bytes]) -> bytes:
    return b"".join([chunk async for chunk in chunks])
