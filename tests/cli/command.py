"""Runs `lockd` for tests: in this process, or in a subprocess if signals, terminals or pipes matter."""

import os
import signal
import subprocess
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Any, Self
from unittest.mock import patch

from click.testing import CliRunner, Result

import lockd
import lockd_client
from lockd.cli import main
from lockd.supervision import child, kernel
from tests.cli.stacks import MAIN, Stacks, who_has
from tests.client.fake_node import FakeNode
from tests.support import forking
from tests.support.eventually import TIMEOUT_S, eventually

ROOT = Path(__file__).resolve().parents[2]
NOWHERE = "127.0.0.1:1"


class NoWatchdog:
    """Forks the command directly. The helpers of `lockd run` need a process without gRPC's threads, unlike this one."""

    pid = 0

    def __init__(self, run_child, **_options) -> None:
        parent, self.command_pid = os.getpid(), os.fork()
        if self.command_pid == 0:
            run_child(parent)
        with suppress(OSError):
            os.setpgid(self.command_pid, self.command_pid)

    def set_deadlines(self, *_times) -> None:
        pass

    def reports(self):
        return iter(())

    dismiss = reports


def run(node: FakeNode | str | None, *arguments: str, env: Mapping[str, str] | None = None) -> Result:
    """Runs `lockd` in this process against a node. `env` adds to the environment, and may override LOCKD_ENDPOINTS."""
    endpoint = node.endpoint if isinstance(node, FakeNode) else node or NOWHERE
    with patch.multiple(child, Watchdog=NoWatchdog, Witness=lambda _group: None):
        result = CliRunner(env={"LOCKD_ENDPOINTS": endpoint, **(env or {})}).invoke(main, arguments)
    # Undoes `lockd run`. A subreaper adopts later tests' orphans, and those of any fork server that it has started.
    kernel._prctl(kernel._PR_SET_CHILD_SUBREAPER, 0)
    assert result.exception is None or isinstance(result.exception, SystemExit), result.exception
    return result


FOLDERS = os.pathsep.join([str(ROOT), *(str(Path(package.__path__[0]).parent) for package in (lockd, lockd_client))])
"""The PYTHONPATH with which a subprocess finds these tests and the packages under test."""

CLI_MODULES = (
    "tests.cli.program",
    "difflib",
    "zoneinfo",
    "lockd_client.client",
    "lockd_client._schedules.cron",
    "lockd.cli.commands.locks",
    "lockd.cli.commands.queries",
    "lockd.cli.commands.run",
    "lockd.cli.mistaken_command",
    "lockd.cli.output.tables",
    "lockd.cli.stops",
)
"""The modules that are imported before `lockd` is forked."""


class Started:
    """A context manager for a subprocess, which it kills on exit. If the test fails, it reports where the process
    hangs.
    """

    def __init__(self, node: FakeNode, *command: str, env: Mapping[str, str] | None = None, **files: Any) -> None:
        """Starts the command, pointed at the node. `env`, if given, replaces the inherited environment."""
        self._stacks = Stacks()
        to_node = {"PYTHONPATH": FOLDERS, "LOCKD_ENDPOINTS": node.endpoint, "LOCKD_CONFIG": os.devnull}
        to_node |= self._stacks.environment
        pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE} | files
        all_of_it = {**os.environ, **to_node} if env is None else {**to_node, **env}
        self.popen: subprocess.Popen[str] = forking.start(command, CLI_MODULES, env=all_of_it, text=True, **pipes)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if error is not None:
            error.add_note(self.where())
        self._stacks.close()
        self.popen.kill()
        with suppress(BrokenPipeError), self.popen:
            pass  # Its background processes may hold the pipes open, so nothing more is read.

    def where(self) -> str:
        """Describes where the process hangs or, if it has exited, which processes keep its stdout open."""
        if self.popen.poll() is None:
            return f"the process has not ended:\n{self._stacks.of(self.popen.pid)}"
        output = self.popen.stdout
        holders = [] if output is None or output.closed else who_has(output.fileno())
        return f"the process has ended with {self.popen.returncode}; its stdout is held by {holders}"

    def line(self) -> str:
        """Reads the next line from stdout."""
        assert self.popen.stdout is not None
        return str(self.popen.stdout.readline())

    def interrupt(self) -> None:
        """Sends SIGINT, like Ctrl-C."""
        self.popen.send_signal(signal.SIGINT)

    def interrupt_until_it_ends(self) -> None:
        """Repeats SIGINT until the process exits. Python misses one that arrives just before it reads a terminal."""

        def ended() -> bool:
            self.interrupt()
            return self.popen.poll() is not None

        eventually(ended)

    def end(self) -> tuple[int, str, str]:
        """Waits for the process, and returns its exit code and its remaining stdout and stderr."""
        out, err = self.popen.communicate(timeout=TIMEOUT_S)
        return self.popen.returncode, out or "", err or ""


class Process(Started):
    """A subprocess that runs `lockd` with the given arguments."""

    def __init__(self, node: FakeNode, *arguments: str, env: Mapping[str, str] | None = None, **files: Any) -> None:
        command = (sys.executable, "-c", MAIN, *arguments)
        super().__init__(
            node, *command, env={"LC_ALL": "C.UTF-8", **(env or {})}, **({"stdin": subprocess.DEVNULL} | files)
        )
