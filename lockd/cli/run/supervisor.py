"""Supervises the command of `lockd run`: keeps the lock while the command runs, and kills the command if it is lost."""

import contextlib
import math
import os
import signal
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from lockd.cli.output.terminal import is_terminal, log_time, time_of_day
from lockd.cli.output.text import duration
from lockd.cli.run.messages import Messages
from lockd.cli.run.notices import Notices
from lockd.cli.run.signals import Signals
from lockd.escape import escaped
from lockd.supervision.child import BY_SIGNAL, POLL_S, Child, exit_code
from lockd.supervision.kernel import clock
from lockd.supervision.processes import Process

if TYPE_CHECKING:
    from lockd_client import Lock

CONFIRM_S = 0.5
"""If the lock is being broken, the command is killed at least this long before the cluster stops waiting for it."""
MARGIN_DIVISOR, MARGIN_MAX_S = 20, 1.0
"""SIGKILL comes this fraction of the TTL before the lease expires, because finding all processes takes time."""
KILL_WAIT_S = 5.0
"""The supervisor waits this long for killed processes to disappear."""
STOP_WAIT_S = 1.0
"""The command gets this long to handle SIGTSTP before it is sent SIGSTOP."""
SETTLE_S = 0.2
"""The command's children get this much additional time to stop by themselves."""
LEFTOVER_WAIT_S = 0.3
"""Background processes that exit within this time after the command are not reported."""
MESSAGE_WAIT_S = 0.5
"""Before this process suspends itself, it waits this long for its message to be printed."""

