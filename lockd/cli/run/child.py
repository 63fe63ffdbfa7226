"""Manages the child process of `lockd run`, and the processes that it starts in turn.

The child is forked first, while this process has one thread and has not loaded gRPC. It waits on a pipe until the lock
is held, and then executes the command. It has its own process group, so that the whole group can be killed. It also
gets the terminal, if there is one, and job control is relayed in both directions. On Linux, a watchdog process stands
between this process and the child (see `watchdog.py`).

The *tracked* processes are the command and its descendants, in any process group, except daemons. A daemon is a process
that has started its own session, or a descendant of one. On Linux this process is a subreaper, so it also tracks
orphaned descendants. Elsewhere, only the command's process group is known.

su, sudo and `setsid --wait` also run a program in its own session, and wait for it. Such a program cannot be
distinguished from a daemon whose parent is still running. So both are killed when the lock is lost, and stopped when
the command is stopped.
"""

import contextlib
import os
import select
import signal
import stat
import struct
import sys
from collections.abc import Callable, Mapping, Set
from typing import NoReturn

from lockd.cli.run import watchdog
from lockd.cli.run.inherited import restore_locale
from lockd.cli.run.processes import Process, attached, descendants, group_of
from lockd.escape import escaped

CANNOT_RUN = 126
NOT_FOUND = 127
BY_SIGNAL = 128
"""A command that is killed by signal N has the exit code BY_SIGNAL + N, as in a shell."""

_NOTIFYING_NAMES = ("QUIT", "USR1", "USR2", "ALRM", "VTALRM", "PROF", "XCPU", "URG", "WINCH", "PWR")
NOTIFYING: tuple[int, ...] = (
    *(getattr(signal, f"SIG{name}") for name in _NOTIFYING_NAMES if hasattr(signal, f"SIG{name}")),
    *range(getattr(signal, "SIGRTMIN", 1), getattr(signal, "SIGRTMAX", 0) + 1),
)
"""These signals are forwarded to a running command, and have no effect before it has started."""

_START_WAIT_S = 1.0
_IS_LINUX = sys.platform == "linux"
_ENVIRONMENT_MAX = 1 << 20
_IGNORED_BY_PYTHON = (signal.SIGPIPE, getattr(signal, "SIGXFSZ", signal.SIGPIPE))
"""Python ignores these signals. The command must not inherit that, so their default action is restored."""


