"""Observes the work and the next holder through one file, without asking lockd anything."""

import fcntl
from pathlib import Path

NEXT = "next"


class Journal:
    """A file to which each attempt of the work and the next holder append lines, so that the kernel orders them.

    A line has the writer, which is a process ID or NEXT, and an event. Each attempt also has a shared flock(2) on the
    file for as long as it lives.
    """

    def __init__(self, folder: Path) -> None:
        self._file = folder / "journal"
        self._file.touch()

    def note_next_holder(self) -> None:
        with self._file.open("a") as file:
            file.write(f"{NEXT} started\n")

    def writers(self, event: str) -> list[str]:
        return [writer for writer, each in self._lines() if each == event]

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
        for writer, event in self._lines():
            if event == "started" and latest != NEXT:
                latest = writer
            elif writer != latest:
                other = "the next holder" if latest == NEXT else f"the attempt in process {latest}"
                return f"process {writer} worked after {other} had started"
        return ""

    def _lines(self) -> list[list[str]]:
        return [line.split() for line in self._file.read_text().split("\n")[:-1]]
