"""Manages the process of a supervised command, and the processes that it starts in turn.

The child is forked first, while this process has one thread and no connection. It waits on a pipe until the lock
is held, and then executes the command. It has its own process group, so that the whole group can be killed. It also
gets the terminal (see `terminal.py`), and job control is relayed in both directions. A watchdog process stands between
this process and the child (see `watchdog.py`).

The *tracked* processes are the command and its descendants, in any process group, except daemons. A daemon is a process
that has started its own session, or a descendant of one. On Linux this process is a subreaper, so it also tracks
orphaned descendants. Elsewhere, only the command's process group is known.

su, sudo and `setsid --wait` also run a program in its own session, and wait for it. Such a program cannot be
distinguished from a daemon whose parent is still running. So both are killed when the lock is lost, stopped when
the command is stopped, and tracked once the work has been told to stop.
"""

import contextlib
import errno
import json
import math
import os
import signal
import stat
from collections.abc import Callable, Iterator, Mapping, Set
from typing import NoReturn

from lockd.escape import escaped
from lockd.supervision import kernel, killing, processes
from lockd.supervision.hidden import proc_hides_processes
from lockd.supervision.inherited import restore_locale
from lockd.supervision.kernel import is_readable, try_signal
from lockd.supervision.launchers import LAUNCHERS, launcher_named
from lockd.supervision.processes import Process, attached, descendants, group_of
from lockd.supervision.terminal import Terminal, is_job_in_foreground
from lockd.supervision.watchdog import Report, Watchdog
from lockd.supervision.witness import NEEDS_TERMINAL, NOTIFYING, ReceivedSignal, Witness

CANNOT_RUN = 126
NOT_FOUND = 127
BY_SIGNAL = 128
"""A command that is killed by signal N has the exit code BY_SIGNAL + N, as in a shell."""

POLL_S = 1.0
"""A supervisor sleeps at most this long, because timers pause while the machine is suspended but leases do not."""

_POLL_MIN_S = 0.01
_START_WAIT_S = 1.0
_TERMINAL_POLL_S = 0.2
_LATE_STOP_S = 3.0
"""A process that stops within this time after its group was given the terminal is continued too."""
_IGNORED_BY_PYTHON = (signal.SIGPIPE, getattr(signal, "SIGXFSZ", signal.SIGPIPE))
"""Python ignores these signals. The command must not inherit that, so their default action is restored."""