class Child:
    """A forked process that executes a command once `start()` is called."""

    def __init__(self, command: list[str]) -> None:
        # Some parents leave SIGCHLD ignored, which would discard the exit code.
        ignores_children = signal.signal(signal.SIGCHLD, signal.SIG_DFL) is signal.SIG_IGN
        self._foreign_groups = {os.getpgrp()} | {process.group for process in _own_descendants()}
        """These process groups are not the command's: our own, and those that a shell started before it exec'd us.
        """
        if _IS_LINUX:
            watchdog.become_subreaper()
        self._terminal = next((fd for fd in (0, 1, 2) if os.isatty(fd)), None)
        # In a pipeline, another process such as a pager may need the terminal too.
        self._wants_terminal = not (_is_pipe(0) or _is_pipe(1))
        self._read_fd, self._write_fd = os.pipe()
        self._started_fd, closed_at_exec = os.pipe()

        def run_child(parent: int) -> NoReturn:
            os.close(self._write_fd)
            if ignores_children:
                signal.signal(signal.SIGCHLD, signal.SIG_IGN)
            _run_child(command, self._read_fd, parent)

        self._watchdog = watchdog.Watchdog(run_child) if watchdog.is_supported() else None
        self.pid = self._watchdog.command_pid if self._watchdog else _fork(run_child)
        os.close(self._read_fd)
        os.close(closed_at_exec)
        self.is_started = False
        self.is_stopped = False
        self.code: int | None = None
        self._stopped_outside: list[int] = []
        self._sessions = {os.getsid(0)}
        """Processes in these sessions are tracked. Those in any other session count as daemons."""

    def start(self, environment: Mapping[str, str]) -> None:
        """Lets the child execute the command, with `environment` added to the inherited variables."""
        self.is_started = True
        if self._wants_terminal:
            self._give_terminal()
        text = b"".join(_packed(part) for pair in environment.items() for part in pair)
        # A signal may already have killed the child.
        with contextlib.suppress(BrokenPipeError), open(self._write_fd, "wb") as pipe:
            pipe.write(text + _packed(""))
        is_readable(self._started_fd, _START_WAIT_S)  # Until then, it would ignore the signal of --when-wanted.
        os.close(self._started_fd)

    def abandon(self) -> None:
        """Makes the child exit without executing the command, and reaps it."""
        os.close(self._started_fd)
        os.close(self._write_fd)
        with contextlib.suppress(ChildProcessError):
            os.waitpid(self._watchdog.pid if self._watchdog else self.pid, 0)

    def stop_guarding(self) -> None:
        """Lets the processes that the command has left behind keep running after this process has exited."""
        if self._watchdog:
            self._watchdog.dismiss()

    def signal(self, number: int) -> bool:
        """Sends a signal to the command's process group or, once the command has exited, to the tracked processes.

        It returns false if permission is denied, which happens if the command has switched to another user.
        """
        if self.code is not None:  # The group may be gone, and its ID may have been reused.
            return False not in [_try_signal(os.kill, process.pid, number) for process in self.tracked()]
        return _try_signal(os.killpg, self.pid, number)

    def signal_command(self, number: int) -> bool:
        """Sends a signal to the command alone or, once it has exited, to the processes that it has left behind."""
        return _try_signal(os.kill, self.pid, number) if self.code is None else self.signal(number)

    def signal_all(self, number: int) -> bool:
        """Works like `signal()`, but also reaches tracked processes that have left the group, as `timeout` does."""
        allowed = self.signal(number)
        if self.code is None and _IS_LINUX:
            for process in self.tracked():
                if process.group != self.pid:
                    _try_signal(os.kill, process.pid, number)
        return allowed

    def end(self, number: int) -> bool:
        """Sends a signal to everything that must not outlive the lock, and returns false if permission is denied.

        Beyond `signal_all()`, this reaches processes in their own session whose parent is still running. From now on,
        those are tracked and no longer count as daemons.
        """
        self._sessions |= {process.session for process in self._attached()}
        return self.signal_all(number)

    def tracked(self) -> list[Process]:
        """Returns the tracked processes that are still alive, including the command itself."""
        found = [process for process in self._descendants() if process.session in self._sessions]
        if found or (_IS_LINUX and not _has_children()):
            return found
        return [group_of(self.pid)] if self._has_hidden() else []

    def daemons(self) -> list[Process]:
        """Returns the command's descendants that have left its session."""
        return [process for process in self._descendants() if process.session not in self._sessions]

    def poll(self) -> bool:
        """Collects the status changes of child processes, and returns whether job control (Ctrl-Z) stopped the command.

        If the command was stopped or has exited, this process takes the terminal back. After the exit, `code` is its
        exit code.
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
                self._wants_terminal = False  # Its background processes may still ask for it.
        return was_stopped

    def stop(self) -> None:
        """Stops the command and its descendants with SIGSTOP, which they cannot ignore, and takes the terminal back."""
        outside = (process for process in self._attached() if process.group != self.pid)
        self._stopped_outside = [process.pid for process in outside if not process.is_stopped]
        for pid in self._stopped_outside:
            _try_signal(os.kill, pid, signal.SIGSTOP)
        self.signal(signal.SIGSTOP)
        self.take_terminal()

    def resume(self) -> None:
        """Continues the processes that `stop()` stopped, and gives the terminal back to the command if it wants it."""
        if self._wants_terminal:
            self._give_terminal()
        for pid in self._stopped_outside:
            _try_signal(os.kill, pid, signal.SIGCONT)
        self._continue()

    def lend_terminal(self) -> bool:
        """Takes the terminal from the command for the rest of our job, such as a pager, until the command asks again.

        It returns whether the command had the terminal.
        """
        if not self.take_terminal():
            return False
        self._wants_terminal = False
        return True

    def _continue(self) -> None:
        self.is_stopped = False
        self.signal(signal.SIGCONT)

    def _next_change(self) -> tuple[int, int] | None:
        """Returns the process ID and wait status of a child that has exited or stopped, without blocking."""
        while True:
            if self._watchdog and (changed := self._watchdog.next_change()):
                return changed
            try:
                pid, status = os.waitpid(-1, os.WNOHANG | os.WUNTRACED)
            except ChildProcessError:
                if self.code is None:
                    raise
                return None
            if not pid:
                return None
            if not self._watchdog or pid != self._watchdog.pid:
                return pid, status
            if not os.WIFSTOPPED(status):  # If the watchdog was killed, its children are now ours.
                self._watchdog.pid = 0

    def _attached(self) -> list[Process]:
        """Returns the tracked processes, plus those in new sessions whose parents are still running."""
        return attached(self._descendants(), self._sessions)

    def _has_hidden(self) -> bool:
        """Returns whether the command's group has processes that we cannot list.

        That happens if there is no /proc, or if it hides the processes of other users.
        """
        try:
            os.killpg(self.pid, 0)
        except PermissionError:
            return True
        except ProcessLookupError:
            return False
        return not os.path.exists("/proc/self/stat")

    def _descendants(self) -> list[Process]:
        found = _own_descendants(except_groups=self._foreign_groups)
        return [process for process in found if not self._watchdog or process.pid != self._watchdog.pid]

    # ---- the terminal

    def _was_stopped(self, number: int) -> bool:
        """Handles a stop by signal `number`, and returns whether the whole job should stop too."""
        if number == signal.SIGSTOP:  # This is not job control. Whoever sent it may continue only the command.
            return False
        if number in (signal.SIGTTIN, signal.SIGTTOU):  # The command tried to use the terminal.
            self._wants_terminal = True
            if self._terminal is None:
                self._terminal = _controlling_terminal()  # It opened /dev/tty itself, for example to read a password.
            if self._give_terminal():
                self._continue()
                return False
        self.take_terminal()
        return self._terminal is not None

    def take_terminal(self) -> bool:
        """Takes the terminal back from the command, and returns whether the command had it."""
        if self._foreground() != self.pid:
            return False
        self._set_foreground(os.getpgrp())
        return True

    def _give_terminal(self) -> bool:
        """Gives the terminal to the command if this process has it, and returns whether it did."""
        if self._foreground() != os.getpgrp():
            return False
        self._set_foreground(self.pid)
        return True

    def _foreground(self) -> int | None:
        """Returns the terminal's foreground process group.

        It returns None if there is no terminal, if it belongs to another session, or if it was hung up.
        """
        try:
            return None if self._terminal is None else os.tcgetpgrp(self._terminal)
        except OSError:
            return None

    def _set_foreground(self, group: int) -> None:
        """Makes a group the terminal's foreground group. A background process must block SIGTTOU to do so."""
        assert self._terminal is not None
        before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTTOU})
        with contextlib.suppress(OSError):  # The group or the terminal is gone.
            os.tcsetpgrp(self._terminal, group)
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def is_readable(fd: int, seconds: float) -> bool:
    """Waits until a pipe has data or is closed. Unlike select(), it works if a thousand descriptors were inherited."""
    poll = select.poll()
    poll.register(fd, select.POLLIN)
    return bool(poll.poll(max(0.0, seconds) * 1000))


