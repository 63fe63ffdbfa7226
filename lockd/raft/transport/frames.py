"""The byte stream of a peer's connection as frames, and frames as messages."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from typing import Final, TypeVar

from google.protobuf.message import DecodeError, Message

from lockd.raft.errors import LinkError
from lockd.raft.transport.context import Limits
from lockd.raft.transport.tls import ONLY_TLS

HEADER_BYTES: Final = 4

M = TypeVar("M", bound=Message)

_TLS_RECORDS: Final = (0x1503, 0x1603)  # how an alert and a handshake begin; as a length, above any frame's


def framed(body: bytes) -> bytes:
    return len(body).to_bytes(HEADER_BYTES, "big") + body


class Splitter:
    """Cuts a byte stream into frames. `bytes_max`, the longest body it accepts, may be moved between two frames."""

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self._parts: list[bytes] = []
        self._missing = HEADER_BYTES

    def frames(self, data: bytes) -> Iterator[bytes]:
        """The frames that data completes. Raises LinkError at a length above bytes_max."""
        self._parts.append(data)
        self._missing -= len(data)
        if self._missing > 0:
            return  # pieces of a large frame are joined once, when the last is here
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


class Framed(asyncio.Protocol, ABC):
    """A connection that carries frames."""

    _transport: asyncio.Transport

    def __init__(self, limits: Limits, first: Callable[[bytes], None]) -> None:
        """first: is given the first frame, and says what takes the next."""
        self._limits, self._next = limits, first
        self._splitter = Splitter(limits.handshake_bytes_max)
        self._over = False
        """Nothing more is delivered."""
        self.open = False
        """Whether send() sends."""

    def data_received(self, data: bytes) -> None:
        try:
            for frame in self._splitter.frames(data):
                if self._over:
                    return
                self._next(frame)
        except LinkError as error:
            self._refuse(error)

    def send(self, data: bytes) -> None:
        """Leaves at once: whoever sends may write to its disk next, and hold up the loop. Raises ValueError for a frame
        that no peer would accept.
        """
        if len(data) > self._limits.frame_bytes_max:
            raise ValueError(f"frame of {len(data)} bytes, at most {self._limits.frame_bytes_max} may be sent")
        if not self.open:
            return
        if len(data) + self._transport.get_write_buffer_size() > self._limits.queue_bytes_max:
            self._refuse(LinkError(f"more than {self._limits.queue_bytes_max} bytes wait to be sent"))
            return
        self._transport.write(framed(data))

    @abstractmethod
    def _refuse(self, error: LinkError) -> None:
        """Ends the connection."""


C = TypeVar("C", bound=Framed)


class Outlets(dict[int, C]):
    """By peer, the connection on which frames leave for it."""

    def send(self, peer: int, data: bytes) -> None:
        """Drops the frame silently where there is no connection.

        Raises ValueError for a frame above Limits.frame_bytes_max: no retry would bring it over.
        """
        if (connection := self.get(peer)) is not None:
            connection.send(data)


def parse(kind: type[M], frame: bytes) -> M:
    try:
        return kind.FromString(frame)
    except DecodeError as error:
        raise LinkError(f"malformed {kind.__name__}") from error
