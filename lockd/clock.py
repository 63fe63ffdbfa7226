"""The clock of a node. Code gets it as an argument, so that tests and simulations can pass a clock of their own."""

import time
from functools import partial
from typing import Protocol


class Clock(Protocol):
    """A clock that never goes back. Only differences between its readings have a meaning."""

    def monotonic(self) -> float:
        """Returns the clock's current reading, in seconds."""


class SystemClock:
    """Reads the system's CLOCK_MONOTONIC_RAW, which is never set or slewed.

    That clock stops while the machine is suspended. This is safe: if a leader measures too little time, leases expire
    late, never early.
    """

    monotonic = staticmethod(partial(time.clock_gettime, time.CLOCK_MONOTONIC_RAW))
