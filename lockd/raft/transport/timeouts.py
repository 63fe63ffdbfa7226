"""Lengthens the timeouts of the connections to a peer whose host is reachable, but whose connections keep stalling.

On a path that silently drops large packets, the kernel's MTU probing stalls each new connection for about three
seconds in each direction, and then gets through with smaller packets. Short timeouts would end every connection just
before that. They stay short while a host is unreachable, so that its return is noticed promptly.
"""

HANDSHAKE_FACTORS = (1, 1, 2, 4, 8)
SILENCE_FACTORS = (1, 1, 2, 3)
"""The timeouts are multiplied by these factors after no failure, one failure, and so on."""

STABLE_S = 60.0
"""Once a connection has lasted this long, the stalls of earlier connections no longer count."""


class HandshakeTimeout:
    """The timeout of the handshakes with one host, which grows while they keep failing."""

    def __init__(self, initial_s: float) -> None:
        self._initial_s = initial_s
        self._failures = 0

    @property
    def seconds(self) -> float:
        return self._initial_s * HANDSHAKE_FACTORS[self._failures]

    def note_failure(self) -> None:
        self._failures = min(self._failures + 1, len(HANDSHAKE_FACTORS) - 1)

    def note_success(self, took_s: float) -> None:
        """Resets the timeout after a quick handshake. After a slow one, the next will probably be slow too."""
        if took_s < self._initial_s / 2:
            self.reset()

    def reset(self) -> None:
        self._failures = 0


class PeerTimeouts:
    """The timeouts of the connections that a node opens to one peer."""

    def __init__(self, handshake_s: float, silence_s: float) -> None:
        self.handshake = HandshakeTimeout(handshake_s)
        self._initial_silence_s = silence_s
        self._stalls = 0

    @property
    def silence_s(self) -> float:
        """The time for which the peer's kernel may acknowledge nothing on an authenticated connection."""
        return self._initial_silence_s * SILENCE_FACTORS[self._stalls]

    def note_loss(self, lived_s: float, *, has_timed_out: bool) -> None:
        """Records the end of an authenticated connection."""
        if lived_s >= STABLE_S:
            self._stalls = 0
        if has_timed_out:
            self._stalls = min(self._stalls + 1, len(SILENCE_FACTORS) - 1)

    def note_unreachable(self) -> None:
        """Resets the timeouts, because a peer that accepts no connection is down or cut off rather than slow."""
        self.handshake.reset()
        self._stalls = 0
