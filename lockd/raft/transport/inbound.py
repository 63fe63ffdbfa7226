"""Accepts connections from peers, authenticates them, and delivers their frames or serves them snapshots."""

import asyncio
import itertools
from collections.abc import AsyncIterator
from functools import partial
from typing import cast

from google.protobuf.message import Message

from lockd.proto import peers_pb2
from lockd.raft.errors import LinkError
from lockd.raft.transport.context import LinkContext, allowance_s, describe, report_failure, tune
from lockd.raft.transport.frames import FramedConnection, framed, parse
from lockd.raft.transport.handshake import RAFT_NEXT, SECRET_REMOVED, SNAPSHOT, AcceptorHandshake, Claim, RefusedError
from lockd.raft.transport.timeouts import HandshakeTimeout
from lockd.raft.transport.tls import NO_TLS
from lockd.raft.transport.tls_stream import TlsStream, has_certificate_of, mark_authenticated


class InboundConnection(FramedConnection):
    """Handles one incoming connection, from the handshake until it closes."""

    def __init__(self, acceptor: Acceptor) -> None:
        context = acceptor.context
        super().__init__(context.limits, self._on_hello)
        self._acceptor = acceptor
        self._context = context
        self._handshake = AcceptorHandshake(
            me=context.me,
            members=frozenset(context.addresses),
            secret=context.secret,
            next_secret=context.next_secret,
            process=context.process,
        )
        self._loop = asyncio.get_running_loop()
        self._deadline: asyncio.TimerHandle | None = None
        self._writable = asyncio.Event()
        self._writable.set()
        self._serving: asyncio.Task[None] | None = None
        self._host = "?"
        self._accepted_at = self._loop.time()
        self.claim: Claim | None = None
        """The dialler's identity, or None until it has been verified."""
        self.security = context.security
        """The TLS settings that were current when this connection was accepted."""
        self.secrets = context.accepted_secrets
        """The secrets that were current when this connection was accepted."""
        self.number = 0
        self.previous: InboundConnection | None = None
        """The same peer's earlier connection, which must be read to its end before this one."""
        self.closed: asyncio.Future[None] = self._loop.create_future()

    @property
    def has_accepted_secret(self) -> bool:
        """Whether this node still accepts the secret that the dialler has proven."""
        return self._handshake.shared_secret in self._context.accepted_secrets

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._host = str((transport.get_extra_info("peername") or "?")[0])
        if not self._acceptor.add(self):
            self.end()
            return
        timeout_s = self._acceptor.handshake_timeout(self._host).seconds
        self._tune(max(self._context.limits.silence_s, timeout_s))
        timeout_s += allowance_s(transport.get_extra_info("socket"))
        self._deadline = self._loop.call_later(timeout_s / 2, self._check_halfway, timeout_s / 2)
        self._transport.write(framed(self._handshake.challenge()))

    def eof_received(self) -> None:
        self.end()

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        if isinstance(exc, LinkError) and not self.ended:
            self._log_close(str(exc))
        self.ended = True
        self._stop_deadline()
        if self.claim is None:
            self._acceptor.handshake_timeout(self._host).note_failure()
        if self.previous is not None:
            self.previous.end()
        if self._serving is not None:
            self._serving.cancel()
            self._serving = None  # A cancelled task keeps its frames, which refer to this connection.
        self._acceptor.remove(self)
        self.closed.set_result(None)

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()

    def end(self) -> None:
        """Aborts the connection. No further frames are delivered, even if they have already arrived."""
        self.ended = True
        self._transport.abort()
        if self.previous is not None:
            self.previous.end()

    def fail(self, reason: str) -> None:
        if not self.ended:
            self._log_close(reason)
        self.end()

    def begin(self) -> None:
        """Starts delivering this connection's frames."""
        self.previous = None
        self._stop_deadline()
        assert self.claim is not None
        self._next = partial(self._context.events.on_frame, self.claim.from_node, self.number)
        self._decoder.bytes_max = self._context.limits.frame_bytes_max
        self._transport.resume_reading()

    def wait_for(self, previous: InboundConnection) -> None:
        """Pauses reading until the previous connection ends, and aborts that one after the handshake timeout."""
        self.previous = previous
        self._transport.pause_reading()
        self._stop_deadline()
        self._deadline = self._loop.call_later(self._context.limits.handshake_s, previous.end)

    def request_reconnect(self) -> None:
        if not self.ended:
            self._transport.write(framed(b""))

    def _check_halfway(self, left_s: float) -> None:
        """Runs halfway through the handshake timeout, and refuses a dialler that has not started TLS if it is
        required.
        """
        if isinstance(self._transport, TlsStream) and not self._transport.received:
            self._log_close(NO_TLS)  # a TLS client would have sent its first message by now
            self.ended = True
            self._transport.refuse_plaintext()
            return
        self._deadline = self._loop.call_later(left_s, self.fail, "no handshake in time")

    def _log_close(self, reason: str) -> None:
        peer = self.claim.from_node if self.claim else None
        self._context.limited_log.warning("connection closed", peer=peer, host=self._host, reason=reason)

    def _refuse(self, error: LinkError) -> None:
        if not isinstance(error, RefusedError):
            self.fail(str(error))
            return
        self._context.limited_log.warning("peer refused", peer=error.node, host=self._host, reason=str(error))
        self.ended = True
        self._transport.write(framed(error.welcome))
        self._transport.close()  # the handshake timeout aborts it if the dialler does not read

    def _write(self, message: Message) -> None:
        self._transport.write(framed(message.SerializeToString()))

    def _tune(self, silence_s: float) -> None:
        tune(self._transport.get_extra_info("socket"), silence_s)

    def _on_hello(self, frame: bytes) -> None:
        claim = self._handshake.verify(frame)
        if not self.has_accepted_secret:  # it was removed during the handshake
            raise RefusedError("no proof of the secret", claim.from_node)
        if not has_certificate_of(self._transport, claim.from_node):
            raise RefusedError(f"the certificate does not name node {claim.from_node}", claim.from_node)
        self._refuse_second_process(claim)
        snapshot = claim.purpose == SNAPSHOT
        if snapshot and self._acceptor.snapshot_count(claim.from_node) >= self._context.limits.snapshots_per_peer_max:
            raise RefusedError("too many snapshots at once", claim.from_node)
        self.claim = claim
        self._acceptor.handshake_timeout(self._host).note_success(self._loop.time() - self._accepted_at)
        self._tune(self._context.limits.silence_s)
        self._transport.write(framed(self._handshake.welcome(claim, self._context.events.own_cluster())))
        mark_authenticated(self._transport)
        self._next = self._on_fetch_request if snapshot else self._on_early_frame
        self._acceptor.admit(self, claim)

    def _refuse_second_process(self, claim: Claim) -> None:
        """Raises RefusedError if another process has the dialler's node ID and listens at that node's address."""
        context, claimed = self._context, claim.from_node
        known = context.process if claimed == context.me else context.process_of(claimed)
        if not claim.process or known in (0, claim.process):
            return
        is_duplicate = claimed == context.me or self._acceptor.outlasts_restart(claim)
        if is_duplicate:
            host, port = context.addresses[claimed]
            context.events.on_duplicate(claimed, f"one at {host}:{port}, and another that connects from {self._host}")
        reason = f"another process is running as node {claimed}"
        welcome = self._handshake.welcome(claim, context.events.own_cluster(), refused=reason, duplicate=is_duplicate)
        raise RefusedError(reason, claimed, welcome)

    def _stop_deadline(self) -> None:
        if self._deadline is not None:
            self._deadline.cancel()

    def _on_early_frame(self, frame: bytes) -> None:
        raise LinkError("a frame from before the Welcome")

    def _on_fetch_request(self, frame: bytes) -> None:
        request = parse(peers_pb2.FetchSnapshot, frame)
        self._next = self._on_extra_frame
        self._stop_deadline()
        self._tune(self._context.limits.serve_stall_s)  # the peer may pause to write to its disk
        body = self._context.events.open_snapshot(request.sha256, request.offset)
        if body is None:
            self._write(peers_pb2.SnapshotChunk(refused="no such snapshot"))
            self._close_within(self._context.limits.handshake_s)
            return
        self._serving = self._loop.create_task(self._serve(body), name="serve snapshot")
        self._serving.add_done_callback(report_failure)
        self._acceptor.serving.add(self._serving)
        self._serving.add_done_callback(self._acceptor.serving.discard)

    def _on_extra_frame(self, frame: bytes) -> None:
        raise LinkError("more than one frame on a snapshot's connection")

    async def _serve(self, body: AsyncIterator[bytes]) -> None:
        stall_s = self._context.limits.serve_stall_s
        try:
            async for chunk in body:
                if not chunk:
                    continue  # an empty chunk marks the end
                self._write(peers_pb2.SnapshotChunk(data=chunk))
                async with asyncio.timeout(stall_s):
                    await self._writable.wait()
                await asyncio.sleep(0)  # lets other frames go before the next chunk
            self._write(peers_pb2.SnapshotChunk())
            self._close_within(stall_s)
        except OSError as error:
            self.fail(f"snapshot not served: {describe(error)}")
        except BaseException:
            self.end()
            raise
        finally:
            if (close := getattr(body, "aclose", None)) is not None:
                await close()

    def _close_within(self, seconds: float) -> None:
        """Closes the connection once its buffer is sent, or aborts it after `seconds`."""
        self.ended = True
        self._deadline = self._loop.call_later(seconds, self._transport.abort)
        self._transport.close()


