"""Diverts standard output and standard error, so that no library can block by writing to them directly.

Both descriptors become a non-blocking pipe, from which a thread passes each line on. This catches `print()` as well as
C code, such as gRPC's core. The pipe must not block, because C code may write while it holds the GIL, which the thread
needs for reading.
"""

import faulthandler
import fcntl
import io
import os
import select
import stat
import sys
import threading
from collections.abc import Callable
from contextlib import suppress

from lockd.logs.writer import start_thread

STDOUT, STDERR = 1, 2
PIPE_BYTES = 1024 * 1024
LINE_BYTES_MAX = 64 * 1024


class _Stream(io.TextIOWrapper):
    """Replaces sys.stdout or sys.stderr. It has no buffer, so a full pipe loses text instead of raising an error."""

    def __init__(self, fd: int) -> None:
        self._is_terminal = os.isatty(fd)
        super().__init__(io.FileIO(fd, "w", closefd=False), "utf-8", "backslashreplace", write_through=True)

    def isatty(self) -> bool:
        return self._is_terminal


class Diversion:
    """Passes everything that this process writes to its standard streams to `put`, one line at a time."""

    def __init__(self, put: Callable[[bytes], None]) -> None:
        self._put = put
        self._unfinished = b""
        self._reading = threading.Lock()
        self._originals = {fd: os.dup(fd) for fd in (STDOUT, STDERR)}
        _report_crashes(self._originals[STDERR])
        self._pipe, write_end = os.pipe()
        os.set_blocking(self._pipe, False)
        os.set_blocking(write_end, False)
        with suppress(AttributeError, OSError):  # Only Linux can enlarge a pipe.
            fcntl.fcntl(write_end, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
        sys.stdout = _Stream(STDOUT)
        sys.stderr = _Stream(STDERR)
        for fd in self._originals:
            os.dup2(write_end, fd)
        start_thread(self._run, "lockd-stderr")  # `write_end` stays open, so that the pipe never ends.

    def flush(self) -> None:
        """Passes on all that has been written so far, including an unfinished line."""
        with self._reading:
            self._read()
            self._finish_line()

    def undo(self) -> None:
        """Gives the process its original streams back."""
        for fd, original in self._originals.items():
            os.dup2(original, fd)

    def _run(self) -> None:
        while True:
            select.select([self._pipe], [], [])
            with self._reading:
                self._read()

    def _read(self) -> None:
        with suppress(BlockingIOError):
            *lines, self._unfinished = (self._unfinished + os.read(self._pipe, PIPE_BYTES)).split(b"\n")
            for line in lines:
                self._put(line + b"\n")
            if len(self._unfinished) > LINE_BYTES_MAX:
                self._finish_line()

    def _finish_line(self) -> None:
        if self._unfinished:
            self._put(self._unfinished + b"\n")
            self._unfinished = b""


def open_closed_streams() -> None:
    """Opens /dev/null for each standard stream that is closed, so that no other file gets its descriptor."""
    while (fd := os.open(os.devnull, os.O_RDWR)) <= STDERR:
        os.set_inheritable(fd, True)
    os.close(fd)
    if sys.stderr is None:
        sys.stderr = _Stream(STDERR)


def _report_crashes(log_fd: int) -> None:
    """Makes a crash, such as a segmentation fault, write its traceback past the queue, whose thread dies with it.

    A crashed process must not wait for a reader, so a pipe or a terminal is opened again as non-blocking. That is not
    possible for a socket, which gets the traceback only if the operator has set PYTHONFAULTHANDLER.
    """
    if faulthandler.is_enabled() or stat.S_ISREG(os.fstat(log_fd).st_mode):
        faulthandler.enable(log_fd)
        return
    with suppress(OSError):
        faulthandler.enable(os.open(f"/proc/self/fd/{log_fd}", os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY))
