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
    """Makes one call at a time, and records it. `began` is the start of the run on the monotonic clock.

    The client uses only the locks whose names start with `group`. Each group has a history of its own.
    """

    largest_set: int
    """The number of locks that the client asks for in one call at most."""

    def __init__(self, name: str, group: str, rng: Random, began: float) -> None:
        self.name = name
        self.group = group
        self.rng = rng
        self.calls: list[Call] = []
        self.is_finishing = False
        """Whether the client should end its turn soon, and begin no other."""
        self.delay_s = 0.0
        """What slow disks or links currently add to a sync or a round trip."""
        self._is_aborted = False
        self._began = began

    @abstractmethod
    def lock(self, modes: dict[str, str], ttl_s: float) -> int:
        """Tries to take these locks, and returns the fencing token, or 0 if they were not granted."""

    @abstractmethod
    def unlock(self, token: int) -> None:
        """Tries to release a hold."""

    @abstractmethod
    def renew(self, token: int, ttl_s: float) -> bool:
        """Tries to renew a hold, and returns whether it was renewed."""

    @abstractmethod
    def holders_of(self, name: str) -> list[Holder]:
        """Returns the holders of one lock."""

    @abstractmethod
    def list_all(self) -> list[Holder]:
        """Returns the holders of all locks of the group."""

    def abort(self) -> None:
        """Makes the current call and all later ones fail."""
        self._is_aborted = True

    def now(self) -> float:
        return time.monotonic() - self._began

    def _new_owner(self) -> str:
        return f"{self.name}.{len(self.calls)}"

    def _pause(self) -> None:
        ticks = (self.now() + self.rng.uniform(0, PAUSE_MAX_S)) // TICK_S + 1
        sleep_in_real_time(ticks * TICK_S - self.now())
        if self._is_aborted:
            raise Aborted
