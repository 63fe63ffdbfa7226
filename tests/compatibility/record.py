"""Records what a release promises: `python -m tests.compatibility.record COMMIT` writes releases/COMMIT/.

A release uses the previous release's programs, unless it has its own in programs/. They must use everything that its
clients offer. If they do not, the command lists what is missing. README.md describes how to add it.
"""

import subprocess
import sys
import tempfile
from pathlib import Path

from tests.compatibility import data, interfaces, rules, workflows
from tests.compatibility.released import RELEASES, as_released, unpack, unpack_code
from tests.compatibility.running import KINDS, node, run


def record_interfaces(commit: str, code: Path, folder: Path) -> None:
    with node(folder / "programs", as_released(code)) as cluster:
        for kind in KINDS:
            run(commit, kind, cluster, as_released(code), *(["--all"] if kind == "client" else []))
    interfaces.keep(commit, code)


def record_data(commit: str, code: Path, folder: Path) -> None:
    log = [sys.executable, str(Path(rules.__file__)), str(RELEASES / commit / "log.xz")]
    subprocess.run([*as_released(unpack(commit, code, "tests")), *log], check=True)
    for kind in data.KINDS:
        data.make(commit, kind, code, folder / kind)
    data.make_backup(commit, code, folder / "backup")


def record_workflows(commit: str, code: Path, folder: Path) -> None:
    workflows.make(commit, code, folder / "workflows")


PARTS = {"interfaces": record_interfaces, "data": record_data, "workflows": record_workflows}


def record(commit: str, *parts: str) -> None:
    """Records the named PARTS of a release, or all of them."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        code = unpack_code(commit, folder / "code")
        (RELEASES / commit).mkdir(parents=True, exist_ok=True)
        for part in parts or PARTS:
            PARTS[part](commit, code, folder)


if __name__ == "__main__":
    record(*sys.argv[1:])
