"""Downloads a snapshot from a peer."""

import asyncio
from collections import deque
from typing import Final

from lockd.proto import peers_pb2
from lockd.raft.errors import LinkError
from lockd.raft.transport.context import LinkContext
from lockd.raft.transport.frames import FrameDecoder, framed, parse
from lockd.raft.transport.handshake import SNAPSHOT, DiallerHandshake
from lockd.raft.transport.outbound import connecting, locate
from lockd.raft.transport.tls_stream import mark_authenticated, require_certificate_of

READ_BYTES: Final = 256 * 1024


class SnapshotFetch:
    """Downloads one snapshot on its own connection. It stops reading while its consumer is busy."""

    def __init__(self, context: LinkContext, peer: int) -> None:
        self._context = context
        self._peer = peer
        self._decoder = FrameDecoder(context.limits.handshake_bytes_max)
        self._ready: deque[bytes] = deque()
        self._reader: asyncio.StreamReader
        self._writer: asyncio.StreamWriter | None = None
        self._ended = False

    async def open(self, sha256: bytes, offset: int) -> None:
        """Connects, authenticates and requests the snapshot from `offset`. Raises OSError or LinkError."""
        context, peer = self._context, self._peer
        addresses = await locate(context, peer)
        handshake = DiallerHandshake(
            me=context.me, peer=peer, secret=context.secret, next_secret=context.next_secret, purpose=SNAPSHOT
        )
        loop = asyncio.get_running_loop()
        self._reader = asyncio.StreamReader(limit=READ_BYTES, loop=loop)
        protocol = asyncio.StreamReaderProtocol(self._reader, loop=loop)
        async with connecting(context, peer, addresses, protocol, context.security) as transport:
            self._writer = asyncio.StreamWriter(transport, protocol, self._reader, loop)
            challenge = await self._frame(None)
            require_certificate_of(transport, peer)
            self._writer.write(framed(handshake.hello(challenge)))
            handshake.verify(await self._frame(None))
        mark_authenticated(transport)
        self._decoder.bytes_max = context.limits.frame_bytes_max
        request = peers_pb2.FetchSnapshot(sha256=sha256, offset=offset)
        self._writer.write(framed(request.SerializeToString()))

    async def chunk(self) -> bytes:
        """Returns the next chunk, or empty bytes at the end. Raises OSError or LinkError."""
        chunk = parse(peers_pb2.SnapshotChunk, await self._frame(self._context.limits.fetch_silence_s))
        if chunk.refused:
            raise LinkError(f"peer refuses: {chunk.refused}")
        return chunk.data

    def abort(self) -> None:
        self._ended = True
        if self._writer is not None:
            self._writer.transport.abort()

    async def _frame(self, silence_s: float | None) -> bytes:
        """Returns the next frame, or raises TimeoutError if nothing arrives for `silence_s` seconds."""
        while not self._ready:
            async with asyncio.timeout(silence_s):
                data = await self._reader.read(READ_BYTES)
            if not data or self._ended:
                raise LinkError("connection closed early")
            self._ready.extend(self._decoder.frames(data))
        return self._ready.popleft()
