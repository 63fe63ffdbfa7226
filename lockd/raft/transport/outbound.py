"""Opens and maintains this node's Raft connections to its peers."""

import asyncio
import errno
import random
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, cast

from lockd.raft.errors import LinkError
from lockd.raft.transport.context import Address, LinkContext, LinkLimits, allowance_s, describe, report_failure, tune
from lockd.raft.transport.frames import FramedConnection, Outbound, framed, ignore_frame
from lockd.raft.transport.handshake import RAFT, RAFT_NEXT, SECRET_REMOVED, DiallerHandshake, DuplicateError
from lockd.raft.transport.tls import Security, UntrustedCertificateError
from lockd.raft.transport.tls_stream import TlsStream, mark_authenticated, require_certificate_of


async def locate(context: LinkContext, peer: int) -> list[Address]:
    """Returns the peer's IP addresses, each with its port. Raises OSError.

    Call this before the handshake timeout starts: a lookup takes 5 s whenever the first name server is down.
    """
    host, port = context.addresses[peer]
    return [(numeric, port) for numeric in await context.resolver.resolve(host)]


async def dial(context: LinkContext, addresses: list[Address]) -> socket.socket:
    """Returns a socket that is connected to the first address that accepts.

    Raises ConnectionRefusedError only if every address refused the connection, and another OSError otherwise.
    """
    failed: list[OSError] = []
    try:
        for numeric, port in addresses:
            try:
                async with asyncio.timeout(2 * context.limits.handshake_s / len(addresses)):
                    return await _dial_numeric(numeric, port)
            except OSError as error:
                failed.append(error)
        raise next((error for error in failed if not isinstance(error, ConnectionRefusedError)), failed[0])
    finally:
        failed.clear()  # The errors' tracebacks would form a reference cycle with this frame.


async def _dial_numeric(host: str, port: int) -> socket.socket:
    sock = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_STREAM)
    try:
        sock.setblocking(False)
        await asyncio.get_running_loop().sock_connect(sock, (host, port))
        if sock.getsockname() == sock.getpeername():
            # When dialling an unused ephemeral port, the kernel can pick it as the source port and connect to itself.
            raise ConnectionRefusedError(errno.ECONNREFUSED, "nothing listens there")
    except BaseException:
        sock.close()
        raise
    return sock


@asynccontextmanager
async def connecting(
    context: LinkContext, peer: int, addresses: list[Address], protocol: asyncio.Protocol, security: Security | None
) -> AsyncIterator[asyncio.Transport]:
    """Connects the protocol to the peer at the addresses from locate(), and yields its transport for the handshake.

    The block runs under the handshake timeout, and the connection is aborted if the block fails. With `security` the
    connection uses TLS, whose handshake may still be in progress when the block begins. Raises OSError.
    """
    loop, timeouts = asyncio.get_running_loop(), context.timeouts[peer]
    try:
        sock = await dial(context, addresses)
    except OSError:
        timeouts.note_unreachable()
        raise
    tune(sock, max(timeouts.silence_s, timeouts.handshake.seconds))
    timeout_s = timeouts.handshake.seconds + allowance_s(sock)
    below = protocol
    if security is not None:
        host = context.addresses[peer][0]
        below = TlsStream(protocol, security, server=False, host=host, bytes_max=context.limits.tls_bytes_max)
    began = loop.time()
    tcp, _ = await loop.create_connection(lambda: below, sock=sock)
    transport = below if isinstance(below, TlsStream) else tcp
    try:
        async with asyncio.timeout(timeout_s):
            yield transport
    except BaseException:
        timeouts.handshake.note_failure()
        transport.abort()
        raise
    timeouts.handshake.note_success(loop.time() - began)
    tune(tcp.get_extra_info("socket"), timeouts.silence_s)


