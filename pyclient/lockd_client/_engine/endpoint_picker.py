"""Chooses the endpoint for the next connection, and how long to back off before it."""

import math
from collections.abc import Callable, Sequence

from lockd_client._config.endpoints import parse_endpoint
from lockd_client.errors import InvalidArgument

BACKOFF_FIRST_S = 0.05
BACKOFF_MAX_S = 0.5
MOVE_PAUSE_S = 1.0
"""The minimum time between two switches to another node, so that nodes that disagree cannot bounce a client around."""
AVOID_S = 15.0
"""A reported address that did not respond is not tried again for this long."""


class EndpointPicker:
    """Chooses endpoints round-robin, starting with the last one that worked, and limits switches to other nodes.

    `rng` returns a number from 0 to 1, which adds jitter to the backoff. While only automatic renewals are waiting for
    a connection, `pause()` stretches the backoff, so that thousands of clients do not reconnect at once.
    """

    def __init__(self, endpoints: Sequence[str], rng: Callable[[], float]) -> None:
        self.endpoints = tuple(endpoints)
        self.last_working = ""  # the last endpoint that responded, unless something has failed since
        self.rng = rng
        self._order = list(endpoints)
        self._index = 0
        self._backoff_until = self._paused_until = 0.0
        self._failures = 0  # since the last success
        self._moved = -MOVE_PAUSE_S
        self._avoid_until: dict[str, float] = {}
        self._reconnects = 0  # since the last success
        self._give_up_at: dict[str, float] = {}  # when each failing endpoint counts as permanently unusable

    @property
    def endpoint(self) -> str:
        return self._order[self._index]

    @property
    def not_before(self) -> float:
        """The earliest time of the next attempt."""
        return max(self._backoff_until, self._paused_until)

    def is_only(self, endpoint: str) -> bool:
        """Returns whether the client has no other endpoint than this one to turn to."""
        return self.endpoints == (endpoint,)

    def sort(self, rank: Callable[[str], float]) -> None:
        """Reorders the endpoints, so that the clients of a failed node do not all turn to the same other node."""
        self._order.sort(key=rank)
        self._index = 0

    def pause(self, time: float, slack: float, *, after_timeout: bool) -> None:
        """Postpones the next attempt by a random part of `slack`, the time that all waiting calls can spare.

        This applies after the first failure and after each full round. In between, the next endpoint is tried at once.
        A first timeout needs no pause either: it has cost time already, and does not hit a node's clients all at once.
        """
        is_first = self._failures <= 1 and not after_timeout
        is_between_rounds = self._failures > 0 and self._failures % len(self.endpoints) == 0
        self._paused_until = time + slack * self.rng() if slack and (is_first or is_between_rounds) else 0.0

    def shorten_wait(self, time: float, slack: float) -> None:
        """Shortens the pause for a new call that can spare only `slack` seconds."""
        self._paused_until = min(self._paused_until, time + slack)

    def failed(self, endpoint: str, time: float, give_up_after: float = math.inf) -> None:
        """Moves on to the next endpoint after a failure, and backs off after each full round.

        If the endpoint keeps failing in this way for `give_up_after` seconds, it counts as permanently unusable.
        """
        self.last_working = ""
        if give_up_after == math.inf:
            self._give_up_at.pop(endpoint, None)
        else:
            self._give_up_at[endpoint] = min(self._give_up_at.get(endpoint, math.inf), time + give_up_after)
        if endpoint not in self.endpoints:  # an address that a node reported
            self.avoid(endpoint, time)
            return
        self._failures += 1
        self._index = (self._order.index(endpoint) + 1) % len(self.endpoints)
        round_number, place = divmod(self._failures, len(self.endpoints))
        self._backoff_until = time + (self._backoff(round_number) if place == 0 else 0.0)

    def reconnecting(self, time: float) -> None:
        """Prepares to reconnect to the same endpoint: immediately the first time, and then with backoff."""
        self.last_working = ""
        self._backoff_until = time + (self._backoff(self._reconnects) if self._reconnects else 0.0)
        self._reconnects += 1

    def has_failed_permanently(self, time: float) -> bool:
        """Returns whether every endpoint has failed in a way that retries will not fix, such as a TLS mismatch."""
        return all(self._give_up_at.get(endpoint, math.inf) <= time for endpoint in self.endpoints)

    def avoid(self, endpoint: str, time: float) -> None:
        """Avoids a reported address for a while, because it did not respond."""
        self._avoid_until[endpoint] = time + AVOID_S

    def reset_backoff(self) -> None:
        """Clears the backoff, so that a call after an idle period does not wait because of earlier failures."""
        self._failures = 0
        self._backoff_until = self._paused_until = 0.0

    def succeeded(self, endpoint: str) -> None:
        self.last_working = endpoint
        self._failures = self._reconnects = 0
        self._give_up_at.pop(endpoint, None)
        if endpoint in self.endpoints:
            self._index = self._order.index(endpoint)

    def switch_to(self, address: str, time: float) -> str | None:
        """Returns the endpoint for an address that a node reported, or None if it should not be used now."""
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
