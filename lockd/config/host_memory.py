"""How much memory a process of this machine may have."""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath

_FILES = {"": "memory.max", "memory": "memory/memory.limit_in_bytes"}
"""By what /proc/self/cgroup calls the hierarchy: that of control groups v2, and the memory's of v1."""


def memory_bytes(root: Path = Path("/")) -> int:
    """What the machine has, or less where the process is in a container or a unit with a limit."""
    return min([os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES"), *_limits(root)])


def _limits(root: Path) -> Iterator[int]:
    """Of its control group and those above it. A container may see them as the root alone."""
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
        for place in (inside, *inside.parents):
            with suppress(OSError, ValueError):  # it is not there, or says "max"
                yield int((root / folder / place / file).read_text())
