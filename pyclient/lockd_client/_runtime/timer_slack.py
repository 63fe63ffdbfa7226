"""Makes a thread's timed waits end on time, where Linux lets each of them last 50 µs longer.

A thread demands the GIL only once its wait has timed out. With that slack, even the lowest switch interval never ends
between two system calls of a loop that makes one every 50 µs, and a renewal could be two seconds late. But in a
crowd that uses up the CPU, a thread without slack waits longer than the others. So only a lone waiter reduces it.
"""

import sys
from contextlib import suppress

PR_SET_TIMERSLACK = 29
REDUCED_NS = 1000
DEFAULT = 0
"""This value selects the slack with which the thread started."""

_prctl = None
if sys.platform == "linux":
    with suppress(ImportError, AttributeError, OSError):  # Some builds have no ctypes.
        import ctypes  # noqa: TID251  # Python has no prctl().

        _prctl = ctypes.PyDLL(None).prctl  # A PyDLL keeps the GIL, so the caller does not have to wait for it again.
        _prctl.argtypes = [ctypes.c_int, ctypes.c_ulong]


def set_reduced(is_reduced: bool) -> None:
    """Reduces or restores the slack of the calling thread. Threads and processes that it starts inherit the value."""
    if _prctl is not None:
        _prctl(PR_SET_TIMERSLACK, REDUCED_NS if is_reduced else DEFAULT)
