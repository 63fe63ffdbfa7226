"""Runs every block of README.md, unchanged and in order, in one shell, and compares the output.

`make run` goes on beside that shell until the page says to stop it.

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

pytestmark = [pytest.mark.slow, pytest.mark.needs("grpcurl"), pytest.mark.linux]

BLOCK = re.compile(r"^```sh\n(.*?)^```\n(?:\n[^\n]+:\n\n```text\n(.*?)^```$)?", re.MULTILINE | re.DOTALL)
"""This matches a block of commands, and its output if the page shows any."""

NOT_SHOWN = {"dir=$(mktemp": "NODE … leader …", "lockd": ""}
"""These are the outputs that the page leaves out, by the first word of their block."""

STOP = "**Stop `make run` with Ctrl-C**"
CTRL_C = """
kill -INT -- -$FIRST_TERMINAL
until grep -q 'All nodes have stopped' first-terminal; do sleep 0.2; done
"""

SEPARATOR = "end-of-block"

# With an empty FOR_DEMO, make does not install anything into the environment of the tests.
TERMINALS = """
ip link set lo up
export MAKEFLAGS=FOR_DEMO=
setsid make run > first-terminal &
until grep -qs 'Ctrl-C stops them' first-terminal; do kill -0 $!; sleep 0.2; done
FIRST_TERMINAL=$! bash -e -o pipefail < second-terminal 2>&1
"""


def normalised(output: str) -> str:
    """Removes what differs between runs: owners, durations, column widths and the shell's notice of a killed job."""
    output = re.sub(r"(?m)^bash: .* Killed .*\n", "", output)
    output = re.sub(r"\S+@\S+", "OWNER", output)
    output = re.sub(r"\b([\d.]+[hms])+\b", "DURATION", output)
    return re.sub(r" +", " ", output)


def matches(shown: str, output: str) -> bool:
    """Returns whether the output is as shown. An ellipsis stands for any text."""
    pattern = ".*".join(map(re.escape, normalised(shown).split("…")))
    return re.fullmatch(pattern, normalised(output), re.DOTALL) is not None


def test_every_block_of_the_readme_shows_its_result_and_leaves_nothing_behind(tmp_path: Path) -> None:
    path = f"{os.environ['PATH']}{os.pathsep}{GRPCURL}"
    if not shutil.which("grpcurl", path=path) or not shutil.which("jq", path=path):
        pytest.skip("needs grpcurl and jq: make grpcurl")
    page = (ROOT / "README.md").read_text()
    assert "```" not in BLOCK.sub("", page)
    first, *others = BLOCK.findall(page)
    assert first == ("make run\n", "")
    for name in ("Makefile", "scripts", "cluster.example.yml"):
        (tmp_path / name).symlink_to(ROOT / name)
    (tmp_path / ".venv").symlink_to(sys.prefix)
    typed = [block for block, _ in others]
    after_stop = len(BLOCK.findall(page[page.index(STOP) :]))
    typed[-after_stop] = CTRL_C + typed[-after_stop]
    temporary = tmp_path / "tmp"
    temporary.mkdir()
    (tmp_path / "second-terminal").write_text(f"echo {SEPARATOR}\n".join([*typed, "jobs -r\n"]))

    command = [*OWN_NETWORK, "--pid", "--kill-child", "--mount-proc", "bash", "-ec", TERMINALS]
    env = {"HOME": str(tmp_path), "TMPDIR": str(temporary), "PATH": path, "LANG": "C.UTF-8", "LOCKD_CONFIG": os.devnull}
    done = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=5 * TIMEOUT_S)

    assert done.returncode == 0, done.stdout + done.stderr
    *outputs, still_running = done.stdout.split(f"{SEPARATOR}\n")
    for (block, shown), output in zip(others, outputs, strict=True):
        assert matches(shown or NOT_SHOWN[block.split()[0]], output), output
    assert not still_running
    assert not list(temporary.iterdir())
    assert not (tmp_path / "lockd-data").exists()
    assert not re.search(r'(?i)warning|"level"|There are more', done.stdout)
