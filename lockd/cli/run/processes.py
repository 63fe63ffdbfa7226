"""Lists the descendants of a process from Linux's /proc."""

import os
from collections import defaultdict
from collections.abc import Iterator, Set
from dataclasses import dataclass

from lockd.escape import escaped

_SHOWN_MAX = 60  # characters of a command line
_STOPPED = "Tt"
_DEAD = "ZXx"


@dataclass(frozen=True, slots=True)
class Process:
    """A snapshot of one process. A negative `pid` represents a whole process group whose members are unknown."""

    pid: int
    name: str
    state: str
    parent: int
    group: int
    session: int

    @property
    def is_stopped(self) -> bool:
        return self.state in _STOPPED

    def described(self) -> str:
        """Describes the process for a message, by its shortened command line and its ID."""
        if self.pid < 0:
            return f"the process group {-self.pid}"
        try:
            with open(f"/proc/{self.pid}/cmdline", "rb") as file:
                words = os.fsdecode(file.read(4096)).rstrip("\0").replace("\0", " ")
        except OSError:  # The process has exited.
            words = ""
        text = escaped(words or self.name)
        shown = text if len(text) <= _SHOWN_MAX else text[: _SHOWN_MAX - 1] + "…"
        return f"`{shown}` (pid {self.pid})"


def group_of(pid: int) -> Process:
    """Returns a placeholder for a process group whose members cannot be listed."""
    return Process(-pid, "", "", 0, pid, 0)


def descendants(pid: int, *, except_groups: Set[int] = frozenset()) -> list[Process]:
    """Returns the living descendants of a process, or none if there is no /proc.

    The processes in `except_groups` are skipped, together with their descendants.
    """
    children = defaultdict(list)
    for process in _all():
        children[process.parent].append(process)
    found: list[Process] = []
    parents = [pid]
    while parents:
        direct = [process for process in children.pop(parents.pop(), []) if process.group not in except_groups]
        parents += [process.pid for process in direct]
        found += [process for process in direct if process.state not in _DEAD]
    return sorted(found, key=lambda process: process.pid)


def _all() -> Iterator[Process]:
    try:
        names = os.listdir("/proc")
    except OSError:
        return
    for name in names:
        if name.isdecimal():
            try:
                with open(f"/proc/{name}/stat", encoding="utf-8", errors="replace") as file:
                    text = file.read()
            except OSError:  # The process has exited.
                continue
            command, _, rest = text.partition("(")[2].rpartition(")")
            state, parent, group, session = rest.split(maxsplit=4)[:4]
            yield Process(int(name), command, state, int(parent), int(group), int(session))
