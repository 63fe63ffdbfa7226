"""Lists the descendants of a process from Linux's /proc."""

import os
from collections import defaultdict
from collections.abc import Iterator, Sequence, Set
from typing import NamedTuple

from lockd.escape import escaped

_SHOWN_MAX = 60  # characters of a command line
_STOPPED = "Tt"
_DEAD = "ZXx"


class Process(NamedTuple):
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


def attached(processes: Sequence[Process], sessions: Set[int]) -> list[Process]:
    """Returns the processes in the given sessions, plus those in new sessions whose parents are among them."""
    reached, pids = set(sessions), set[int]()
    while more := [
        process
        for process in processes
        if process.pid not in pids and (process.session in reached or process.parent in pids)
    ]:
        pids.update(process.pid for process in more)
        reached.update(process.session for process in more)
    return [process for process in processes if process.pid in pids]


def is_stopped(pid: int) -> bool:
    process = _read(pid)
    return process is not None and process.is_stopped


def title_area() -> tuple[int, int]:
    """Returns the start and end address of this process's command line, or zeros if the kernel does not tell."""
    _, fields = _stat("self")
    return (int(fields[45]), int(fields[46])) if len(fields) > 46 else (0, 0)


def _all() -> Iterator[Process]:
    try:
        names = os.listdir("/proc")
    except OSError:
        return
    yield from filter(None, (_read(int(name)) for name in names if name.isdecimal()))


def _read(pid: int) -> Process | None:
    name, fields = _stat(str(pid))
    if not fields:
        return None
    state, parent, group, session = fields[:4]
    return Process(pid, name, state, int(parent), int(group), int(session))


def _stat(process: str) -> tuple[str, list[str]]:
    """Returns a process's name and the later fields of its `stat` file. There are no fields if it has exited."""
    try:
        with open(f"/proc/{process}/stat", encoding="utf-8", errors="replace") as file:
            text = file.read()
    except OSError:
        return "", []
    name, _, rest = text.partition("(")[2].rpartition(")")
    return name, rest.split()
