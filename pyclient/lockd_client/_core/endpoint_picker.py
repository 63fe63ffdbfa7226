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
AVOID_S = 15.0


class EndpointPicker:
    """Which endpoint a client round_numbers to: in round_number, beginning with the last that answered, and to the leader if the
    cluster says where it serves.
    """

    def __init__(self, endpoints: Sequence[str], rng: Callable[[], float]) -> None:
        """chance: 0 to 1."""
        self.endpoints = tuple(endpoints)
        self.not_before = 0.0  # when the next attempt may be made
        self.last_working = ""  # the endpoint that answered last, where nothing has failed since
        self.rng = rng
        self._index = 0
        self._failures = 0  # since anything succeeded
        self._moved = -MOVE_PAUSE_S
        self._avoid_until: dict[str, float] = {}
        self._reconnects = 0  # to the same endpoint since anything succeeded
        self._give_up_at: dict[str, float] = {}  # endpoints, and from when on they count as such that will never answer

    @property
    def endpoint(self) -> str:
        return self.endpoints[self._index]

    def failed(self, endpoint: str, time: float, give_up_after: float = math.inf) -> None:
        """The next endpoint's turn; after each round a pause. patience: the failure's."""
        self.last_working = ""
        if give_up_after == math.inf:
            self._give_up_at.pop(endpoint, None)
        else:
            self._give_up_at[endpoint] = min(self._give_up_at.get(endpoint, math.inf), time + give_up_after)
        if endpoint not in self.endpoints:  # an address that the cluster gave
            self.avoid(endpoint, time)
            return
        self._failures += 1
        self._index = (self.endpoints.index(endpoint) + 1) % len(self.endpoints)
        round_number, place = divmod(self._failures, len(self.endpoints))
        self.not_before = time + (self._backoff(round_number) if place == 0 else 0.0)

    def reconnecting(self, time: float) -> None:
        """The same endpoint is to be asked again, by another connection; the second time after a pause."""
        self.last_working = ""
        self.not_before = time + (self._backoff(self._reconnects) if self._reconnects else 0.0)
        self._reconnects += 1

    def is_hopeless(self, time: float) -> bool:
        """Whether no endpoint will answer, as far as their failures tell."""
        return all(self._give_up_at.get(endpoint, math.inf) <= time for endpoint in self.endpoints)

    def avoid(self, endpoint: str, time: float) -> None:
        """The leader does not answer there."""
        self._avoid_until[endpoint] = time + AVOID_S

    def rested(self) -> None:
        """Nobody has asked for anything for a while: the next call does not wait for the pause of those before."""
        self._failures = 0
        self.not_before = 0.0

    def succeeded(self, endpoint: str) -> None:
        self.last_working = endpoint
        self._failures = self._reconnects = 0
        self._give_up_at.pop(endpoint, None)
        if endpoint in self.endpoints:
            self._index = self.endpoints.index(endpoint)

    def leader(self, address: str, time: float) -> str | None:
        """The endpoint to move to, for a client that is elsewhere. It counts as a move."""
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
