"""Connections whose callers showed a certificate. gRPC looks at it once, when the connection begins.

A connection ends a little after its certificate has, or after the authority that issued it is not believed any more.
Its caller comes back by another one, if it has a certificate that is believed.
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
"""As long as peers have to come back after a renewal."""

JUDGED_A_LOOK = 100
"""Certificates: each takes a tenth of a millisecond, or a few."""

CONNECTIONS_MAX = 1000
"""With more of them, those are forgotten that have gone."""


class Standing(NamedTuple):
    """What this node thinks of a certificate now. Intermediate ones, which gRPC does not show, are not looked at."""

    expires: float
    """Unix time: of the certificate, or of the authority that issued it."""
    is_issued: bool
    """Whether an authority that is believed has issued it itself."""


Judge = Callable[[bytes, bytes], Standing]
"""Of authorities and a certificate, in PEM, which was believed when its connection began."""


class Guests:
    def __init__(self, judge: Judge, ca: bytes) -> None:
        self._judge, self._ca = judge, ca
        self.port = 0
        """That callers connect to."""
        self._certificates: dict[str, bytes] = {}
        """By the other end of their connections, as gRPC writes it."""
        self._standings: dict[bytes, Standing] = {}
        self._outdated: frozenset[Peer] = frozenset()
        """Connections from before the authorities changed."""
        self._cut_at = 0.0
        self._sweep_at = CONNECTIONS_MAX

    def check(self, peer: str, certificate: bytes) -> None:
        """For each call. peer: as gRPC writes it. Raises Refused."""
        self._certificates[peer] = certificate
        if certificate not in self._standings:
            self._standings[certificate] = self._judge(self._ca, certificate)
        if _has_expired(self._standings[certificate]):
            raise Refused(Reason.RECONNECT, "the client certificate of this connection has expired: connect again")

    def renew(self, ca: bytes) -> None:
        """These authorities are believed now."""
        if ca != self._ca:
            self._ca, self._standings = ca, {}
            self._outdated |= connected(self.port)
            self._cut_at = time.monotonic() + GRACE_S

    def look(self) -> None:
        """Once in a while: ends what is over."""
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
            log.info("connections ended: their client certificates are not believed any more", connections=count)
        if len(self._certificates) > self._sweep_at:
            there = connected(self.port)
            self._keep(lambda peer: peer in there)
            self._sweep_at = 2 * max(CONNECTIONS_MAX // 2, len(self._certificates))

    def _judge_some(self) -> None:
        """Of those who make no new calls. The others wait for the next look, so that nobody waits for this one."""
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