class Child:
    """A forked process that executes a command once `start()` is called."""

    def __init__(
        self,
        command: list[str],
        *,
        streams: tuple[int, int, int] | None = None,
        needs_witness: bool = False,
        ends_daemons: bool = False,
    ) -> None:
        """Forks the process. `streams` replaces its stdin, stdout and stderr.

        With `ends_daemons`, daemons are tracked like other processes.
        """
        # Some parents leave SIGCHLD ignored, which would discard the exit code.
        ignores_children = signal.getsignal(signal.SIGCHLD) is signal.SIG_IGN
        if ignores_children:
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        self._foreign_groups = {os.getpgrp()} | {process.group for process in _own_descendants()}
        """The process groups that are not the command's: our own, and those that a shell started before it exec'd us.
        """
        kernel.become_subreaper()
        # In a pipeline, another process such as a pager may need the terminal too.
        self._wants_terminal = not (_is_pipe(0) or _is_pipe(1))
        # The command asks for the terminal with SIGTTIN, which an interactive shell leaves ignored in `$(...)`.
        needs_sigttin = signal.getsignal(signal.SIGTTIN) is signal.SIG_IGN and is_job_in_foreground()
        read_fd, self._write_fd = os.pipe()
        self._started_fd, closed_at_exec = os.pipe()
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, ())

        def run_child(parent: int) -> NoReturn:
            os.close(self._write_fd)
            if ignores_children:
                signal.signal(signal.SIGCHLD, signal.SIG_IGN)
            if needs_sigttin:
                signal.signal(signal.SIGTTIN, signal.SIG_DFL)
            for number, fd in enumerate(streams or ()):
                os.dup2(fd, number)
            _run_child(command, read_fd, closed_at_exec, parent, mask)

        self._watchdog = Watchdog(run_child, ends_daemons=ends_daemons)
        self.pid = self._watchdog.command_pid
        os.close(read_fd)
        os.close(closed_at_exec)
        self._witness: Witness | None = Witness(self.pid)
        self.terminal = Terminal(self.pid)
        self._terminal_request = 0  # While the command waits for the terminal, this is the signal that stopped it.
        self._late_stops_end = 0.0
        self._received_signals: list[ReceivedSignal] = []
        self.is_started = self.is_stopped = False
        self.status: int | None = None
        """The command's exit status, which is -N if signal N killed it, or None until it has exited."""
        self.start_error = ""
        """After `close()`, this says why the command could not be executed, if it could not."""
        self.background_failure: processes.Failure | None = None
        """The first tracked process that failed after the command had exited."""
        self.is_terminated = self.is_killed = False
        """Whether the work was sent SIGTERM or SIGKILL because of its deadline, here or by the watchdog."""
        self.may_kill = True
        """False if the work belongs to another user, so that SIGKILL was denied."""
        self.needs_witness = needs_witness
        """If this is true, the work is killed when its witness dies, because its exit code can no longer be trusted."""
        self.lost_helper = ""
        """Either "watchdog" or "witness" once someone has killed that process."""
        self.launchers: set[str] = set()
        """The launchers that were running when the work was told to stop, or was killed."""
        self._is_finished = self._is_closed = False
        self._may_hide_work = proc_hides_processes()
        """If /proc hides processes, this is true until the watchdog has found that only daemons are left."""
        self._hidden_groups: set[int] = set()
        self._ends_daemons = ends_daemons
        self._stopped_outside: list[int] = []
        self._sessions = {os.getsid(0)}
        """Processes in these sessions are tracked. Those in any other session count as daemons."""

    @property
    def code(self) -> int | None:
        """The command's exit code as a shell reports it, or None until it has exited."""
        return None if self.status is None else exit_code(self.status)

    def start(self, environment: Mapping[str, str], *, shares_terminal: bool = False) -> None:
        """Lets the child execute the command, with `environment` added to the inherited variables.

        Call `enforce()` first, so that the command never runs without a deadline. With `shares_terminal`, a command
        that runs beside other programs does not get the terminal until it uses it.
        """
        if self._witness and not self._witness.forget():  # The signals so far did not reach the command.
            self._note_lost_witness()
        if self.lost_helper:
            self.kill()
        self.is_started = True
        if shares_terminal and self._wants_terminal and self.terminal.is_shared():
            self._wants_terminal = False
        if self._wants_terminal:
            self.terminal.give()
        text = json.dumps(dict(environment)).encode()
        # A signal may already have killed the child.
        with contextlib.suppress(BrokenPipeError), open(self._write_fd, "wb") as pipe:
            pipe.write(text)
        is_readable(self._started_fd, _START_WAIT_S)  # Until then, it would ignore the signal of --when-wanted.

    def enforce(self, time_left: Callable[[], float], stop_timeout: float) -> float:
        """Sends SIGTERM once `stop_timeout` seconds are left, and SIGKILL once none are.

        Returns how soon to call it again.

        `time_left` returns the seconds until someone else may get the lock. If this is not called again in time, the
        watchdog sends the signals. If a helper has died, the work is killed at once.
        """
        now = kernel.clock()  # It is read first, so that a pause only makes the watchdog's deadline earlier.
        left = 0.0 if self.is_killed or self.lost_helper else time_left()
        if left <= 0:
            self.is_killed = True
            self.may_kill = self.kill()
            return POLL_S
        is_due = left <= stop_timeout and not self.is_terminated
        terminate_at = math.inf if is_due or self.is_terminated else now + left - stop_timeout / 2
        self._watchdog.set_deadlines(terminate_at, now + left)
        if is_due:
            self.is_terminated = True
            killing.terminate(self._group(), self._survivors)
        # The watchdog must learn of a renewal well before the old deadline.
        return min(POLL_S, max(_POLL_MIN_S, left / 2), left if self.is_terminated else left - stop_timeout)

    def close(self) -> None:
        """Ends the supervision, and lets whatever the command has left behind keep running.

        A child that was never started exits without executing the command. It is safe to call this twice.
        """
        if self._is_closed:
            return
        self._is_closed = True
        self._dismiss_witness()
        if not self.is_started:
            os.close(self._write_fd)
        for _ in self._reported_changes(self._watchdog.dismiss()):
            pass  # Only a failure of background work still matters.
        if self.status is None:  # The watchdog's exit may have stopped it before it saw its pipe close.
            with contextlib.suppress(ChildProcessError):
                if not os.waitpid(self.pid, os.WNOHANG)[0]:
                    os.kill(self.pid, signal.SIGKILL)
                    os.waitpid(self.pid, 0)
        os.set_blocking(self._started_fd, False)
        self.start_error = kernel.read_available(self._started_fd).decode(errors="replace")
        os.close(self._started_fd)

    def take_received_signals(self) -> list[ReceivedSignal]:
        """Returns the signals that others have sent to the command's group. `close()` adds the last ones."""
        found, self._received_signals = self._received_signals, []
        return found + (self._witness.received_signals() if self._witness else [])

    def flush_received_signals(self) -> None:
        """Makes sure that `take_received_signals()` includes the signals that have been sent so far."""
        if self._witness:
            self._witness.catch_up()

    def _dismiss_witness(self) -> None:
        if self._witness:
            self._received_signals += self._witness.dismiss()
            if self._witness.was_killed:
                self._note_lost_witness()
            self._witness = None

    def _note_lost_witness(self) -> None:
        if self.needs_witness and not self.is_killed:
            self.lost_helper = self.lost_helper or "witness"

    def signal(self, number: int) -> bool:
        """Sends a signal to the command's process group or, once the command has exited, to the tracked processes.

        It returns false if permission is denied, which happens if the command has switched to another user.
        """
        if number == signal.SIGKILL:  # The witness is in the group too.
            self.needs_witness = False
        if self.code is not None:  # The group may be gone, and its ID may have been reused.
            return False not in [try_signal(os.kill, process.pid, number) for process in self.tracked()]
        try_signal(os.killpg, self.pid, number)
        return try_signal(os.kill, self.pid, 0)  # The group's answer may be that of the witness alone.

    def signal_command(self, number: int) -> bool:
        """Sends a signal to the command alone or, once it has exited, to the processes that it has left behind."""
        return try_signal(os.kill, self.pid, number) if self.code is None else self.signal(number)

    def signal_all(self, number: int) -> bool:
        """Works like `signal()`, but also reaches other groups of the command's session, such as that of `timeout`."""
        allowed = self.signal(number)
        if self.code is None and kernel.IS_LINUX:
            for process in self.tracked():
                if process.group != self.pid and process.session == os.getsid(0):
                    try_signal(os.kill, process.pid, number)
        return allowed

    def kill(self) -> bool:
        """Kills everything that must not outlive the lock, and returns false if permission is denied.

        Beyond `signal_all()`, this reaches the processes that `track_sessions()` finds.
        """
        self.needs_witness = False
        killing.kill(self._group(), self._survivors)
        return self.signal(0)

    def track_sessions(self) -> None:
        """Tracks the processes in their own session whose parent is still running, as under su, from now on.

        Call it before a signal ends those parents, because the processes would then count as daemons. It also adds to
        `launchers`.
        """
        self._track(self._descendants())

    def _track(self, found: list[Process]) -> None:
        work = attached(found, self._sessions)
        self.launchers.update(filter(None, (launcher_named(process.name) for process in work)))
        for session in {process.session for process in work} - self._sessions:
            self._sessions.add(session)
            self._watchdog.add_session(session)

    def _group(self) -> int:
        """Returns the command's process group, or 0 after the command's exit, when the ID may have been reused."""
        return self.pid if self.code is None else 0

    def _survivors(self) -> list[Process]:
        """Returns the processes that must not outlive the lock."""
        found = self._descendants()
        self._track(found)
        return self._tracked_among(found)

    def tracked(self) -> list[Process]:
        """Returns the tracked processes that are still alive, including the command itself."""
        return self._tracked_among(self._descendants())

    def remaining_work(self) -> list[Process]:
        """Works like `tracked()`, but an empty result is confirmed by a second scan.

        A scan first lists the processes, and then reads each one. If a process forks and exits in between, the scan
        finds neither it nor its child, although the work goes on. The next scan lists that child.
        """
        found = self.tracked()
        if not found:
            found = self.tracked()
        return found

    def _tracked_among(self, candidates: list[Process]) -> list[Process]:
        found = [process for process in candidates if self._ends_daemons or process.session in self._sessions]
        if found or self._is_finished:
            return found
        if self._may_hide_work and self._watchdog.pid:
            self._hidden_groups = set(filter(kernel.group_exists, self._hidden_groups - self._foreign_groups))
            return list(map(group_of, sorted(self._hidden_groups or {self.pid})))
        return [group_of(self.pid)] if self._has_hidden() else []

    def may_have_hidden_daemons(self) -> bool:
        """Returns whether processes are left that /proc may hide. Work under sudo looks like a daemon among those."""
        return proc_hides_processes() and not self._is_finished and _has_children()

    def daemons(self) -> list[Process]:
        """Returns the command's descendants that have left its session."""
        return [process for process in self._descendants() if process.session not in self._sessions]

    def poll(self) -> bool:
        """Collects the status changes of child processes, and returns whether job control (Ctrl-Z) stopped the command.

        If the command was stopped or has exited, this process takes the terminal back. After the exit, `code` is its
        exit code.
        """
        was_stopped = False
        for pid, status in self._changes():
            if os.WIFSTOPPED(status):
                if pid == self.pid or self.code is not None:
                    self.is_stopped = True
                    was_stopped |= self._was_stopped(pid, os.WSTOPSIG(status))
            elif pid == self.pid:
                self.status = os.waitstatus_to_exitcode(status)
                self.terminal.take_back()
                self._wants_terminal = False  # Its background processes may still ask for it.
        return was_stopped

    def stop(self) -> None:
        """Stops the command and its descendants with SIGSTOP, which they cannot ignore, and takes the terminal back.

        Until the next `enforce()`, the watchdog sends only SIGKILL, because SIGTERM would have to resume them.
        """
        self._watchdog.spare_sigterm()
        self._terminal_request = 0
        outside = (process for process in self._attached() if process.group != self.pid)
        self._stopped_outside = [process.pid for process in outside if not process.is_stopped]
        for pid in self._stopped_outside:
            try_signal(os.kill, pid, signal.SIGSTOP)
        self.signal(signal.SIGSTOP)
        self.terminal.take_back()

    def resume(self) -> None:
        """Continues the processes that `stop()` stopped, and gives the terminal back to the command if it wants it."""
        if self._wants_terminal:
            self.terminal.give()
        for pid in self._stopped_outside:
            try_signal(os.kill, pid, signal.SIGCONT)
        self._continue()

    def lend_terminal(self) -> bool:
        """Takes the terminal from the command for the rest of our job, such as a pager, until the command asks again.

        It returns whether the command had the terminal.
        """
        if not self.terminal.take_back():
            return False
        self._wants_terminal = False
        return True

    def _continue(self) -> None:
        self.is_stopped = False
        self._terminal_request = 0
        self.signal(signal.SIGCONT)

    def _changes(self) -> Iterator[tuple[int, int]]:
        """Yields the process ID and wait status of each process that has exited or stopped, without blocking."""
        watchdog, witness = self._watchdog, self._witness
        yield from self._reported_changes(watchdog.reports())
        with contextlib.suppress(ChildProcessError):
            while (changed := os.waitpid(-1, os.WNOHANG | os.WUNTRACED))[0]:
                pid, is_stopped = changed[0], os.WIFSTOPPED(changed[1])
                if witness and pid == witness.pid:
                    if not is_stopped:
                        witness.pid = 0
                        yield from self._reported_changes(watchdog.reports())  # The watchdog may have killed it.
                        self._note_lost_witness()
                elif pid != watchdog.pid:
                    yield changed
                elif is_stopped:  # It must be able to cover for this process.
                    os.kill(pid, signal.SIGCONT)
                else:  # On Linux, its children are now ours.
                    watchdog.pid = 0
                    yield from self._reported_changes(watchdog.reports())
                    if not self._is_finished:
                        self.lost_helper = "watchdog"
        if self.lost_helper == "watchdog" and self.status is None and not kernel.IS_LINUX:
            self.kill()
            yield self.pid, signal.SIGKILL  # Nobody is left to report the command's status.

    def _reported_changes(self, reports: Iterator[tuple[int, int, int, bytes]]) -> Iterator[tuple[int, int]]:
        """Yields the changes among the watchdog's reports, and records the others."""
        for kind, pid, status, name in reports:
            match kind:
                case Report.CHANGED if not os.WIFSTOPPED(status) or processes.is_stopped(pid):  # It may have continued.
                    yield pid, status
                case Report.FAILED:
                    shown = name.rstrip(b"\0").decode(errors="replace")
                    self.background_failure = processes.Failure(pid, os.waitstatus_to_exitcode(status), shown)
                case Report.TERMINATED:
                    self.is_terminated = True
                case Report.KILLED:
                    self.is_killed = True
                case Report.SESSION:
                    self._sessions.add(pid)
                case Report.LAUNCHER:
                    self.launchers.add(LAUNCHERS[status])
                case Report.GROUP:
                    self._hidden_groups.add(pid)
                case Report.ONLY_DAEMONS:
                    self._may_hide_work = False
                case Report.FINISHED:
                    self._is_finished = True

    def _attached(self) -> list[Process]:
        """Returns the tracked processes, plus those in new sessions whose parents are still running."""
        return attached(self._descendants(), self._sessions)

    def _has_hidden(self) -> bool:
        """Returns whether the command's group has processes that we cannot list.

        That happens if there is no /proc, or if it hides the processes of other users.
        """
        if self.status is not None:
            self._dismiss_witness()  # It is a member too, and nothing else that we can list is left to witness.
        try:
            os.killpg(self.pid, 0)
        except PermissionError:
            return True
        except ProcessLookupError:
            return False
        return self._may_hide_work or not processes.can_list()

    def _descendants(self) -> list[Process]:
        if self._is_finished:  # This is the usual case, and saves a scan of /proc.
            return []
        helpers = self._watchdog.pid, self._witness.pid if self._witness else 0
        found = _own_descendants(except_groups=self._foreign_groups)
        # The renewal process of a Python program does none of its work, and ends with it.
        return [each for each in found if each.pid not in helpers and each.name != "lockd-renewal"]

    # ---- the terminal

    def serve_terminal(self) -> float:
        """Continues a command that waits for the terminal once it can have it. Returns how soon to call this again."""
        if self._witness and self._witness.terminal_request:
            self._request_terminal(self._witness.terminal_request)
            self._witness.terminal_request = 0
        if self._terminal_request:
            if self.terminal.claim(to_read=self._terminal_request == signal.SIGTTIN):
                self._late_stops_end = kernel.clock() + _LATE_STOP_S
                self._continue()
        elif kernel.clock() < self._late_stops_end:
            self._continue_late_stops()
        else:
            return math.inf
        return _TERMINAL_POLL_S

    def interrupt_terminal_wait(self) -> None:
        """Continues a command that waits for the terminal, so that it can handle a signal."""
        if self._terminal_request:
            self._continue()

    def _request_terminal(self, number: int) -> None:
        self.terminal.open()
        if self.terminal.exists:
            self._wants_terminal = True
            self._terminal_request = number

    def _continue_late_stops(self) -> None:
        """Continues programs such as ssh, which catch the terminal's signals and stop themselves afterwards."""
        stopped = [each.pid for each in self._descendants() if each.group == self.pid and each.is_stopped]
        if self.pid not in stopped:  # Otherwise `poll()` finds out why.
            for pid in stopped:
                try_signal(os.kill, pid, signal.SIGCONT)

    def _was_stopped(self, pid: int, number: int) -> bool:
        """Handles the stop of a process by signal `number`, and returns whether the whole job should stop too."""
        if number == signal.SIGSTOP:  # This is not job control. Whoever sent it may continue only the command.
            return False
        if number in NEEDS_TERMINAL:
            self._request_terminal(number)
            if kernel.group_id(pid) in (self.pid, None) and self.terminal.is_in_our_job():
                return False
        self.terminal.take_back()
        return self.terminal.exists


