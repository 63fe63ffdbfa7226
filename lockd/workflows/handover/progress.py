"""Shows in a handover's message which phase is running, and how far it has come.

The messages are short enough for a progress bar. They name no table or datacheck, because Ensembl's clients take a
message with a word like "failed" for the end of the handover, and `failed_variation` is one of Ensembl's tables.
"""

import time
from collections.abc import Callable

from lockd.workflows.databases import Address
from lockd.workflows.databases.heartbeat import Activity, Progress
from lockd.workflows.databases.waits import is_stalled
from lockd.workflows.steps import Run, duration

FIRST_REPORT_S = 5.0
REPORT_EVERY_MAX_S = 60.0


class ProgressMessage:
    """A progress callback that keeps the job's message up to date. It leaves the message of a stall alone."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._shown = ""

    def __call__(self, progress: Progress) -> None:
        count = f": {progress.done} of {progress.total} {progress.unit}" if progress.total else ""
        self._show(f"{progress.activity.value}{count}")

    def _show(self, message: str) -> None:
        if is_stalled():
            self._shown = ""
        elif message != self._shown:
            self._run.status(message)
            self._shown = message


class CopyProgress(ProgressMessage):
    """A progress callback that also estimates the time left for the rows, and reports it at growing intervals.

    It gives no estimate while nothing is being copied. The time of stalls and of other activities does not count.
    """

    def __init__(self, run: Run, target: Address, size: int, clock: Callable[[], float] = time.monotonic) -> None:
        super().__init__(run)
        self._target = target
        self._size = size
        self._clock = clock
        self._last_call = clock()
        self._was_copying = False
        self._last_share = 0.0
        self._elapsed = 0.0
        self._next_report_s = FIRST_REPORT_S

    def __call__(self, progress: Progress) -> None:
        now = self._clock()
        if self._was_copying and not is_stalled():
            self._elapsed += now - self._last_call
        self._last_call = now
        self._was_copying = progress.activity is Activity.ROWS
        if self._was_copying and progress.total and not is_stalled():
            self._show_rows(min(progress.done / progress.total, 1.0))
        else:
            super().__call__(progress)

    def _show_rows(self, share: float) -> None:
        estimate = ""
        if self._last_share < share < 1:
            estimate = f", about {duration(self._elapsed * (1 - share) / share)} left for the rows"
        self._last_share = share
        if self._elapsed >= self._next_report_s and share < 1:
            self._next_report_s = self._elapsed + min(self._elapsed, REPORT_EVERY_MAX_S)
            amount = f"{_bytes(share * self._size)} of {_bytes(self._size)} ({int(share * 100)}%)"
            self._run.report(f"Copying to {self._target}: {amount}{estimate}")
            self._shown = ""  # The report has replaced the message.
        self._show(f"{Activity.ROWS.value}: {share:.1%}{estimate}")


def _bytes(count: float) -> str:
    return f"{count / 2**30:.1f} GiB" if count >= 2**30 else f"{count / 2**20:.1f} MiB"
