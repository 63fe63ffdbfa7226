"""Chooses the endpoint for the next connection, and how long to back off before it."""

import math
from collections.abc import Callable, Sequence

from lockd_client._config.endpoints import parse_endpoint
from lockd_client.errors import (
    InvalidArgument,
)

BACKOFF_FIRST_S = 0.05
BACKOFF_MAX_S = 0.5
MOVE_PAUSE_S = 1.0  # between two moves to the leader, so that nodes that disagree do not send clients to and fro
UNFIT_S = 15.0  # how long an address that the cluster gave, and that did not answer, is not tried again


class Route:
    """Which endpoint a client turns to: in turn, beginning with the last that answered, and to the leader if the
    cluster says where it serves.
    """

    def __init__(self, endpoints: Sequence[str], chance: Callable[[], float]) -> None:
        """chance: 0 to 1."""
        self.endpoints = tuple(endpoints)
        self.not_before = 0.0  # when the next attempt may be made
        self.proven = ""  # the endpoint that answered last, where nothing has failed since
        self.chance = chance
        self._place = 0
        self._failures = 0  # since anything succeeded
        self._moved = -MOVE_PAUSE_S
        self._unfit: dict[str, float] = {}
        self._returns = 0  # to the same endpoint since anything succeeded
        self._shut: dict[str, float] = {}  # endpoints, and from when on they count as such that will never answer

    @property
    def endpoint(self) -> str:
        return self.endpoints[self._place]

    def failed(self, endpoint: str, time: float, patience: float = math.inf) -> None:
        """The next endpoint's turn; after each round a pause. patience: the failure's."""
        self.proven = ""
        if patience == math.inf:
            self._shut.pop(endpoint, None)
        else:
            self._shut[endpoint] = min(self._shut.get(endpoint, math.inf), time + patience)
        if endpoint not in self.endpoints:  # an address that the cluster gave
            self.unfit(endpoint, time)
            return
        self._failures += 1
        self._place = (self.endpoints.index(endpoint) + 1) % len(self.endpoints)
        turn, place = divmod(self._failures, len(self.endpoints))
        self.not_before = time + (self._backoff(turn) if place == 0 else 0.0)

    def returned(self, time: float) -> None:
        """The same endpoint is to be asked again, by another connection; the second time after a pause."""
        self.proven = ""
        self.not_before = time + (self._backoff(self._returns) if self._returns else 0.0)
        self._returns += 1

    def is_shut(self, time: float) -> bool:
        """Whether no endpoint will answer, as far as their failures tell."""
        return all(self._shut.get(endpoint, math.inf) <= time for endpoint in self.endpoints)

    def unfit(self, endpoint: str, time: float) -> None:
        """The leader does not answer there."""
        self._unfit[endpoint] = time + UNFIT_S

    def rested(self) -> None:
        """Nobody has asked for anything for a while: the next call does not wait for the pause of those before."""
        self._failures = 0
        self.not_before = 0.0

    def succeeded(self, endpoint: str) -> None:
        self.proven = endpoint
        self._failures = self._returns = 0
        self._shut.pop(endpoint, None)
        if endpoint in self.endpoints:
            self._place = self.endpoints.index(endpoint)

    def leader(self, address: str, time: float) -> str | None:
        """The endpoint to move to, for a client that is elsewhere. It counts as a move."""
        try:
            endpoint = parse_endpoint(address)
        except InvalidArgument:
            return None
        if time < self._moved + MOVE_PAUSE_S or time < self._unfit.get(endpoint, time):
            return None
        self._moved = time
        return endpoint

    def _backoff(self, turn: int) -> float:
        longest: float = min(BACKOFF_MAX_S, BACKOFF_FIRST_S * 2.0 ** min(turn - 1, 10))
        return longest * (0.5 + 0.5 * self.chance())
