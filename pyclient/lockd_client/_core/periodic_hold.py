"""Implements `every`, which takes a lock's key from the current period and ends the wait with that period."""

from lockd_client._core.hold_changes import ChangeableLockState
from lockd_client._core.periods import DAY_S
from lockd_client._rpc.calls import Flow
from lockd_client.clock import now, unix_time
from lockd_client.errors import (
    InvalidArgument,
    LockTimeout,
)


class PeriodicState(ChangeableLockState):
    """The state of a lock object for a periodic job."""

    missed_period = ""
    """The key of the period whose end made the last wait fail, if any."""

    def acquire(self, agent: str, end: float, *, must_succeed: bool = False) -> Flow[bool]:
        """Acquires the lock with the key of the current period, and gives up when that period ends."""
        run, moment = self.wants.run, unix_time()
        assert run is not None
        assert run.schedule is not None
        run.key, unix_end = run.schedule.period_at(moment)
        period_end, self.missed_period = now() + unix_end - moment, ""
        try:
            return (yield from self._acquire_in_steps(agent, min(end, period_end)))
        except LockTimeout as error:
            if period_end < end:
                self.missed_period = run.key
                error.last_error += f" The period {run.key} has ended."
            if must_succeed:
                raise
        return False

    def _acquire_in_steps(self, agent: str, end: float) -> Flow[bool]:
        """Waits until `end`, in several requests if the nodes limit the length of a wait. Raises LockTimeout then."""
        step = float(DAY_S)  # This is the nodes' default limit.
        while True:
            until = min(end, now() + step)
            try:
                return (yield from super().acquire(agent, until, must_succeed=True))
            except LockTimeout:
                if until == end:
                    raise
            except InvalidArgument as error:
                if "wait_ms" not in error.last_error or step <= 1:
                    raise
                step = max(1.0, (until - now()) / 2)