class OutboundConnection(FramedConnection):
    """Handles one outgoing Raft connection. After the Welcome, the peer may only send a request to reconnect."""

    def __init__(self, context: LinkContext, peer: int, purpose: str = RAFT) -> None:
        super().__init__(context.limits, ignore_frame)
        self._context, self._peer = context, peer
        self._handshake = DiallerHandshake(
            me=context.me,
            peer=peer,
            secret=context.secret,
            next_secret=context.next_secret,
            purpose=purpose,
            process=context.process,
        )
        self._loop = asyncio.get_running_loop()
        self._reason = ""
        self._deadline: asyncio.TimerHandle | None = None
        self.opened: asyncio.Future[None] = self._loop.create_future()
        """Completes when the handshake succeeds or the connection ends. `open` tells which of the two happened."""
        self.closed: asyncio.Future[str] = self._loop.create_future()
        """Completes when the connection ends, with the reason as its result."""
        self.outdated: asyncio.Future[None] = self._loop.create_future()
        """Completes when this connection should be replaced by a new one."""
        self.is_untrusted = False
        """Whether the connection ended because the peer's certificate is not trusted."""
        self.has_timed_out = False
        """Whether the connection ended because the peer's kernel acknowledged nothing for too long."""

    @property
    def peer_process(self) -> int:
        """The process that accepted this connection, or 0 if it did not say."""
        return self._handshake.peer_process

    def close_if_secret_was_removed(self) -> None:
        if self._handshake.shared_secret not in self._context.accepted_secrets:
            self.fail(SECRET_REMOVED)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._next = self._on_challenge

    def eof_received(self) -> None:
        self.fail("closed by peer")

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self.open = False
        self.is_untrusted = self.is_untrusted or isinstance(exc, UntrustedCertificateError)
        self.has_timed_out = isinstance(exc, TimeoutError)
        if self._deadline is not None:
            self._deadline.cancel()
        if not self.opened.done():
            self.opened.set_result(None)
        if not self.closed.done():
            self.closed.set_result(self._reason or str(exc or "closed by peer"))

    def fail(self, reason: str) -> None:
        """Aborts the connection, dropping any unsent data."""
        self._reason = self._reason or reason
        self.open = False
        self._transport.abort()

    def outdate(self) -> None:
        if not self.outdated.done():
            self.outdated.set_result(None)

    def retire(self) -> None:
        """Half-closes the connection, so that it ends after everything sent on it has arrived.

        The peer does the final close. If this node closed first, any data from the peer would make the kernel reset the
        connection and discard unsent frames.
        """
        self.open = False
        if not self._transport.is_closing():
            self._transport.write_eof()
            self._deadline = self._loop.call_later(2 * self._limits.handshake_s, self._transport.abort)

    def _refuse(self, error: LinkError) -> None:
        self.is_untrusted = isinstance(error, UntrustedCertificateError)
        if isinstance(error, DuplicateError):
            self._context.events.on_duplicate(self._context.me, "this one, and another that its peers are connected to")
        self.fail(str(error))

    def _on_challenge(self, frame: bytes) -> None:
        require_certificate_of(self._transport, self._peer)
        self._transport.write(framed(self._handshake.hello(frame)))
        self._next = self._on_welcome

    def _on_welcome(self, frame: bytes) -> None:
        try:
            self._handshake.verify(frame)
        finally:  # A refusal can name the peer's cluster too.
            self._context.events.on_peer_cluster(self._peer, *self._handshake.peer_cluster)
        mark_authenticated(self._transport)
        self._next = self._on_reconnect_request
        self.open = True
        self.opened.set_result(None)

    def _on_reconnect_request(self, frame: bytes) -> None:
        if frame:
            raise LinkError("peer sends on a connection that it did not dial")
        self.outdate()


class Backoff:
    """Computes the delay before the next connection attempt, in seconds.

    There is no delay after a lost connection, because redialling is how a dead process is detected. However, a second
    consecutive connection that lasts less than `redial_s_max` counts as a failure. Otherwise two nodes with the same ID
    would displace each other as fast as they can dial.
    """

    def __init__(self, limits: LinkLimits) -> None:
        self._min = limits.redial_s_min
        self._max = limits.redial_s_max
        self._failures = 0
        self._short_connections = 0

    def after_failure(self) -> float:
        self._failures += 1
        return self._seconds(self._failures)

    def after_loss(self, lived_s: float) -> float:
        self._failures = 0
        self._short_connections = 0 if lived_s >= self._max else self._short_connections + 1
        return self._seconds(self._short_connections - 1)

    def _seconds(self, step: int) -> float:
        if step <= 0:
            return 0.0
        doublings = min(step - 1, 30)  # avoids overflowing a float
        return min(self._min * 2.0**doublings, self._max) * random.uniform(0.5, 1.0)


