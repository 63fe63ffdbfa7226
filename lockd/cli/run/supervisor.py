"""Supervises the command of `lockd run`: keeps the lock while the command runs, and kills the command if it is lost."""

import contextlib
import os
import signal
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from lockd.cli.output.terminal import is_terminal, log_time, print_stderr, time_of_day
from lockd.cli.output.text import duration
from lockd.cli.run.child import BY_SIGNAL, Child
from lockd.cli.run.notices import Notices
from lockd.cli.run.processes import Process
from lockd.cli.run.signals import Signals
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client import Lock

POLL_S = 1.0
"""The supervisor sleeps at most this long, because timers pause while the machine is suspended but leases do not.
"""
KILL_WAIT_S = 5.0
"""The supervisor waits this long for killed processes to disappear."""
STOP_WAIT_S = 1.0
"""The command gets this long to handle SIGTSTP before it is sent SIGSTOP."""
SETTLE_S = 0.2
"""The command's children get this much additional time to stop by themselves."""
LEFTOVER_WAIT_S = 0.3
"""Background processes that exit within this time after the command are not reported."""


class Termination(NamedTuple):
    """Records why and when the supervisor terminated the command or its background processes.

    `what` names the processes, and `at` is the formatted time. `is_lost` means that the lock was already lost, not
    merely about to expire. `is_cut_off` means that the cause was failed renewals. `is_killed` is false if we lacked
    permission to kill the processes.
    """

    what: str
    at: str
    is_lost: bool
    is_cut_off: bool
    is_killed: bool = True

    def message(self, how: str) -> str:
        """Returns the final message. `how` is the lock's name if renewals failed, or else how the hold ended."""
        end = f"{self.what} was killed" if self.is_killed else f"{self.what} kept running, and has now exited"
        if not self.is_cut_off:
            return f"{self.at}: {how}; {end}"
        if self.is_lost:
            return f"{self.at}: {how} was lost because it could not be renewed; {end}"
        return f"{self.at}: {self.what} was terminated because {how} could not be renewed"


