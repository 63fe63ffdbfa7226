"""Spreads a backlog of short steps over several threads while other threads keep the GIL busy.

Each system call releases the GIL, and getting it back takes 5 ms for every thread that is computing. One thread would
then need many seconds to renew the locks of a hundred clients. Several threads wait for the GIL at the same time.
"""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from time import thread_time

from lockd_client._runtime import greenlets
from lockd_client._runtime.finalizers import mark_essential_thread
from lockd_client._runtime.process import monotonic

SLOW_S = 0.25
WAITING_SHARE = 0.9
"""Helpers join in once the steps have taken SLOW_S, if this much of that time was spent waiting."""
HELPERS_MAX = 64


def run_all(steps: deque[Callable[[], object]]) -> None:
    """Runs and removes all steps, which must not raise, and returns when they have ended."""
    began, cpu_before = monotonic(), thread_time()
    while len(steps) > 1:
        steps.popleft()()
        elapsed = monotonic() - began
        if elapsed >= SLOW_S and thread_time() - cpu_before < (1 - WAITING_SHARE) * elapsed:
            break
    _share(steps, min(HELPERS_MAX, len(steps) - 1))


def _share(steps: deque[Callable[[], object]], helpers: int) -> None:
    """Runs the steps with this many other threads, which start each other because that too waits for the GIL."""
    if helpers > 0:
        has_ended = greenlets.threads().Event()

        def assist() -> None:
            mark_essential_thread()
            _share(steps, helpers // 2)
            has_ended.set()

        try:
            greenlets.start_thread(assist, "lockd-helper")
        except RuntimeError:  # The process has reached its thread limit.
            has_ended.set()
        _share(steps, (helpers - 1) // 2)
        has_ended.wait()
    with suppress(IndexError):
        while True:
            steps.popleft()()
