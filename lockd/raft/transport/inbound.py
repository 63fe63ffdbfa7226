"""Accepts connections from peers, authenticates them, and delivers their frames or serves them snapshots."""

import asyncio
import itertools
from collections.abc import AsyncIterator
from functools import partial
from typing import cast

from google.protobuf.message import Message

from lockd.proto import peers_pb2
from lockd.raft.errors import LinkError
from lockd.raft.transport.context import Node, describe, report_failure, tune
from lockd.raft.transport.frames import Framed, framed, parse
from lockd.raft.transport.handshake import RAFT_NEXT, SNAPSHOT, Accepting, Claim, RefusedError
from lockd.raft.transport.tls import NO_TLS
from lockd.raft.transport.tls_stream import Secured, certified, trust


class Accepted(Framed):
    """Handles one incoming connection, from the handshake until it closes."""

    def __init__(self, door: "Door") -> None:
        node = door.node
        super().__init__(node.limits, self._greeted)
        self._door = door
        self._node = node
        self._handshake = Accepting(
            me=node.me, members=frozenset(node.addresses), secret=node.secret, process=node.process
        )
        self._loop = asyncio.get_running_loop()
        self._deadline: asyncio.TimerHandle | None = None
        self._writable = asyncio.Event()
        self._writable.set()
        self._serving: asyncio.Task[None] | None = None
        self._host = "?"
        self._is_duplicate = False
        self.claim: Claim | None = None
        """The dialler's identity, or None until it has been verified."""
        self.security = node.security
        """The TLS settings that were current when this connection was accepted."""
        self.number = 0
        self.previous: Accepted | None = None
        """The same peer's earlier connection, which must be read to its end before this one."""
        self.closed: asyncio.Future[None] = self._loop.create_future()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._host = str((transport.get_extra_info("peername") or "?")[0])
        if not self._door.enter(self):
            self.end()
            return
        self._tune(self._node.limits.silence_s)
        self._deadline = self._loop.call_later(self._node.limits.handshake_s / 2, self._half_time)
        self._transport.write(framed(self._handshake.challenge()))

    def eof_received(self) -> None:
        self.end()

    def connection_lost(self, exc: Exception | None) -> None:
        if isinstance(exc, LinkError) and not self._over:
            self._complain(str(exc))
        self._over = True
        self._stop_deadline()
        if self.previous is not None:
            self.previous.end()
        if self._serving is not None:
            self._serving.cancel()
        self._door.leave(self)
        self.closed.set_result(None)

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()

    @property
    def ended(self) -> bool:
        return self._over

    def end(self) -> None:
        """Aborts the connection. No further frames are delivered, even if they have already arrived."""
        self._over = True
        self._transport.abort()
        if self.previous is not None:
            self.previous.end()

    def fail(self, why: str) -> None:
        if not self._over:
            self._complain(why)
        self.end()

    def begin(self) -> None:
        """Starts delivering this connection's frames."""
        self.previous = None
        self._stop_deadline()
        assert self.claim is not None
        self._next = partial(self._node.events.frame, self.claim.from_node, self.number)
        self._splitter.bytes_max = self._node.limits.frame_bytes_max
        self._transport.resume_reading()

    def wait_for(self, previous: "Accepted") -> None:
        """Pauses reading until the previous connection ends, and aborts that one after the handshake timeout."""
        self.previous = previous
        self._transport.pause_reading()
        self._stop_deadline()
        self._deadline = self._loop.call_later(self._node.limits.handshake_s, previous.end)

    def ask_to_dial_anew(self) -> None:
        if not self._over:
            self._transport.write(framed(b""))

    def _half_time(self) -> None:
        """Runs halfway through the handshake timeout, and refuses a dialler that has not started TLS if it is
        required.
        """
        if isinstance(self._transport, Secured) and not self._transport.received:
            self._complain(NO_TLS)  # a TLS client would have sent its first message by now
            self._over = True
            self._transport.refuse_plaintext()
            return
        self._deadline = self._loop.call_later(self._node.limits.handshake_s / 2, self.fail, "no handshake in time")

    def _complain(self, why: str) -> None:
        peer = self.claim.from_node if self.claim else None
        self._node.complaints.say("connection closed", peer=peer, host=self._host, reason=why)

    def _refuse(self, error: LinkError) -> None:
        if not isinstance(error, RefusedError):
            self.fail(str(error))
            return
        self._node.complaints.say("peer refused", peer=error.node, host=self._host, reason=str(error))
        self._over = True
        self._write(peers_pb2.Welcome(refused=str(error), duplicate=self._is_duplicate))
        self._transport.close()  # the handshake timeout aborts it if the dialler does not read

    def _write(self, message: Message) -> None:
        self._transport.write(framed(message.SerializeToString()))

    def _tune(self, silence_s: float) -> None:
        tune(self._transport.get_extra_info("socket"), silence_s)

    def _greeted(self, frame: bytes) -> None:
        claim = self._handshake.judge(frame)
        if not certified(self._transport, claim.from_node):
            raise RefusedError(f"the certificate does not name node {claim.from_node}", claim.from_node)
        self._refuse_second_process(claim)
        snapshot = claim.purpose == SNAPSHOT
        if snapshot and self._door.served(claim.from_node) >= self._node.limits.snapshots_per_peer_max:
            raise RefusedError("too many snapshots at once", claim.from_node)
        self.claim = claim
        self._transport.write(framed(self._handshake.welcome(claim)))
        trust(self._transport)
        self._next = self._asked if snapshot else self._too_early
        self._door.admit(self, claim)

    def _refuse_second_process(self, claim: Claim) -> None:
        """Raise RefusedError if another process has the dialler's node ID and listens at that node's address."""
        node, claimed = self._node, claim.from_node
        known = node.process if claimed == node.me else node.process_of(claimed)
        if not claim.process or known in (0, claim.process):
            return
        if claimed == node.me or self._door.outlasts_restart(claim):
            self._is_duplicate = True
            host, port = node.addresses[claimed]
            node.events.duplicate(claimed, f"one at {host}:{port}, and another that connects from {self._host}")
        raise RefusedError(f"another process is running as node {claimed}", claimed)

    def _stop_deadline(self) -> None:
        if self._deadline is not None:
            self._deadline.cancel()

    def _too_early(self, frame: bytes) -> None:
        raise LinkError("a frame from before the Welcome")

    def _asked(self, frame: bytes) -> None:
        asked = parse(peers_pb2.FetchSnapshot, frame)
        self._next = self._uninvited
        self._stop_deadline()
        self._tune(self._node.limits.serve_stall_s)  # the peer may pause to write to its disk
        body = self._node.events.snapshot(asked.sha256, asked.offset)
        if body is None:
            self._write(peers_pb2.SnapshotChunk(refused="no such snapshot"))
            self._close_within(self._node.limits.handshake_s)
            return
        self._serving = self._loop.create_task(self._serve(body), name="serve snapshot")
        self._serving.add_done_callback(report_failure)
        self._door.serving.add(self._serving)
        self._serving.add_done_callback(self._door.serving.discard)

    def _uninvited(self, frame: bytes) -> None:
        raise LinkError("more than one frame on a snapshot's connection")

    async def _serve(self, body: AsyncIterator[bytes]) -> None:
        stall_s = self._node.limits.serve_stall_s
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
        self._over = True
        self._deadline = self._loop.call_later(seconds, self._transport.abort)
        self._transport.close()


