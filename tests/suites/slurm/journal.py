"""Observes a job's program and the next holder of its lock through one file, without asking lockd or Slurm."""

import fcntl
import time
from pathlib import Path
from typing import NamedTuple

NEXT = "next"


class Entry(NamedTuple):
    """One line of the journal. `writer` is the process ID of a program, or NEXT."""

    writer: str
    event: str
    at: float


class Journal:
    """A file to which the programs and the next holder append lines. Each program has a shared flock(2) on it."""

    def __init__(self, folder: Path) -> None:
        self._file = folder / "journal"
        self._file.touch()

    def note_next_holder(self) -> None:
        with self._file.open("a") as file:
            file.write(f"{NEXT} granted {time.monotonic()}\n")

    def writers(self, event: str) -> list[str]:
        """Returns who noted this event, once for each time."""
        return [entry.writer for entry in self._entries() if entry.event == event]

    def is_program_alive(self) -> bool:
        with self._file.open() as file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return True
        return False

    def overlap(self) -> list[Entry]:
        """Returns what the programs noted after the next holder had got the lock."""
        entries = self._entries()
        writers = [entry.writer for entry in entries]
        return entries[writers.index(NEXT) + 1 :] if NEXT in writers else []

    def _entries(self) -> list[Entry]:
        lines = (line.split() for line in self._file.read_text().split("\n")[:-1])
        return [Entry(writer, event, float(at)) for writer, event, at in lines]
