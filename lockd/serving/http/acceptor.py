"""Accepts TCP connections up to a limit that counts file descriptors.

The event loop's own server cannot enforce such a limit. It accepts a whole backlog before any protocol can object, and
it hides connections that are still in their TLS handshake.
"""

import asyncio
import math
import socket
import ssl
import time
from collections.abc import Callable
from functools import partial

from lockd.tcp import detect_dead_host

BACKLOG = 2048
"""The number of connections that the kernel queues until they are accepted."""

BATCH = 64
"""At most this many connections are accepted in one iteration of the event loop."""

RETRY_S = 0.1
"""The number of seconds to wait after accept() fails, as it does when the system runs out of descriptors or memory."""

ROOM_POLL_S = 0.005
"""While connections wait in the backlog of a full port, it is checked for room at this interval."""

PROBE_AFTER_S, DEAD_AFTER_S = 5, 15.0
"""TCP probes a silent connection, and closes it if the client's host has not answered for DEAD_AFTER_S, as on the gRPC
port. Otherwise a request from a host that has lost power would stay in its queue, and be granted the lock.
"""

type ProtocolFactory = Callable[[Callable[[], None]], asyncio.BaseProtocol]
"""Creates the protocol of a connection. The protocol must call the given function when it loses the connection."""


class Acceptor:
    """Hands connections from a listening socket to protocols, and closes those that exceed the limit."""

    def __init__(
        self,
        listener: socket.socket,
        create_protocol: ProtocolFactory,
        evict_idle: Callable[[], bool],
        *,
        limit: int,
        tls: ssl.SSLContext | None,
        handshake_s: float,
        patience_s: float = 0.0,
    ) -> None:
        """Prepares to accept up to `limit` connections on a bound socket.

        At the limit, `evict_idle` is called to close an idle connection. It returns whether there was one. If not,
        new connections wait in the backlog, and are closed only once none has been admitted for `patience_s`.
        """
        self._listener, self._create_protocol, self._evict_idle = listener, create_protocol, evict_idle
        self._limit, self._tls, self._handshake_s = limit, tls, handshake_s
        self._open: set[socket.socket] = set()
        self._handshakes: set[asyncio.Task[None]] = set()
        self._retry: asyncio.TimerHandle | None = None
        self._patience_s = patience_s
        self._admitted_at = self._crowded_at = -math.inf

    @property
    def open_connections(self) -> int:
        return len(self._open)

    @property
    def is_crowded(self) -> bool:
        """Whether a new connection has recently found no room."""
        return time.monotonic() - self._crowded_at < self._patience_s

    def start(self, *, probe_after_s: int = 0, dead_after_s: float = 0.0) -> None:
        """Starts to accept connections. The arguments replace PROBE_AFTER_S and DEAD_AFTER_S."""
        self._listener.setblocking(False)
        detect_dead_host(
            self._listener, probe_after_s=probe_after_s or PROBE_AFTER_S, within_s=dead_after_s or DEAD_AFTER_S
        )
        self._listener.listen(BACKLOG)
        self._resume()

    async def stop(self) -> None:
        """Closes the listening socket and aborts unfinished handshakes. Established connections stay open."""
        if self._retry:
            self._retry.cancel()
        asyncio.get_running_loop().remove_reader(self._listener.fileno())
        self._listener.close()
        await asyncio.sleep(0)  # Every task must have started, or nobody would close its socket.
        for handshake in self._handshakes:
            handshake.cancel()
        await asyncio.gather(*self._handshakes, return_exceptions=True)

    def _resume(self) -> None:
        asyncio.get_running_loop().add_reader(self._listener.fileno(), self._accept)

    def _pause(self, seconds: float) -> None:
        loop = asyncio.get_running_loop()
        loop.remove_reader(self._listener.fileno())
        self._retry = loop.call_later(seconds, self._resume)

    def _accept(self) -> None:
        loop = asyncio.get_running_loop()
        has_room = len(self._open) < self._limit or self._evict_idle()
        if not has_room:
            self._crowded_at = time.monotonic()
            if self._crowded_at - self._admitted_at < self._patience_s:
                self._pause(ROOM_POLL_S)
                return
        for _ in range(BATCH):
            try:
                connection, _ = self._listener.accept()
            except BlockingIOError, ConnectionAbortedError:
                return
            except OSError:
                self._pause(RETRY_S)
                return
            if not has_room:
                connection.close()
                continue
            self._admitted_at = time.monotonic()
            self._open.add(connection)
            handshake = loop.create_task(self._establish(connection))
            self._handshakes.add(handshake)
            handshake.add_done_callback(self._handshakes.discard)
            if len(self._open) >= self._limit:
                return  # An evicted connection gives up its descriptor in the next iteration.

    async def _establish(self, connection: socket.socket) -> None:
        release = partial(self._open.discard, connection)
        try:
            await asyncio.get_running_loop().connect_accepted_socket(
                partial(self._create_protocol, release),
                connection,
                ssl=self._tls,
                ssl_handshake_timeout=self._handshake_s if self._tls else None,
            )
        except OSError:  # The client has left, or its TLS handshake has failed.
            release()
            connection.close()
