"""Kills a command, with everything that it started, if its supervisor dies or lets the lease's deadline pass.

The watchdog is a process between the supervisor and the command. On Linux it is a subreaper, so all descendants of the
command stay below it, whatever they do to their process group or environment. Elsewhere it knows only the command's
process group. It has its own process group and title, so that `kill -9 %1` and `pkill -f lockd` do not reach it.

It reads deadlines from one pipe and writes reports to another. Neither can block it, and it uses no other stream.
"""

import contextlib
import math
import os
import signal
import struct
from collections.abc import Callable, Iterator
from enum import IntEnum
from functools import partial
from typing import NoReturn

from lockd.supervision import kernel, killing
from lockd.supervision.hidden import ChildSearch, proc_hides_processes
from lockd.supervision.kernel import clock, try_signal
from lockd.supervision.launchers import LAUNCHERS, launcher_named
from lockd.supervision.processes import Process, attached, descendants, name_of

TICK_S = 1.0 if kernel.IS_LINUX else 0.1
"""The watchdog sleeps at most this long. Timers pause while the machine is suspended, and only Linux signals the death
of a parent.
"""
HELPER_EXIT_S = 0.3
"""A process that a terminating signal ends this soon after the command is a helper that the command has killed."""
HELPER_SHUTDOWN_S = 10.0
"""A helper that handles the signal has this long to shut down. One without a handler would have died at once."""

_ORDER = struct.Struct("ddi")
"""The supervisor sends the times for SIGTERM and for SIGKILL on `kernel.clock()`, or else a session to kill too."""
_DISMISSED = -math.inf
"""The deadline that tells the watchdog to exit without killing anything."""
_REPORT = struct.Struct("iii16s")
"""The watchdog sends a kind of report, a process ID, a wait status and the name of a process that has failed."""

_RELAYED = {signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2}
"""If the command sends one of these signals to its parent, the watchdog passes it on to the supervisor."""
_WAKING = {signal.SIGCHLD, signal.SIGCONT, signal.SIGALRM}
_STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
_CLEANUP_SIGNALS = (*_STOP_SIGNALS, signal.SIGKILL, signal.SIGPIPE)


class Report(IntEnum):
    """Lists what the watchdog tells the supervisor."""

    CHANGED = 0
    """The command has exited, or a process has stopped. The first report only announces the command's process ID."""
    FAILED = 1
    """A background process has failed after the command exited."""
    TERMINATED = 2
    """The watchdog has sent SIGTERM, because the supervisor did not."""
    KILLED = 3
    """The watchdog has sent SIGKILL, because the deadline has passed."""
    SESSION = 4
    """The watchdog has signalled the processes of this session, which therefore no longer count as daemons."""
    FINISHED = 5
    """No process is left, and the watchdog exits."""
    LAUNCHER = 6
    """The watchdog has signalled a launcher. In place of a status, the report has its index in `LAUNCHERS`."""
    GROUP = 7
    """A process group that has background work. It is reported only if /proc hides processes."""
    ONLY_DAEMONS = 8
    """All the processes that are left are daemons. This is reported only if /proc hides processes."""


class Watchdog:
    """Starts a watchdog process, and talks to it. The watchdog forks a child that calls `run_child`.

    `run_child` takes the process ID of its parent, and is called with all signals blocked. With `ends_daemons`,
    processes in other sessions are killed too. `pid` is the watchdog's, or 0 once it has been reaped.
    """

    def __init__(self, run_child: Callable[[int], NoReturn], *, ends_daemons: bool) -> None:
        self._reports, reports = os.pipe()
        deadlines, self._deadlines = os.pipe()
        self._tripwire = kernel.Tripwire()
        self._sent = (math.inf, math.inf)
        parent = os.getpid()
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        self.pid = os.fork()
        if self.pid == 0:
            try:
                command = _start(run_child)
                os.write(reports, _REPORT.pack(Report.CHANGED, command, 0, b""))
                kernel.become_helper(f"watchdog {parent}", {reports, deadlines, *self._tripwire.fds})
                _Guard(parent, command, reports, deadlines, ends_daemons).run()
            finally:  # The parent's code must never run in this process.
                os._exit(0)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        os.close(reports)
        os.close(deadlines)
        first = os.read(self._reports, _REPORT.size)
        if not first:
            raise ChildProcessError("the process for the command could not be started")
        self.command_pid: int = _REPORT.unpack(first)[1]
        self._tripwire.arm(self.command_pid)
        for fd in self._reports, self._deadlines:
            os.set_blocking(fd, False)

    def set_deadlines(self, terminate_at: float, kill_at: float) -> None:
        """Tells the watchdog when to send SIGTERM and SIGKILL, unless it already knows. This never blocks."""
        times = terminate_at, kill_at
        if self.pid and not all(map(partial(math.isclose, rel_tol=0, abs_tol=0.005), times, self._sent, strict=False)):
            with contextlib.suppress(BlockingIOError, BrokenPipeError):
                os.write(self._deadlines, _ORDER.pack(*times, 0))
                self._sent = times
            os.kill(self.pid, signal.SIGCONT)

    def add_session(self, session: int) -> None:
        """Tells the watchdog that the processes of this session are not daemons. This never blocks."""
        if self.pid:
            with contextlib.suppress(BlockingIOError, BrokenPipeError):
                os.write(self._deadlines, _ORDER.pack(0, 0, session))

    def spare_sigterm(self) -> None:
        """Tells the watchdog to send only SIGKILL."""
        self.set_deadlines(math.inf, self._sent[1])

    def reports(self) -> Iterator[tuple[int, int, int, bytes]]:
        """Returns the kind, the process ID, the wait status and the name of each new report, without blocking."""
        return _REPORT.iter_unpack(kernel.read_available(self._reports))

    def dismiss(self) -> Iterator[tuple[int, int, int, bytes]]:
        """Ends the watchdog, and returns its last reports, which cover every process that has exited so far.

        Processes that are left below it keep running, except that the command itself is stopped.
        """
        self._tripwire.disarm()
        number = signal.SIGCONT
        try:
            os.write(self._deadlines, _ORDER.pack(_DISMISSED, _DISMISSED, 0))
        except BlockingIOError, BrokenPipeError:
            number = signal.SIGKILL
        if self.pid:
            kernel.signal_until_exit(self.pid, number)
        reports = self.reports()
        self.pid = 0
        os.close(self._reports)
        os.close(self._deadlines)
        return reports


