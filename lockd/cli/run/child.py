"""The process that `lockd run` looks after, and what that has started.

It is forked before anything else, while this process has one thread and has not loaded gRPC, and waits to be told to
become the command. It has a process group of its own, so that all of it can be ended, and the terminal, where the
command has one: job control is passed on both ways.

What the command has started is its *rest*, in whatever process group. A daemon is no part of it: a process that has
begun a session of its own, or was started by one. Linux makes this process the parent of those whose parent has ended,
so that none is lost sight of. Elsewhere only the command's process group is known.

su, sudo and `setsid --wait` run a program in a session of its own too, and wait for it. Nothing tells such a program
from a daemon as long as the process that started it is there. So both end when the lock is lost, and are stopped when
the command is.
"""

import contextlib
import ctypes
import os
import signal
import stat
import struct
import sys
from collections.abc import Callable, Mapping, Set
from typing import NoReturn

from lockd.cli.run.processes import Process, below, group_of
from lockd.escape import escaped

CANNOT_RUN = 126
NOT_FOUND = 127
BY_SIGNAL = 128  # above it: which one ended the command

_IS_LINUX = sys.platform == "linux"
_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36
_ENVIRONMENT_MAX = 1 << 20
_LEFT_TO_PYTHON = (signal.SIGPIPE, getattr(signal, "SIGXFSZ", signal.SIGPIPE))  # which ignores them; a command must not


class Child:
    """command: not empty."""

    def __init__(self, command: list[str]) -> None:
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # ignored, as some parents leave it, no exit code would be kept
        self._others = {os.getpgrp()} | {process.group for process in _started()}
        """The groups of what a shell had started before it became this process."""
        if _IS_LINUX:
            ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
        self._terminal = next((fd for fd in (0, 1, 2) if os.isatty(fd)), None)
        self._wants_terminal = not (_is_pipe(0) or _is_pipe(1))  # who is at the other end, as a pager, may need it too
        self._waits, self._go = os.pipe()
        parent = os.getpid()
        self.pid = os.fork()
        if self.pid == 0:
            os.close(self._go)
            _become(command, self._waits, parent)
        os.close(self._waits)
        with contextlib.suppress(OSError):  # it was quicker, or has ended
            os.setpgid(self.pid, self.pid)
        self.runs = False
        self.is_stopped = False
        self.code: int | None = None
        self._stopped_apart: list[int] = []
        self._sessions = {os.getsid(0)}
        """Those whose processes are no daemons."""

    def go(self, environment: Mapping[str, str]) -> None:
        """environment: in addition to this process's."""
        self.runs = True
        if self._wants_terminal:
            self._give_terminal()
        text = b"".join(_packed(part) for pair in environment.items() for part in pair)
        with contextlib.suppress(BrokenPipeError), open(self._go, "wb") as go:  # ended by a signal before it began
            go.write(text + _packed(""))

    def give_up(self) -> None:
        """It ends without having become the command."""
        os.close(self._go)
        with contextlib.suppress(ChildProcessError):
            os.waitpid(self.pid, 0)

    def signal(self, number: int) -> bool:
        """To the command's process group; once the command has ended, to its rest. False where that is not allowed: a
        command may have become another user's.
        """
        if self.code is not None:  # the group may have ended, and its number may be another's
            return False not in [_sent(os.kill, process.pid, number) for process in self.rest()]
        return _sent(os.killpg, self.pid, number)

    def signal_all(self, number: int) -> bool:
        """The same, and to those of the rest that have left the group, as `timeout` does."""
        allowed = self.signal(number)
        if self.code is None:
            for process in self._apart():
                _sent(os.kill, process.pid, number)
        return allowed

    def end(self, number: int) -> bool:
        """When the lock is lost, or soon will be. To all that signal_all() reaches, and to those who have begun a
        session of their own while the process that started them is still there. From now on these are no daemons.
        """
        self._sessions |= {process.session for process in self._attached()}
        return self.signal_all(number)

    def rest(self) -> list[Process]:
        """What the command has started and what is still there, itself included."""
        found = [process for process in self._descendants() if process.session in self._sessions]
        if found or (_IS_LINUX and not _has_children()):
            return found
        return [group_of(self.pid)] if self._has_hidden() else []

    def daemons(self) -> list[Process]:
        """What it has started and what has left its session."""
        return [process for process in self._descendants() if process.session not in self._sessions]

    def look(self) -> bool:
        """True where it was stopped from the terminal, as by Ctrl-Z. Then, and once it has ended, this process has the
        terminal; `code` is what the command ended with.
        """
        was_stopped = False
        while changed := self._next_change():
            pid, status = changed
            if os.WIFSTOPPED(status):
                if pid == self.pid or self.code is not None:
                    self.is_stopped = True
                    was_stopped |= self._was_stopped(os.WSTOPSIG(status))
            elif pid == self.pid:
                ended = os.waitstatus_to_exitcode(status)
                self.code = ended if ended >= 0 else BY_SIGNAL - ended
                self.take_terminal()
                self._wants_terminal = False  # unless its rest asks for it
        return was_stopped

    def stop(self) -> None:
        """All of it, whatever that does with signals."""
        apart = (process for process in self._attached() if process.group != self.pid)
        self._stopped_apart = [process.pid for process in apart if not process.is_stopped]
        for pid in self._stopped_apart:
            _sent(os.kill, pid, signal.SIGSTOP)
        self.signal(signal.SIGSTOP)
        self.take_terminal()

    def resume(self) -> None:
        """After it was stopped."""
        if self._wants_terminal:
            self._give_terminal()
        for pid in self._stopped_apart:
            _sent(os.kill, pid, signal.SIGCONT)
        self._continue()

    def lend_terminal(self) -> bool:
        """To others of this process's job, until the command asks for it. Whether it had it."""
        if not self.take_terminal():
            return False
        self._wants_terminal = False
        return True

    def _continue(self) -> None:
        self.is_stopped = False
        self.signal(signal.SIGCONT)

    def _next_change(self) -> tuple[int, int] | None:
        """Of a process that has this one for its parent: its id and status."""
        try:
            pid, status = os.waitpid(-1, os.WNOHANG | os.WUNTRACED)
        except ChildProcessError:
            if self.code is None:
                raise
            return None
        return (pid, status) if pid else None

    def _apart(self) -> list[Process]:
        """Those of the rest that have left the command's process group, while the command runs."""
        if self.code is not None or not _IS_LINUX:
            return []
        return [process for process in self.rest() if process.group != self.pid]

    def _attached(self) -> list[Process]:
        """The rest, and sessions that were begun below it by processes that are still there."""
        found = self._descendants()
        sessions, pids = set(self._sessions), set[int]()
        while more := [
            process
            for process in found
            if process.pid not in pids and (process.session in sessions or process.parent in pids)
        ]:
            pids.update(process.pid for process in more)
            sessions.update(process.session for process in more)
        return [process for process in found if process.pid in pids]

    def _has_hidden(self) -> bool:
        """Whether its process group has processes that no /proc shows: there is none, or it hides other users'."""
        try:
            os.killpg(self.pid, 0)
        except PermissionError:
            return True
        except ProcessLookupError:
            return False
        return not os.path.exists("/proc/self/stat")

    def _descendants(self) -> list[Process]:
        return _started(but_groups=self._others)

    # ---- the terminal

    def _was_stopped(self, number: int) -> bool:
        if number == signal.SIGSTOP:  # not by job control: whoever has it go on may tell it alone
            return False
        if number in (signal.SIGTTIN, signal.SIGTTOU):  # it asks for it
            self._wants_terminal = True
            if self._terminal is None:
                self._terminal = _controlling_terminal()  # which it has opened by itself, as for a password
            if self._give_terminal():
                self._continue()
                return False
        self.take_terminal()
        return self._terminal is not None

    def take_terminal(self) -> bool:
        """Whether the command had it."""
        if self._foreground() != self.pid:
            return False
        self._set_foreground(os.getpgrp())
        return True

    def _give_terminal(self) -> bool:
        """Whether this process had it to give."""
        if self._foreground() != os.getpgrp():
            return False
        self._set_foreground(self.pid)
        return True

    def _foreground(self) -> int | None:
        """The group that has the terminal; None: there is none, it is another session's, or it was hung up."""
        try:
            return None if self._terminal is None else os.tcgetpgrp(self._terminal)
        except OSError:
            return None

    def _set_foreground(self, group: int) -> None:
        """Who is in the background may do it only where this signal is blocked."""
        assert self._terminal is not None
        before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTTOU})
        with contextlib.suppress(OSError):  # the group, or the terminal, has gone
            os.tcsetpgrp(self._terminal, group)
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _started(*, but_groups: Set[int] = frozenset()) -> list[Process]:
    """All that this process has started, or has become the parent of; on Linux."""
    return below(os.getpid(), but_groups=but_groups) if _IS_LINUX and _has_children() else []


