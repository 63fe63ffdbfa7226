"""Counts the threads that are waiting for the GIL, which Python does not report.

All of them wake equally often: once per switch interval, or in turn when the GIL is released. Linux counts each of
these wake-ups as a voluntary context switch. So while the caller waits for the GIL, the process makes as many switches
for each of the caller's as there are waiters. Threads that are blocked on anything else make none.
"""

import sys

from lockd_client._runtime import greenlets

PAUSE_S = 0.0002
"""`count_now()` gives up the GIL for this long, which is enough for another thread to take it."""
LONG_WAIT_SWITCHES = 20

Switches = tuple[int, int]
"""The context switches that the process has made, and those of the calling thread."""

if sys.platform == "linux":
    from resource import RUSAGE_SELF, RUSAGE_THREAD, getrusage

    def switches() -> Switches:
        return getrusage(RUSAGE_SELF).ru_nvcsw, getrusage(RUSAGE_THREAD).ru_nvcsw

else:

    def switches() -> Switches:
        return 0, 0


def count_since(before: Switches, own_min: int = LONG_WAIT_SWITCHES) -> int | None:
    """Returns how many others waited along with the calling thread, or None if it has not waited long enough to tell.

    The result is too high if the caller has also slept while other threads were at work.
    """
    after = switches()
    own = after[1] - before[1]
    if own < own_min:
        return None
    others = after[0] - before[0] - own
    return int(min(round(others / own), greenlets.threads().active_count()))  # Native threads make switches too.


def count_now() -> int:
    """Gives up the GIL, and returns how many other threads waited for it until the caller got it back."""
    before = switches()
    greenlets.threads().Event().wait(PAUSE_S)
    return count_since(before, own_min=1) or 0
