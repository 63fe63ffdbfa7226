"""Writes log lines from a thread of its own, so that a log that nobody reads, or a full disk, delays nothing else."""

import itertools
import os
import select
import signal
import threading
import time
from collections import Counter, deque
from collections.abc import Callable
from enum import IntEnum

BYTES_MAX = 8 * 1024 * 1024
"""The total size of the lines that may wait to be written."""

LINE_OVERHEAD = 150
"""The memory, in bytes, that a waiting line needs besides its text."""

RESERVED_BYTES = 64 * 1024
"""The newest lines of each rank are kept up to this size, so that a full queue still has room for a fatal error."""

REPORT_EVERY_S = 10.0
"""Dropped lines are reported when the queue is empty again, and at this interval while the reader is too slow."""

RETRY_S = 0.1

STALLED_S, FLUSH_S = 2.0, 10.0
"""flush() gives up when nothing has been written for STALLED_S, and after FLUSH_S in any case."""


class Rank(IntEnum):
    """The importance of a line. A full queue drops the oldest lines of the lowest rank."""

    OTHER = 0
    DENIAL = 1
    """An audit line about a rejected caller. Anyone can cause these, so they must not displace those of actions."""
    ACTION = 2


class LogQueue:
    """A bounded queue of lines, which a thread writes to a file descriptor in the order of their arrival."""

    def __init__(self, fd: int, report: Callable[[Counter[Rank]], bytes]) -> None:
        """Starts the thread. `report` returns the line that says how many lines of each rank have been dropped."""
        self.dropped = Counter[Rank]()
        """The number of lines that have been dropped so far."""
        self._fd, self._report = fd, report
        self._lines = [deque[tuple[int, bytes]]() for _ in Rank]
        self._sizes = [0 for _ in Rank]
        self._numbers = itertools.count()
        self._unreported = Counter[Rank]()
        self._reported_at = float("-inf")
        self._written = 0
        self._is_writing = False
        self._changed = threading.Condition()  # It is re-entrant, because finalizers and signal handlers may log.
        start_thread(self._run, "lockd-log")

    def put(self, line: bytes, rank: Rank = Rank.OTHER) -> None:
        """Adds a line, which must end with a newline. This never waits for the log."""
        with self._changed:
            self._lines[rank].append((next(self._numbers), line))
            self._sizes[rank] += len(line) + LINE_OVERHEAD
            while sum(self._sizes) > BYTES_MAX:
                lowest = next(each for each in Rank if self._sizes[each] > RESERVED_BYTES)
                self._pop(lowest)
                self.dropped[lowest] += 1
                self._unreported[lowest] += 1
            self._changed.notify_all()

    def flush(self) -> bool:
        """Waits for all lines to be written, as long as the log accepts them. Returns whether they all were."""
        idle_rounds = 0
        with self._changed:
            for _ in range(round(FLUSH_S / RETRY_S)):  # Counting rounds ignores a pause of the whole process.
                written = self._written
                if self._changed.wait_for(lambda: not (self._is_writing or self._has_work()), RETRY_S):
                    return True
                idle_rounds = idle_rounds + 1 if self._written == written else 0
                if idle_rounds * RETRY_S >= STALLED_S:
                    break
        return False

    def _has_work(self) -> bool:
        return any(self._lines) or bool(self._unreported)

    def _pop(self, rank: Rank) -> bytes:
        _, line = self._lines[rank].popleft()
        self._sizes[rank] -= len(line) + LINE_OVERHEAD
        return line

    def _run(self) -> None:
        if _ends_within_a_line(self._fd):
            self._write(b"\n")
        while True:
            with self._changed:
                self._is_writing = False
                self._changed.notify_all()
                self._changed.wait_for(self._has_work)
                self._is_writing = True
                data = self._take_lines()
                dropped = self._take_unreported()
            self._write(data)
            if dropped:
                self._write(self._report(dropped))

    def _take_lines(self) -> bytes:
        """Removes the oldest lines, up to the size that a pipe accepts whole, so that no other writer splits one."""
        data = b""
        while waiting := [(*self._lines[rank][0], rank) for rank in Rank if self._lines[rank]]:
            _, line, rank = min(waiting)
            if data and len(data) + len(line) > select.PIPE_BUF:
                break
            data += self._pop(rank)
        return data

    def _take_unreported(self) -> Counter[Rank]:
        now = time.monotonic()
        if not self._unreported or (any(self._lines) and now - self._reported_at < REPORT_EVERY_S):
            return Counter()
        dropped = self._unreported
        self._unreported = Counter()
        self._reported_at = now
        return dropped

    def _write(self, data: bytes) -> None:
        """Writes whole lines, however long that takes. A line that an error has cut short is repeated on a new line."""
        done = 0
        while done < len(data):
            try:
                done += os.write(self._fd, data[done:])
                self._written += 1
            except BlockingIOError:  # Another process has made the shared descriptor non-blocking.
                select.select([], [self._fd], [], RETRY_S)
            except OSError:
                start = data.rfind(b"\n", 0, done) + 1
                if start < done and not data.startswith(b"\n", done):
                    data, done = b"\n" + data[start:], 0
                time.sleep(RETRY_S)


def start_thread(target: Callable[[], None], name: str) -> None:
    """Starts a daemon thread that receives no signals, so that they all reach the threads that wait for them."""
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        threading.Thread(target=target, name=name, daemon=True).start()
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _ends_within_a_line(fd: int) -> bool:
    """Returns whether the log is a file whose last line an earlier process left unfinished, as far as that is known."""
    path = f"/dev/fd/{fd}"  # The descriptor itself is not open for reading.
    try:
        if not os.path.isfile(path):
            return False
        with open(path, "rb") as file:
            size = os.fstat(fd).st_size
            return size > 0 and os.pread(file.fileno(), 1, size - 1) not in (b"\n", b"")
    except OSError:
        return False
