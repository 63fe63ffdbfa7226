"""The processes that a command has started, as Linux shows them in /proc."""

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
    """As it was at one moment. pid below 0: all of that process group, of which no more is known."""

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
        """Its command line, shortened, and its id."""
        if self.pid < 0:
            return f"the process group {-self.pid}"
        try:
            with open(f"/proc/{self.pid}/cmdline", "rb") as file:
                words = os.fsdecode(file.read(4096)).rstrip("\0").replace("\0", " ")
        except OSError:  # it has ended
            words = ""
        text = escaped(words or self.name)
        shown = text if len(text) <= _SHOWN_MAX else text[: _SHOWN_MAX - 1] + "…"
        return f"`{shown}` (pid {self.pid})"


def group_of(pid: int) -> Process:
    return Process(-pid, "", "", 0, pid, 0)


def below(pid: int, *, but_groups: Set[int] = frozenset()) -> list[Process]:
    """The living processes that this one has started, and those that they have started; none without a /proc.
    but_groups: process groups that are left out, with all that they have started.
    """
    children = defaultdict(list)
    for process in _all():
        children[process.parent].append(process)
    found: list[Process] = []
    parents = [pid]
    while parents:
        born = [process for process in children.pop(parents.pop(), []) if process.group not in but_groups]
        parents += [process.pid for process in born]
        found += [process for process in born if process.state not in _DEAD]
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
            except OSError:  # it has ended
                continue
            command, _, rest = text.partition("(")[2].rpartition(")")
            state, parent, group, session = rest.split(maxsplit=4)[:4]
            yield Process(int(name), command, state, int(parent), int(group), int(session))