@dataclass(slots=True)
class Supervisor:
    """Watches a running command together with the lock that it runs under.

    The command gets SIGTERM `grace` seconds before the lease expires. With `waits_for_background`, the lock is also
    kept until the command's background processes have exited, except daemons.
    """

    child: Child
    lock: "Lock"
    what: str
    grace: float
    signals: Signals
    waits_for_background: bool
    notices: Notices
    _ended: float = field(default=0.0, init=False)  # The monotonic time at which the command exited.
    _has_reported: bool = field(default=False, init=False)  # Whether its background processes were reported.

    def watch(self) -> Termination | None:
        """Supervises the command until it and its background processes have exited.

        It returns why they had to be terminated, or None if they exited by themselves.
        """
        termination: Termination | None = None
        while True:
            if self.child.poll():
                self._stop(signal.SIGTSTP, whole_job=True)
            if self.child.code is not None and self._is_over(termination is not None):
                self.signals.is_over = True
                self.child.stop_guarding()
                return termination
            if self.signals.pending_stop:
                self._handle_stop(self.signals.pending_stop)
            for number, why in self.notices.due().items():
                print_stderr(
                    f"lockd: {log_time()}: {self.names()} {why}: sending {number.name} to {self._running_name()}"
                )
                self.signals.send(number)
            left = self.lock.remaining()
            if left <= 0:
                is_killed = self.child.end(signal.SIGKILL)
                if termination is None or not termination.is_lost:
                    termination = Termination(
                        self._running_name(),
                        log_time(),
                        is_lost=True,
                        is_cut_off=termination is not None,
                        is_killed=is_killed,
                    )
                    if not is_killed:
                        print_stderr(
                            f"lockd: {termination.at}: {self.names()} was lost. {termination.what} belongs to another "
                            "user, so it cannot be killed and keeps running. Someone else may hold the lock now"
                        )
                self._sleep(POLL_S)
            elif left > self.grace or termination:
                self._sleep(left if termination else left - self.grace)
            else:
                termination = Termination(self._running_name(), log_time(), is_lost=False, is_cut_off=True)
                print_stderr(
                    f"lockd: {termination.at}: {self.names()} could not be renewed and expires in "
                    f"{duration(left)}: sending SIGTERM to {termination.what}, then SIGKILL"
                )
                self.child.end(signal.SIGTERM)
                self.child.end(signal.SIGCONT)

    def code(self) -> int:
        """Returns the exit code of `lockd run`: the command's, or 128 + N if signal N killed what it left running."""
        assert self.child.code is not None
        ended_by, self.signals.ended_by = self.signals.ended_by, 0
        return self.child.code or (BY_SIGNAL + ended_by if ended_by else 0)

    def warn_about_daemons(self) -> None:
        """Warns on stderr about daemons that the command started, because they keep running without the lock."""
        daemons = self.child.daemons() if self.waits_for_background and os.getpid() != 1 else []
        if daemons:
            more, keeps = (f" and {len(daemons) - 1} more", "They keep") if len(daemons) > 1 else ("", "It keeps")
            print_stderr(
                f"lockd: {self.what} started {daemons[0].described()}{more} in a separate session, like a daemon. "
                f"{keeps} running without the lock {self.names()}. Pass --close to hide this message."
            )

    def end(self, *, releases: bool) -> None:
        """Cleans up after an error. It kills the command, and then releases the lock if `releases` is true.

        If the command cannot be killed, the lock is left to expire.
        """
        from lockd_client import LockdError

        if self.child.is_started and not self._kill_all():
            return  # The lock will expire.
        if releases and self.lock.owned:
            with contextlib.suppress(LockdError):  # The original error matters more.
                self.lock.release()

    def names(self) -> str:
        return escaped(", ".join(name for name, _ in self.lock.names))

    def _running_name(self) -> str:
        return self.what if self.child.code is None else f"the background work of {self.what}"

    def _kill_all(self) -> bool:
        """Kills the command and its descendants, and returns whether all of them have disappeared in time."""

        def is_gone() -> bool:
            return self.child.code is not None and not self.child.tracked()

        self.child.end(signal.SIGKILL)
        with contextlib.suppress(ChildProcessError):
            self._wait(is_gone, KILL_WAIT_S)
        return is_gone()

    def _wait(self, done: Callable[[], bool], seconds: float) -> None:
        """Polls the child processes until `done()` is true, for at most `seconds`."""
        end = time.monotonic() + seconds
        while not done() and (left := end - time.monotonic()) > 0:
            self._sleep(left)
            self.child.poll()

    def _sleep(self, seconds: float) -> None:
        is_leaving = self.child.code is not None and not self._has_reported
        self.signals.sleep(min(seconds, LEFTOVER_WAIT_S if is_leaving else POLL_S))

    # ---- background processes

    def _is_over(self, was_ended: bool) -> bool:
        """Returns whether supervision can end after the command has exited. Reports any background processes once."""
        if not self.waits_for_background:
            if was_ended:  # Its children may have ignored SIGTERM.
                self.child.end(signal.SIGKILL)
            return True
        # Scan twice, because a process may fork and exit during a scan.
        tracked = self.child.tracked() or self.child.tracked()
        if not tracked:
            self.child.take_terminal()
            return True
        self._ended = self._ended or time.monotonic()
        if not self._has_reported and not was_ended and time.monotonic() - self._ended >= LEFTOVER_WAIT_S:
            self._has_reported = True
            print_stderr("\n".join(self._leftover_message(tracked)))
        return False

    def _leftover_message(self, tracked: list[Process]) -> list[str]:
        """Returns the message that the lock stays held for the command's background processes."""
        first = tracked[0].described()
        processes = first if len(tracked) == 1 else f"{len(tracked)} processes, including {first}"
        until = "it exits" if len(tracked) == 1 else "they exit"
        how = "Ctrl-C stops it" if is_terminal(sys.stderr) else "`lockd run` forwards signals to it"
        if len(tracked) > 1:
            how = how.replace(" it", " them")
        return [
            f"lockd: {self.what} exited and left {processes} running. {self.names()} is held until {until}; {how}.",
            "lockd: To release the lock without waiting for background processes, use `lockd run --close`.",
        ]

    # ---- job control

    def _handle_stop(self, number: int) -> None:
        """Handles a stop signal that our job received. The command did not get it, because it has its own group."""
        if number in (signal.SIGTTIN, signal.SIGTTOU) and self.child.lend_terminal():
            self.signals.cancel_stop()
        else:
            self._stop(number, whole_job=False)

    def _stop(self, number: int, *, whole_job: bool) -> None:
        """Stops the command and then this process, and returns when this process is continued.

        The lock is not renewed in the meantime. If it has expired by then, the command is not resumed.
        """
        with self.signals.stopping(number, whole_job=whole_job):
            if self._stop_command():
                self._report_stop()
            else:
                self.signals.cancel_stop()
        if self.lock.remaining() > 0:
            self.child.resume()

    def _report_stop(self) -> None:
        left = self.lock.remaining()
        if left > 0:
            what = self._running_name()
            print_stderr(
                f"lockd: {what} is stopped, so {self.names()} is not being renewed and expires at "
                f"{time_of_day(left)}, in {duration(left)}. `fg` resumes {what} until then, and kills it afterwards."
            )

    def _stop_command(self) -> bool:
        """Stops the command and its descendants, and returns false if permission is denied.

        The command gets SIGTSTP first, so that it can stop its own children, as a nested `lockd run` does.
        """
        if not self.child.is_stopped:
            if not self.child.signal(signal.SIGTSTP):
                return False
            self._wait(
                lambda: self.child.is_stopped or self.child.code is not None, min(STOP_WAIT_S, self.lock.remaining())
            )
        self._wait(lambda: False, min(SETTLE_S, self.lock.remaining()))
        self.child.stop()
        return True