def _has_children() -> bool:
    """Mostly it has none any more, and this is cheaper than a look at all processes."""
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return False
    return True


def _sent(send: Callable[[int, int], None], to: int, number: int) -> bool:
    """False where it is not allowed."""
    try:
        send(to, number)
    except PermissionError:
        return False
    except ProcessLookupError:  # it has ended
        pass
    return True


def _is_pipe(fd: int) -> bool:
    try:
        return stat.S_ISFIFO(os.fstat(fd).st_mode)
    except OSError:  # it is closed
        return False


def _controlling_terminal() -> int | None:
    try:
        return os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY)
    except OSError:  # there is none
        return None


def _packed(part: str) -> bytes:
    text = os.fsencode(part)
    return struct.pack("!I", len(text)) + text


def _unpacked(text: bytes) -> list[str]:
    parts, at = [], 0
    while at < len(text):
        (length,) = struct.unpack_from("!I", text, at)
        parts.append(os.fsdecode(text[at + 4 : at + 4 + length]))
        at += 4 + length
    return parts


# ---- in the child


def _become(command: list[str], waits: int, parent: int) -> NoReturn:
    try:
        _detach(parent)
        with open(waits, "rb") as told:
            parts = _unpacked(told.read(_ENVIRONMENT_MAX))
        if not parts:  # it was never told
            os._exit(0)
        os.environ.update(zip(parts[:-1:2], parts[1:-1:2], strict=True))
        _exec(command)
    except BaseException as error:  # noqa: BLE001  # nothing of the parent's may run here
        _end(escaped(repr(error)), CANNOT_RUN)


def _detach(parent: int) -> None:
    os.setpgid(0, 0)
    for number in _LEFT_TO_PYTHON:
        signal.signal(number, signal.SIG_DFL)
    if signal.getsignal(signal.SIGINT) is not signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    if _IS_LINUX:  # who cannot be told that the lock is lost must not go on
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
        if os.getppid() != parent:
            os._exit(CANNOT_RUN)


def _exec(command: list[str]) -> NoReturn:
    try:
        os.execvp(command[0], command)  # noqa: S606  # what the user asked for
    except FileNotFoundError:
        why, code = "not found", NOT_FOUND
    except OSError as error:
        why, code = error.strerror or str(error), CANNOT_RUN
    _end(f"{escaped(command[0])}: {why}", code)


def _end(why: str, code: int) -> NoReturn:
    try:
        os.write(2, f"lockd: {why}\n".encode())
    finally:  # stderr may be closed, full or hung up
        os._exit(code)
