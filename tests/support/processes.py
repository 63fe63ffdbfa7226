"""Inspects processes that are not children of the test."""

import contextlib
from collections.abc import Iterable

import psutil

CHILDREN = """
import glob
def children():
    try:
        return [int(pid) for path in glob.glob("/proc/self/task/*/children") for pid in open(path).read().split()]
    except (FileNotFoundError, ProcessLookupError):  # A thread has ended, and another has inherited its children.
        return children()
"""
"""The source of a function that lists a process's children, for scripts that run without psutil."""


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
