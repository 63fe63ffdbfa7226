"""Listens on the Redis port, and closes the connections that stall, lose their credentials or stand in others' way."""

import asyncio
import itertools
import socket
from collections import deque
from collections.abc import Callable

from lockd.config import address
from lockd.redis_port import availability
from lockd.redis_port.commands import Commands
from lockd.redis_port.connection import STALL_S, Connection
from lockd.serving.http.acceptor import Acceptor
from lockd.serving.http.listener import Pem, ReloadableTls, bind

CHECK_S = 1.0

PROBE_AFTER_S, DEAD_AFTER_S = 300, 600.0
"""TCP probes a silent connection and gives it up after the same times as in Redis, so that a holder can still release
its lock after a short outage. Unlike on the other ports, no request waits in a queue for a host that has vanished.
"""

EVICT_ANONYMOUS_AFTER_S, EVICT_IDLE_AFTER_S = 2, 10
"""At the connection limit, a new connection replaces one that has not authenticated for EVICT_ANONYMOUS_AFTER_S, or
else one that has been idle for EVICT_IDLE_AFTER_S. Otherwise idle connections stay open, as Redis clients expect.
"""


class RedisListener:
    """Serves Redis clients on one TCP port, with or without TLS."""

    def __init__(
        self,
        commands: Commands,
        listen: tuple[str, int],
        material: Pem | None,
        *,
        connections_max: int,
        requires_client_certs: bool,
    ) -> None:
        """Configures the listener without opening it."""
        self.commands, self.address, self._connections_max = commands, listen, connections_max
        self._certificates = ReloadableTls(material, requires_client_certs=requires_client_certs) if material else None
        self._ca = material.ca if material else b""
        self._ids = itertools.count(1)
        self._acceptor: Acceptor | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._leader_timer: asyncio.TimerHandle | None = None
        self._evictable: deque[Connection] = deque()
        """The connections that could be replaced at the last check, in the order in which they would be."""
        self.connections: set[Connection] = set()
        self.port = 0
        """The port in use, or 0 until the listener is open."""

    @property
    def is_busy(self) -> bool:
        """Whether any client is waiting for a reply."""
        return any(connection.is_busy for connection in self.connections)

    @property
    def busy_connections(self) -> int:
        """The number of connections that a new one could not replace."""
        return max(0, len(self.connections) - len(self._evictable))

    def open(self) -> None:
        """Starts serving. Raises OSError if the port cannot be bound."""
        try:
            sock = bind(*self.address)
        except OSError as error:
            problem = f"cannot listen for Redis clients on {address(*self.address)}: {error.strerror or error}"
            raise OSError(error.errno, problem) from error
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # Connections inherit this option.
        tls = self._certificates.context if self._certificates else None
        self._acceptor = Acceptor(
            sock, self._create_connection, self._evict, limit=self._connections_max, tls=tls, handshake_s=STALL_S
        )
        self._acceptor.start(probe_after_s=PROBE_AFTER_S, dead_after_s=DEAD_AFTER_S)
        self.commands.arrivals.start()
        self.port = sock.getsockname()[1]
        self._timer = asyncio.get_running_loop().call_later(CHECK_S, self._check_periodically)
        self._watch_cluster()

    def _create_connection(self, release: Callable[[], None]) -> Connection:
        def on_closed(connection: Connection) -> None:
            self.connections.discard(connection)
            release()

        return Connection(next(self._ids), self.commands, self.connections.add, on_closed)

    def _check_periodically(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(CHECK_S, self._check_periodically)
        self.check()

    def _watch_cluster(self) -> None:
        """Disconnects the clients if this node has lost its leader, and tells subscribers if a peer has failed."""
        self._leader_timer = asyncio.get_running_loop().call_later(availability.CHECK_S, self._watch_cluster)
        commands = self.commands
        if commands.availability.check():
            for connection in self.connections:
                connection.abort()
        for node in commands.sentinel.check(is_serving=commands.availability.is_serving()):
            for connection in self.connections:
                if connection.session.subscriptions:
                    connection.push(commands.sentinel.failover_events(connection.session, node))

    def check(self) -> None:
        """Counts one second for each connection, and closes those that have stalled or whose token was revoked."""
        is_valid: dict[str, bool] = {}
        is_down = self.commands.availability.is_down
        for connection in self.connections:
            connection.check()
            if is_down and connection.is_idle and connection.idle_s > 1:
                connection.end()
            if caller := connection.session.caller:
                if caller.credential not in is_valid:
                    is_valid[caller.credential] = self.commands.policy.is_valid(caller.credential)
                if not is_valid[caller.credential]:
                    connection.end()
        evictable = filter(_is_evictable, self.connections)
        self._evictable = deque(sorted(evictable, key=lambda each: (each.session.caller is not None, -each.idle_s)))

    def _evict(self) -> bool:
        """Closes a connection to make room for a new one, and returns whether there was one to close."""
        while self._evictable:
            connection = self._evictable.popleft()
            if _is_evictable(connection):
                connection.abort()
                return True
        return False

    def renew(self, material: Pem) -> None:
        """Uses new certificates. If the trusted CAs have changed, clients with certificates have to reconnect."""
        assert self._certificates is not None
        self._certificates.renew(material)
        if material.ca != self._ca:
            self._ca = material.ca
            for connection in self.connections:
                if connection.session.certificate:
                    connection.end()

    async def drain(self) -> None:
        """Closes the port, and each connection once its commands in flight are answered."""
        acceptor, self._acceptor = self._acceptor, None
        if acceptor:
            await acceptor.stop()
        for connection in self.connections:
            connection.end()

    async def close(self) -> None:
        """Closes the port and all connections, without waiting for their commands."""
        await self.drain()
        self.commands.arrivals.stop()
        for timer in self._timer, self._leader_timer:
            if timer:
                timer.cancel()
        connections = list(self.connections)
        for connection in connections:
            connection.abort()
            connection.cancel_commands()
        await asyncio.gather(*(connection.task for connection in connections), return_exceptions=True)


def _is_evictable(connection: Connection) -> bool:
    if connection.session.caller is None:
        return connection.is_idle and connection.age_s >= EVICT_ANONYMOUS_AFTER_S
    return connection.is_idle and connection.idle_s >= EVICT_IDLE_AFTER_S
