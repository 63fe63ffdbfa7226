"""Lets a test play the server's part of an HTTP/2 connection, frame by frame."""

import selectors
import socket
import ssl
from contextlib import suppress

from hyperframe.frame import DataFrame, Frame, PingFrame, SettingsFrame

from tests.client.grpc_layer import frames
from tests.support.eventually import TIMEOUT_S

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"


class Peer:
    """The server's end of one connection."""

    def __init__(self, sock: socket.socket) -> None:
        self.socket = sock

    def greet(self, **settings: int) -> Peer:
        """Reads the client's preface and settings, and sends the server's."""
        assert self._read(len(PREFACE)) == PREFACE
        self.next(SettingsFrame)
        self.send(frames.settings(**settings), SettingsFrame(0, flags=["ACK"]).serialize())
        return self

    def send(self, *parts: bytes) -> None:
        self.socket.sendall(b"".join(parts))

    def next(self, kind: type[Frame] = Frame) -> Frame:
        """Returns the next frame of a kind, and skips the others. Raises EOFError at the end of the connection."""
        while True:
            frame, length = Frame.parse_frame_header(memoryview(self._read(9)))
            frame.parse_body(memoryview(self._read(length)))
            if isinstance(frame, kind):
                return frame

    def request(self) -> int:
        """Reads the next request, and returns its stream ID."""
        return self.next(DataFrame).stream_id

    def sync(self) -> list[Frame]:
        """Waits until the client has handled all frames so far, and returns those that it has sent meanwhile."""
        self.send(PingFrame(0, b"in sync?").serialize())
        received = []
        while getattr(frame := self.next(), "opaque_data", b"") != b"in sync?":
            received.append(frame)
        return received

    def wait_until_closed(self) -> None:
        with suppress(ConnectionError):
            while self.socket.recv(65536):
                pass

    def close(self) -> None:
        self.socket.close()

    def _read(self, count: int) -> bytes:
        data = b""
        while len(data) < count:
            if not (part := self.socket.recv(count - len(data))):
                raise EOFError
            data += part
        return data


class ScriptedServer:
    """A loopback port. The kernel completes TCP's handshake, and nothing else happens until a test calls `accept()`."""

    def __init__(self) -> None:
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._listener.settimeout(TIMEOUT_S)
        self._peers: list[Peer] = []
        self.port = self._listener.getsockname()[1]
        self.endpoint = f"127.0.0.1:{self.port}"

    def accept(self, context: ssl.SSLContext | None = None) -> Peer:
        sock, _ = self._listener.accept()
        sock.settimeout(TIMEOUT_S)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._peers.append(Peer(sock if context is None else context.wrap_socket(sock, server_side=True)))
        return self._peers[-1]

    @property
    def has_new_connection(self) -> bool:
        with selectors.DefaultSelector() as selector:
            selector.register(self._listener, selectors.EVENT_READ)
            return bool(selector.select(0))

    def close(self) -> None:
        self._listener.close()
        for peer in self._peers:
            peer.close()
