"""Starts and ends the renewal process, and keeps what all clients of this process share with it."""

import atexit
import math
import mmap
import os
import signal
import socket
import sys
from collections import deque
from contextlib import suppress
from io import FileIO  # A user's test may have mocked open().
from itertools import count
from pathlib import Path

from lockd_client._renewal import table
from lockd_client._runtime import greenlets, memory_files, poller, process
from lockd_client._runtime.process import monotonic

if sys.platform == "linux":
    import posix  # gevent and eventlet patch the functions of `os` to let other greenlets run.

SCRIPT = Path(__file__).absolute().parents[1] / "_renewal_process.py"
CHECK_S = 1.0
"""A renewal process that has ended is replaced after at most this long."""


def interpreter() -> str:
    """Returns the path of this installation's Python. Under uWSGI, `sys.executable` would start the server again."""
    return f"{sys.base_exec_prefix}/bin/python{sys.version_info.major}.{sys.version_info.minor}{sys.abiflags}"


def why_unavailable() -> str:
    """Returns why this program can have no renewal process, or an empty string if it can."""
    if os.environ.get("LOCKD_RENEWAL_PROCESS") == "0":
        return "LOCKD_RENEWAL_PROCESS is 0"
    if sys.platform != "linux":
        return "that needs Linux"
    return next((f"there is no {path}" for path in (interpreter(), SCRIPT) if not os.path.isfile(path)), "")


class Launcher:
    """A lease table and its renewal process. Callers must hold the poller's mutex. Creating it can fail."""

    def __init__(self) -> None:
        import fcntl  # Windows has none.

        self._memory = memory_files.create(b"lockd-leases")
        self._memory.truncate(table.BYTES)
        self.table = table.Table(mmap.mmap(self._memory.fileno(), 0))
        fcntl.lockf(self._memory, fcntl.LOCK_EX)
        self.free_slots: list[int] = []
        self.problem = ""
        """Why the process is not running or lacks some settings, or an empty string."""
        self._settings: dict[int, bytes] = {}
        self._numbers = count(1)
        self._unsent: deque[int] = deque()
        self._channel: socket.socket | None = None
        self._pid, self._user, self._checked_at = 0, (-1, -1), -math.inf

    def add_client(self, settings: bytes) -> int:
        """Passes a client's settings on, and returns the number by which its leases refer to them."""
        number = next(self._numbers)
        self._settings[number] = settings
        self._unsent.append(number)
        return number

    def remove_client(self, number: int) -> None:
        """Withdraws a client's settings. The process ends with the last client."""
        global launcher
        del self._settings[number]
        self._unsent.append(number)
        if not self._settings:
            launcher = None
            with suppress(OSError):  # The program may have closed all descriptors.
                self.close()

    def attend(self) -> None:
        """Starts the process if it is not running as the program's present user, and sends it what it lacks."""
        try:
            user = os.geteuid(), os.getegid()
            if self._user != user or monotonic() > self._checked_at + CHECK_S:
                is_outdated = self._user != user or not self._is_running()
                self._user, self._checked_at = user, monotonic()
                if is_outdated:
                    self.end_process()
                    self._start()
            while self._unsent and self._pid and self._channel is not None:
                self._send(self._channel, self._unsent[0])
                self._unsent.popleft()
                self.problem = ""
        except Exception as error:  # noqa: BLE001  # No call may fail for this, even under an audit hook or a mock.
            self.problem = f"it could not be set up ({error})"

    def _start(self) -> None:
        # Secrets reach the process only through the socket. It ignores PYTHONPATH until it imports the client.
        environment = {name: value for name, value in os.environ.items() if not name.startswith("LOCKD_")}
        folders = [*(path for path in sys.path if isinstance(path, str)), str(SCRIPT.parents[1])]
        environment["PYTHONPATH"] = os.pathsep.join(map(os.path.abspath, folders))
        self._channel, theirs = greenlets.sockets().socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs, FileIO("/proc/self/status") as status:
            self._channel.setblocking(False)
            theirs.set_inheritable(theirs.fileno() == 0)
            socket.send_fds(self._channel, [b"0"], [self._memory.fileno(), status.fileno()])
            self._pid = posix.posix_spawn(
                interpreter(),
                [interpreter(), "-I", "-S", "-B", str(SCRIPT)],
                environment,
                file_actions=[
                    (os.POSIX_SPAWN_DUP2, theirs.fileno(), 0),
                    (os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0),
                    (os.POSIX_SPAWN_DUP2, 1, 2),
                ],
                setpgroup=0,  # Jupyter would wait for a process of its own group to end.
                setsigmask=signal.valid_signals(),  # It must outlast the signal that begins the program's shutdown.
            )
        self._unsent = deque(self._settings)
        process.at_worker_exit(_end)

    def _send(self, channel: socket.socket, number: int) -> None:
        """Sends a client's settings in an anonymous file, since a bundle of certificates may not fit a message."""
        with memory_files.create(b"lockd-client") as file:
            file.write(self._settings.get(number, b""))
            file.seek(0)
            attached = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, file.fileno().to_bytes(4, sys.byteorder))]
            channel.sendmsg([b"%d" % number], attached, poller.NO_SIGPIPE)

    def _is_running(self) -> bool:
        with suppress(ChildProcessError):  # The program has collected it, or is a fork of its parent.
            if self._pid and posix.waitpid(self._pid, os.WNOHANG)[0] == 0:
                return True
        self._pid = 0
        return False

    def end_process(self, *, may_kill: bool = True) -> None:
        if self._is_running() and self._channel is not None:
            self._channel.shutdown(socket.SHUT_RDWR)  # This ends it too, but only once it has finished starting.
            with suppress(PermissionError, ProcessLookupError):
                posix.kill(self._pid, signal.SIGKILL if may_kill else signal.SIGCONT)
            with suppress(ChildProcessError):
                posix.waitpid(self._pid, 0)
        if self._channel is not None:
            self._channel.close()
        self._pid, self._channel = 0, None

    def close(self) -> None:
        """Ends the process, unless the caller is a fork. The memory stays mapped while a lease refers to the table."""
        self.end_process()
        self._memory.close()


launcher: Launcher | None = None


@atexit.register
def _end() -> None:
    process.notice_fork()
    if running := launcher:
        with poller.current().mutex:
            running.end_process(may_kill=False)  # A pool may kill this worker too, so the process needs its name.


def _in_child() -> None:
    global launcher
    inherited, launcher = launcher, None
    if inherited is not None:
        with suppress(OSError):  # Later, a daemon may have opened files with the numbers of these descriptors.
            inherited.table.close()
            inherited.close()


def _collect_orphans() -> None:
    """Collects the renewal processes of killed workers, which a container's first process would keep as zombies."""
    for folder in Path("/proc").glob("[0-9]*") if os.getpid() == 1 else ():
        with suppress(OSError):
            if b" (lockd-renewal) Z 1 " in (folder / "stat").read_bytes():
                posix.waitpid(int(folder.name), os.WNOHANG)


process.after_fork(_in_child)
if sys.platform == "linux" and os.getpid() == 1:
    os.register_at_fork(before=_collect_orphans)
