"""Keeps a renewal process running, and has what all clients of this process share with it."""

import atexit
import math
import mmap
import operator
import os
import sys
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from itertools import count

from lockd_client._renewal import child, table
from lockd_client._runtime import memory_files, poller, process
from lockd_client._runtime.process import monotonic
from lockd_client.clock import system_readings

CHECK_S = 1.0
"""A renewal process that has ended is normally replaced after at most this long."""
RESTART_MAX_S = 60.0
"""If the processes keep failing, the time from one start to the next doubles up to this limit."""


def why_unavailable() -> str:
    """Returns why this program can have no renewal process, or an empty string if it can."""
    if os.environ.get("LOCKD_RENEWAL_PROCESS") == "0":
        return "LOCKD_RENEWAL_PROCESS is 0"
    if sys.platform != "linux":
        return "that needs Linux"
    paths = child.interpreter(), child.SCRIPT
    return next((f"there is no {path}" for path in paths if not os.path.isfile(path)), "")


class Launcher:
    """A lease table and its renewal process. Callers must hold the poller's mutex. Creating it can fail."""

    def __init__(self) -> None:
        import fcntl  # Windows has none.

        self._memory = memory_files.create(b"lockd-leases")
        self._memory.truncate(table.BYTES)
        self.table = table.Table(mmap.mmap(self._memory.fileno(), 0))
        fcntl.lockf(self._memory, fcntl.LOCK_EX)
        self.free_slots: list[int] = []
        self.child: child.Child | None = None
        self._settings: dict[int, bytes] = {}
        self._numbers = count(1)
        self._unsent: deque[int] = deque()
        self._user, self._checked_at = (-1, -1), -math.inf
        self._next_start, self._restart_s = -math.inf, CHECK_S
        self._problem, self._problem_ended_at = "", -math.inf  # the last one, and the BOOTTIME at which it was overcome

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

    def ensure_running(self) -> None:
        """Starts the process if it is not running as the program's present user, and sends it what it lacks."""
        try:
            user = os.geteuid(), os.getegid()
            if self._user != user or monotonic() > self._checked_at + CHECK_S:
                self._check(user)
            while self._unsent and self.child is not None:
                self.child.send(self._unsent[0], self._settings.get(self._unsent[0], b""))
                self._unsent.popleft()
                self._problem_ended_at = min(self._problem_ended_at, system_readings()[0])
        except Exception as error:  # noqa: BLE001  # No call may fail for this, even under an audit hook or a mock.
            self._problem, self._problem_ended_at = f"could not be set up ({error})", math.inf

    def problem_since(self, boottime: float) -> str:
        """Returns what has gone wrong with the process since this time, as the rest of a sentence, if anything has."""
        ending = self.child.how_it_ended() if self.child is not None else ""
        return ending or (self._problem if self._problem_ended_at > boottime else "")

    def _check(self, user: tuple[int, int]) -> None:
        time = self._checked_at = monotonic()
        if self.child is not None and (ending := self.child.how_it_ended()):
            self._problem, self._problem_ended_at = ending, math.inf
            self._restart_s = min(2 * self._restart_s, RESTART_MAX_S)
            self.end_process()
        if self._user != user or (self.child is None and time >= self._next_start):
            self._user, self._next_start = user, time + self._restart_s
            self.end_process()
            self.table.header.ready_at = math.inf
            self.child = child.Child(self._memory)
            self._unsent = deque(self._settings)
            _wrap_exit()

    def end_process(self) -> None:
        if (ending := self.child) is not None:
            self.child = None
            ending.end()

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
            running.end_process()
    child.collect_ended()


@cache
def _wrap_exit() -> None:
    """Makes `os._exit()` collect the process. The workers of multiprocessing, Celery and RQ end with that function."""
    original: Callable[[int], None] = os._exit

    def _exit(status: int) -> None:
        steps = []
        try:
            steps = child.last_steps(launcher.child if launcher else None)
        finally:  # Neither an audit hook nor a signal may keep the program from ending.
            steps.append(partial(original, status))
            list(map(operator.call, steps))  # A loop in Python would pass the GIL on.

    _exit.__module__, _exit.__qualname__ = "os", "_exit"  # It is pickled by this name.
    os._exit = _exit  # type: ignore[assignment]  # It returns only if `original` is a mock.


def _in_child() -> None:
    global launcher
    inherited, launcher = launcher, None
    if inherited is not None:
        with suppress(OSError):  # Later, a daemon may have opened files with the numbers of these descriptors.
            inherited.table.close()
            inherited.close()


process.after_fork(_in_child)
