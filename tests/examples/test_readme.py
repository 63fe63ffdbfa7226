"""Runs every block of README.md, unchanged and in order, in one shell beside `make run`, and compares the output.

The reader has a network namespace of its own, in which the page's ports are free, and a process namespace, which ends
whatever a failure leaves running.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.conventions.sources import ROOT
from tests.suites.faults.network import OWN_NETWORK
from tests.support.eventually import TIMEOUT_S
from tests.support.reader import GRPCURL

pytestmark = [pytest.mark.slow, pytest.mark.external, pytest.mark.linux]

BLOCK = re.compile(r"^```sh\n(.*?)^```\n(?:\n[^\n]+:\n\n```text\n(.*?)^```$)?", re.MULTILINE | re.DOTALL)
"""This matches a block of commands, and its output if the page shows any."""

NOT_SHOWN = {"grpcurl": '{…"acquired": true…}\n', "cd": "… 127.0.0.1:3080 leader …"}
"""These are the outputs that the page leaves out, by the first word of their block."""

SEPARATOR = "end-of-block"

# With an empty FOR_DEMO, make does not install anything into the environment of the tests.
TERMINALS = """
ip link set lo up
export MAKEFLAGS=FOR_DEMO=
make run > first-terminal &
until grep -qs 'Ctrl-C stops them' first-terminal; do kill -0 $!; sleep 0.2; done
bash -e -o pipefail < second-terminal 2>&1
kill -0 $!
"""


def normalised(output: str) -> str:
    """Removes what differs between runs: owners, durations and the widths of columns."""
    output = re.sub(r"\S+@\S+:\d+", "OWNER", output)
    output = re.sub(r"\b[\d.]+s\b", "DURATION", output)
    return re.sub(r" +", " ", output)


def matches(shown: str, output: str) -> bool:
    """Returns whether the output is as shown. An ellipsis stands for any text."""
    pattern = ".*".join(map(re.escape, normalised(shown).split("…")))
    return re.fullmatch(pattern, normalised(output), re.DOTALL) is not None


def test_every_block_of_the_readme_shows_its_result_beside_make_run(tmp_path: Path) -> None:
    path = f"{os.environ['PATH']}{os.pathsep}{GRPCURL}"
    if not shutil.which("grpcurl", path=path):
        pytest.skip("needs grpcurl: make grpcurl")
    page = (ROOT / "README.md").read_text()
    assert "```" not in BLOCK.sub("", page)
    first, *others = BLOCK.findall(page)
    assert first == ("make run\n", "")
    for name in ("Makefile", "scripts", "cluster.example.yml"):
        (tmp_path / name).symlink_to(ROOT / name)
    (tmp_path / ".venv").symlink_to(sys.prefix)
    typed = [block for block, _ in others]
    (tmp_path / "second-terminal").write_text(f"echo {SEPARATOR}\n".join([*typed, "jobs -r\n"]))

    command = [*OWN_NETWORK, "--pid", "--kill-child", "--mount-proc", "bash", "-ec", TERMINALS]
    env = {"HOME": str(tmp_path), "TMPDIR": str(tmp_path), "PATH": path, "LANG": "C.UTF-8", "LOCKD_CONFIG": os.devnull}
    done = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=5 * TIMEOUT_S)

    assert done.returncode == 0, done.stdout + done.stderr
    *outputs, still_running = done.stdout.split(f"{SEPARATOR}\n")
    for (block, shown), output in zip(others, outputs, strict=True):
        assert matches(shown or NOT_SHOWN[block.split()[0]], output), output
    assert not still_running
    assert not re.search(r'(?i)warning|"level"|There are more', done.stdout)
