"""Inspects processes that are not children of the test."""

import contextlib
from collections.abc import Iterable

import psutil


def has_ended(process: psutil.Process) -> bool:
    """Returns whether the process has ended. A zombie counts as ended, because init may be slow to reap an orphan."""
    try:
        return not process.is_running() or process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def kill_all(processes: Iterable[psutil.Process]) -> None:
    """Kills those of the processes that still exist."""
    for process in processes:
        with contextlib.suppress(psutil.NoSuchProcess):
            process.kill()
