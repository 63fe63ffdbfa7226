"""Lists the descendants of a process from Linux's /proc."""

import os
from collections import defaultdict
from collections.abc import Iterator, Sequence, Set
from functools import cache
from typing import NamedTuple

from lockd.escape import escaped

_SHOWN_MAX = 60  # characters of a command line
_SCANS_MAX = 3
_STOPPED = "Tt"
_DEAD = "ZXx"
_PF_FORKNOEXEC = 0x40


class Process(NamedTuple):
    """A snapshot of one process. A negative `pid` represents a whole process group whose members are unknown."""

    pid: int
    name: str
    state: str
    parent: int
    group: int
    session: int
    proc_pid: int = 0
    """The ID under which /proc shows the process, if that is not `pid`."""
    is_fork: bool = False
    """Whether the process still runs the program of the process that forked it."""
    handled: int = 0
    """The mask of the signals that it catches or ignores."""

    def handles(self, number: int) -> bool:
        return bool(self.handled >> (number - 1) & 1)

    @property
    def is_stopped(self) -> bool:
        return self.state in _STOPPED

    def file_name(self, fd: int) -> str:
        """Returns what one of the process's file descriptors refers to, or an empty string if it is unknown."""
        try:
            return os.readlink(f"/proc/{self.proc_pid or self.pid}/fd/{fd}")
        except OSError:
            return ""

    def described(self) -> str:
        """Describes the process for a message, by its shortened command line and its ID."""
        if self.pid < 0:
            return f"the process group {-self.pid}"
        try:
            with open(f"/proc/{self.proc_pid or self.pid}/cmdline", "rb") as file:
                words = os.fsdecode(file.read(4096)).rstrip("\0").replace("\0", " ")
        except OSError:  # The process has exited.
            words = ""
        text = escaped(words or self.name)
        shown = text if len(text) <= _SHOWN_MAX else text[: _SHOWN_MAX - 1] + "…"
        return f"`{shown}` (pid {self.pid})"


class Failure(NamedTuple):
    """A process that has failed. A negative `status` is the signal that killed it, and `name` may be empty."""

    pid: int
    status: int
    name: str = ""

    def described(self) -> str:
        return f"`{escaped(self.name)}` (pid {self.pid})" if self.name else str(self.pid)


HELPER_ADVICE = "If it is only a helper, let it exit with 0, as in `grep … || true`, or stop it with `kill $!; wait`"
"""The remedy for a background process whose failure does not matter."""


def group_of(pid: int) -> Process:
    """Returns a placeholder for a process group whose members cannot be listed."""
    return Process(-pid, "", "", 0, pid, 0)


def can_list() -> bool:
    """Returns whether there is a /proc that shows this process."""
    return os.path.exists("/proc/self/stat")


def in_session(session: int) -> list[Process]:
    """Returns the living processes of a session, or none if there is no /proc."""
    return [process for process in _all() if process.session == session and process.state not in _DEAD]


def descendants(*, except_groups: Set[int] = frozenset()) -> list[Process]:
    """Returns the living descendants of this process, each after its parent, or none if there is no /proc.

    The processes in `except_groups` are skipped, together with their descendants.
    """
    children = defaultdict(list)
    for process in _scan_with_parents():
        children[process.parent].append(process)
    found: list[Process] = []
    parents = [os.getpid()]
    while parents:
        direct = [process for process in children.pop(parents.pop(), []) if process.group not in except_groups]
        parents += [process.pid for process in direct]
        found += [process for process in direct if process.state not in _DEAD]
    return found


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
    """Returns whether a process is stopped. Without /proc, it assumes so."""
    if not can_list():
        return True
    process = next((each for each in _all() if each.pid == pid), None) if _depth() else _read(pid)
    return process is not None and process.is_stopped


def name_of(pid: int) -> str:
    """Returns the name of a process, even of one that has exited and is not reaped yet, or "" if it is unknown."""
    return "" if _depth() else _stat(str(pid))[0]


def title_area() -> tuple[int, int]:
    """Returns the start and end address of this process's command line, or zeros if the kernel does not tell."""
    _, fields = _stat("self")
    return (int(fields[45]), int(fields[46])) if len(fields) > 46 else (0, 0)


def _all() -> Iterator[Process]:
    if not can_list():
        return iter(())
    found = filter(None, map(_read, _pids()))
    return _translated(list(found), depth) if (depth := _depth()) else found


