"""Implements `every` and `cron`, which take a lock's key from the current period and end the wait with that period."""

import logging
import math

from lockd_client._core.hold_changes import ChangeableLockState
from lockd_client._core.patience import Patience
from lockd_client._core.periods import DAY_S, HOUR_S, Period
from lockd_client._core.run_spec import RunSpec
from lockd_client._rpc.calls import Flow
from lockd_client.clock import now, unix_time
from lockd_client.errors import InvalidArgument, LockTimeout

OUTAGE_S = 15 * 60
"""A run whose wait has no limit of its own keeps trying for this long if the cluster is down at its start."""
AHEAD_MAX_S = HOUR_S
"""A caller is warned if its period starts more than this long after the present on the cluster's wall clock."""


class PeriodicState(ChangeableLockState):
    """The state of a lock object for a scheduled job."""

    missed = ""
    """If the last wait failed and a whole period has passed without a run, this says so."""

    def acquire(self, agent: str, end: float, *, must_succeed: bool = False) -> Flow[bool]:
        """Acquires the lock with the key of the current period, and gives up when that period ends."""
        run, self.missed = self._spec, ""
        period = run.enter_period()
        try:
            yield from self._acquire_in_steps(agent, min(end, run.due), self._queued_by(end))
        except LockTimeout as error:
            if run.due < end:
                self.missed = f"the period {period.key} ended during the wait"
                error.last_error += f" The period {period.key} has ended."
            elif error.holders and (blocked := self._period_blocked_by(error.holders[0].age)):
                self.missed = f"the lock has been held since before the period {blocked}, which has ended"
                error.last_error += f" It was held throughout the period {blocked}."
            if must_succeed:
                raise
            return False
        try:
            assert self.run is not None
            self._warn_of_wrong_time(period, cluster_time=self.run.began)
        except BaseException:
            self.roll_back(0, self.token)
            raise
        return True

    @property
    def _spec(self) -> RunSpec:
        assert self.wants.run is not None
        return self.wants.run

    def _queued_by(self, end: float) -> float:
        """Returns the time at which a caller whose wait ends at `end` gives up on a cluster that does not respond."""
        if self._spec.outage_limit is not None:
            return now() + self._spec.outage_limit
        return math.inf if end < math.inf or self.wants.is_patient else now() + OUTAGE_S

    def _acquire_in_steps(self, agent: str, end: float, queued_by: float) -> Flow[bool]:
        """Waits until `end`, in several requests if the nodes limit the length of a wait. Raises LockTimeout then."""
        step = float(DAY_S)  # This is the nodes' default limit.
        while True:
            until = min(end, now() + step)
            patience = Patience(until)
            patience.needs_contact, patience.queued_by = self._spec.needs_contact, queued_by
            try:
                return (yield from patience.apply_to(super().acquire(agent, until, must_succeed=True)))
            except LockTimeout:
                if until == end:
                    raise
                queued_by = math.inf
            except InvalidArgument as error:
                if "wait_ms" not in error.last_error or step <= 1:
                    raise
                step = max(1.0, (until - now()) / 2)

    def _period_blocked_by(self, age: float) -> str:
        """Returns the key of the first period that has begun and ended during a hold of this age, if there is one."""
        schedule, moment = self._spec.schedule, unix_time()
        assert schedule is not None
        following = schedule.period_at(schedule.period_at(moment - age).end)
        return following.key if following.end <= moment else ""

    def _warn_of_wrong_time(self, period: Period, cluster_time: float) -> None:
        """Warns if this host may have chosen the wrong period, which all hosts would skip when it really comes."""
        from lockd_client._core.system_zone import unknown_zone

        schedule = self._spec.schedule
        assert schedule is not None
        if schedule.period_at(cluster_time + AHEAD_MAX_S).end < period.end:
            self._warn(period, "starts more than an hour ahead of the cluster's clock. If this host's clock is wrong")
        if schedule.uses_system_zone and (zone := unknown_zone()):
            self._warn(period, f"was counted in UTC, because TZ is {zone!r}, an unknown time zone. If that is wrong")

    def _warn(self, period: Period, problem: str) -> None:
        import shlex

        name = self._names()
        words = ["--", name, period.key] if name.startswith("-") else [name, period.key]
        logging.getLogger("lockd_client").warning(
            "the period %s of %s %s, correct it and forget the run once it has ended: %s %s",
            *(period.key, name, problem, self._spec.forget_command, shlex.join(words)),
        )
