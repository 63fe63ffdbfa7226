"""Measures the network's round trip to each peer, with timestamps in the status messages, as NTP does.

A node echoes the timestamp of a peer's last status, and says how long it has kept it. That takes out the time for which
either node waits for its disk. The time that a message may have waited for a busy event loop is left out too, so the
result errs on the low side. The kernel's own estimate would end at the nearest proxy.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Callable
from typing import NamedTuple

from lockd.clock import Clock

SAMPLES = 5
"""The round trip is the shortest of this many, so that a lost packet or a pause does not count."""

UNHEARD_MIN = 2
"""A peer does not hear this node if both have sent this many statuses since its last echo. Each sends one a second."""


class Timestamps(NamedTuple):
    """Contains the times in a status message, in microseconds."""

    sent_us: int
    """The sender's monotonic clock when the message left."""
    echo_us: int = 0
    """The `sent_us` of the receiver's last status, or 0 if there is none that has not been echoed yet."""
    held_us: int = 0
    """The time since that status arrived."""


class RoundTrips:
    """Stamps this node's status messages, and derives the round trips from those of its peers."""

    def __init__(self, clock: Clock, unread_s: Callable[[float], float]) -> None:
        """`unread_s` returns, for the present time, how long a message may have waited for the event loop."""
        self._clock, self._unread_s = clock, unread_s
        self._to_echo: dict[int, tuple[int, float]] = {}
        self._samples: defaultdict[int, deque[float]] = defaultdict(lambda: deque(maxlen=SAMPLES))
        self._sent_since_echo = Counter[int]()
        self._received_since_echo = Counter[int]()

    @property
    def seconds(self) -> dict[int, float]:
        """The round trip to each peer that has answered often enough since it connected."""
        return {peer: min(samples) for peer, samples in self._samples.items() if len(samples) == SAMPLES}

    def is_unheard_by(self, peer: int) -> bool:
        """Returns whether a peer's messages arrive, and show that those of this node do not."""
        return min(self._sent_since_echo[peer], self._received_since_echo[peer]) >= UNHEARD_MIN

    def stamp(self, peer: int) -> Timestamps:
        """Returns the timestamps for a status that leaves for this peer now."""
        now = self._clock.monotonic()
        self._sent_since_echo[peer] += 1
        echo_us, arrived_at = self._to_echo.pop(peer, (0, now))
        return Timestamps(round(now * 1e6), echo_us, round((now - arrived_at) * 1e6))

    def note(self, peer: int, timestamps: Timestamps) -> None:
        """Records the timestamps of a status that has just been read from the network."""
        now = self._clock.monotonic()
        arrived_at = now - self._unread_s(now)
        self._to_echo[peer] = timestamps.sent_us, arrived_at
        self._received_since_echo[peer] += 1
        if timestamps.echo_us:
            del self._sent_since_echo[peer], self._received_since_echo[peer]
            self._samples[peer].append(max(0.0, arrived_at - (timestamps.echo_us + timestamps.held_us) / 1e6))

    def forget(self, peer: int) -> None:
        """Discards what is known about a peer, which may come back on another host."""
        self._to_echo.pop(peer, None)
        self._samples.pop(peer, None)
        del self._sent_since_echo[peer], self._received_since_echo[peer]
