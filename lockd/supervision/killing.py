"""Ends the processes of a command. The supervisor and the watchdog both use these functions, possibly at once.

Each function takes the command's process group, or 0 if that is gone, and a function that lists the processes to end.
"""

import os
import signal
import time
from collections.abc import Callable, Sequence

from lockd.supervision.kernel import clock, try_signal
from lockd.supervision.processes import Process

CANCEL_WAIT_S = 5.0
"""The helper of a killed srun gets this long to have Slurm cancel the tasks."""
_CANCEL_POLL_S = 0.02

type Finder = Callable[[], Sequence[Process]]


def terminate(group: int, find: Finder) -> bool:
    """Sends SIGTERM to each process once, and continues those that are stopped. Returns whether it found any."""
    found = find()
    for number in signal.SIGTERM, signal.SIGCONT:
        _signal_group(group, number)
        for process in found:
            if process.group != group:
                try_signal(os.kill, process.pid, number)
    return bool(found)


def kill(group: int, find: Finder) -> bool:
    """Kills the processes, including any that they fork meanwhile. Returns whether it found any."""
    killed: set[int] = set()
    groups = {group}

    def scan() -> list[Process]:
        return [process for process in find() if process.pid not in killed and not _cancels_tasks(process)]

    _signal_group(group, signal.SIGSTOP)  # It must not work on during the scan, but the scan needs it alive.
    while found := scan() or scan():  # A process may fork and exit during the first scan.
        killed.update(process.pid for process in found)
        groups.update(process.group for process in found if process.pid == process.group)
        for process in found:
            try_signal(os.kill, process.pid, signal.SIGKILL)
    _let_helpers_cancel(find)
    for each in groups:  # This reaches the members that /proc does not show.
        _signal_group(each, signal.SIGKILL)
    return bool(killed)


def _cancels_tasks(process: Process) -> bool:
    """Returns whether this is the helper that srun forks, which cancels the job step when srun dies."""
    return process.name == "srun" and process.is_fork


def _let_helpers_cancel(find: Finder) -> None:
    """Waits for the helpers of srun to exit, and kills those that take too long."""
    end = clock() + CANCEL_WAIT_S
    while helpers := [process.pid for process in find() if _cancels_tasks(process)]:
        is_late = clock() >= end
        allowed = [try_signal(os.kill, pid, signal.SIGKILL if is_late else signal.SIGCONT) for pid in helpers]
        if is_late or not any(allowed):
            return
        time.sleep(_CANCEL_POLL_S)


def _signal_group(group: int, number: int) -> None:
    if group:
        try_signal(os.killpg, group, number)
