"""Tests how the available memory is derived from the machine and from cgroup limits."""

import os
from pathlib import Path

import pytest

from lockd.config.host_memory import memory_bytes

MACHINE = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
MIB = 1024 * 1024


def put(root: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({}, MACHINE),
        ({"proc/self/cgroup": "0::/a.slice/b\n", "sys/fs/cgroup/a.slice/b/memory.max": "max\n"}, MACHINE),
        ({"proc/self/cgroup": "0::/a.slice/b\n", "sys/fs/cgroup/a.slice/b/memory.max": f"{64 * MIB}\n"}, 64 * MIB),
        ({"proc/self/cgroup": "0::/a.slice/b\n", "sys/fs/cgroup/a.slice/memory.max": f"{32 * MIB}\n"}, 32 * MIB),
        ({"proc/self/cgroup": "0::/not/seen/here\n", "sys/fs/cgroup/memory.max": f"{16 * MIB}\n"}, 16 * MIB),
        (
            {
                "proc/self/cgroup": "5:cpu,cpuacct:/x\n4:memory:/x\n0::/\n",
                "sys/fs/cgroup/memory/x/memory.limit_in_bytes": f"{8 * MIB}\n",
                "sys/fs/cgroup/memory/memory.limit_in_bytes": "9223372036854771712\n",
            },
            8 * MIB,
        ),
        ({"proc/self/cgroup": "nonsense\n"}, MACHINE),
    ],
)
def test_available_memory_is_the_lowest_applicable_limit(tmp_path: Path, files: dict[str, str], expected: int) -> None:
    put(tmp_path, files)
    assert memory_bytes(tmp_path) == expected
