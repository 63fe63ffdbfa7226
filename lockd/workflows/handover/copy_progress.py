"""Reports the progress of a copy, with an estimate of the remaining time."""

import time
from collections.abc import Callable

from lockd.workflows.databases import Address
from lockd.workflows.steps import Run

FIRST_REPORT_S = 5.0
REPORT_EVERY_MAX_S = 60.0


class CopyProgress:
    """A progress callback that updates the job's message on every call, and adds a report at growing intervals."""

    def __init__(self, run: Run, target: Address, size: int, clock: Callable[[], float] = time.monotonic) -> None:
        self._run, self._target, self._size, self._clock = run, target, size, clock
        self._started = clock()
        self._next_report_s = FIRST_REPORT_S

    def __call__(self, share: float) -> None:
        elapsed = self._clock() - self._started
        if share >= 1:
            self._run.status(f"Verifying the copy for {self._target}")
            return
        message = (
            f"Copying to {self._target}: {_bytes(share * self._size)} of {_bytes(self._size)} ({int(share * 100)}%)"
        )
        if share > 0:
            message += f", about {_duration(elapsed * (1 - share) / share)} left"
        if elapsed < self._next_report_s:
            self._run.status(message)
        else:
            self._next_report_s = elapsed + min(elapsed, REPORT_EVERY_MAX_S)
            self._run.report(message)


def _bytes(count: float) -> str:
    return f"{count / 2**30:.1f} GiB" if count >= 2**30 else f"{count / 2**20:.1f} MiB"


def _duration(seconds: float) -> str:
    if seconds < 120:
        return f"{max(seconds, 1):.0f} s"
    return f"{seconds / 60:.0f} min" if seconds < 7200 else f"{seconds / 3600:.1f} h"
