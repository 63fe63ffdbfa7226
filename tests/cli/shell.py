"""Runs shell scripts that call `lockd`, as a user would."""

import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from tests.cli.command import CLI_MODULES, FOLDERS
from tests.cli.stacks import MAIN
from tests.support import forking
from tests.support.eventually import TIMEOUT_S

_PROGRAM = f"import sys; sys.argv[0] = 'lockd'; {MAIN}"
_WAIT_FOR = '#!/bin/sh\nuntil [ -e "$1" ]; do sleep 0.05; done\n'


def python_with_lockd(environment: Mapping[str, str]) -> str:
    """Returns the words with which a shell forks `python` from a server that has imported lockd."""
    return shlex.join(forking.python(CLI_MODULES, environment))


def forked_lockd(environment: Mapping[str, str]) -> str:
    """Returns a script that forks `lockd`. That starts faster, but is no child of its caller and gets no signals."""
    return f'#!/bin/sh\nexec {python_with_lockd(environment)} -c "{_PROGRAM}" "$@"\n'


class Shell:
    """Starts scripts in `folder`, with `lockd` on the PATH. They can also call `await FILE` to wait for a file.

    A `lockd` that the script itself calls is forked from a server. If another program starts it, as in `nohup lockd`
    or inside `lockd run`, it is a real child of that program. So write `env lockd` if a test needs a real start.
    """

    def __init__(self, folder: Path, endpoints: str, *, forks: bool = False) -> None:
        """With `forks`, even the `lockd` that other programs start is forked."""
        self.folder, programs = folder, folder / "bin"
        programs.mkdir()
        self._environment = {
            **os.environ,
            "PATH": f"{programs}{os.pathsep}{os.environ['PATH']}",
            "PYTHONPATH": FOLDERS,
            "LOCKD_ENDPOINTS": endpoints,
            "TMPDIR": str(folder),
            "XDG_STATE_HOME": str(folder),
        }
        lockd = forked_lockd(self._environment) if forks else f"#!{sys.executable}\n{MAIN}\n"
        for name, text in {"lockd": lockd, "await": _WAIT_FOR}.items():
            (programs / name).write_text(text)
            (programs / name).chmod(0o755)
        self._started: list[subprocess.Popen[str]] = []

    def start(self, script: str, setup: str = "") -> subprocess.Popen[str]:
        """Starts a script in a process group of its own, like a job of an interactive shell.

        If it begins with `exec lockd`, the result is the process of `lockd`, which first runs the Python code `setup`.
        """
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        options: dict[str, Any] = {"cwd": self.folder, "env": self._environment, "process_group": 0, **streams}
        if script.startswith("exec lockd "):
            shell = ["sh", "-c", script.replace("lockd", '"$@"', 1), "sh"]
            command = [sys.executable, "-c", f"{setup}\n{_PROGRAM}"]
            process = forking.start(command, CLI_MODULES, under=shell, text=True, **options)
        else:
            assert not setup
            alias = shlex.quote(f'{python_with_lockd(self._environment)} -c "{_PROGRAM}"')
            process = subprocess.Popen(["sh", "-c", f"alias lockd={alias}\n{script}"], text=True, **options)
        self._started.append(process)
        return process

    def run(self, script: str) -> tuple[int, str, str]:
        return finish(self.start(script))

    def close(self) -> None:
        for process in self._started:
            with process, suppress(ProcessLookupError):
                if process.poll() is None:
                    os.killpg(process.pid, signal.SIGKILL)


def finish(process: subprocess.Popen[str]) -> tuple[int, str, str]:
    """Waits for a script, and returns its exit code, stdout and stderr."""
    stdout, stderr = process.communicate(timeout=TIMEOUT_S)
    return process.returncode, stdout, stderr
