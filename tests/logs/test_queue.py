"""Tests that the log queue never waits, drops the least important lines first, and survives partial writes."""

import errno
import os
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from threading import Event
from types import SimpleNamespace

import pytest

from lockd.logs import writer
from lockd.logs.writer import LINE_OVERHEAD, LogQueue, Rank
from tests.support.eventually import TIMEOUT_S, eventually

LINE_BYTES = 50
ROOM = 10
"""The queue has room for this many lines, of which one is reserved for each rank."""


class Log:
    """A log file that can be blocked, and whose disk can fill up."""

    def __init__(self, path: Path, fd: int) -> None:
        self.path, self.fd = path, fd
        self.is_open, self.has_blocked, self.has_failed = Event(), Event(), Event()
        self.is_open.set()
        self.free_bytes = 10**9

    def write(self, fd: int, data: bytes) -> int:
        if not self.is_open.is_set():
            self.has_blocked.set()
            self.is_open.wait()
        if not self.free_bytes:
            self.has_failed.set()
            raise OSError(errno.ENOSPC, "No space left on device")
        written = os.write(fd, data[: self.free_bytes])
        self.free_bytes -= written
        return written

    def queue(self) -> LogQueue:
        return LogQueue(self.fd, lambda dropped: b"dropped:%d,%d,%d\n" % tuple(dropped[rank] for rank in Rank))

    def blocked_queue(self) -> LogQueue:
        queue = self.queue()
        self.is_open.clear()
        queue.put(b"first\n")
        assert self.has_blocked.wait(TIMEOUT_S)
        return queue

    def lines_after(self, queue: LogQueue) -> list[str]:
        self.is_open.set()
        eventually(queue.flush)
        return [line.strip() for line in self.path.read_text().splitlines()]


@pytest.fixture
def log(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Log]:
    with (tmp_path / "log").open("ab") as file:
        log = Log(tmp_path / "log", file.fileno())
        monkeypatch.setattr(writer, "os", SimpleNamespace(**vars(os) | {"write": log.write}))
        monkeypatch.setattr(writer, "BYTES_MAX", ROOM * (LINE_BYTES + LINE_OVERHEAD))
        monkeypatch.setattr(writer, "RESERVED_BYTES", LINE_BYTES + LINE_OVERHEAD)
        yield log


def put(queue: LogQueue, rank: Rank, count: int) -> None:
    for number in range(count):
        queue.put(f"{rank.name}{number}".ljust(LINE_BYTES - 1).encode() + b"\n", rank)


def test_lines_of_all_ranks_are_written_in_the_order_of_their_arrival(log: Log):
    queue = log.blocked_queue()
    for rank in (Rank.DENIAL, Rank.OTHER, Rank.ACTION, Rank.OTHER):
        put(queue, rank, 1)
    assert log.lines_after(queue) == ["first", "DENIAL0", "OTHER0", "ACTION0", "OTHER0"]


def test_full_queue_drops_audit_lines_last_and_reports_the_counts_afterwards(log: Log):
    queue = log.blocked_queue()
    put(queue, Rank.OTHER, 100)
    put(queue, Rank.ACTION, 8)
    put(queue, Rank.DENIAL, 100)
    assert queue.dropped == Counter({Rank.OTHER: 99, Rank.DENIAL: 99})
    actions = [f"ACTION{number}" for number in range(8)]
    assert log.lines_after(queue) == ["first", "OTHER99", *actions, "DENIAL99", "dropped:99,99,0"]


def test_last_error_is_kept_even_if_audit_lines_fill_the_queue(log: Log):
    queue = log.blocked_queue()
    put(queue, Rank.ACTION, 100)
    queue.put(b"fatal\n")
    assert log.lines_after(queue)[-3:] == ["ACTION99", "fatal", "dropped:0,0,91"]


def test_flush_gives_up_on_a_blocked_log(log: Log, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(writer, "STALLED_S", 0.1)
    queue = log.blocked_queue()
    assert not queue.flush()
    assert log.lines_after(queue) == ["first"]


@pytest.mark.parametrize(("free_bytes", "remains"), [(0, []), (3, ["fir"]), (5, []), (6, [])])
def test_line_that_a_full_disk_cut_short_is_written_again_whole(log: Log, free_bytes: int, remains: list[str]):
    log.free_bytes = free_bytes
    queue = log.queue()
    queue.put(b"first\n")
    queue.put(b"second\n")
    assert log.has_failed.wait(TIMEOUT_S)
    log.free_bytes = 1000
    assert log.lines_after(queue) == [*remains, "first", "second"]


@pytest.mark.linux
@pytest.mark.parametrize("before", ["half a line", "a whole line\n"])
def test_first_line_is_not_joined_to_what_an_earlier_process_left(log: Log, before: str):
    log.path.write_text(before)
    queue = log.queue()
    queue.put(b"first\n")
    assert log.lines_after(queue) == [before.strip(), "first"]
