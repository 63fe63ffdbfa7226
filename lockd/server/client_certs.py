"""Closes connections whose client certificates are no longer valid, since gRPC verifies them only in the handshake.

A connection is closed shortly after its certificate expires, or after the CA that issued it is no longer trusted. A
client that has a valid certificate by then simply reconnects.
"""

import time
from collections.abc import Callable
from itertools import islice
from typing import NamedTuple

import structlog

from lockd.access.errors import Reason, Refused
from lockd.server.sockets import Peer, connected, cut, peer_of

log = structlog.get_logger("lockd")

GRACE_S = 10.0
"""A connection may stay open this long after its certificate becomes invalid. Peers get the same time
after a reload.
"""

JUDGED_A_LOOK = 100
"""One sweep verifies at most this many certificates. Each takes between 0.1 ms and a few milliseconds."""

CONNECTIONS_MAX = 1000
"""Once more than this many connections are tracked, the closed ones are forgotten."""


class Standing(NamedTuple):
    """Holds the result of checking a client certificate. Intermediate certificates are ignored, as gRPC hides them."""

    expires: float
    """The Unix time at which the certificate, or the CA that issued it, expires."""
    is_issued: bool
    """True if a trusted CA issued the certificate directly."""


Judge = Callable[[bytes, bytes], Standing]
"""This function checks a client certificate that was trusted when it connected. It takes the current CAs and the
certificate, both in PEM.
"""


class Guests:
    """Tracks the client certificate of each connection, and closes the connection when the certificate
    becomes invalid.
    """

    def __init__(self, judge: Judge, ca: bytes) -> None:
        self._judge, self._ca = judge, ca
        self.port = 0
        """The port to which clients connect."""
        self._certificates: dict[str, bytes] = {}
        """The certificate of each connection, by the peer's address in gRPC's format."""
        self._standings: dict[bytes, Standing] = {}
        self._outdated: frozenset[Peer] = frozenset()
        """The connections that were opened before the trusted CAs last changed."""
        self._cut_at = 0.0
        self._sweep_at = CONNECTIONS_MAX

    def check(self, peer: str, certificate: bytes) -> None:
        """Records the certificate of a call's connection, and raises Refused if it has expired.

        `peer` is the client's address in gRPC's format.
        """
        self._certificates[peer] = certificate
        if certificate not in self._standings:
            self._standings[certificate] = self._judge(self._ca, certificate)
        if _has_expired(self._standings[certificate]):
            raise Refused(Reason.RECONNECT, "the client certificate of this connection has expired: reconnect")

    def renew(self, ca: bytes) -> None:
        """Replaces the trusted CAs. After GRACE_S, connections whose certificates they did not issue are closed."""
        if ca != self._ca:
            self._ca, self._standings = ca, {}
            self._outdated |= connected(self.port)
            self._cut_at = time.monotonic() + GRACE_S

    def look(self) -> None:
        """Closes the connections whose certificates have expired or are no longer trusted. Call it periodically."""
        self._judge_some()
        over: set[Peer] = set()
        if any(map(_has_expired, self._standings.values())):
            over |= self._those(_has_expired)
        if self._outdated and time.monotonic() >= self._cut_at:
            over |= self._outdated - self._those(lambda standing: standing.is_issued)
            self._outdated = frozenset()
        if over:
            count = cut(over, self.port)
            self._keep(lambda peer: peer not in over)
            log.info("connections closed: their client certificates are no longer trusted", connections=count)
        if len(self._certificates) > self._sweep_at:
            there = connected(self.port)
            self._keep(lambda peer: peer in there)
            self._sweep_at = 2 * max(CONNECTIONS_MAX // 2, len(self._certificates))

    def _judge_some(self) -> None:
        """Verifies some of the certificates that no recent call has checked. It leaves the rest, to keep each sweep
        short.
        """
        new = (each for each in self._certificates.values() if each not in self._standings)
        for certificate in list(islice(new, JUDGED_A_LOOK)):
            self._standings[certificate] = self._judge(self._ca, certificate)

    def _those(self, fits: Callable[[Standing], bool]) -> set[Peer]:
        fitting = {certificate for certificate, standing in self._standings.items() if fits(standing)}
        found = (peer_of(text) for text, certificate in self._certificates.items() if certificate in fitting)
        return {peer for peer in found if peer is not None}

    def _keep(self, stays: Callable[[Peer | None], bool]) -> None:
        self._certificates = {text: each for text, each in self._certificates.items() if stays(peer_of(text))}
        kept = set(self._certificates.values())
        self._standings = {each: standing for each, standing in self._standings.items() if each in kept}


def _has_expired(standing: Standing) -> bool:
    return time.time() > standing.expires + GRACE_S
