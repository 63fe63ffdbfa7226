"""Tests that commands import only what they need, so that they start quickly. bench/startup.py measures the time."""

import os
import subprocess
import sys

import pytest

from lockd.cli import main
from lockd.cli.root import COMMANDS
from tests.cli.command import FOLDERS
from tests.client.fake_node import FakeNode
from tests.support.eventually import TIMEOUT_S

pytestmark = pytest.mark.slow

PROGRAM = """
import atexit, gc, sys
atexit.register(lambda: print(gc.isenabled(), *sys.modules))
from lockd.cli import main
main()
"""

UNUSED_BY_RUN = (
    "cronsim",
    "cryptography",
    "difflib",
    "hashlib",
    "lockd.cli.backup",
    "lockd.cli.workflows.client",
    "lockd.config",
    "lockd.daemon",
    "lockd.machine",
    "lockd.raft",
    "lockd.server",
    "lockd.workflows",
    "lockd_client._async",
    "lockd_client.aio_client",
    "lockd_client.history",
    "lockd_client.reports",
    "msgspec",
    "plyvel",
    "pysyncobj",
    "structlog",
    "tomllib",
    "uvloop",
    "yaml",
)


def imported_by(node: FakeNode, *arguments: str) -> set[str]:
    environment = {"PYTHONPATH": FOLDERS, "LOCKD_ENDPOINTS": node.endpoint, "PATH": "/usr/bin:/bin"}
    environment |= {"HOME": os.devnull, "LOCKD_CONFIG": os.devnull}  # There is no client.toml.
    command = [sys.executable, "-c", PROGRAM, *arguments]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=True, timeout=TIMEOUT_S)
    collects_garbage, *modules = done.stdout.splitlines()[-1].split()
    assert collects_garbage == "True"
    return set(modules)


def commands_among(modules: set[str]) -> set[str]:
    return {name.rpartition(".")[2] for name in modules if name.startswith("lockd.cli.commands.")}


def test_run_imports_only_what_it_needs(node: FakeNode) -> None:
    modules = imported_by(node, "run", "x", "--", "true")
    assert "lockd_client.client" in modules
    assert commands_among(modules) == {"run"}
    assert modules.isdisjoint(UNUSED_BY_RUN), modules.intersection(UNUSED_BY_RUN)


def test_cli_help_does_not_import_grpc_or_server_dependencies(node: FakeNode) -> None:
    modules = imported_by(node, "--help")
    assert modules >= {f"lockd.cli.{module}" for module in COMMANDS.values()}
    assert modules.isdisjoint({"grpc", "h2", "google", "plyvel", "pysyncobj", "structlog", "yaml"})


def test_cli_command_names_match_their_keys_in_the_command_registry() -> None:
    assert [command.name for command in main.commands.values()] == list(COMMANDS)
