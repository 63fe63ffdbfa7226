"""Runs every block of README.md, unchanged and in order, in one shell, and compares the output.

`make run` goes on beside that shell. The page's `lockd serve` needs the same ports, so it runs last, after a Ctrl-C.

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

BLOCK = re.compile(r"^```(sh|python)\n(.*?)^```\n(?:\n[^\n]+:\n\n```text\n(.*?)^```$)?", re.MULTILINE | re.DOTALL)
"""This matches the language and the code of a block, and its output if the page shows any."""

ACTIVATE = ". .venv/bin/activate"
SERVE_ALL = """
kill -INT -- -$FIRST_TERMINAL
until grep -q 'All nodes have stopped' first-terminal; do sleep 0.2; done
for id in 1 2 3; do {serve} 2> node$id.log & done
LOCKD_ENDPOINTS=127.0.0.1:2080,127.0.0.1:2090,127.0.0.1:2100 lockd status --wait
kill $(jobs -p); wait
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


def matches(shown: str, output: str) -> bool:
    """Returns whether the output is as shown, apart from its indentation. An ellipsis stands for any text."""
    pattern = ".*".join(map(re.escape, re.sub(r" +", " ", shown).split("…")))
    return re.fullmatch(pattern, re.sub(r" +", " ", output), re.DOTALL) is not None


def step(language: str, code: str, shown: str) -> tuple[str, str]:
    """Returns the shell commands that run a block, and their expected output. Python shows that in its comments."""
    if language == "sh":
        return code, shown
    return f"python - <<'EOF'\n{code}EOF\n", "".join(re.findall(r"  # (.*\n)", code))


def test_every_block_of_the_readme_shows_its_result_and_leaves_nothing_behind(tmp_path: Path) -> None:
    path = f"{os.environ['PATH']}{os.pathsep}{GRPCURL}"
    if not shutil.which("grpcurl", path=path):
        pytest.skip("needs grpcurl: make grpcurl")
    page = (ROOT / "README.md").read_text()
    assert "```" not in BLOCK.sub("", page)
    assert f"`{ACTIVATE}`" in page
    first, (serve, _), *steps = [step(*block) for block in BLOCK.findall(page)]
    assert first == ("make run\n", "")
    steps.append((SERVE_ALL.format(serve=serve.strip().replace("--id 1", "--id $id")), "NODE … leader …"))
    for name in (".python-version", "Makefile", "scripts"):
        (tmp_path / name).symlink_to(ROOT / name)
    shutil.copy(ROOT / "cluster.example.yml", tmp_path)
    (tmp_path / ".venv").symlink_to(sys.prefix)
    temporary = tmp_path / "tmp"
    temporary.mkdir()
    typed = f"echo {SEPARATOR}\n".join([*(commands for commands, _ in steps), "jobs -r\n"])
    (tmp_path / "second-terminal").write_text(f"{ACTIVATE}\n{typed}")

    command = [*OWN_NETWORK, "--pid", "--kill-child", "--mount-proc", "bash", "-ec", TERMINALS]
    env = {"HOME": str(tmp_path), "TMPDIR": str(temporary), "PATH": path, "LANG": "C.UTF-8", "LOCKD_CONFIG": os.devnull}
    done = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=5 * TIMEOUT_S)

    assert done.returncode == 0, done.stdout + done.stderr
    *outputs, still_running = done.stdout.split(f"{SEPARATOR}\n")
    for (_, shown), output in zip(steps, outputs, strict=True):
        assert matches(shown, output), output
    assert not still_running
    assert not list(temporary.iterdir())
    assert not re.search(r'(?i)warning|"level"|There are more', done.stdout)
