"""Starts the `lockd run` processes of a scheduler, by forking them from a server that has imported all that they need.

The scheduler cannot fork them itself, because it has threads and connections. Since nothing is imported after the
start, an upgrade of the installation cannot mix two releases in one process. If the server has died, each run is a new
Python process of whichever release is installed by then.
"""

import gc
import json
import os
import pkgutil
import signal
import socket
import subprocess
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from typing import NamedTuple, NoReturn

import lockd_client
from lockd.run.scheduler_link import Order
from lockd.supervision import kernel

type Main = Callable[[list[str]], object]
"""A function like this runs the `lockd` command with some arguments, and raises SystemExit."""

_CLIENT_PACKAGES = (
    "_api",
    "_async",
    "_config",
    "_engine",
    "_grpc",
    "_holds",
    "_rpc",
    "_runtime",
    "_schedules",
    "_sync",
)
_LAZY_MODULES = (
    "array",
    "concurrent.futures.thread",
    "difflib",
    "encodings.idna",
    "hashlib",
    "lockd.private_files",
    "tempfile",
    "tomllib",
    "zoneinfo",
)
_STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT)


class Request(NamedTuple):
    """Describes a `lockd` process to start. `variables` are for its job alone."""

    arguments: list[str]
    directory: str
    environment: dict[str, str]
    variables: dict[str, str]


class Files(NamedTuple):
    """Contains the file descriptors that a run inherits."""

    link: int
    input: int
    output: int
    output_reader: int


class Spawner:
    """Starts runs. With `main`, it forks the server, so create it before any thread, event loop or client."""

    def __init__(self, main: Main | None) -> None:
        self._server: socket.socket | None = None
        self.has_lost_server = False
        if main is None:
            return
        _import_everything()
        self._server, theirs = socket.socketpair()
        gc.freeze()  # A collection would write to all objects, and so make each run copy their memory.
        if os.fork() == 0:
            try:
                _serve(theirs, main)
            finally:  # The scheduler's code must never run in this process.
                os._exit(0)
        theirs.close()

    def spawn(self, request: Request, files: Files) -> _ForkedProcess | subprocess.Popen[bytes]:
        """Starts a run in a session of its own, so that Ctrl-C does not reach it. It may block, and raises OSError."""
        if self._server and not self.has_lost_server:
            ours, theirs = socket.socketpair()
            try:
                with theirs:
                    socket.send_fds(self._server, [b"\0"], [theirs.fileno(), *files])
            except ConnectionError:
                ours.close()
                self.has_lost_server = True
            else:
                return _ForkedProcess(ours, request)
        return subprocess.Popen(
            [sys.executable, "-P", "-m", "lockd", *request.arguments],  # -P keeps the directory out of sys.path.
            cwd=request.directory,
            env=_environment(request, files),
            stdin=files.input,
            stdout=files.output,
            stderr=files.output,
            pass_fds=(files.link, files.output_reader),
            start_new_session=True,
        )


class _ForkedProcess:
    """A run that the server has forked. It reads its request from a socket, and sends its ID and its exit code.

    If it dies without sending an exit code, it counts as killed by SIGKILL.
    """

    def __init__(self, connection: socket.socket, request: Request) -> None:
        self._connection = connection
        self._code: int | None = None
        try:
            connection.sendall(json.dumps(request).encode())
            connection.shutdown(socket.SHUT_WR)
            self._pid = _receive_number(connection)
            if not self._pid:
                raise ChildProcessError("its process could not be started")
        except OSError:
            connection.close()
            raise

    def poll(self) -> int | None:
        return self.wait() if self._code is not None or kernel.is_readable(self._connection.fileno(), 0) else None

    def wait(self) -> int:
        if self._code is None:
            with self._connection:
                code = _receive_number(self._connection)
            self._code = -signal.SIGKILL if code is None else code
        return self._code

    def send_signal(self, number: int) -> None:
        if self._pid and self._code is None:
            kernel.try_signal(os.kill, self._pid, number)


def _receive_number(connection: socket.socket) -> int | None:
    with suppress(ConnectionError):
        if data := connection.recv(4, socket.MSG_WAITALL):
            return int.from_bytes(data)
    return None


def _send_number(connection: socket.socket, number: int) -> None:
    with suppress(OSError):  # A run outlives its scheduler.
        connection.sendall(number.to_bytes(4))


def _environment(request: Request, files: Files) -> dict[str, str]:
    order = Order(link=files.link, output=files.output_reader, variables=request.variables)
    return request.environment | order.as_environment()


def _import_everything() -> None:
    """Imports the modules that the scheduler and its runs would otherwise import on first use."""
    for name in lockd_client.__all__:
        getattr(lockd_client, name)
    for name in _CLIENT_PACKAGES:
        package = import_module(f"lockd_client.{name}")
        for module in pkgutil.iter_modules(package.__path__, f"{package.__name__}."):
            import_module(module.name)
    for name in _LAZY_MODULES:
        import_module(name)


# ---- in the server and in its children


def _serve(scheduler: socket.socket, main: Main) -> None:
    """Forks a run for each message, until the scheduler has exited."""
    os.setsid()
    for number in (*_STOP_SIGNALS, signal.SIGCHLD):  # With SIGCHLD ignored, the kernel reaps the runs.
        signal.signal(number, signal.SIG_IGN)
    kernel.become_helper(f"fork server {os.getppid()}", {scheduler.fileno()})
    for _ in range(3):  # The descriptors that a run receives must not take the numbers of the standard streams.
        os.open(os.devnull, os.O_RDWR)
    while True:
        message, fds, _, _ = socket.recv_fds(scheduler, 1, 1 + len(Files._fields))
        if not message:
            return
        with suppress(OSError):  # The scheduler finds the run's socket closed, and tries again.
            if os.fork() == 0:
                scheduler.close()
                _run(main, fds)
        for fd in fds:
            os.close(fd)


def _run(main: Main, fds: list[int]) -> NoReturn:
    """Turns this process into a `lockd` command, as if it had been executed."""
    connection, files = socket.socket(fileno=fds[0]), Files(*fds[1:])
    code = os.EX_SOFTWARE
    try:
        connection.set_inheritable(False)
        _restore_signals()
        with connection.makefile("rb") as file:
            request = Request(*json.load(file))
        _send_number(connection, os.getpid())
        _prepare(request, files)
        main(request.arguments)
    except SystemExit as end:
        code = end.code if isinstance(end.code, int) else 0
    except Exception:
        traceback.print_exc()
        raise
    finally:  # The server's code must never run in this process.
        _send_number(connection, code)
        os._exit(code)


def _restore_signals() -> None:
    for number in (*_STOP_SIGNALS, signal.SIGCHLD):
        signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, _STOP_SIGNALS)


def _prepare(request: Request, files: Files) -> None:
    os.setsid()
    for stream, fd in enumerate((files.input, files.output, files.output)):
        os.dup2(fd, stream)
    # The old objects remember what kind of file the scheduler's streams are.
    sys.stdout = os.fdopen(1, "w", buffering=1, errors="backslashreplace", closefd=False)
    sys.stderr = os.fdopen(2, "w", buffering=1, errors="backslashreplace", closefd=False)
    os.close(files.input)
    os.close(files.output)
    os.environ.clear()
    os.environ.update(_environment(request, files))
    os.chdir(request.directory)
    kernel.set_title(" ".join(["lockd", *request.arguments[:2]]))  # `pkill -f 'lockd cron'` must not stop a job.
