"""A command that runs while a lock is held: what becomes of the one when something happens to the other."""

import contextlib
import os
import signal
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from lockd.cli.output.terminal import clock, is_terminal, say, stamp
from lockd.cli.output.text import duration
from lockd.cli.run.child import BY_SIGNAL, Child
from lockd.cli.run.processes import Process
from lockd.cli.run.signals import Signals
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client import Lock

LOOK_S = 1.0  # the longest sleep: what the machine sleeps counts in leases, but not in timers
DEATH_S = 5.0  # how long what was killed has to be gone
STOP_S = 1.0  # how long the command has to stop by itself
SETTLE_S = 0.2  # and what it has started, after that
LEAVING_S = 0.3  # how long what the command leaves behind may take to end before anybody is told


@dataclass(frozen=True, slots=True)
class Why:
    """The command, or its rest, was ended. what: which one. at: when, as stamp() says it. is_lost: the lock was lost
    by then, not only about to be. is_cut_off: since no node had renewed it. is_killed: False where this user may not
    signal it.
    """

    what: str
    at: str
    is_lost: bool
    is_cut_off: bool
    is_killed: bool = True

    def told(self, how: str) -> str:
        """how: the lock's name where this is cut off, else how the hold has ended."""
        end = f"{self.what} was killed" if self.is_killed else f"{self.what} kept running, and has now exited"
        if not self.is_cut_off:
            return f"{self.at}: {how}; {end}"
        if self.is_lost:
            return f"{self.at}: {how} was lost because it could not be renewed; {end}"
        return f"{self.at}: {self.what} was terminated because {how} could not be renewed"


