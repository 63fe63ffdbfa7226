"""Collects the renewal processes of killed workers, which a container's first process would keep as zombies.

It leaves all other children alone, because the program may be about to ask for their exit codes.
"""

import os
import signal
import sys
import time
from contextlib import suppress
from io import FileIO  # A user's test may have mocked open().

from lockd_client._runtime import greenlets

if sys.platform == "linux":
    import posix  # gevent and eventlet patch the functions of `os` to let other greenlets run.

COLLECT_EVERY_S = 0.1
CPU_SHARE_MAX = 0.01
"""The program may leave thousands of other zombies, and each round has to look at all of them."""
_BLOCKED_FIELD = 29  # in /proc/PID/stat, counted from the one after the name


def blocked_signals() -> set[signal.Signals]:
    """Returns the signals that a renewal process blocks, so that it outlasts the one that begins a shutdown.

    SIGWINCH does nothing. It is left out as a mark, by which a process that dies before it can set its name is known.
    """
    return set(signal.valid_signals()) - {signal.SIGKILL, signal.SIGSTOP, signal.SIGWINCH}


def collect(pid: int) -> None:
    """Collects a child if it has ended and was a renewal process."""
    with suppress(OSError):
        if posix.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT):
            with FileIO(f"/proc/{pid}/stat") as file:
                name, _, fields = file.readall().rpartition(b") ")
            mark = sum(1 << number - 1 for number in blocked_signals() if number < 32)  # That file shows no others.
            if name.endswith(b" (lockd-renewal") or int(fields.split()[_BLOCKED_FIELD]) == mark:
                posix.waitpid(pid, os.WNOHANG)


def start_collecting() -> None:
    """Starts a thread that collects them. It takes no signals, since the program may be waiting for them."""
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        with suppress(RuntimeError):  # The process has reached its thread limit.
            greenlets.start_native_thread(_keep_collecting)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _keep_collecting() -> None:
    while True:
        began = time.thread_time()
        with suppress(OSError):  # There are no children.
            if posix.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
                for name in filter(str.isdigit, posix.listdir("/proc")):
                    collect(int(name))
        pause = max(COLLECT_EVERY_S, (time.thread_time() - began) / CPU_SHARE_MAX)
        signal.sigtimedwait((), pause)  # gevent or a test may have replaced `sleep()`.
