"""Finds the children of this process where /proc hides some of them.

With the mount option `hidepid`, /proc shows neither the processes of other users nor those that forbid debugging. The
kernel still tells a process whether a given ID belongs to a child of its own, so the search tries each possible ID.
"""

import os
from collections.abc import Iterator
from functools import cache
from itertools import batched
from pathlib import Path

_PID_MAX = 1 << 22
"""Linux allows no higher process ID."""
_BATCH = 10_000
"""Trying this many IDs takes about ten milliseconds."""


@cache
def proc_hides_processes() -> bool:
    mounts = [line.split() for line in _read("/proc/self/mountinfo").splitlines()]
    options = [fields[-1] for fields in mounts if fields[4:5] == ["/proc"]]
    return bool(options) and "hidepid=" in options[-1]


class ChildSearch:
    """Searches for the children of this process. Create it soon after this process has started."""

    def __init__(self) -> None:
        self._forks_before = _count_forks()

    def batches(self) -> Iterator[list[int]]:
        """Yields the children in each batch of IDs, so that the caller can do other work in between."""
        pids = self._possible_ids()
        for batch in batched(pids, _BATCH, strict=False):
            yield list(filter(_is_child, batch))

    def _possible_ids(self) -> range:
        """Returns the IDs that were handed out after this process's own, or all of them if they may have wrapped."""
        limit = int(_read("/proc/sys/kernel/pid_max") or _PID_MAX)
        last = int(_read("/proc/loadavg").rpartition(" ")[2] or 0)
        forks = _count_forks()
        if forks and forks - self._forks_before < limit // 2 and last > os.getpid():
            return range(os.getpid() + 1, last + 1)
        return range(1, limit)


def _is_child(pid: int) -> bool:
    try:
        os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return False
    return True


def _count_forks() -> int:
    """Returns how many processes and threads the host has started, or 0 if that is unknown."""
    return int(_read("/proc/stat").partition("\nprocesses ")[2].partition("\n")[0] or 0)


def _read(path: str) -> str:
    try:
        return os.fsdecode(Path(path).read_bytes())
    except OSError:
        return ""
