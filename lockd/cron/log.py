"""Writes the scheduler's messages and its jobs' output to stdout, without depending on a reader."""

import logging
import threading
import time
from collections import Counter

from lockd.escape import escaped
from lockd.logs.writer import BYTES_MAX, LINE_OVERHEAD, LogQueue, Rank
from lockd.wording import counted
from lockd_client.clock import unix_time

STDOUT = 1
BURST_BYTES = BYTES_MAX // 4
"""After this much output, jobs wait for the reader to catch up, so that a slow one loses nothing."""
BLOCKED_S = 60.0
"""If the reader does not catch up, jobs do not wait for it again for this long, and their oldest lines are dropped."""


class Log:
    """Writes the scheduler's output. Each line begins with the local time and the name of its job."""

    def __init__(self, fd: int = STDOUT) -> None:
        self._queue = LogQueue(fd, _report_dropped)
        self._relaying = threading.Lock()
        self._burst = 0
        self._blocked_until = 0.0

    def say(self, text: str, job: str = "") -> None:
        """Adds a message of the scheduler. This never waits, and the output of jobs does not displace it."""
        for line in escaped(text, keep="\\\n").split("\n"):
            self._queue.put(_line(f"{job or 'lockd cron'}: {line}\n"), Rank.ACTION)

    def relay(self, job: str, lines: list[bytes]) -> None:
        """Adds lines that a job has written. It may wait for a few seconds, so only that job's thread calls it."""
        prefix = _line(f"{job} | ")
        with self._relaying:
            for line in lines:
                self._queue.put(prefix + line + b"\n")
                self._burst += len(prefix) + len(line) + LINE_OVERHEAD
                if self._burst > BURST_BYTES:
                    self._burst = 0
                    if time.monotonic() >= self._blocked_until and not self._queue.flush():
                        self._blocked_until = time.monotonic() + BLOCKED_S

    def flush(self) -> None:
        self._queue.flush()


class ClientWarnings(logging.Handler):
    """Adds the warnings of the client library to a log."""

    def __init__(self, log: Log) -> None:
        super().__init__(logging.WARNING)
        self._log = log

    def emit(self, record: logging.LogRecord) -> None:
        self._log.say(f"warning: {record.getMessage()}")


def _line(text: str) -> bytes:
    return f"{time.strftime('%Y-%m-%d %H:%M:%S', time.localtime(unix_time()))} {text}".encode(errors="backslashreplace")


def _report_dropped(dropped: Counter[Rank]) -> bytes:
    return _line(f"lockd cron: dropped {counted(dropped.total(), 'line')}, because this output was blocked\n")