@dataclass(slots=True)
class Holding:
    """grace: seconds before the loss from which on the command is told to end. waits_for_rest: the lock is held until
    all has ended that the command has started, but daemons.
    """

    child: Child
    lock: "Lock"
    what: str
    grace: float
    signals: Signals
    waits_for_rest: bool
    _ended: float = field(default=0.0, init=False)  # when the command did
    _has_told: bool = field(default=False, init=False)  # of its rest

    def watch(self) -> Why | None:
        """Until the command has ended, and its rest. Returns why it was ended; None: it ended by itself."""
        why: Why | None = None
        while True:
            if self.child.look():
                self._stop(signal.SIGTSTP, whole_job=True)
            if self.child.code is not None and self._is_over(why is not None):
                self.signals.is_over = True
                return why
            if self.signals.stops:
                self._be_stopped(self.signals.stops)
            left = self.lock.remaining()
            if left <= 0:
                is_killed = self.child.end(signal.SIGKILL)
                if why is None or not why.is_lost:
                    why = Why(self._who_runs(), stamp(), is_lost=True, is_cut_off=why is not None, is_killed=is_killed)
                    if not is_killed:
                        what = f"{why.what} belongs to another user, so it cannot be killed and keeps running"
                        say(f"lockd: {why.at}: {self.names()} was lost. {what}. Someone else may hold the lock now")
                self._sleep(LOOK_S)
            elif left > self.grace or why:
                self._sleep(left if why else left - self.grace)
            else:
                why = Why(self._who_runs(), stamp(), is_lost=False, is_cut_off=True)
                say(
                    f"lockd: {why.at}: {self.names()} could not be renewed and expires in {duration(left)}: "
                    f"sending SIGTERM to {why.what}, then SIGKILL"
                )
                self.child.end(signal.SIGTERM)
                self.child.end(signal.SIGCONT)

    def code(self) -> int:
        """What to end with. Once the command has ended: its own exit code, or the signal that has ended its rest."""
        assert self.child.code is not None
        ended_by, self.signals.ended_by = self.signals.ended_by, 0
        return self.child.code or (BY_SIGNAL + ended_by if ended_by else 0)

    def tell_of_daemons(self) -> None:
        """Which go on without the lock."""
        daemons = self.child.daemons() if self.waits_for_rest and os.getpid() != 1 else []
        if daemons:
            more, go = (f" and {len(daemons) - 1} more", "They keep") if len(daemons) > 1 else ("", "It keeps")
            say(
                f"lockd: {self.what} started {daemons[0].described()}{more} in a separate session, like a daemon. "
                f"{go} running without the lock {self.names()}. Pass --close to hide this message."
            )

    def end(self, *, releases: bool) -> None:
        """Whatever has happened here: the command does not go on without the lock, nor, with `releases`, the lock
        without the command.
        """
        from lockd_client import LockdError

        if self.child.runs and not self._has_died():
            return  # the lock ends with its ttl
        if releases and self.lock.owned:
            with contextlib.suppress(LockdError):  # what has happened matters more
                self.lock.release()

    def names(self) -> str:
        return escaped(", ".join(name for name, _ in self.lock.names))

    def _who_runs(self) -> str:
        return self.what if self.child.code is None else f"the background work of {self.what}"

    def _has_died(self) -> bool:
        """Kills the command and what it has started. Whether all of that is gone in time."""

        def is_gone() -> bool:
            return self.child.code is not None and not self.child.rest()

        self.child.end(signal.SIGKILL)
        with contextlib.suppress(ChildProcessError):
            self._wait(is_gone, DEATH_S)
        return is_gone()

    def _wait(self, done: Callable[[], bool], seconds: float) -> None:
        """For something that the command does, at most so long."""
        end = time.monotonic() + seconds
        while not done() and (left := end - time.monotonic()) > 0:
            self._sleep(left)
            self.child.look()

    def _sleep(self, seconds: float) -> None:
        is_leaving = self.child.code is not None and not self._has_told
        self.signals.sleep(min(seconds, LEAVING_S if is_leaving else LOOK_S))

    # ---- what the command has left behind

    def _is_over(self, was_ended: bool) -> bool:
        """The command has ended."""
        if not self.waits_for_rest:
            if was_ended:  # what it has started may not have minded
                self.child.end(signal.SIGKILL)
            return True
        rest = self.child.rest() or self.child.rest()  # one may begin another and end while it is looked for
        if not rest:
            self.child.take_terminal()
            return True
        self._ended = self._ended or time.monotonic()
        if not self._has_told and not was_ended and time.monotonic() - self._ended >= LEAVING_S:
            self._has_told = True
            say("\n".join(self._left(rest)))
        return False

    def _left(self, rest: list[Process]) -> list[str]:
        first = rest[0].described()
        processes = first if len(rest) == 1 else f"{len(rest)} processes, including {first}"
        until = "it exits" if len(rest) == 1 else "they exit"
        how = "Ctrl-C stops it" if is_terminal(sys.stderr) else "`lockd run` forwards signals to it"
        if len(rest) > 1:
            how = how.replace(" it", " them")
        return [
            f"lockd: {self.what} exited and left {processes} running. {self.names()} is held until {until}; {how}.",
            "lockd: To release the lock without waiting for background processes, use `lockd run --close`.",
        ]

    # ---- job control

    def _be_stopped(self, number: int) -> None:
        """As others of the job were by the same signal, but not the command, which is in a group of its own."""
        if number in (signal.SIGTTIN, signal.SIGTTOU) and self.child.lend_terminal():
            self.signals.go_on()
        else:
            self._stop(number, whole_job=False)

    def _stop(self, number: int, *, whole_job: bool) -> None:
        """Nobody renews the lock meanwhile. If it is lost when this process goes on, the command does not."""
        with self.signals.stopping(number, whole_job=whole_job):
            if self._stop_command():
                self._tell_of_stop()
            else:
                self.signals.go_on()
        if self.lock.remaining() > 0:
            self.child.resume()

    def _tell_of_stop(self) -> None:
        left = self.lock.remaining()
        if left > 0:
            what = self._who_runs()
            say(
                f"lockd: {what} is stopped, so {self.names()} is not being renewed and expires at {clock(left)}, in "
                f"{duration(left)}. `fg` resumes {what} until then, and kills it afterwards."
            )

    def _stop_command(self) -> bool:
        """All of it; it has a moment for what it has to stop in its turn, as a `lockd run` has. False where it may not
        be stopped.
        """
        if not self.child.is_stopped:
            if not self.child.signal(signal.SIGTSTP):
                return False
            self._wait(lambda: self.child.is_stopped or self.child.code is not None, min(STOP_S, self.lock.remaining()))
        self._wait(lambda: False, min(SETTLE_S, self.lock.remaining()))
        self.child.stop()
        return True