def _fork(run_child: Callable[[int], NoReturn]) -> int:
    """Forks a child in its own process group, which calls `run_child` with our process ID. Returns the child's ID."""
    parent, pid = os.getpid(), os.fork()
    if pid == 0:
        run_child(parent)
    with contextlib.suppress(OSError):  # The child has already done this, or has exited.
        os.setpgid(pid, pid)
    return pid


def _own_descendants(*, except_groups: Set[int] = frozenset()) -> list[Process]:
    """Returns the living descendants of this process, including adopted orphans. Outside Linux, it returns none."""
    return descendants(os.getpid(), except_groups=except_groups) if _IS_LINUX and _has_children() else []


def _has_children() -> bool:
    """Returns whether this process has children. Usually it has none left, which saves a scan of /proc."""
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return False
    return True


def _try_signal(send: Callable[[int, int], None], to: int, number: int) -> bool:
    """Sends a signal with `send`, and returns false only if permission is denied."""
    try:
        send(to, number)
    except PermissionError:
        return False
    except ProcessLookupError:  # The process has exited.
        pass
    return True


def _is_pipe(fd: int) -> bool:
    try:
        return stat.S_ISFIFO(os.fstat(fd).st_mode)
    except OSError:  # The descriptor is closed.
        return False


def _controlling_terminal() -> int | None:
    try:
        return os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY)
    except OSError:  # There is no controlling terminal.
        return None


def _packed(part: str) -> bytes:
    text = os.fsencode(part)
    return struct.pack("!I", len(text)) + text


def _unpacked(text: bytes) -> list[str]:
    parts, offset = [], 0
    while offset < len(text):
        (length,) = struct.unpack_from("!I", text, offset)
        parts.append(os.fsdecode(text[offset + 4 : offset + 4 + length]))
        offset += 4 + length
    return parts


# ---- in the child


def _run_child(command: list[str], read_fd: int, parent: int) -> NoReturn:
    """Runs in the forked child: waits for the environment on a pipe, and then executes the command."""
    try:
        # A batch scheduler signals every process of a job, including this one while it waits for the lock.
        muted = [number for number in NOTIFYING if signal.signal(number, signal.SIG_IGN) is not signal.SIG_IGN]
        _detach(parent)
        restore_locale()
        with open(read_fd, "rb") as pipe:
            parts = _unpacked(pipe.read(_ENVIRONMENT_MAX))
        if not parts:  # The parent closed the pipe without starting the command.
            os._exit(0)
        os.environ.update(zip(parts[:-1:2], parts[1:-1:2], strict=True))
        for number in muted:
            signal.signal(number, signal.SIG_DFL)
        _exec(command)
    except BaseException as error:  # noqa: BLE001  # The parent's code must never run in the child.
        _exit(escaped(repr(error)), CANNOT_RUN)


def _detach(parent: int) -> None:
    os.setpgid(0, 0)
    for number in _IGNORED_BY_PYTHON:
        signal.signal(number, signal.SIG_DFL)
    if signal.getsignal(signal.SIGINT) is not signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    if _IS_LINUX:  # If the parent dies, nothing would stop the command when the lock is lost.
        watchdog.signal_when_parent_dies(signal.SIGKILL)
        if os.getppid() != parent:
            os._exit(CANNOT_RUN)


def _exec(command: list[str]) -> NoReturn:
    try:
        os.execvp(command[0], command)  # noqa: S606  # Running the user's command is the purpose.
    except FileNotFoundError:
        why, code = "not found", NOT_FOUND
    except OSError as error:
        why, code = error.strerror or str(error), CANNOT_RUN
    _exit(f"{escaped(command[0])}: {why}", code)


def _exit(why: str, code: int) -> NoReturn:
    try:
        os.write(2, f"lockd: {why}\n".encode())
    finally:  # stderr may be closed, full or hung up
        os._exit(code)