class Dialler:
    """Maintains the Raft connection to one peer, and reconnects whenever it is lost."""

    def __init__(self, context: LinkContext, peer: int, outbound: Outbound[OutboundConnection]) -> None:
        """Starts dialling the peer. The current connection is kept in `outbound`."""
        self._outbound = outbound
        self._context = context
        self._peer = peer
        self._backoff = Backoff(context.limits)
        self._retired: set[OutboundConnection] = set()
        self._reported_down = False
        self._task = asyncio.create_task(self._run(), name=f"dial peer {peer}")
        self._task.add_done_callback(report_failure)

    @property
    def _connection(self) -> OutboundConnection | None:
        return self._outbound.get(self._peer)

    def renew(self) -> None:
        """Replaces the current connection, because this node's certificates were reloaded."""
        if self._connection is not None:
            self._connection.outdate()

    def apply_secrets(self) -> None:
        """Closes the connections whose secret was removed, and replaces the current one otherwise."""
        for connection in [*self._retired, *filter(None, [self._connection])]:
            connection.close_if_secret_was_removed()
        if self._connection is not None and self._connection.open:
            self._connection.outdate()

    async def stop(self) -> None:
        self._task.cancel()
        await asyncio.wait([self._task])
        for connection in [*self._retired, *filter(None, [self._connection])]:
            connection.fail("stopping")
            await connection.closed
        self._outbound.pop(self._peer, None)

    async def _run(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            try:
                connection = self._outbound[self._peer] = await self._connect()
            except ConnectionRefusedError:
                pause_s = self._failed("nothing listens there")
                self._context.events.link_refused(self._peer)
            except (OSError, LinkError) as error:
                pause_s = self._failed(describe(error))
            else:
                began = loop.time()
                last = await self._maintain(connection)
                lived_s = loop.time() - began
                self._context.timeouts[self._peer].note_loss(lived_s, has_timed_out=last.has_timed_out)
                pause_s = self._backoff.after_loss(lived_s)
                del connection, last  # They would stay in memory for as long as the peer is away.
            await asyncio.sleep(pause_s)

    async def _connect(self, purpose: str = RAFT) -> OutboundConnection:
        """Opens and authenticates a connection to the peer. Raises OSError or LinkError."""
        addresses = await locate(self._context, self._peer)
        context, peer, security = self._context, self._peer, self._context.security
        connection = OutboundConnection(context, peer, purpose)
        secrets = context.accepted_secrets
        async with connecting(context, peer, addresses, connection, security):
            await asyncio.shield(connection.opened)  # cancelling this task must not cancel the future
            if connection.open:
                connection.close_if_secret_was_removed()
            if not connection.open:
                reason = await asyncio.shield(connection.closed)
                raise UntrustedCertificateError(reason) if connection.is_untrusted else LinkError(reason)
        if security is not context.security or secrets != context.accepted_secrets:
            connection.outdate()
        return connection

    async def _maintain(self, connection: OutboundConnection) -> OutboundConnection:
        """Reports the link as up, replaces the connection whenever it is outdated, and returns the one that is lost."""
        self._report_up()
        while (successor := await self._successor(connection)) is not None:
            if connection.closed.done():  # frames sent on the old connection may have been lost
                self._lost(connection)
                self._report_up()
            connection.retire()
            self._retired.add(connection)
            connection.closed.add_done_callback(partial(self._forget, connection))
            connection = self._outbound[self._peer] = successor
        del self._outbound[self._peer]
        self._lost(connection)
        return connection

    async def _successor(self, connection: OutboundConnection) -> OutboundConnection | None:
        """Waits until the connection is outdated and returns its replacement, or returns None if it closes first."""
        now = asyncio.get_running_loop().time
        began = now()
        ends: list[asyncio.Future[Any]] = [connection.closed, connection.outdated]
        await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
        if (pause_s := self._backoff.after_loss(now() - began)) > 0.0:  # the peer keeps asking for replacements
            await asyncio.wait([connection.closed], timeout=pause_s)
        backoff = Backoff(self._context.limits)
        untrusted_since: float | None = None
        while not connection.closed.done():
            try:
                return await self._connect(RAFT_NEXT)
            except UntrustedCertificateError as error:
                reason = str(error)
                untrusted_since = untrusted_since or now()
                if now() - untrusted_since >= self._context.limits.renewal_drain_s:
                    connection.fail(reason)
            except (OSError, LinkError) as error:
                reason, untrusted_since = describe(error), None
            self._context.limited_log.warning(
                "reconnecting to peer failed, keeping the old connection", peer=self._peer, reason=reason
            )
            await asyncio.wait([connection.closed], timeout=backoff.after_failure())
        return None

    def _forget(self, connection: OutboundConnection, closed: asyncio.Future[str]) -> None:
        self._retired.discard(connection)

    def _lost(self, connection: OutboundConnection) -> None:
        self._context.limited_log.warning("peer link lost", peer=self._peer, reason=connection.closed.result())
        self._report_down()

    def _report_up(self) -> None:
        self._reported_down = False
        self._context.events.link_up(self._peer)

    def _failed(self, reason: str) -> float:
        self._context.limited_log.warning("peer not reached", peer=self._peer, reason=reason)
        self._report_down()
        return self._backoff.after_failure()

    def _report_down(self) -> None:
        if not self._reported_down:
            self._reported_down = True
            self._context.events.link_down(self._peer)
