"""Keeps the lock of `lockd run` for the time that --at-least asks for."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from lockd.run.messages import Console
from lockd.run.signals import Signals
from lockd.wording import duration, time_of_day

if TYPE_CHECKING:
    from lockd_client import Lock, LockdClient


@dataclass(slots=True)
class MinimumHold:
    """Implements --at-least, which keeps a lock held for a minimum time even if the command finishes sooner.

    `seconds` is 0 if there is no minimum. If `may_expire` is true, the process may exit and let the lease expire,
    provided that the lease does not outlast the minimum.
    """

    client: LockdClient
    lock: Lock
    seconds: float
    signals: Signals
    console: Console
    may_expire: bool
    _until: float = 0.0

    def begin(self, ttl: float) -> None:
        """Starts the minimum hold time once the lock is acquired.

        It extends the lease to cover that time, so the lock stays held even if this process or its host dies. It raises
        InvalidArgument if the cluster allows no lease that long.
        """
        from lockd_client import now

        if self.seconds:
            self._until = now() + self.seconds
        if self.seconds > ttl:
            self.client.renew(self.lock.token, self.seconds)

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
        if self.console.is_terminal:
            how = "" if leaves else "; press Ctrl-C to exit and let it expire"
            self.console.print(
                f"lockd: --at-least keeps the lock for another {duration(left)}, until {time_of_day(left)}{how}"
            )
        while not leaves and (left := self.left()) and self.lock.remaining() > 0:
            self.signals.sleep(min(left, 1.0))
            leaves = self.signals.ended_by > 0
        return leaves
