"""Closes connections whose client certificates are no longer valid, since gRPC verifies them only in the handshake.

A connection is closed shortly after its certificate expires, or after the CA that issued it is no longer trusted. A
client that has a valid certificate by then simply reconnects.
"""

import time
from collections.abc import Callable
from itertools import islice

import structlog

from lockd.pki.files import CertStatus, client_cert_status
from lockd.serving.errors import Reason, Refused
from lockd.serving.grpc.sockets import Peer, connected, disconnect, peer_of

log = structlog.get_logger("lockd")

DRAIN_S = 10.0
"""A connection may stay open this long after its certificate becomes invalid. Peers get the same time
after a reload.
"""

VERIFIED_PER_SWEEP = 100
"""One sweep verifies at most this many certificates. Each takes between 0.1 ms and a few milliseconds."""

CONNECTIONS_MAX = 1000
"""Once more than this many connections are tracked, the closed ones are forgotten."""


class ClientCertTracker:
    """Tracks the client certificate of each connection, and closes the connection when the certificate
    becomes invalid.
    """

    def __init__(self, ca: bytes) -> None:
        self._ca = ca
        self.port = 0
        """The port to which clients connect."""
        self._certificates: dict[str, bytes] = {}
        """The certificate of each connection, by the peer's address in gRPC's format."""
        self._statuses: dict[bytes, CertStatus] = {}
        self._outdated: frozenset[Peer] = frozenset()
        """The connections that were opened before the trusted CAs last changed."""
        self._close_at = 0.0
        self._sweep_at = CONNECTIONS_MAX

    def check(self, peer: str, certificate: bytes) -> CertStatus:
        """Records the certificate of a call's connection, and returns its status. Raises Refused if it has expired.

        `peer` is the client's address in gRPC's format.
        """
        self._certificates[peer] = certificate
        if certificate not in self._statuses:
            self._statuses[certificate] = client_cert_status(self._ca, certificate)
        if _has_expired(self._statuses[certificate]):
            raise Refused(Reason.RECONNECT, "the client certificate of this connection has expired: reconnect")
        return self._statuses[certificate]

    def renew(self, ca: bytes) -> None:
        """Replaces the trusted CAs. After DRAIN_S, connections whose certificates they did not issue are closed."""
        if ca != self._ca:
            self._ca, self._statuses = ca, {}
            self._outdated |= connected(self.port)
            self._close_at = time.monotonic() + DRAIN_S

    def sweep(self) -> None:
        """Closes the connections whose certificates have expired or are no longer trusted. Call it periodically."""
        self._verify_some()
        to_close: set[Peer] = set()
        if any(map(_has_expired, self._statuses.values())):
            to_close |= self._peers_where(_has_expired)
        if self._outdated and time.monotonic() >= self._close_at:
            to_close |= self._outdated - self._peers_where(lambda status: status.is_issued)
            self._outdated = frozenset()
        if to_close:
            count = disconnect(to_close, self.port)
            self._keep(lambda peer: peer not in to_close)
            log.info("connections closed: their client certificates are no longer trusted", connections=count)
        if len(self._certificates) > self._sweep_at:
            open_peers = connected(self.port)
            self._keep(lambda peer: peer in open_peers)
            self._sweep_at = 2 * max(CONNECTIONS_MAX // 2, len(self._certificates))

    def _verify_some(self) -> None:
        """Verifies some of the certificates that no recent call has checked. It leaves the rest, to keep each sweep
        short.
        """
        new = (each for each in self._certificates.values() if each not in self._statuses)
        for certificate in list(islice(new, VERIFIED_PER_SWEEP)):
            self._statuses[certificate] = client_cert_status(self._ca, certificate)

    def _peers_where(self, fits: Callable[[CertStatus], bool]) -> set[Peer]:
        fitting = {certificate for certificate, status in self._statuses.items() if fits(status)}
        found = (peer_of(text) for text, certificate in self._certificates.items() if certificate in fitting)
        return {peer for peer in found if peer is not None}

    def _keep(self, stays: Callable[[Peer | None], bool]) -> None:
        self._certificates = {text: each for text, each in self._certificates.items() if stays(peer_of(text))}
        kept = set(self._certificates.values())
        self._statuses = {each: status for each, status in self._statuses.items() if each in kept}


def _has_expired(status: CertStatus) -> bool:
    return time.time() > status.expires + DRAIN_S