class Door:
    """Tracks all incoming connections of one link."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.serving: set[asyncio.Task[None]] = set()
        self._strangers: dict[Accepted, None] = {}  # the oldest first
        self._admitted: set[Accepted] = set()
        self._raft: dict[int, Accepted] = {}
        self._numbers = itertools.count(1)
        self._refused_since: dict[int, tuple[int, float]] = {}
        """For each node, the last process that was refused in favour of another one, and when that began."""
        self._shut = False
        self._closings: list[asyncio.TimerHandle] = []

    def connection(self) -> asyncio.Protocol:
        accepted, security = Accepted(self), self.node.security
        if security is None:
            return accepted
        return Secured(accepted, security, server=True, host="", bytes_max=self.node.limits.tls_bytes_max)

    def enter(self, stranger: Accepted) -> bool:
        """Registers an unauthenticated connection. Returns False if the link is stopping."""
        self._strangers[stranger] = None
        if len(self._strangers) > self.node.limits.strangers_max:
            oldest = next(iter(self._strangers))
            del self._strangers[oldest]
            oldest.fail("too many connections before authentication")
        return not self._shut

    def admit(self, connection: Accepted, claim: Claim) -> None:
        self._strangers.pop(connection, None)
        self._admitted.add(connection)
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
        if connection.security is not self.node.security:  # certificates were reloaded during its handshake
            connection.ask_to_dial_anew()

    def leave(self, connection: Accepted) -> None:
        self._strangers.pop(connection, None)
        self._admitted.discard(connection)
        for other in self._admitted:
            if other.previous is connection and not other.ended:
                other.begin()
        if connection.claim and self._raft.get(connection.claim.from_node) is connection:
            del self._raft[connection.claim.from_node]

    def outlasts_restart(self, claim: Claim) -> bool:
        """Return whether this process has been refused for longer than a connection to a dead host can stay open.

        Until then it may be the successor of a process whose host vanished without closing its connections.
        """
        now = asyncio.get_running_loop().time()
        process, since = self._refused_since.get(claim.from_node, (0, now))
        if process != claim.process:
            self._refused_since[claim.from_node] = process, since = claim.process, now
        return now - since > 1.5 * self.node.limits.silence_s

    def served(self, peer: int) -> int:
        """Returns the number of snapshot connections that a peer has open."""
        claims = (connection.claim for connection in self._admitted)
        return sum(claim is not None and claim.from_node == peer and claim.purpose == SNAPSHOT for claim in claims)

    def renew(self) -> None:
        """Asks all peers to reconnect after a certificate reload, and closes their old connections after a grace
        period.
        """
        outdated = [*self._strangers, *self._admitted]
        for connection in self._raft.values():
            connection.ask_to_dial_anew()
        loop = asyncio.get_running_loop()
        self._closings = [closing for closing in self._closings if closing.when() > loop.time()]
        self._closings.append(loop.call_later(self.node.limits.renewal_grace_s, self._close, outdated))

    def _close(self, outdated: list[Accepted]) -> None:
        for connection in outdated:
            connection.fail("it was made before this node's certificates changed, and not anew since")

    async def shut(self) -> None:
        self._shut = True
        for closing in self._closings:
            closing.cancel()
        connections = [*self._strangers, *self._admitted]
        for connection in connections:
            connection.end()
        for connection in connections:
            await connection.closed
        if self.serving:
            await asyncio.wait(self.serving)
