"""Starts and ends one renewal process, so that it is left neither running nor as a zombie."""

import os
import signal
import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from io import FileIO  # A user's test may have mocked open().
from pathlib import Path

from lockd_client._renewal import header, orphans
from lockd_client._runtime import greenlets, memory_files, poller

if sys.platform == "linux":
    import posix  # gevent and eventlet patch the functions of `os` to let other greenlets run.

SCRIPT = Path(__file__).absolute().parents[1] / "_renewal_process.py"
LAST_WORDS_BYTES = 500

_uncollected: list[int] = []  # These have ended, and were left to the program's handler of SIGCHLD.


def interpreter() -> str:
    """Returns the path of this installation's Python. Under uWSGI, `sys.executable` would start the server again."""
    return f"{sys.base_exec_prefix}/bin/python{sys.version_info.major}.{sys.version_info.minor}{sys.abiflags}"


class Child:
    """A renewal process that serves the table in `memory`. Creating it can fail."""

    def __init__(self, memory: FileIO) -> None:
        # Secrets reach the process only through the socket. It ignores PYTHONPATH until it imports the client.
        environment = {name: value for name, value in os.environ.items() if not name.startswith("LOCKD_")}
        folders = [*(path for path in sys.path if isinstance(path, str)), str(SCRIPT.parents[1])]
        environment["PYTHONPATH"] = os.pathsep.join(map(os.path.abspath, folders))
        self._channel, theirs = greenlets.sockets().socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs, FileIO("/proc/self/status") as status:
            self._output = memory_files.create(b"lockd-output")
            try:
                self._channel.setblocking(False)
                theirs.set_inheritable(theirs.fileno() == 0)
                socket.send_fds(self._channel, [header.RELEASE.encode()], [memory.fileno(), status.fileno()])
                self._pid = posix.posix_spawn(
                    interpreter(),
                    [interpreter(), "-I", "-S", "-B", str(SCRIPT)],
                    environment,
                    file_actions=[
                        (os.POSIX_SPAWN_DUP2, theirs.fileno(), 0),
                        (os.POSIX_SPAWN_DUP2, self._output.fileno(), 2),
                        (os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0),
                    ],
                    setpgroup=0,  # Jupyter would wait for a process of its own group to end.
                    setsigmask=orphans.blocked_signals(),
                )
            except BaseException:
                self._close()
                raise
        collect_ended()

    def send(self, number: int, settings: bytes) -> None:
        """Sends a client's settings in an anonymous file, since a bundle of certificates may not fit a message."""
        with memory_files.create(b"lockd-client") as file:
            file.write(settings)
            file.seek(0)
            attached = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, file.fileno().to_bytes(4, sys.byteorder))]
            self._channel.sendmsg([b"%d" % number], attached, poller.NO_SIGPIPE)

    def how_it_ended(self) -> str:
        """Returns the rest of a sentence about the process, or an empty string if it is running."""
        try:
            if (ended := posix.waitid(os.P_PID, self._pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)) is None:
                return ""
            if ended.si_code != os.CLD_EXITED:
                return f"was killed by signal {ended.si_status}"
        except ChildProcessError:  # The program has collected it, or is a fork of its parent.
            pass
        with suppress(OSError):
            output = self._output.fileno()
            tail = os.pread(output, LAST_WORDS_BYTES, max(0, os.fstat(output).st_size - LAST_WORDS_BYTES))
            if lines := tail.decode(errors="replace").strip().splitlines():
                return f"had failed ({lines[-1]})"
        return "had ended"

    def end(self) -> None:
        """Ends the process, unless the caller is a fork of its parent.

        If the program handles SIGCHLD, its handler is about to look for a child, and may take any exit code but 0 for
        the crash of a worker. So the process then gets time to exit, and is collected only later.
        """
        has_handler = callable(signal.getsignal(signal.SIGCHLD))
        with suppress(ChildProcessError):
            if posix.waitid(os.P_PID, self._pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is None:
                self._channel.shutdown(socket.SHUT_RDWR)  # This ends it too, even if the program has changed its user.
                with suppress(PermissionError, ProcessLookupError):
                    posix.kill(self._pid, signal.SIGCONT if has_handler else signal.SIGKILL)
            posix.waitid(os.P_PID, self._pid, os.WEXITED | (os.WNOWAIT if has_handler else 0))
            if has_handler:
                _uncollected.append(self._pid)
        self._close()

    def _close(self) -> None:
        self._channel.close()
        self._output.close()


def collect_ended() -> None:
    """Collects the processes that the program's handler of SIGCHLD has not."""
    while _uncollected:
        orphans.collect(_uncollected.pop())


def last_steps(child: Child | None) -> list[Callable[[], object]]:
    """Returns functions in C that end and collect the process, just before the program exits.

    They let no other thread run. One that got the GIL might keep it, and go on with work whose lock has been lost.
    """
    import ctypes  # noqa: TID251  # The functions of `os` release the GIL.

    libc = ctypes.PyDLL(None)
    steps: list[Callable[[], object]] = [partial(libc.waitpid, pid, None, os.WNOHANG) for pid in _uncollected]
    if child is not None and libc.waitpid(child._pid, None, os.WNOHANG) == 0:
        steps += [
            partial(libc.shutdown, child._channel.fileno(), socket.SHUT_RDWR),
            partial(libc.kill, child._pid, signal.SIGKILL),
            partial(libc.waitpid, child._pid, None, 0),
        ]
    return steps
