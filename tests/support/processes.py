"""Processes that tests look at from outside."""

import psutil


def has_ended(process: psutil.Process) -> bool:
    """Also if nobody has asked for its exit code yet: an orphan waits for the system's first process to do so."""
    try:
        return not process.is_running() or process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True
