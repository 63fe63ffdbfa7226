"""Splits a connection's byte stream into length-prefixed frames, and parses frames as protobuf messages."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from typing import Final

from google.protobuf.message import DecodeError, Message

from lockd.raft.errors import LinkError
from lockd.raft.transport.context import LinkLimits
from lockd.raft.transport.tls import ONLY_TLS

HEADER_BYTES: Final = 4


_TLS_RECORDS: Final = (0x1503, 0x1603)  # the start of a TLS alert or handshake; too large as a frame length


def framed(body: bytes) -> bytes:
    return len(body).to_bytes(HEADER_BYTES, "big") + body


class FrameDecoder:
    """Splits a byte stream into frames of at most `bytes_max` bytes. The limit may be changed between frames."""

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self._parts: list[bytes] = []
        self._missing = HEADER_BYTES

    def frames(self, data: bytes) -> Iterator[bytes]:
        """Yields the frames that `data` completes. Raises LinkError if a frame exceeds `bytes_max`."""
        self._parts.append(data)
        self._missing -= len(data)
        if self._missing > 0:
            return  # the pieces of a large frame are joined only once, at the end
        data = data if len(self._parts) == 1 else b"".join(self._parts)
        start, end = 0, HEADER_BYTES
        while end <= len(data):
            body = start + HEADER_BYTES
            size = int.from_bytes(data[start:body], "big")
            if size > self.bytes_max:
                if size >> 16 in _TLS_RECORDS:
                    raise LinkError(ONLY_TLS)
                raise LinkError(f"frame of {size} bytes, at most {self.bytes_max} are accepted")
            end = body + size
            if end > len(data):
                break
            yield data[body:end]
            start, end = end, end + HEADER_BYTES
        self._parts = [data[start:]]
        self._missing = end - len(data)


def ignore_frame(frame: bytes) -> None:
    """Stands in as the handler of a connection without a socket, where a bound method would leave a reference cycle."""


class FramedConnection(asyncio.Protocol, ABC):
    """The base class of connections that send and receive frames."""

    _transport: asyncio.Transport

    def __init__(self, limits: LinkLimits, first: Callable[[bytes], None]) -> None:
        """Creates a connection whose first frame goes to `first`. Each handler selects the next by setting `_next`."""
        self._limits, self._next = limits, first
        self._decoder = FrameDecoder(limits.handshake_bytes_max)
        self.ended = False
        """Whether the connection has ended, so that no more frames are delivered."""
        self.open = False
        """Whether frames can be sent. While this is false, send() drops them."""

    def data_received(self, data: bytes) -> None:
        try:
            for frame in self._decoder.frames(data):
                if self.ended:
                    return
                self._next(frame)
        except LinkError as error:
            self._refuse(error)

    def connection_lost(self, exc: Exception | None) -> None:
        self._next = ignore_frame

    def send(self, data: bytes) -> None:
        """Writes a frame to the socket immediately, because the caller may block the event loop on a disk write next.

        Raises ValueError if the frame is larger than any peer accepts.
        """
        if len(data) > self._limits.frame_bytes_max:
            raise ValueError(f"frame of {len(data)} bytes, at most {self._limits.frame_bytes_max} may be sent")
        if not self.open:
            return
        if len(data) + self._transport.get_write_buffer_size() > self._limits.queue_bytes_max:
            self._refuse(LinkError(f"more than {self._limits.queue_bytes_max} bytes are waiting to be sent"))
            return
        self._transport.write(framed(data))

    @abstractmethod
    def _refuse(self, error: LinkError) -> None:
        """Ends the connection because of an error."""


class Outbound[C: FramedConnection](dict[int, C]):
    """Maps each peer to the connection on which frames are sent to it."""

    def send(self, peer: int, data: bytes) -> None:
        """Sends a frame to a peer, or drops it silently if there is no connection.

        Raises ValueError if the frame exceeds `frame_bytes_max`, because no retry could deliver it.
        """
        if (connection := self.get(peer)) is not None:
            connection.send(data)


def parse[M: Message](kind: type[M], frame: bytes) -> M:
    try:
        return kind.FromString(frame)
    except DecodeError as error:
        raise LinkError(f"malformed {kind.__name__}") from error
