"""Determines how much memory this process may use."""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath

_FILES = {"": "memory.max", "memory": "memory/memory.limit_in_bytes"}
"""Maps a hierarchy's name in /proc/self/cgroup to its memory limit file. The empty name is cgroup v2."""


def memory_bytes(root: Path = Path("/")) -> int:
    """Returns the machine's physical memory, or the limit of the container or systemd unit if that is lower."""
    return min([os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES"), *_limits(root)])


def _limits(root: Path) -> Iterator[int]:
    """Yields the memory limits of this process's cgroup and its ancestors. In a container, only the root may be
    visible.
    """
    try:
        lines = (root / "proc/self/cgroup").read_text().splitlines()
    except OSError:
        return
    for _, controllers, group in (line.split(":", 2) for line in lines if line.count(":") >= 2):
        name = next((name for name in _FILES if name in controllers.split(",")), None)
        if name is None:
            continue
        folder, file = PurePosixPath("sys/fs/cgroup", _FILES[name]).parent, PurePosixPath(_FILES[name]).name
        inside = PurePosixPath(group.lstrip("/"))
        for ancestor in (inside, *inside.parents):
            with suppress(OSError, ValueError):  # The file is missing, or contains "max".
                yield int((root / folder / ancestor / file).read_text())
