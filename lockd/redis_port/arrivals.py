"""Dates the input of Redis clients, which may have waited in its socket while this node was paused."""

import asyncio
from collections.abc import Callable
from time import monotonic
from typing import NamedTuple

BEAT_S = 0.1
PAUSE_S = 0.3
"""A longer gap between two beats means that the process was paused, or its event loop was blocked."""

BEATS_AFTER_PAUSE = 2
"""After a pause, the node is given this many beats to read the input that has piled up."""


class Arrival(NamedTuple):
    """Gives the earliest time at which some input may have arrived, and the newest fencing token known by then."""

    time: float = 0.0
    last_token: int = 0


class ArrivalClock:
    """Notices pauses of this node, and dates the input that is read after one to its beginning."""

    def __init__(self, last_token: Callable[[], int]) -> None:
        """`last_token` returns the newest fencing token in this node's state."""
        self._last_token = last_token
        self._beat = self._before_pause = Arrival()
        self._beats_left = 0
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        self._beat = Arrival(monotonic(), self._last_token())
        self._timer = asyncio.get_running_loop().call_later(BEAT_S, self._on_beat)

    def stop(self) -> None:
        if self._timer:
            self._timer.cancel()

    def _on_beat(self) -> None:
        if monotonic() - self._beat.time > PAUSE_S:
            self._before_pause, self._beats_left = self._beat, BEATS_AFTER_PAUSE
        elif self._beats_left:
            self._beats_left -= 1
        self.start()

    def now(self) -> Arrival:
        """Returns the arrival of input that has just been read."""
        now = monotonic()
        if now - self._beat.time > PAUSE_S:
            return self._beat
        return self._before_pause if self._beats_left else Arrival(now, self._last_token())
