"""Defines what the two kinds of client have in common."""

import time
from abc import ABC, abstractmethod
from random import Random

from tests.suites.linearizability.history import Call, Holder
from tests.support.eventually import sleep_in_real_time

PAUSE_MAX_S = 0.15
"""A client pauses for up to this long before each attempt, which limits its use of the CPU."""
TICK_S = 0.05
"""Pauses end at a multiple of this, so that the calls of different clients race although there are few of them."""


class Aborted(Exception):
    """The run has failed, so the client has given up its call."""


class Client(ABC):
    """Makes one call at a time, and records it. `began` is the start of the run on the monotonic clock."""

    largest_set: int
    """The number of locks that the client asks for in one call at most."""

    def __init__(self, name: str, rng: Random, began: float) -> None:
        self.name = name
        self.rng = rng
        self.calls: list[Call] = []
        self._is_aborted = False
        self._began = began

    @abstractmethod
    def lock(self, modes: dict[str, str], ttl_s: float) -> int:
        """Tries to take these locks, and returns the fencing token, or 0 if they were not granted."""

    @abstractmethod
    def unlock(self, token: int) -> None:
        """Tries to release a hold."""

    @abstractmethod
    def holders_of(self, name: str) -> list[Holder]:
        """Returns the holders of one lock."""

    @abstractmethod
    def list_all(self) -> list[Holder]:
        """Returns the holders of all locks."""

    def abort(self) -> None:
        """Makes the current call and all later ones fail."""
        self._is_aborted = True

    def _new_owner(self) -> str:
        return f"{self.name}.{len(self.calls)}"

    def _pause(self) -> None:
        ticks = (self._now() + self.rng.uniform(0, PAUSE_MAX_S)) // TICK_S + 1
        sleep_in_real_time(ticks * TICK_S - self._now())
        if self._is_aborted:
            raise Aborted

    def _now(self) -> float:
        return time.monotonic() - self._began
