"""Kills the command of `lockd run`, with everything that it started, if `lockd run` itself is killed. Linux only.

The watchdog is a process between `lockd run` and the command. It is a subreaper, so all descendants of the command stay
below it, whatever they do to their process group or environment. It has its own process group and title, so that
`kill -9 %1` and `pkill -f lockd` do not reach it. While `lockd run` is alive, the watchdog only reports the wait
statuses of its children through a pipe.
"""

import contextlib
import ctypes
import os
import signal
import struct
import sys
from collections.abc import Callable
from typing import NoReturn

from lockd.cli.run.processes import attached, descendants, is_stopped, title_area

_PR_SET_PDEATHSIG = 1
_PR_SET_NAME = 15
_PR_SET_CHILD_SUBREAPER = 36

_REPORT = struct.Struct("ii")
"""A report is a process ID and its wait status. The first report only announces the command's process ID."""
_NO_CHILDREN = 0
"""This process ID marks the last report, after which the watchdog exits."""

_RELAYED = {signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2}
"""If the command sends one of these signals to its parent, the watchdog passes it on to `lockd run`."""


def is_supported() -> bool:
    return sys.platform == "linux" and os.path.exists("/proc/self/stat")


def become_subreaper() -> None:
    """Makes this process the parent of its orphaned descendants."""
    _prctl(_PR_SET_CHILD_SUBREAPER, 1)


def signal_when_parent_dies(number: int) -> None:
    _prctl(_PR_SET_PDEATHSIG, number)


class Watchdog:
    """Starts a watchdog process, and reads its reports. The watchdog forks a child that calls `run_child`.

    `run_child` takes the process ID of its parent. `pid` is the watchdog's, or 0 once it has exited.
    """

    def __init__(self, run_child: Callable[[int], NoReturn]) -> None:
        self._read_fd, write_fd = os.pipe()
        parent = os.getpid()
        self.pid = os.fork()
        if self.pid == 0:
            try:
                os.close(self._read_fd)
                _guard(parent, write_fd, run_child)
            finally:  # The parent's code must never run in this process.
                os._exit(0)
        os.close(write_fd)
        first = os.read(self._read_fd, _REPORT.size)
        if not first:
            raise ChildProcessError("the process for the command could not be started")
        self.command_pid: int = _REPORT.unpack(first)[0]
        os.set_blocking(self._read_fd, False)

    def next_change(self) -> tuple[int, int] | None:
        """Returns the process ID and wait status of a process that has exited or stopped, without blocking."""
        with contextlib.suppress(BlockingIOError):
            while report := os.read(self._read_fd, _REPORT.size):
                pid, status = _REPORT.unpack(report)
                if pid == _NO_CHILDREN:
                    self.dismiss()
                elif not os.WIFSTOPPED(status) or is_stopped(pid):  # It may have been continued since the report.
                    return pid, status
        return None

    def dismiss(self) -> None:
        """Ends the watchdog. Processes that are left below it keep running, except for the command itself."""
        pid, self.pid = self.pid, 0
        if pid:
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)


# ---- in the watchdog


def _guard(parent: int, write_fd: int, run_child: Callable[[int], NoReturn]) -> None:
    """Starts the command's process, and reports on it until no process is left or the parent has died."""
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    os.setpgid(0, 0)
    become_subreaper()
    signal_when_parent_dies(signal.SIGCONT)  # This signal also wakes a watchdog that has been stopped.
    own, command = os.getpid(), os.fork()
    if command == 0:
        os.close(write_fd)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        run_child(own)
    with contextlib.suppress(OSError):  # The child has already done this, or has exited.
        os.setpgid(command, command)
    # Readers of the command's output must not wait for this process to close it.
    for fd in set(map(int, os.listdir("/proc/self/fd"))) - {write_fd}:
        with contextlib.suppress(OSError):  # One of them was the listing's own.
            os.close(fd)
    with contextlib.suppress(BrokenPipeError, ProcessLookupError):  # The parent has died.
        os.write(write_fd, _REPORT.pack(command, 0))
        _set_title(f"watchdog {parent}")
        while os.getppid() == parent:
            received = signal.sigwaitinfo({signal.SIGCHLD, signal.SIGCONT, *_RELAYED})
            if received.si_signo in _RELAYED:
                if _is_in_group(received.si_pid, command):
                    os.kill(parent, received.si_signo)
                continue
            reports, has_children = _collect(command)
            os.write(write_fd, reports)
            os.kill(parent, signal.SIGCHLD)
            if not has_children:
                return
    _kill_descendants()


def _collect(command: int) -> tuple[bytes, bool]:
    """Reaps the children that have exited. Returns the reports to send, and whether any child is left."""
    reports = b""
    try:
        while (changed := os.waitpid(-1, os.WNOHANG | os.WUNTRACED))[0]:
            if changed[0] == command or os.WIFSTOPPED(changed[1]):
                reports += _REPORT.pack(*changed)
    except ChildProcessError:
        return reports + _REPORT.pack(_NO_CHILDREN, 0), False
    return reports, True


def _kill_descendants() -> None:
    """Kills the processes that `lockd run` would kill if it lost the lock, which are all except detached daemons."""
    sessions, killed = {os.getsid(0)}, set[int]()

    def survivors() -> list[int]:
        found = attached(descendants(os.getpid()), sessions)
        sessions.update(process.session for process in found)
        return [process.pid for process in found if process.pid not in killed]

    while pids := survivors() or survivors():  # Scan twice, because a process may fork and exit during a scan.
        killed.update(pids)
        for pid in pids:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.kill(pid, signal.SIGKILL)


def _is_in_group(pid: int, group: int) -> bool:
    try:
        return os.getpgid(pid) == group
    except ProcessLookupError:
        return False


def _set_title(title: str) -> None:
    """Changes the name and the command line that `ps` and `pkill` see for this process."""
    # Slurm's proctrack/linuxproc overlooks a process with a space in its name, and all its descendants.
    _prctl(_PR_SET_NAME, title.replace(" ", "-").encode())
    start, end = title_area()
    if start and end > start:
        size = end - start
        ctypes.memmove(start, title.encode()[: size - 1].ljust(size, b"\0"), size)


def _prctl(option: int, argument: int | bytes) -> None:
    ctypes.CDLL(None).prctl(option, argument, 0, 0, 0)
