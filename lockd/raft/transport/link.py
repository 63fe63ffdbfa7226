"""Implements the PeerLink interface over TCP."""

import asyncio
from collections.abc import AsyncGenerator, Mapping

from lockd.raft.errors import LinkError
from lockd.raft.ports import LinkEvents
from lockd.raft.transport.context import Address, LinkContext, LinkLimits, describe
from lockd.raft.transport.frames import Outbound
from lockd.raft.transport.inbound import Acceptor
from lockd.raft.transport.outbound import Dialler, OutboundConnection
from lockd.raft.transport.snapshot_fetch import SnapshotFetch
from lockd.raft.transport.tls import Security


class TcpLink:
    """Connects this node to its peers over TCP. It is started and stopped once, and reports no events after stop().

    `addresses` holds the peer address of every member, including this node. `listen` overrides the address that this
    node binds to. Any two nodes must have a secret in common, as `secret` or as `next_secret`. Either all or none must
    use TLS (`security`).

    link_down is reported once for each lost connection, and once if the first attempt to connect fails.
    """

    def __init__(
        self,
        me: int,
        addresses: Mapping[int, Address],
        secret: bytes,
        *,
        next_secret: bytes = b"",
        limits: LinkLimits | None = None,
        security: Security | None = None,
        listen: Address | None = None,
    ) -> None:
        if me not in addresses:
            raise ValueError(f"addresses has no entry for node {me}, only for {sorted(addresses)}")
        if not all(0 < node < 2**32 for node in addresses):
            raise ValueError(f"node IDs must be from 1 to {2**32 - 1}, not {sorted(addresses)}")
        if not secret:
            raise ValueError("peers need a shared secret; it is empty")
        self._me = me
        self._addresses = dict(addresses)
        self._listens_at = listen or self._addresses[me]
        self._context = LinkContext(
            me=me,
            addresses=self._addresses,
            secret=secret,
            next_secret=next_secret,
            limits=limits or LinkLimits(),
            security=security,
            process_of=lambda peer: self._outbound[peer].peer_process if self.connected(peer) else 0,
        )
        self._is_running = False
        self._server: asyncio.Server | None = None
        self._acceptor = Acceptor(self._context)
        self._diallers: dict[int, Dialler] = {}
        self._outbound: Outbound[OutboundConnection] = Outbound()
        self.send = self._outbound.send
        self._fetches: set[SnapshotFetch] = set()

    async def start(self, events: LinkEvents) -> None:
        """Starts listening and dialling. Raises OSError, with the host and port, if it cannot listen."""
        context = self._context
        context.events, self._is_running = events, True
        self._server = await self._listen()
        self._diallers = {peer: Dialler(context, peer, self._outbound) for peer in self._addresses if peer != self._me}

    async def stop(self) -> None:
        if self._server is None:
            return
        self._is_running = False
        # asyncio accepts a socket in one loop iteration and creates its transport in the next. Closing the server in
        # between leaks the socket. Sleeping on a timer resumes this task only after both steps.
        await asyncio.sleep(1e-9)
        self._server.close()
        diallers, self._diallers = self._diallers, {}
        for dialler in diallers.values():
            await dialler.stop()
        for fetch in self._fetches:
            fetch.abort()
        await self._acceptor.close()
        await self._server.wait_closed()
        self._server = None

    def renew(self, security: Security) -> None:
        """Switches to new certificates for all future connections. Raises ValueError if the link does not use TLS.

        Each dialler opens a second connection and moves over to it, without a link_down and without losing or
        reordering frames. If that fails, for example because the peer has no new certificate yet, the old connection
        stays and the dialler retries. Peers are asked to reconnect as well. After `renewal_drain_s` the link closes
        incoming connections from before the reload, and outgoing ones to peers that are no longer trusted.
        """
        if self._context.security is None:
            raise ValueError("this node does not use TLS between peers; enabling it requires a restart")
        self._context.security = security
        if not self._is_running:
            return
        self._acceptor.renew()
        for dialler in self._diallers.values():
            dialler.renew()

    def replace_secrets(self, secret: bytes, next_secret: bytes = b"") -> None:
        """Switches to these secrets, and closes at once every connection that was authenticated with another one.

        The other Raft connections are replaced as in renew(). They thereby move to the next secret as soon as both ends
        have it, and are not interrupted when the old one is removed.
        """
        if not secret:
            raise ValueError("peers need a shared secret; it is empty")
        has_removed_one = not {*self._context.accepted_secrets} <= {secret, next_secret}
        self._context.secret, self._context.next_secret = secret, next_secret
        if not self._is_running:
            return
        self._acceptor.apply_secrets()
        for dialler in self._diallers.values():
            dialler.apply_secrets()
        for fetch in self._fetches if has_removed_one else ():  # A download resumes where it stopped.
            fetch.abort()

    def update_addresses(self, addresses: Mapping[int, Address]) -> None:
        """Updates the peers' addresses and dials new peers.

        A changed address applies from the next connection. Peers that are not listed are kept.
        """
        self._addresses.update(addresses)
        if self._is_running:
            for peer in addresses.keys() - self._diallers.keys() - {self._me}:
                self._diallers[peer] = Dialler(self._context, peer, self._outbound)

    def connected(self, peer: int) -> bool:
        """Returns whether frames can be sent to the peer now."""
        return peer in self._outbound and self._outbound[peer].open

    async def fetch(self, peer: int, sha256: bytes, offset: int) -> AsyncGenerator[bytes]:
        """Yields a peer's snapshot in chunks from `offset`, with flow control.

        Raises LinkError if the peer refuses, the connection breaks, or nothing arrives for `fetch_silence_s`.
        """
        if not self._is_running:
            raise LinkError("the link is not running")
        fetch = SnapshotFetch(self._context, peer)
        self._fetches.add(fetch)
        try:
            await fetch.open(sha256, offset)
            while chunk := await fetch.chunk():
                yield chunk
        except (OSError, LinkError) as error:
            raise LinkError(f"snapshot from node {peer}: {describe(error)}") from error
        finally:
            self._fetches.discard(fetch)
            fetch.abort()

    async def _listen(self) -> asyncio.Server:
        host, port = self._listens_at
        bound = None if host == "::" else host  # asyncio would take "::" to mean IPv6 alone.
        try:
            return await asyncio.get_running_loop().create_server(self._acceptor.connection, bound, port)
        except OSError as error:
            raise OSError(error.errno, f"cannot listen for peers on {host}:{port}: {describe(error)}") from error
