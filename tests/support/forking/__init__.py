"""Starts Python programs by forking a server that has already imported their modules.

Importing is most of the cost of a node or a command. A test therefore starts launcher.py, which passes its arguments,
environment, directory and standard streams to server.py, and ends as the forked program does.

The program is not a child of its caller, and inherits no signal dispositions, resource limits or other open files. A
test that depends on those, or on the imports themselves, starts it with `subprocess`. Forking is only enabled under
pytest on Linux, so `make integration`, the long suites and the benchmarks always use real starts.
"""

import fcntl
import os
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from hashlib import sha256
from pathlib import Path
from signal import SIGKILL, SIGTERM
from typing import Any, cast

HERE = Path(__file__).resolve().parent

READ_AT_START = ("PYTHON", "LANG", "LC_", "LD_", "GRPC_", "COVERAGE_")
"""The prefixes of variables that take effect before the fork. Programs that differ in them get separate servers."""

SUPPORTED_OPTIONS = {"cwd", "env", "process_group", "start_new_session", "stderr", "stdin", "stdout", "text"}


class Servers(ExitStack):
    """Starts each fork server when it is first needed, for this process and for those that are forked from it.

    A server reads a named pipe that these processes keep open, and so it exits after the last of them.
    """

    def __init__(self) -> None:
        super().__init__()
        self._folder = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="lockd-forks-")))
        self._lifeline = self._folder / "lifeline"
        os.mkfifo(self._lifeline)
        self.callback(os.close, os.open(self._lifeline, os.O_RDWR))

    def address(self, modules: Sequence[str], environment: Mapping[str, str], family: int) -> str:
        settings = {name: value for name, value in sorted(environment.items()) if name.startswith(READ_AT_START)}
        address = self._folder / sha256(repr((tuple(modules), settings, family)).encode()).hexdigest()[:16]
        with (self._folder / "lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            try:
                if not address.exists():
                    self._start(str(address), modules, settings)
            finally:
                fcntl.flock(lock, fcntl.LOCK_UN)  # A child that another thread has forked would keep the file open.
        return str(address)

    def _start(self, address: str, modules: Sequence[str], environment: Mapping[str, str]) -> None:
        with socket.socket(socket.AF_UNIX) as listener, self._lifeline.open("rb") as lifeline:
            listener.bind(address)
            listener.listen()
            command = [sys.executable, "-m", f"{__name__}.server", str(listener.fileno()), *modules]
            server = subprocess.Popen(
                command, env=environment, cwd=HERE.parents[2], stdin=lifeline, pass_fds=[listener.fileno()]
            )
        server.returncode = 0  # It outlives this process, which must not warn of that.


_servers: Servers | None = None


@contextmanager
def enabled() -> Iterator[None]:
    """Makes `python()` and `start()` fork their programs within the block."""
    global _servers
    try:
        with Servers() as _servers:
            yield
    finally:
        _servers = None


def python(modules: Sequence[str], environment: Mapping[str, str], family: int = 0) -> list[str]:
    """Returns a command that acts like `python`, for -c and -m, with these modules imported. It forwards no signals.

    Programs of the same `family` share a server, and so the seed that determines the order of their sets.
    """
    if _servers is None:
        return [sys.executable]
    return [sys.executable, "-I", "-S", str(HERE / "launcher.py"), _servers.address(modules, environment, family)]


def can_fork(command: Sequence[str]) -> bool:
    """Returns whether forking is enabled, and the command is a plain `python -c` or `python -m`."""
    return _servers is not None and tuple(command[:2]) in ((sys.executable, "-c"), (sys.executable, "-m"))


def start(
    command: Sequence[str], modules: Sequence[str], *, family: int = 0, under: Sequence[str] = (), **options: Any
) -> subprocess.Popen[Any]:
    """Works like `subprocess.Popen`, but forks a plain `python -c` or `python -m` with these modules imported.

    `under` is a wrapper that executes its arguments, such as a shell that redirects their output.
    """
    if not (modules and can_fork(command) and options.keys() <= SUPPORTED_OPTIONS):
        return subprocess.Popen([*under, *command], **options)
    launcher = python(modules, options.get("env") or os.environ, family)
    reading, writing = os.pipe()
    with open(reading) as pid:
        with open(writing, "w"):
            process = subprocess.Popen(
                [*under, *launcher, "--pid-fd", str(writing), *command[1:]], pass_fds=[writing], **options
            )
        line = pid.readline()
    assert line, f"the fork server has failed; its launcher wrote {process.communicate()}"
    return cast("subprocess.Popen[Any]", Forked(process, int(line)))


class Forked:
    """Combines a forked program's process ID and signals with its launcher's pipes and exit code."""

    def __init__(self, launcher: subprocess.Popen[Any], pid: int) -> None:
        self._launcher = launcher
        self.pid = pid

    def __getattr__(self, name: str) -> Any:
        return getattr(self._launcher, name)

    def __enter__(self) -> Forked:
        return self

    def __exit__(self, *error: Any) -> None:
        self._launcher.__exit__(*error)

    def send_signal(self, number: int) -> None:
        if self._launcher.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(SIGTERM)

    def kill(self) -> None:
        self.send_signal(SIGKILL)
