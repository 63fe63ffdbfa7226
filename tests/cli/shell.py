"""Runs shell scripts that call `lockd`, as a user would."""

import os
import shlex
import signal
import subprocess
import sys
from pathlib import Path

from tests.cli.command import CLI_MODULES, FOLDERS
from tests.cli.stacks import MAIN
from tests.support import forking
from tests.support.eventually import TIMEOUT_S

_WAIT_FOR = '#!/bin/sh\nuntil [ -e "$1" ]; do sleep 0.05; done\n'


class Shell:
    """Starts scripts in `folder`, with `lockd` on the PATH. They can also call `await FILE` to wait for a file."""

    def __init__(self, folder: Path, endpoints: str, *, forks: bool = False) -> None:
        """With `forks`, `lockd` starts faster, but is no child of the script and gets none of its signals."""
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
        lockd = f"#!{sys.executable}\n{MAIN}\n"
        if forks:
            command = [
                *forking.python(CLI_MODULES, self._environment),
                "-c",
                f"import sys; sys.argv[0] = 'lockd'; {MAIN}",
            ]
            lockd = f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n'
        for name, text in {"lockd": lockd, "await": _WAIT_FOR}.items():
            (programs / name).write_text(text)
            (programs / name).chmod(0o755)
        self._started: list[subprocess.Popen[str]] = []

    def start(self, script: str) -> subprocess.Popen[str]:
        """Starts a script in a process group of its own, like a job of an interactive shell."""
        process = subprocess.Popen(
            ["sh", "-c", script],
            cwd=self.folder,
            env=self._environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            process_group=0,
        )
        self._started.append(process)
        return process

    def run(self, script: str) -> tuple[int, str, str]:
        return finish(self.start(script))

    def close(self) -> None:
        for process in self._started:
            with process:
                if process.poll() is None:
                    os.killpg(process.pid, signal.SIGKILL)


def finish(process: subprocess.Popen[str]) -> tuple[int, str, str]:
    """Waits for a script, and returns its exit code, stdout and stderr."""
    stdout, stderr = process.communicate(timeout=TIMEOUT_S)
    return process.returncode, stdout, stderr
