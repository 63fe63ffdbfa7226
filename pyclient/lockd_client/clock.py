"""Provides the clock that the client uses to decide when a lease has expired."""

import time
from typing import Protocol

from lockd_client._runtime import process

CLOCK_RATE_BOUND = 0.01
"""The assumed maximum difference between the rates of two clocks (ρ)."""
MARGIN_S = 0.05
"""A fixed safety margin that is subtracted from every lease."""


_gettime = getattr(time, "clock_gettime", None)
_SOURCES = tuple(getattr(time, name) for name in ("CLOCK_BOOTTIME", "CLOCK_MONOTONIC_RAW") if hasattr(time, name))


def _readings() -> tuple[float, ...]:
    """Reads the system clocks that the lease clock combines."""
    if _gettime is None or not _SOURCES:
        return (time.monotonic(),)
    return _gettime(_SOURCES[0]), _gettime(_SOURCES[-1])


class Source(Protocol):
    """A source of time, which tests can replace."""

    def read(self) -> float:
        """Returns the time in seconds. The value never decreases, and any thread may call this."""


class _LeaseClock:
    """A monotonic clock that advances by whichever system clock advanced more since the last reading.

    BOOTTIME counts the time that the machine was suspended, but is slewed by NTP. MONOTONIC_RAW does neither. Taking
    the larger of the two readings would not work: if RAW is ahead because NTP has slowed BOOTTIME since boot, a
    suspension shorter than that lead would go uncounted.

    The clock takes no lock. Every client reads it several times for each call, so hundreds of threads would queue up
    behind one that was preempted, and then pass the lock on too slowly for the queue ever to clear.
    """

    def __init__(self) -> None:
        readings = _readings()
        self.latest = readings[0], readings
        """The latest value, with the readings from which it was computed."""

    def read(self) -> float:
        while True:
            value, last = latest = self.latest
            readings = _readings()
            value += max(readings[0] - last[0], readings[-1] - last[-1], 0.0)
            updated = value, readings
            # Python switches threads and runs signal handlers at calls and loops, so not between this test and the
            # assignment. If the test fails, someone else has taken a reading meanwhile.
            if self.latest is latest:
                self.latest = updated
                return value

    def resume_from(self, value: float) -> None:
        self.latest = max(self.latest[0], value), _readings()


_SYSTEM = _LeaseClock()
_CLOCK: Source = _SYSTEM
_unix_offset = 0.0  # The Unix time at which a test's clock would read 0.


def now() -> float:
    """Return the time in seconds on the clock that deadlines refer to.

    The clock is monotonic, keeps counting while the machine is suspended, and has an arbitrary zero. All threads share
    it, and a forked child continues from its parent's value.
    """
    process.notice_fork()  # Every check of a lease reads the clock, so a child never counts on its parent's lease.
    return _CLOCK.read()


def unix_time() -> float:
    """Returns the time of day that decides which period a job is in. It follows a test's clock, if there is one."""
    return time.time() if _CLOCK is _SYSTEM else _unix_offset + _CLOCK.read()


def ensure_native_lock() -> None:
    """Does nothing, because the clock has no lock. It remains for programs that call it."""


def _use_source(source: Source | None) -> None:
    """Makes `now()` read `source`, so that `lockd.testing` can control when leases expire.

    With None, it returns to the system clocks, and continues from the current value.
    """
    global _CLOCK, _unix_offset
    if source is None:
        _SYSTEM.resume_from(_CLOCK.read())
    else:
        _unix_offset = time.time() - source.read()
    _CLOCK = _SYSTEM if source is None else source


def grpc_timeout(seconds: float | None) -> float | None:
    """Returns the timeout to pass to gRPC, which is None while a test controls the clock.

    gRPC measures timeouts on its own clock, so in such tests the engine ends overdue calls itself.
    """
    return seconds if _CLOCK is _SYSTEM else None


def deadline_of(sent: float, lease_remaining: float, waited: float = 0.0) -> float:
    """Returns the local time at which the client must consider a lease lost.

    The request was sent at `sent`, waited for `waited` seconds of cluster time, and was answered with `lease_remaining`
    seconds left. Cluster time never runs ahead of real time, so the log entry that answered the request was created no
    earlier than `sent + waited`. The margin allows for a local clock that runs at a different rate from the cluster's.
    """
    span = lease_remaining + waited
    return sent + span - (2 * CLOCK_RATE_BOUND * span + MARGIN_S)
