"""Runs the examples of the command line's pages on a terminal, and compares their output with the page."""

import os
import re
import shlex
import socket
import sys
from pathlib import Path

import pytest

from scripts.manual import DOCS
from tests.cli.command import CLI_MODULES, FOLDERS
from tests.cli.stacks import MAIN
from tests.cli.terminal import Terminal
from tests.support.cluster import running

BLOCK = re.compile(r"^```console\n(.*?)^```$", re.DOTALL | re.MULTILINE)
CHANGING = {
    r"\d\d:\d\d UTC": "TIME",
    r"\d\d:\d\d:\d\d(?=: )": "TIME",
    r"\b\d+m\d\ds\b|\b\d+(\.\d)?s\b": "SPAN",
    r"127\.0\.0\.1:\d+": "NODE",
    r"cluster [0-9a-f]{16}": "cluster ID",
    r"\d{4}-\d\d-\d\d": "DATE",
    r"(leader +1 +)\d+ +\d+": r"\1TERM APPLIED",
    r" {2,}": "  ",
}


def settled(text: str) -> str:
    """Replaces the parts of the output that differ from run to run."""
    for changing, constant in CHANGING.items():
        text = re.sub(changing, constant, text)
    return text.strip()


def commands(page: str) -> list[tuple[str, str]]:
    """Returns each example command with its expected output, in page order, because each may depend on earlier ones."""
    lines = "".join(BLOCK.findall((DOCS / page).read_text()))
    return [(each.partition("\n")[0], each.partition("\n")[2]) for each in re.split(r"^\$ ", lines, flags=re.M)[1:]]


def to_execute(command: str) -> list[str]:
    """Leaves out the shell if a command does not need one, so that `lockd` can be forked."""
    if command.startswith("lockd ") and not re.search(r"[$;|&<>#]", re.sub(r"'.*?'", "", command)):
        return [sys.executable, "-c", MAIN, *shlex.split(command)[1:]]
    return ["bash", "-c", command]


@pytest.mark.slow
@pytest.mark.parametrize("page", ["operations/capacity.md", "reference/cli.md", "jobs/run.md"])
def test_documented_commands_print_the_documented_output(
    page: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    lockd = tmp_path / "bin" / "lockd"
    lockd.parent.mkdir()
    lockd.write_text(f"#!/bin/sh\nexec {sys.executable} -c '{MAIN}' \"$@\"\n")
    lockd.chmod(0o755)
    monkeypatch.chdir(tmp_path)
    with running(tmp_path / "cluster", size=1) as cluster:
        env = {
            **os.environ,
            "PATH": f"{lockd.parent}{os.pathsep}{os.environ['PATH']}",
            "PYTHONPATH": FOLDERS,
            "LOCKD_ENDPOINTS": cluster.nodes[1].endpoint,
            "LOGNAME": "ann",
            "COLUMNS": "120",
        }
        for command, shown in commands(page):
            with Terminal(to_execute(command), env, CLI_MODULES) as terminal:
                terminal.ends_with()
            text = terminal.text.replace("\r\n", "\n").replace(f"ann@{socket.gethostname()}", "ann@web1")
            assert settled(text) == settled(shown), command
