"""A TCP proxy that injects network faults between a client and a server on loopback."""

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Self

HOST = "127.0.0.1"
CHUNK_BYTES = 65536


@dataclass(eq=False)
class _Connection:
    client: socket.socket
    server: socket.socket
    is_silent: bool = False
    loses_reply: bool = False

    def shut_down(self) -> None:
        for end in (self.client, self.server):
            with suppress(OSError):  # The other end may have closed it already.
                end.shutdown(socket.SHUT_RDWR)


class Proxy:
    """Forwards TCP connections to `to_port` until the `with` block ends.

    The proxy listens on `port`, or on any free port. If nothing listens on `to_port`, it closes each new connection.
    """

    def __init__(self, to_port: int, *, port: int = 0, host: str = HOST) -> None:
        self.lost_replies = 0
        self.before_request: Callable[[bytes], None] = lambda _data: None
        """A function that is called with a client's data before the proxy forwards it."""
        self._to = (host, to_port)
        self._delay_s = 0.0
        self._is_blocked = self._is_refusing = self._drops_replies = False
        self._loses_reply_to: Callable[[bytes], bool] | None = None
        self._closed = threading.Event()
        self._listener = socket.create_server((host, port))
        self.port: int = self._listener.getsockname()[1]
        self.endpoint = f"{host}:{self.port}"
        self._connections: list[_Connection] = []
        self._threads = [threading.Thread(target=self._accept, daemon=True)]
        self._threads[0].start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self._closed.set()
        self._listener.shutdown(socket.SHUT_RDWR)
        self._threads[0].join()
        self._listener.close()
        for connection in self._connections:
            connection.shut_down()
        for thread in self._threads[1:]:
            thread.join()
        for connection in self._connections:
            connection.client.close()
            connection.server.close()

    @property
    def connections(self) -> int:
        """The number of connections that the proxy has forwarded so far, including closed ones."""
        return len(self._connections)

    def delay(self, seconds: float) -> None:
        """Delays all data by at least this long in each direction."""
        self._delay_s = seconds

    def redirect(self, to_port: int) -> None:
        """Forwards new connections to another port, and leaves the existing ones alone, as a changed DNS name does."""
        self._to = (self._to[0], to_port)

    def silence(self) -> None:
        """Drops all further data on the existing connections without closing them. New connections still work.

        This is what happens when a NAT forgets a connection or a VPN reconnects.
        """
        for connection in self._connections:
            connection.is_silent = True

    @contextmanager
    def blocked(self) -> Iterator[None]:
        """Drops all data, on new connections too, as a firewall does. Closes those connections when the block ends."""
        self._is_blocked = True
        self.silence()
        try:
            yield
        finally:
            self._is_blocked = False
            for connection in self._connections:
                if connection.is_silent:
                    connection.shut_down()

    def lose_reply(self, matches: Callable[[bytes], bool]) -> None:
        """Delivers the next request that `matches` accepts, then closes its connection instead of sending the reply."""
        self._loses_reply_to = matches

    def drop_replies(self) -> None:
        """Drops everything that the server sends from now on. Requests still arrive, and connections stay open."""
        self._drops_replies = True

    def refuse(self) -> None:
        """Closes all connections, and every new one until `resume()` is called, as if the server were down."""
        self._is_refusing = True
        for connection in self._connections:
            connection.shut_down()

    def resume(self) -> None:
        """Forwards new connections again after `refuse()`."""
        self._is_refusing = False

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            try:
                server = socket.create_connection(self._to)
            except OSError:
                client.close()
                continue
            connection = _Connection(client, server)
            self._connections.append(connection)
            connection.is_silent |= self._is_blocked
            if self._is_refusing:
                connection.shut_down()
            for ends in ((client, server), (server, client)):
                thread = threading.Thread(target=self._forward, args=(connection, *ends), daemon=True)
                self._threads.append(thread)
                thread.start()

    def _forward(self, connection: _Connection, source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):  # One end has gone.
            while data := source.recv(CHUNK_BYTES):
                if source is connection.client:
                    self.before_request(data)
                if source is connection.server:
                    if connection.loses_reply:
                        break
                    if self._drops_replies:
                        continue
                elif (matches := self._loses_reply_to) and matches(data):
                    self._loses_reply_to, connection.loses_reply = None, True
                    self.lost_replies += 1
                if self._delay_s:
                    self._closed.wait(self._delay_s)
                if not connection.is_silent:
                    sink.sendall(data)
        if not connection.is_silent:
            connection.shut_down()