# ---- in the watchdog


def _start(run_child: Callable[[int], NoReturn]) -> int:
    """Forks the command's process in a group of its own, and returns its ID."""
    os.setpgid(0, 0)
    kernel.become_subreaper()
    kernel.signal_when_parent_dies(signal.SIGCONT)  # This signal also wakes a watchdog that has been stopped.
    own = os.getpid()
    command = os.fork()
    if command == 0:
        run_child(own)
    with contextlib.suppress(OSError):  # The child has already done this, or has exited.
        os.setpgid(command, command)
    return command


class _Guard:
    """The state of the watchdog process."""

    def __init__(self, parent: int, command: int, reports: int, deadlines: int, ends_daemons: bool) -> None:
        self._parent, self._command, self._ends_daemons = parent, command, ends_daemons
        self._reports, self._deadlines = reports, deadlines
        self._unsent: list[bytes] = []
        self._terminate_at = self._kill_at = self._exited_at = math.inf
        self._has_terminated = self._has_failure = self._must_wake_parent = False
        self._sessions = {os.getsid(0)}
        self._search = ChildSearch() if proc_hides_processes() else None
        self._search_steps: Iterator[bool] | None = None
        self._has_work_exited = False  # Whether a process of the work has exited since the last search began.
        self._found: list[int] = []
        self._left: dict[int, Process] | None = None  # the processes as they were when the command exited

    def run(self) -> None:
        """Guards the command until no process is left or the parent has died."""
        for fd in self._reports, self._deadlines:
            os.set_blocking(fd, False)
        for number in _WAKING:  # macOS discards a blocked signal whose action is to ignore it.
            signal.signal(number, lambda _number, _frame: None)
        while os.getppid() == self._parent:
            now = clock()  # It is read first, so that a pause makes the deadlines newer and not older.
            self._read_orders()
            is_finished = not self._reap() and (kernel.IS_LINUX or not self._group_exists())
            if is_finished:
                self._report(Report.FINISHED)
            elif self._kill_at != _DISMISSED:
                self._enforce(now)
                self._advance_search()
                if self._left is None and self._exited_at < math.inf:
                    self._left = {process.pid: process for process in descendants()}
            if (self._flush() and is_finished) or self._kill_at == _DISMISSED:
                return
            self._sleep()
        self._read_orders()
        self._end(killing.kill)

    def _read_orders(self) -> None:
        for terminate_at, kill_at, session in _ORDER.iter_unpack(kernel.read_available(self._deadlines)):
            if session:
                self._sessions.add(session)
            else:
                self._terminate_at, self._kill_at = terminate_at, kill_at

    def _sleep(self) -> None:
        due = 0.0 if self._search_steps else min(self._terminate_at, self._kill_at)
        signal.setitimer(signal.ITIMER_REAL, min(TICK_S, max(0.001, due - clock())))
        number, sender = kernel.wait_for_signal(_WAKING | _RELAYED)
        if number in _RELAYED and kernel.group_id(sender) == self._command:
            try_signal(os.kill, self._parent, number)

    def _enforce(self, now: float) -> None:
        if now >= self._kill_at:
            self._terminate_at = self._kill_at = math.inf
            if self._end(killing.kill):
                self._report(Report.KILLED)
        elif now >= self._terminate_at:
            self._terminate_at = math.inf
            if not self._has_terminated and self._end(killing.terminate):
                self._has_terminated = True
                self._report(Report.TERMINATED)

    def _advance_search(self) -> None:
        """Takes one step of the search for hidden background work.

        The search is repeated whenever some work has exited, or has become a daemon.
        """
        if not self._search or self._exited_at == math.inf:
            return
        if not self._search_steps and (self._has_work_exited or not all(map(self._is_work, self._found))):
            self._has_work_exited = False
            self._search_steps = self._search_for_work(self._search)
        if self._search_steps and not next(self._search_steps, False):
            self._search_steps = None

    def _search_for_work(self, search: ChildSearch) -> Iterator[bool]:
        self._found = []
        for children in search.batches():
            for pid in filter(self._is_work, children):
                self._found.append(pid)
                self._report(Report.GROUP, os.getpgid(pid))
            yield True
        if not self._found and not self._has_work_exited:  # Work that exits may leave a child that was passed over.
            self._report(Report.ONLY_DAEMONS)

    def _is_work(self, child: int) -> bool:
        """Returns whether a child still exists, and is not a daemon."""
        try:
            return os.getsid(child) in self._sessions or self._ends_daemons
        except ProcessLookupError:
            return False

    def _end(self, how: Callable[[int, killing.Finder], bool]) -> bool:
        """Terminates or kills the work, and returns whether there was any."""
        has_group = self._group_exists()
        return how(self._command, self._survivors) or has_group

    def _survivors(self) -> list[Process]:
        """Returns the processes that must not outlive the lock, which are all except detached daemons."""
        found = descendants()
        found = found if self._ends_daemons else attached(found, self._sessions)
        for session in {process.session for process in found} - self._sessions:
            self._sessions.add(session)
            self._report(Report.SESSION, session)
        for launcher in filter(None, (launcher_named(process.name) for process in found)):
            self._report(Report.LAUNCHER, status=LAUNCHERS.index(launcher))
        return found

    def _group_exists(self) -> bool:
        """Returns whether the command's process group has members. Once it has none, its ID may be reused."""
        if self._command and not kernel.group_exists(self._command):
            self._command = 0
        return self._command > 0

    def _reap(self) -> bool:
        """Reaps the children that have exited, reports on them, and returns whether any child is left."""
        try:
            while changed := _next_change():
                pid, session, status, name = changed
                self._must_wake_parent |= self._exited_at < math.inf  # The parent is waiting for the last process.
                self._has_work_exited |= pid == self._command or session in self._sessions or self._ends_daemons
                if os.WIFSTOPPED(status):
                    self._report(Report.CHANGED, pid, status)
                elif self._exited_at == math.inf and pid == self._command:
                    self._exited_at = clock()
                    self._report(Report.CHANGED, pid, status)
                elif session in self._sessions and not self._has_failure and self._is_failure(pid, status):
                    self._has_failure = True
                    self._report(Report.FAILED, pid, status, name)
                if _DISMISSED < min(self._terminate_at, self._kill_at) <= clock():
                    break  # The work may leave orphans faster than they can be reaped.
        except ChildProcessError:
            return False
        if self._exited_at < math.inf:
            self._group_exists()
        return True

    def _is_failure(self, pid: int, status: int) -> bool:
        """Returns whether an orphan with this wait status is background work that the command left unfinished."""
        code, age = os.waitstatus_to_exitcode(status), clock() - self._exited_at
        number = -code if code < 0 else code - 128
        process = (self._left or {}).get(pid)
        has_shut_down = number in _STOP_SIGNALS and process is not None and process.handles(number)
        is_helper = number in _CLEANUP_SIGNALS and age < (HELPER_SHUTDOWN_S if has_shut_down else HELPER_EXIT_S)
        return code != 0 and age >= 0 and not is_helper

    def _report(self, kind: Report, pid: int = 0, status: int = 0, name: str = "") -> None:
        report = _REPORT.pack(kind, pid, status, name.encode())
        if report not in self._unsent:
            self._unsent.append(report)
        self._must_wake_parent = True

    def _flush(self) -> bool:
        """Sends the reports that fit into the pipe, wakes the parent, and returns whether all have been sent."""
        with contextlib.suppress(BlockingIOError, BrokenPipeError):
            while self._unsent:
                os.write(self._reports, self._unsent[0])
                del self._unsent[0]
        if self._must_wake_parent:
            self._must_wake_parent = False
            try_signal(os.kill, self._parent, signal.SIGCHLD)
        return not self._unsent


def _next_change() -> tuple[int, int, int, str] | None:
    """Returns the ID, the session and the wait status of a child that has exited or stopped, without blocking.

    The last item is its name, unless it has succeeded.
    """
    if not kernel.IS_LINUX:  # The command is the only child.
        pid, status = os.waitpid(-1, os.WNOHANG | os.WUNTRACED)
        return (pid, 0, status, "") if pid else None
    while child := os.waitid(os.P_ALL, 0, os.WEXITED | os.WSTOPPED | os.WNOHANG | os.WNOWAIT):
        session = os.getsid(child.si_pid)  # This works only until it is reaped.
        name = name_of(child.si_pid) if child.si_status else ""
        pid, status = os.waitpid(child.si_pid, os.WNOHANG | os.WUNTRACED)
        if pid:
            return pid, session, status, name
    return None
