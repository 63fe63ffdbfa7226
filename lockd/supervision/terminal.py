"""Passes the terminal between a command's process group and the job that has started its supervisor.

Only the terminal's foreground group may read from it or change its settings. Any other group that tries is stopped
with SIGTTIN or SIGTTOU. A shell gives the terminal to a whole job, such as `make -j`, but each supervised command has a
group of its own. So the commands of one job take the terminal from each other when they need it.
"""

import contextlib
import os
import signal
import termios

from lockd.supervision import kernel, processes
from lockd.supervision.witness import is_witness


class Terminal:
    """The terminal, if there is one, of the command whose process group is `group`."""

    def __init__(self, group: int) -> None:
        self._group = group
        self._fd = next((fd for fd in (0, 1, 2) if os.isatty(fd)), None)

    @property
    def exists(self) -> bool:
        return self._fd is not None

    def open(self) -> None:
        """Finds the terminal of a command that has opened /dev/tty itself, for example to read a password."""
        if self._fd is None:
            with contextlib.suppress(OSError):  # There is no controlling terminal.
                self._fd = os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY | os.O_NONBLOCK)

    def is_ours(self) -> bool:
        """Returns whether this process has the terminal, and so gets the signals of Ctrl-C and the like."""
        return self._foreground() == os.getpgrp()

    def is_shared(self) -> bool:
        """Returns whether our caller runs other programs beside this one, which may need the terminal too.

        Parallel steps have the terminal as their input, or the same input as this one, except that make gives its
        input to one step only. A script's helpers, such as a background process or the tee that logs it, do not count.
        """
        if not self.exists or os.getpgrp() == os.getpid():
            return False
        members = (each for each in processes.in_session(os.getsid(0)) if each.group == os.getpgrp())
        others = {each.pid: each for each in members if not is_witness(each)}
        if os.getpid() not in others:  # There is no /proc.
            return False
        own_input = others[os.getpid()].file_name(0)
        makes = {each.pid for each in others.values() if each.name in ("make", "gmake")}
        ancestor = os.getpid()
        while ancestor in others:
            ancestor = others.pop(ancestor).parent

        def is_step(program: processes.Process) -> bool:
            if program.parent in makes:
                return True
            if program.file_name(1).startswith("pipe:"):  # bash leaves the terminal to `a` in `a | b &` and `<(a)`.
                return False
            stdin = program.file_name(0)
            return stdin.startswith(("/dev/tty", "/dev/pts/")) or stdin == own_input

        return any(is_step(each) for each in others.values() if each.parent not in others)

    def is_in_our_job(self) -> bool:
        """Returns whether our job has the terminal, or any command that is supervised within that job."""
        while (foreground := self._foreground()) is not None:
            is_same_job = foreground in (os.getpgrp(), self._group) or _are_one_job(foreground, os.getpgrp())
            if foreground == self._foreground():  # It may have changed hands during the scan.
                return is_same_job
        return False

    def give(self) -> None:
        """Gives the terminal to the command if this process has it."""
        if self.is_ours():
            self._set_foreground(self._group)

    def claim(self, *, to_read: bool) -> bool:
        """Gives the terminal to the command if our job has it and can spare it, and returns whether it did."""
        if self._foreground() not in (os.getpgrp(), self._group) and self._may_disturb_prompt(to_read=to_read):
            return False
        if not self.is_in_our_job():
            return False
        self._set_foreground(self._group)
        return True

    def take_back(self) -> bool:
        """Takes the terminal back from the command, and returns whether the command had it."""
        if self._foreground() != self._group:
            return False
        self._set_foreground(os.getpgrp())
        return True

    def _may_disturb_prompt(self, *, to_read: bool) -> bool:
        """Returns whether the group that has the terminal may be waiting for an answer that it would then lose.

        A second reader waits until some input is left unread. A change of settings waits only for a password.
        """
        if self._fd is None:
            return False
        if to_read:
            return not kernel.is_readable(self._fd, 0)
        try:
            local_modes: int = termios.tcgetattr(self._fd)[3]
        except termios.error:  # It was hung up.
            return False
        return local_modes & (termios.ICANON | termios.ECHO) == termios.ICANON

    def _foreground(self) -> int | None:
        """Returns the terminal's foreground process group.

        It returns None if there is no terminal, if it belongs to another session, or if it was hung up.
        """
        try:
            return None if self._fd is None else os.tcgetpgrp(self._fd)
        except OSError:
            return None

    def _set_foreground(self, group: int) -> None:
        """Makes a group the terminal's foreground group. A background process must block SIGTTOU to do so."""
        assert self._fd is not None
        before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTTOU})
        with contextlib.suppress(OSError):  # The group or the terminal is gone.
            os.tcsetpgrp(self._fd, group)
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def is_job_in_foreground() -> bool:
    """Returns whether our job has the controlling terminal, so that an unsupervised command could read from it."""
    try:
        with open("/dev/tty", "rb", buffering=0) as terminal:
            return _are_one_job(os.tcgetpgrp(terminal.fileno()), os.getpgrp())
    except OSError:  # There is none, or it was hung up.
        return False


def _are_one_job(first: int, second: int) -> bool:
    """Returns whether two process groups would be the same if supervised commands had no groups of their own."""
    witnesses = filter(is_witness, processes.in_session(os.getsid(0)))
    supervisor_groups = {each.group: kernel.group_id(each.parent) for each in witnesses}

    def job_of(group: int) -> int:
        unvisited = dict(supervisor_groups)
        while outer := unvisited.pop(group, None):
            group = outer
        return group

    return job_of(first) == job_of(second)