class Acceptor:
    """Tracks the connections that other nodes have opened to this node's peer port."""

    def __init__(self, context: LinkContext) -> None:
        self.context = context
        self.serving: set[asyncio.Task[None]] = set()
        self._unauthenticated: dict[InboundConnection, None] = {}  # the oldest first
        self._authenticated: set[InboundConnection] = set()
        self._raft: dict[int, InboundConnection] = {}
        self._numbers = itertools.count(1)
        self._refused_since: dict[int, tuple[int, float]] = {}
        """For each node, the last process that was refused in favour of another one, and when that began."""
        self._handshake_timeouts: dict[str, HandshakeTimeout] = {}  # by host, the least recently used first
        self._is_closed = False
        self._drain_timers: list[asyncio.TimerHandle] = []

    def connection(self) -> asyncio.Protocol:
        accepted = InboundConnection(self)
        security = self.context.security
        if security is None:
            return accepted
        return TlsStream(accepted, security, server=True, host="", bytes_max=self.context.limits.tls_bytes_max)

    def handshake_timeout(self, host: str) -> HandshakeTimeout:
        """Returns the timeout of the handshakes that come from this host. Only the latest hosts are remembered."""
        limits, timeouts = self.context.limits, self._handshake_timeouts
        timeouts[host] = timeouts.pop(host, HandshakeTimeout(limits.handshake_s))
        if len(timeouts) > limits.unauthenticated_max:
            del timeouts[next(iter(timeouts))]
        return timeouts[host]

    def add(self, connection: InboundConnection) -> bool:
        """Registers an unauthenticated connection. Returns False if the link is stopping."""
        self._unauthenticated[connection] = None
        if len(self._unauthenticated) > self.context.limits.unauthenticated_max:
            oldest = next(iter(self._unauthenticated))
            del self._unauthenticated[oldest]
            oldest.fail("too many connections before authentication")
        return not self._is_closed

    def admit(self, connection: InboundConnection, claim: Claim) -> None:
        self._unauthenticated.pop(connection, None)
        self._authenticated.add(connection)
        if claim.purpose == SNAPSHOT:
            return
        connection.number = next(self._numbers)
        previous = self._raft.get(claim.from_node)
        self._raft[claim.from_node] = connection
        if previous is not None and claim.purpose == RAFT_NEXT:
            connection.wait_for(previous)
        else:
            if previous is not None:
                previous.end()
            connection.begin()
        if connection.security is not self.context.security or connection.secrets != self.context.accepted_secrets:
            connection.request_reconnect()  # they were reloaded during its handshake

    def remove(self, connection: InboundConnection) -> None:
        self._unauthenticated.pop(connection, None)
        self._authenticated.discard(connection)
        for other in self._authenticated:
            if other.previous is connection and not other.ended:
                other.begin()
        if connection.claim and self._raft.get(connection.claim.from_node) is connection:
            del self._raft[connection.claim.from_node]

    def outlasts_restart(self, claim: Claim) -> bool:
        """Returns whether this process has been refused for longer than a connection to a dead host can stay open.

        Until then it may be the successor of a process whose host vanished without closing its connections.
        """
        now = asyncio.get_running_loop().time()
        process, since = self._refused_since.get(claim.from_node, (0, now))
        if process != claim.process:
            self._refused_since[claim.from_node] = process, since = claim.process, now
        return now - since > 1.5 * self.context.timeouts[claim.from_node].silence_s

    def snapshot_count(self, peer: int) -> int:
        """Returns the number of snapshot connections that a peer has open."""
        claims = (connection.claim for connection in self._authenticated)
        return sum(claim is not None and claim.from_node == peer and claim.purpose == SNAPSHOT for claim in claims)

    def renew(self) -> None:
        """Asks all peers to reconnect after a certificate reload, and closes their old connections a little later."""
        outdated = [*self._unauthenticated, *self._authenticated]
        for connection in self._raft.values():
            connection.request_reconnect()
        loop = asyncio.get_running_loop()
        self._drain_timers = [closing for closing in self._drain_timers if closing.when() > loop.time()]
        self._drain_timers.append(loop.call_later(self.context.limits.renewal_drain_s, self._close_outdated, outdated))

    def apply_secrets(self) -> None:
        """Closes the connections whose secret was removed, and asks the other peers to reconnect."""
        for connection in [each for each in self._authenticated if not each.has_accepted_secret]:
            connection.fail(SECRET_REMOVED)
        for connection in self._raft.values():
            connection.request_reconnect()

    def _close_outdated(self, outdated: list[InboundConnection]) -> None:
        for connection in outdated:
            connection.fail("the peer did not reconnect after this node reloaded its certificates")

    async def close(self) -> None:
        self._is_closed = True
        for closing in self._drain_timers:
            closing.cancel()
        connections = [*self._unauthenticated, *self._authenticated]
        for connection in connections:
            connection.end()
        for connection in connections:
            await connection.closed
        if self.serving:
            await asyncio.wait(self.serving)
