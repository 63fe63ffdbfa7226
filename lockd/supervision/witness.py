"""Reports the signals that are sent to a command's process group, such as the SIGINT of Ctrl-C.

The supervisor is not in that group, so it would not know that a command which then exits with 0 was told to stop. The
witness is a member of the group that does nothing but wait for those signals. It also reports when any member is
stopped for using the terminal, which otherwise only that member's parent would know.
"""

import contextlib
import os
import signal
import struct
from typing import NamedTuple

from lockd.supervision import kernel
from lockd.supervision.processes import Process

STOPPING = frozenset({signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGXCPU})
"""Work that gets one of these signals has been told to stop."""
_NOTIFYING_NAMES = ("QUIT", "USR1", "USR2", "ALRM", "VTALRM", "PROF", "XCPU", "URG", "WINCH", "PWR")
NOTIFYING: tuple[int, ...] = (
    *(getattr(signal, f"SIG{name}") for name in _NOTIFYING_NAMES if hasattr(signal, f"SIG{name}")),
    *range(getattr(signal, "SIGRTMIN", 1), getattr(signal, "SIGRTMAX", 0) + 1),
)
"""The signals that are forwarded to a running command. They have no effect before it has started."""
WARNING = frozenset(NOTIFYING) - STOPPING - {signal.SIGWINCH}
"""Work that gets one of these signals may carry on, or may save a checkpoint and exit."""
NEEDS_TERMINAL = frozenset({signal.SIGTTIN, signal.SIGTTOU})
"""A group gets one of these signals if a member uses the terminal while another group has it."""
SPREAD_S = 0.5
"""A sender that signals one process after another, as systemd and Slurm do, gets this long to reach them all."""

_FLUSH = signal.SIGPROF
"""A witness reports this signal, or exits if it was taken out of the group.

Pending signals with lower numbers arrive before it, so by then the witness has reported all the stopping signals.
"""
_FLUSH_WAIT_S = 1.0
_SIGNAL_RECORD = struct.Struct("i??")


class ReceivedSignal(NamedTuple):
    """Describes one signal that the group received."""

    number: int
    is_from_command: bool
    """Whether the command's own process sent it, as a script does that ends its helpers with `kill 0`."""
    is_from_outside: bool
    """Whether a process in another group sent it. A terminal is not a process."""


class Witness:
    """Starts a witness in a process group, and reads its reports. `pid` is 0 once it has been reaped."""

    def __init__(self, group: int) -> None:
        self._fd, write_fd = os.pipe()
        parent = os.getpid()
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        self.pid = os.fork()
        if self.pid == 0:
            try:
                _watch(parent, group, write_fd)
            finally:  # The parent's code must never run in this process.
                os._exit(0)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        with contextlib.suppress(OSError):  # The group is gone already.
            os.setpgid(self.pid, group)
        os.close(write_fd)
        os.set_blocking(self._fd, False)
        self._collected: list[ReceivedSignal] = []
        self.terminal_request = 0
        """The latest signal of `NEEDS_TERMINAL` that has been read, or 0. Whoever handles it resets it."""
        self.was_killed = False
        """True if `dismiss()` found that someone had killed the witness."""

    def received_signals(self) -> list[ReceivedSignal]:
        """Returns the newly received stopping and warning signals, without blocking."""
        found = self._collected + self._read()
        self._collected = []
        for each in found:
            if each.number in NEEDS_TERMINAL:
                self.terminal_request = each.number
        return [each for each in found if each.number not in (*NEEDS_TERMINAL, _FLUSH)]

    def catch_up(self) -> bool:
        """Waits until the witness has reported all signals that have been sent so far. Returns false if it is dead.

        If it does not answer in time, they are reported later.
        """
        self._collected += self._read()
        if not self.pid:
            return False
        os.kill(self.pid, _FLUSH)
        os.kill(self.pid, signal.SIGCONT)
        end = kernel.clock() + _FLUSH_WAIT_S
        while (left := end - kernel.clock()) > 0 and kernel.is_readable(self._fd, left):
            found = self._read()
            self._collected += found
            if not found or any(each.number == _FLUSH for each in found):
                return bool(found)  # The pipe is readable but empty if the witness has died.
        return True

    def forget(self) -> bool:
        """Works like `catch_up()`, but discards the reports. No signal that is sent afterwards is ever missed."""
        is_alive = self.catch_up()
        self._collected = []
        return is_alive

    def dismiss(self) -> list[ReceivedSignal]:
        """Ends the witness, and returns the last reports, which include every signal that was sent before."""
        if self.pid:
            with contextlib.suppress(ProcessLookupError):  # It has been killed.
                os.setpgid(self.pid, self.pid)
            self.was_killed = os.WIFSIGNALED(kernel.signal_until_exit(self.pid, _FLUSH))
        found = self.received_signals()
        self.pid = 0
        os.close(self._fd)
        return found

    def _read(self) -> list[ReceivedSignal]:
        return [ReceivedSignal(*fields) for fields in _SIGNAL_RECORD.iter_unpack(kernel.read_available(self._fd))]


def is_witness(process: Process) -> bool:
    return process.name.startswith("witness-")


def _watch(parent: int, group: int, write_fd: int) -> None:
    kernel.signal_when_parent_dies(signal.SIGKILL)
    kernel.become_helper(f"witness {parent}", {write_fd})
    os.set_blocking(write_fd, False)
    while os.getppid() == parent:
        number, sender = kernel.wait_for_signal({*STOPPING, *WARNING, *NEEDS_TERMINAL, _FLUSH})
        if number == _FLUSH and os.getpgrp() != group:
            return
        if number == _FLUSH or sender != parent:
            is_from_outside = kernel.group_id(sender) not in (None, group)
            with contextlib.suppress(BlockingIOError):  # Thousands of reports are waiting to be read.
                os.write(write_fd, _SIGNAL_RECORD.pack(number, sender == group, is_from_outside))
            os.kill(parent, signal.SIGCHLD)
