"""Observes the work and the next holder through one file, without asking lockd anything."""

import fcntl
from pathlib import Path
from typing import NamedTuple

NEXT = "next"


class Entry(NamedTuple):
    """Describes one line of the journal. `writer` is a process ID or NEXT, and `at` is 0 if the line has no time."""

    writer: str
    event: str
    at: float = 0.0


class Journal:
    """A file to which each attempt of the work and the next holder append lines, so that the kernel orders them.

    Each attempt also has a shared flock(2) on the file for as long as it lives.
    """

    def __init__(self, folder: Path) -> None:
        self._file = folder / "journal"
        self._file.touch()

    def note_next_holder(self, event: str = "started") -> None:
        with self._file.open("a") as file:
            file.write(f"{NEXT} {event}\n")

    def writers(self, event: str) -> list[str]:
        """Returns who noted this event, once for each time."""
        return [entry.writer for entry in self._entries() if entry.event == event]

    def is_work_alive(self) -> bool:
        with self._file.open() as file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return True
        return False

    def overlap(self) -> str:
        """Describes the first sign of work after a later attempt or the next holder had started, if there is one."""
        latest = ""
        for writer, event, _ in self._entries():
            if event == "started" and latest != NEXT:
                latest = writer
            elif writer != latest:
                other = "the next holder" if latest == NEXT else f"the attempt in process {latest}"
                return f"process {writer} worked after {other} had started"
        return ""

    def after_next_holder(self) -> list[Entry]:
        """Returns what was noted after the next holder had got the lock. Use it if the work has parallel processes."""
        entries = self._entries()
        writers = [entry.writer for entry in entries]
        return entries[writers.index(NEXT) + 1 :] if NEXT in writers else []

    def _entries(self) -> list[Entry]:
        lines = (line.split() for line in self._file.read_text().split("\n")[:-1])
        return [Entry(writer, event, *map(float, time)) for writer, event, *time in lines]
