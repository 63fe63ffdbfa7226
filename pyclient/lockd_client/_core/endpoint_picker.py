"""Chooses the endpoint for the next connection, and how long to back off before it."""

import math
from collections.abc import Callable, Sequence

from lockd_client._config.endpoints import parse_endpoint
from lockd_client.errors import (
    InvalidArgument,
)

BACKOFF_FIRST_S = 0.05
BACKOFF_MAX_S = 0.5
MOVE_PAUSE_S = 1.0
"""The minimum time between two switches to a leader, so that nodes that disagree cannot bounce a client around."""
AVOID_S = 15.0
"""A leader address that did not respond is not tried again for this long."""


class EndpointPicker:
    """Chooses endpoints round-robin, starting with the last one that worked, and limits switches to the leader.

    `rng` returns a number from 0 to 1, which adds jitter to the backoff.
    """

    def __init__(self, endpoints: Sequence[str], rng: Callable[[], float]) -> None:
        self.endpoints = tuple(endpoints)
        self.not_before = 0.0  # the earliest time of the next attempt
        self.last_working = ""  # the last endpoint that responded, unless something has failed since
        self.rng = rng
        self._index = 0
        self._failures = 0  # since the last success
        self._moved = -MOVE_PAUSE_S
        self._avoid_until: dict[str, float] = {}
        self._reconnects = 0  # since the last success
        self._give_up_at: dict[str, float] = {}  # when each failing endpoint counts as permanently unusable

    @property
    def endpoint(self) -> str:
        return self.endpoints[self._index]

    def failed(self, endpoint: str, time: float, give_up_after: float = math.inf) -> None:
        """Moves on to the next endpoint after a failure, and backs off after each full round.

        If the endpoint keeps failing in this way for `give_up_after` seconds, it counts as permanently unusable.
        """
        self.last_working = ""
        if give_up_after == math.inf:
            self._give_up_at.pop(endpoint, None)
        else:
            self._give_up_at[endpoint] = min(self._give_up_at.get(endpoint, math.inf), time + give_up_after)
        if endpoint not in self.endpoints:  # a leader address that a node reported
            self.avoid(endpoint, time)
            return
        self._failures += 1
        self._index = (self.endpoints.index(endpoint) + 1) % len(self.endpoints)
        round_number, place = divmod(self._failures, len(self.endpoints))
        self.not_before = time + (self._backoff(round_number) if place == 0 else 0.0)

    def reconnecting(self, time: float) -> None:
        """Prepares to reconnect to the same endpoint: immediately the first time, and then with backoff."""
        self.last_working = ""
        self.not_before = time + (self._backoff(self._reconnects) if self._reconnects else 0.0)
        self._reconnects += 1

    def is_hopeless(self, time: float) -> bool:
        """Returns whether every endpoint has failed in a way that retries will not fix, such as a TLS mismatch."""
        return all(self._give_up_at.get(endpoint, math.inf) <= time for endpoint in self.endpoints)

    def avoid(self, endpoint: str, time: float) -> None:
        """Avoids a leader address for a while, because it did not respond."""
        self._avoid_until[endpoint] = time + AVOID_S

    def reset_backoff(self) -> None:
        """Clears the backoff, so that a call after an idle period does not wait because of earlier failures."""
        self._failures = 0
        self.not_before = 0.0

    def succeeded(self, endpoint: str) -> None:
        self.last_working = endpoint
        self._failures = self._reconnects = 0
        self._give_up_at.pop(endpoint, None)
        if endpoint in self.endpoints:
            self._index = self.endpoints.index(endpoint)

    def leader(self, address: str, time: float) -> str | None:
        """Returns the endpoint for a reported leader address, or None if the client should not switch to it now."""
        try:
            endpoint = parse_endpoint(address)
        except InvalidArgument:
            return None
        if time < self._moved + MOVE_PAUSE_S or time < self._avoid_until.get(endpoint, time):
            return None
        self._moved = time
        return endpoint

    def _backoff(self, round_number: int) -> float:
        longest: float = min(BACKOFF_MAX_S, BACKOFF_FIRST_S * 2.0 ** min(round_number - 1, 10))
        return longest * (0.5 + 0.5 * self.rng())
