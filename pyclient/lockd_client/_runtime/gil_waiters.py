"""Counts the threads that are waiting for the GIL, which Python does not report.

All of them wake equally often: once per switch interval, or in turn when the GIL is released. Linux counts each of
these wake-ups as a voluntary context switch. So while the caller waits for the GIL, the process makes as many switches
for each of the caller's as there are waiters. Threads that are blocked on anything else make none. A caller
with reduced timer slack wakes more often than the others, so its count is too low at the lowest intervals.

Other systems do not count a thread's switches, so the caller never seems to have waited there.
"""

import sys
from typing import NamedTuple

from lockd_client._runtime import greenlets
from lockd_client._runtime.process import monotonic

try:
    from resource import RUSAGE_SELF, RUSAGE_THREAD, getrusage
except ImportError:  # Only Linux has all three.
    _HAS_COUNTS = False
else:
    _HAS_COUNTS = True

PAUSE_S = 0.0002
"""`count_now()` gives up the GIL for this long, which is enough for another thread to take it."""
LONG_WAIT_SWITCHES = 20
"""A thread that has made fewer switches has hardly waited for the GIL."""
TIMER_SLACK_S = 50e-6
"""Linux lets each timed wait of the program's threads last this much longer."""


class Switches(NamedTuple):
    """The context switches that the process and the calling thread have made up to some time."""

    time: float
    process: int = 0
    own: int = 0


def switches() -> Switches:
    if not _HAS_COUNTS:
        return Switches(monotonic())
    return Switches(monotonic(), getrusage(RUSAGE_SELF).ru_nvcsw, getrusage(RUSAGE_THREAD).ru_nvcsw)


def count_since(before: Switches, own_min: int = LONG_WAIT_SWITCHES) -> int | None:
    """Returns how many others waited along with the calling thread, or None if it has not waited long enough."""
    after = switches()
    own = after.own - before.own
    if own < own_min:
        return None

    # The caller makes no switches while it sleeps, but a waiter makes at least one in each interval.
    intervals = (after.time - before.time) / (sys.getswitchinterval() + TIMER_SLACK_S)
    waiters = round((after.process - before.process - own) / max(own, intervals))
    return int(min(waiters, greenlets.threads().active_count()))  # A library's native threads make switches too.


def count_now() -> int:
    """Gives up the GIL, and returns how many other threads waited for it until the caller got it back."""
    before = switches()
    greenlets.threads().Event().wait(PAUSE_S)
    return count_since(before, own_min=1) or 0
