"""Reports the progress of a copy, with an estimate of the remaining time."""

import time
from collections.abc import Callable

from lockd.workflows.databases import Address
from lockd.workflows.databases.waits import is_stalled
from lockd.workflows.steps import Run, duration

FIRST_REPORT_S = 5.0
REPORT_EVERY_MAX_S = 60.0


class CopyProgress:
    """A progress callback that updates the job's message on every call, and adds a report at growing intervals.

    It gives no estimate while nothing is being copied. During a stall it is silent, and that time does not count.
    """

    def __init__(self, run: Run, target: Address, size: int, clock: Callable[[], float] = time.monotonic) -> None:
        self._run, self._target, self._size, self._clock = run, target, size, clock
        self._last_call = clock()
        self._last_share = 0.0
        self._elapsed = 0.0
        self._next_report_s = FIRST_REPORT_S

    def __call__(self, share: float) -> None:
        now = self._clock()
        interval = now - self._last_call
        self._last_call = now
        if is_stalled():
            return
        self._elapsed += interval
        elapsed = self._elapsed
        if share >= 1:
            self._run.status(f"Verifying the copy for {self._target}")
            return
        message = (
            f"Copying to {self._target}: {_bytes(share * self._size)} of {_bytes(self._size)} ({int(share * 100)}%)"
        )
        if share > self._last_share:
            message += f", about {duration(elapsed * (1 - share) / share)} left"
        self._last_share = share
        if elapsed < self._next_report_s:
            self._run.status(message)
        else:
            self._next_report_s = elapsed + min(elapsed, REPORT_EVERY_MAX_S)
            self._run.report(message)


def _bytes(count: float) -> str:
    return f"{count / 2**30:.1f} GiB" if count >= 2**30 else f"{count / 2**20:.1f} MiB"