def _pids() -> list[int]:
    return [int(name) for name in os.listdir("/proc") if name.isdecimal()]


def _scan_with_parents() -> list[Process]:
    """Returns `_possible_descendants()`, and scans again if a parent vanished between its child's turn and its own.

    The child has a new parent by then, and would otherwise be cut off from the tree. A child is read before its parent
    if process IDs have wrapped around.
    """
    for _ in range(_SCANS_MAX):
        found = list(_possible_descendants())
        unread = {process.parent for process in found} - {process.pid for process in found} - {0}
        if not any(map(_is_gone, unread)):
            break
    return found


def _is_gone(pid: int) -> bool:
    try:
        os.getsid(pid)
    except OSError as error:
        return isinstance(error, ProcessLookupError)
    return False


def _possible_descendants() -> Iterator[Process]:
    """Returns all processes except those of unrelated sessions, which are most of the processes of a busy host.

    A descendant is in our session or in one that a descendant has started. Asking for a process's session takes a
    fraction of the time of reading its file, and this scan stands between a deadline and the kill.
    """
    if not can_list() or _depth():
        return _all()
    own, own_session, read = os.getpid(), os.getsid(0), cache(_read)

    @cache
    def may_be_related(session: int) -> bool:
        if session == own_session:
            return True
        ancestor, seen = session, {0, own}  # Kernel threads are in session 0.
        while ancestor not in seen and (process := read(ancestor)):
            seen.add(ancestor)
            ancestor = process.parent
        return ancestor != 0  # A process that is gone or hidden rules nothing out.

    def session_of(pid: int) -> int:
        try:
            return os.getsid(pid)
        except OSError:
            return own_session

    return filter(None, (read(pid) for pid in _pids() if may_be_related(session_of(pid))))


def _depth() -> int:
    """Returns how many PID namespaces lie between this process and /proc, as after `unshare --pid`. Usually it is 0."""
    return max(0, len(_namespace_ids("self").get("NSpid", ())) - 1)


def _translated(processes: list[Process], depth: int) -> Iterator[Process]:
    """Yields the processes of this PID namespace with the IDs that they have here, given those that /proc shows."""
    ids = {process.pid: _namespace_ids(str(process.pid)) for process in processes}
    ids = {pid: found for pid, found in ids.items() if len(found.get("NSpid", ())) > depth}
    by_pid = {process.pid: process for process in processes}

    def init_of(pid: int) -> int:
        """Returns the outermost ancestor at our depth, which tells this namespace from its siblings."""
        while by_pid[pid].parent in ids:
            pid = by_pid[pid].parent
        return pid

    own = init_of(int(os.readlink("/proc/self")))
    for pid, found in ids.items():
        if init_of(pid) == own:
            process, parent = by_pid[pid], ids.get(by_pid[pid].parent)
            local, group, session = (found[field][depth] for field in ("NSpid", "NSpgid", "NSsid"))
            local_parent = parent["NSpid"][depth] if parent else 0
            yield process._replace(pid=local, parent=local_parent, group=group, session=session, proc_pid=pid)


def _namespace_ids(process: str) -> dict[str, list[int]]:
    """Returns a process's IDs in each PID namespace from that of /proc inwards, by the name of their `status` field."""
    try:
        with open(f"/proc/{process}/status", encoding="utf-8", errors="replace") as file:
            fields = [line.split() for line in file if line.startswith(("NSpid:", "NSpgid:", "NSsid:"))]
    except OSError:
        return {}
    return {name.rstrip(":"): list(map(int, numbers)) for name, *numbers in fields}


def _read(pid: int) -> Process | None:
    name, fields = _stat(str(pid))
    if not fields:
        return None
    state, parent, group, session = fields[:4]
    if state == "Z" and int(fields[17]) > 1:  # Only its main thread has exited.
        state = "R"
    is_fork = bool(int(fields[6]) & _PF_FORKNOEXEC)
    handled = int(fields[30]) | int(fields[31])
    return Process(pid, name, state, int(parent), int(group), int(session), is_fork=is_fork, handled=handled)


def _stat(process: str) -> tuple[str, list[str]]:
    """Returns a process's name and the later fields of its `stat` file. There are no fields if it has exited."""
    try:
        with open(f"/proc/{process}/stat", "rb", buffering=0) as file:
            text = file.read(4096).decode(errors="replace")
    except OSError:
        return "", []
    name, _, rest = text.partition("(")[2].rpartition(")")
    return name, rest.split()