def exit_code(status: int) -> int:
    """Converts an exit status, which is -N for signal N, to the code that a shell reports."""
    return status if status >= 0 else BY_SIGNAL - status


def _own_descendants(*, except_groups: Set[int] = frozenset()) -> list[Process]:
    """Returns the living descendants of this process, including adopted orphans. Outside Linux, it returns none."""
    return descendants(except_groups=except_groups) if kernel.IS_LINUX and _has_children() else []


def _has_children() -> bool:
    """Returns whether this process has children. Usually it has none left, which saves a scan of /proc."""
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return False
    return True


def _is_pipe(fd: int) -> bool:
    try:
        return stat.S_ISFIFO(os.fstat(fd).st_mode)
    except OSError:  # The descriptor is closed.
        return False


# ---- in the child


def _run_child(command: list[str], read_fd: int, error_fd: int, parent: int, mask: Set[int]) -> NoReturn:
    """Runs in the forked child: waits for the environment on a pipe, and then executes the command.

    It begins with all signals blocked, and changes to `mask` once it has set up what they do.
    """
    try:
        # A batch scheduler signals every process of a job, including this one while it waits for the lock.
        muted = [number for number in NOTIFYING if signal.signal(number, signal.SIG_IGN) is not signal.SIG_IGN]
        _detach(parent)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        restore_locale()
        with open(read_fd, "rb") as pipe:
            text = pipe.read()
        if not text:  # The parent closed the pipe without starting the command.
            os._exit(0)
        os.environ.update(json.loads(text))
        for number in muted:
            signal.signal(number, signal.SIG_DFL)
        os.execvp(command[0], command)  # noqa: S606  # Running the user's command is the purpose.
    except FileNotFoundError as error:
        _exit(f"{escaped(command[0])}: not found", NOT_FOUND, error, error_fd)
    except OSError as error:
        advice = ". If it is a script, it must begin with a #! line" if error.errno == errno.ENOEXEC else ""
        _exit(f"{escaped(command[0])}: {error.strerror or error}{advice}", CANNOT_RUN, error, error_fd)
    except BaseException as error:  # noqa: BLE001  # The parent's code must never run in the child.
        _exit(escaped(repr(error)), CANNOT_RUN, error, error_fd)


def _detach(parent: int) -> None:
    os.setpgid(0, 0)
    for number in _IGNORED_BY_PYTHON:
        signal.signal(number, signal.SIG_DFL)
    if signal.getsignal(signal.SIGINT) is not signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    # The supervisor then kills it. If it died at once, its children in other sessions would look like daemons.
    kernel.signal_when_parent_dies(signal.SIGSTOP)
    if os.getppid() != parent:
        os._exit(CANNOT_RUN)


def _exit(why: str, code: int, error: BaseException, error_fd: int) -> NoReturn:
    try:
        os.write(error_fd, (getattr(error, "strerror", "") or repr(error)).encode()[:1000])
        os.write(2, f"lockd: {why}\n".encode())
    finally:  # stderr may be closed, full or hung up
        os._exit(code)
