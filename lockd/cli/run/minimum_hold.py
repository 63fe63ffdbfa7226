"""Keeps the lock of `lockd run` for the time that --at-least asks for."""

import sys
from dataclasses import dataclass
from typing import TYPE_CHECKING

import click

from lockd.cli import exits
from lockd.cli.output import hints
from lockd.cli.output.terminal import is_terminal, print_stderr, time_of_day
from lockd.cli.output.text import duration
from lockd.cli.run.signals import Signals

if TYPE_CHECKING:
    from lockd_client import Lock, LockdClient


@dataclass(slots=True)
class MinimumHold:
    """Implements --at-least, which keeps a lock held for a minimum time even if the command finishes sooner.

    `seconds` is 0 if there is no minimum. If `may_expire` is true, the process may exit and let the lease expire,
    provided that the lease does not outlast the minimum.
    """

    client: "LockdClient"
    lock: "Lock"
    seconds: float
    signals: Signals
    may_expire: bool
    _until: float = 0.0

    def begin(self, ttl: float) -> None:
        """Starts the minimum hold time once the lock is acquired.

        It extends the lease to cover that time, so the lock stays held even if this process or its host dies.
        """
        from lockd_client import InvalidArgument, now

        if self.seconds:
            self._until = now() + self.seconds
        if self.seconds > ttl:
            try:
                self.client.renew(self.lock.token, self.seconds)
            except InvalidArgument as error:  # The node rejects a TTL, but the user typed --at-least.
                arguments = hints.arguments_of(click.get_current_context())
                if text := hints.explain_range(arguments, error.last_error, ttl_option="--at-least"):
                    exits.fail(text, exits.DATA)
                raise

    def left(self) -> float:
        """Returns the seconds that remain of the minimum hold time."""
        from lockd_client import now

        return max(0.0, self._until - now()) if self._until else 0.0

    def leave_or_wait(self) -> bool:
        """Returns true if the lock should be left to expire. Otherwise waits out the minimum time and returns false.

        Either way it first tells the cluster that the work has finished, so that a break need not wait for it.
        """
        if not self.left():
            return False
        self.client.mark_finished(self.lock.token)
        left = self.left()
        leaves = self.may_expire and left >= self.lock.remaining()
        if is_terminal(sys.stderr):
            how = "" if leaves else "; press Ctrl-C to exit and let it expire"
            print_stderr(
                f"lockd: --at-least keeps the lock for another {duration(left)}, until {time_of_day(left)}{how}"
            )
        while not leaves and (left := self.left()) and self.lock.remaining() > 0:
            self.signals.sleep(min(left, 1.0))
            leaves = self.signals.ended_by > 0
        return leaves
