"""Wraps the system calls that supervision needs, with what remains of each on systems other than Linux."""

import contextlib
import ctypes  # noqa: TID251  # Python has no prctl().
import fcntl
import os
import select
import signal
import sys
import time
from collections.abc import Callable, Set

from lockd.supervision.processes import title_area

IS_LINUX = sys.platform == "linux"

_PR_SET_PDEATHSIG = 1
_PR_SET_NAME = 15
_PR_SET_CHILD_SUBREAPER = 36
_CLOCK: int = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def clock() -> float:
    """Returns the time on a clock that all processes share. Like a lease, it runs while the machine is suspended."""
    return time.clock_gettime(_CLOCK)


def become_subreaper() -> None:
    """Makes this process the parent of its orphaned descendants."""
    _prctl(_PR_SET_CHILD_SUBREAPER, 1)


def signal_when_parent_dies(number: int) -> None:
    _prctl(_PR_SET_PDEATHSIG, number)


def wait_for_signal(numbers: Set[int]) -> tuple[int, int]:
    """Waits for a blocked signal. Returns its number and its sender, which is 0 for a terminal or if it is unknown."""
    if IS_LINUX:
        received = signal.sigwaitinfo(numbers)
        return received.si_signo, received.si_pid
    return signal.sigwait(numbers), 0


def try_signal(send: Callable[[int, int], None], to: int, number: int) -> bool:
    """Sends a signal with `send`, and returns false only if permission is denied."""
    try:
        send(to, number)
    except PermissionError:
        return False
    except ProcessLookupError:  # The process has exited.
        pass
    return True


def signal_until_exit(pid: int, number: int) -> int:
    """Signals a child that exits in response, and returns its wait status. If someone stops it, it is continued."""
    while True:
        os.kill(pid, number)
        os.kill(pid, signal.SIGCONT)
        _, status = os.waitpid(pid, os.WUNTRACED)
        if not os.WIFSTOPPED(status):
            return status


def group_id(pid: int) -> int | None:
    """Returns the process group of a process, or None if there is no such process."""
    try:
        return os.getpgid(pid) if pid else None
    except ProcessLookupError:
        return None


def group_exists(group: int) -> bool:
    try:
        os.killpg(group, 0)
    except OSError as error:
        return not isinstance(error, ProcessLookupError)
    return True


def is_readable(fd: int, seconds: float) -> bool:
    """Waits until a pipe has data or is closed. Unlike select(), it works if a thousand descriptors were inherited."""
    poll = select.poll()
    poll.register(fd, select.POLLIN)
    return bool(poll.poll(max(0.0, seconds) * 1000))


def read_available(fd: int) -> bytes:
    """Returns all that a non-blocking pipe has to read."""
    data = b""
    with contextlib.suppress(BlockingIOError):
        while more := os.read(fd, 65536):
            data += more
    return data


def become_helper(title: str, keep: Set[int]) -> None:
    """Closes all other descriptors of a forked helper process, and changes the name that `ps` and `pkill` see.

    Readers of the command's output must not wait for a helper, and `pkill -f lockd` must not kill it.
    """
    try:
        descriptors = set(map(int, os.listdir("/proc/self/fd" if IS_LINUX else "/dev/fd")))
    except OSError:
        descriptors = set(range(4096))
    for fd in descriptors - keep:
        with contextlib.suppress(OSError):  # One of them was the listing's own.
            os.close(fd)
    set_title(title)


def set_title(title: str) -> None:
    """Changes the name and the command line that `ps` and `pkill` see, as far as the original one has room."""
    # Slurm's proctrack/linuxproc overlooks a process with a space in its name, and all its descendants.
    _prctl(_PR_SET_NAME, title.replace(" ", "-").encode())
    start, end = title_area()
    if start and end > start:
        size = end - start
        ctypes.memmove(start, title.encode()[: size - 1].ljust(size, b"\0"), size)


class Tripwire:
    """A pipe that makes Linux kill a process group once all the processes that have it open are dead.

    Closing either end of a pipe signals the owner of the other end, and the signal can be SIGKILL. This covers the case
    that the supervisor and the watchdog are killed together.
    """

    def __init__(self) -> None:
        self.fds = os.pipe()

    def arm(self, group: int) -> None:
        with contextlib.suppress(OSError):  # The group is gone, or a sandbox lacks the feature.
            for fd in self.fds if IS_LINUX else ():
                fcntl.fcntl(fd, fcntl.F_SETOWN, -group)
                fcntl.fcntl(fd, fcntl.F_SETSIG, signal.SIGKILL)
                fcntl.fcntl(fd, fcntl.F_SETFL, os.O_ASYNC)

    def disarm(self) -> None:
        """Disarms the pipe in all processes, and closes it in this one."""
        for fd in self.fds:
            fcntl.fcntl(fd, fcntl.F_SETFL, 0)
        for fd in self.fds:
            os.close(fd)


def _prctl(option: int, argument: int | bytes) -> None:
    if IS_LINUX:
        ctypes.CDLL(None).prctl(option, argument, 0, 0, 0)