_LAUNCHERS = frozenset({"docker", "podman", "nerdctl", "kubectl", "oc", "ssh", "systemd-run"})
"""These programs only start work that runs elsewhere, and which killing them does not end."""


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

    The command gets SIGKILL shortly before the lease expires, and SIGTERM `grace` seconds before that. If someone
    breaks the lock, it gets SIGTERM at once, and SIGKILL after `break_grace` seconds. With `waits_for_background`, the
    lock is also kept until the command's background processes have exited, except daemons.
    """

    child: Child
    lock: "Lock"
    what: str
    grace: float
    break_grace: float
    signals: Signals
    waits_for_background: bool
    notices: Notices
    messages: Messages
    _termination: Termination | None = field(default=None, init=False)
    _break_ends: float | None = field(default=None, init=False)  # When a break's grace period ends.
    _has_survivors: bool = field(default=False, init=False)
    _ended: float = field(default=0.0, init=False)  # The monotonic time at which the command exited.
    _has_reported: bool = field(default=False, init=False)  # Whether its background processes were reported.

    def start(self, environment: dict[str, str]) -> None:
        """Starts the command, unless the lock has been lost in the meantime."""
        self._enforce()
        self.child.start(environment)

    def watch(self) -> Termination | None:
        """Supervises the command until it and its background processes have exited.

        It returns why they had to be terminated, or None if they exited by themselves.
        """
        while True:
            if self.child.poll():
                self._stop(signal.SIGTSTP, whole_job=True)
            self._note_termination()
            self.signals.note_sightings()
            if self.child.code is not None and self._is_over():
                self.signals.is_over = True
                return self._termination
            if self.signals.pending_stop:
                self._handle_stop(self.signals.pending_stop)
            for number, why in self.notices.due().items():
                self._say(f"{log_time()}: {self.names()} {why}: sending {number.name} to {self._running_name()}")
                self.signals.stopped_by = self.signals.stopped_by or number
                self.signals.send(number)
            self._sleep(self._enforce())

    def _enforce(self) -> float:
        """Signals the command if the lock is about to pass to someone else. Returns how soon to check again."""
        if self._break_ends is None and self.lock._time_to_stop() is not None:
            self._break_ends = clock() + self.break_grace
        pause = self.child.enforce(self._time_left, self.grace if self._break_ends is None else math.inf)
        self._note_termination()
        return pause

    def _time_left(self) -> float:
        """Returns the seconds until the command must be dead."""
        if (to_stop := self.lock._time_to_stop()) is None:
            return self.lock.remaining() - min(MARGIN_MAX_S, self.lock._spec.ttl / MARGIN_DIVISOR)
        return min(to_stop - CONFIRM_S, (self._break_ends or math.inf) - clock())

    def _note_termination(self) -> None:
        """Records and reports the signals that this process or the watchdog has sent because of the lock."""
        child, before = self.child, self._termination
        if child.has_lost_watchdog and before is None:
            return  # The lock is still held.
        if child.is_killed or (child.is_terminated and self._break_ends is not None):
            if before is None or not before.is_lost:
                what, is_cut_off = self._running_name(), before is not None and self._break_ends is None
                self._termination = Termination(what, log_time(), is_lost=True, is_cut_off=is_cut_off)
            if not child.may_kill and self._termination and self._termination.is_killed:
                self._termination = found = self._termination._replace(is_killed=False)
                self._say(
                    f"{found.at}: {self.names()} was lost. {found.what} belongs to another user, so it cannot be "
                    "killed and keeps running. Someone else may hold the lock now"
                )
        elif child.is_terminated and before is None:
            self._termination = found = Termination(self._running_name(), log_time(), is_lost=False, is_cut_off=True)
            self._say(
                f"{found.at}: {self.names()} could not be renewed and expires in {duration(self.lock.remaining())}: "
                f"sending SIGTERM to {found.what}, then SIGKILL"
            )

    def code(self) -> int:
        """Returns the exit code of `lockd run`: the command's, or 128 + N if signal N killed what it left running."""
        assert self.child.code is not None
        ended_by, self.signals.ended_by = self.signals.ended_by, 0
        if self.child.has_lost_watchdog:
            self._say(f"{log_time()}: the watchdog of {self.what} was killed, so {self.what} was killed too")
            ended_by = signal.SIGKILL
        return self.child.code or (BY_SIGNAL + ended_by if ended_by else 0)

    def unfinished(self) -> tuple[int, str]:
        """Returns an exit code and the reason if the work is unfinished although the command exited with 0, or 0."""
        if number := self.signals.stopped_by:
            return BY_SIGNAL + number, f"{self.what} exited with 0 after {_signal_name(number)}"
        if self.waits_for_background and self.child.background_failure:
            pid, status = self.child.background_failure
            how = f"exited with {status}" if status > 0 else f"was killed by {_signal_name(-status)}"
            return exit_code(status), f"{self.what} exited with 0, but its background process {pid} {how}"
        return 0, ""

    def warn_about_daemons(self) -> None:
        """Warns on stderr about daemons that the command started, because they keep running without the lock."""
        daemons = self.child.daemons() if self.waits_for_background and os.getpid() != 1 else []
        if daemons:
            more, keeps = (f" and {len(daemons) - 1} more", "They keep") if len(daemons) > 1 else ("", "It keeps")
            self._say(
                f"{self.what} started {daemons[0].described()}{more} in a separate session, like a daemon. "
                f"{keeps} running without the lock {self.names()}. Pass --close to hide this message."
            )

    def end(self, *, releases: bool) -> None:
        """Cleans up after an error. It kills the command, and then releases the lock if `releases` is true.

        If the command cannot be killed, the lock is left to expire.
        """
        from lockd_client import LockdError

        if self.child.is_started and not self._kill_all():
            return  # The lock will expire.
        self.child.close()
        if releases and self.lock.owned:
            with contextlib.suppress(LockdError):  # The original error matters more.
                self.lock.release()

    def names(self) -> str:
        return escaped(", ".join(name for name, _ in self.lock.names))

    @property
    def only_launches(self) -> bool:
        """Whether the command is known to run its work elsewhere, out of the reach of signals."""
        return self.what in _LAUNCHERS

    @property
    def has_ended_work(self) -> bool:
        """Whether the work is known to have ended after a termination, so that the lock may pass on at once."""
        return not (self.only_launches or self._has_survivors)

    def _say(self, text: str) -> None:
        self.messages.say(f"lockd: {text}")

    def _running_name(self) -> str:
        return f"the background work of {self.what}" if self._ended else self.what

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

    def _is_over(self) -> bool:
        """Returns whether supervision can end after the command has exited. Reports any background processes once."""
        was_ended = self._termination is not None or self.child.has_lost_watchdog
        if not self.waits_for_background:
            self._has_survivors = was_ended and not self._kill_all()  # Its children may have ignored SIGTERM.
            return True
        # Scan twice, because a process may fork and exit during a scan.
        tracked = self.child.tracked() or self.child.tracked()
        if not tracked:
            self.child.take_terminal()
            return True
        self._ended = self._ended or time.monotonic()
        if not self._has_reported and not was_ended and time.monotonic() - self._ended >= LEFTOVER_WAIT_S:
            self._has_reported = True
            self.messages.say("\n".join(self._leftover_message(tracked)))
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

        The lock is not renewed in the meantime. If it has expired or was broken by then, the command is not resumed.
        """
        from lockd_client import LockdError

        with self.signals.stopping(number, whole_job=whole_job):
            if was_stopped := self._stop_command():
                self._report_stop()
            else:
                self.signals.cancel_stop()
        if was_stopped and self._time_left() > 0:
            with contextlib.suppress(LockdError):
                self.lock.locked()  # The notice of a break arrives before this answer.
        if self._time_left() > 0:
            self.child.resume()

    def _report_stop(self) -> None:
        left = self.lock.remaining()
        if left > 0:
            what = self._running_name()
            self._say(
                f"{what} is stopped, so {self.names()} is not being renewed and expires at "
                f"{time_of_day(left)}, in {duration(left)}. `fg` resumes {what} until then, and kills it afterwards."
            )
            self.messages.wait(min(MESSAGE_WAIT_S, left))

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
        self._enforce()  # The watchdog needs the latest deadline.
        self.child.stop()
        return True


def _signal_name(number: int) -> str:
    return next((each.name for each in signal.Signals if each == number), f"signal {number}")
