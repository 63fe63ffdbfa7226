"""Plays the runs of one scheduled job through the state machine, with the requests that the real client builds."""

from datetime import datetime
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.machine.apply import VERSION, apply
from lockd.server.run_counts.counter import RunCounter, RunCounts
from lockd.server.services import translate
from lockd_client._schedules import run_spec
from lockd_client._schedules.cron import CronSchedule
from lockd_client.proto import lockd_pb2 as pb
from tests.machine.driver import Machine, call, lock, request, unlock

MINUTE, HOUR, DAY = 60, 3600, 86_400


def unix(text: str) -> int:
    """Returns the Unix time of a time such as `2026-03-29 02:00`, which is in UTC unless it has an offset."""
    return int(datetime.fromisoformat(text if len(text) > len("2026-03-29 02:00:00") else f"{text}Z").timestamp())


class Night:
    """A job and its cluster. The node learns the name of the job's zone only with `names_zone`. Times are seconds."""

    def __init__(self, start: float, zone: str = "UTC", *, names_zone: bool = False, version: int = VERSION) -> None:
        self.state = Machine(version=version).state
        self.name = "job"
        self.now = self._start = start
        self._zone = zone
        self._names_zone = names_zone
        self._options: dict[str, Any] = {}

    def use(self, *, cron: str | None = None, every: int | None = None, keep: int | None = None) -> Night:
        """Sets the schedule of the following requests."""
        self._options = {"cron": cron, "every": every, "keep": keep, "timezone": self._zone, "attempts": None}
        return self

    @property
    def schedule(self) -> Any:
        return run_spec.RunSpec(None, **self._options).schedule

    def at(self, moment: float) -> Night:
        assert moment >= self.now
        self.now = moment
        return self

    def apply(self, *commands: c.Command) -> Any:
        """Applies one entry at the present time, and returns its first outcome."""
        stamp_ms, wall_ms = round(1000 * (self.now - self._start)), round(1000 * self.now)
        answers = apply(self.state, c.Batch(epoch=1, stamp_ms=stamp_ms, wall_ms=wall_ms, commands=commands), 1).answers
        self.state.take_changes()
        return answers[0].outcome if answers else None

    def declare(self) -> Night:
        schedule = self.schedule
        due = schedule.next(int(self.now)).moment
        due_in_ms, gap_ms = round(1000 * (due - self.now)), 1000 * (schedule.next(due).moment - due)
        declaration = c.Declaration(self.name, self._label(schedule), due_in_ms, 1000 * due, gap_ms)
        self.apply(c.DeclareJobs(call=call(), caller="ann", jobs=(declaration,)))
        return self

    def ask(self, *, extra_run: str = "", **how: Any) -> Any:
        """Requests the run of the present period, and returns the outcome."""
        spec, message = run_spec.RunSpec(None, **self._options, extra_run=extra_run), pb.LockRequest()
        with patch.object(run_spec, "unix_time", lambda: self.now), patch.object(run_spec, "now", lambda: self.now):
            spec.write(message, spec.current_run())
        schedule = None
        if isinstance(spec.schedule, CronSchedule):
            schedule = translate._schedule(message)._replace(text=self._label(spec.schedule))
        once = translate._once(message)
        return self.apply(lock(self.name, once=once, schedule=schedule, ignores_pause=bool(extra_run), **how))

    def run(self, *, succeeds: bool = True, takes: float = 1, **how: Any) -> Night:
        outcome = self.ask(**how)
        if isinstance(outcome, o.Granted):
            self.at(self.now + takes).end(outcome.token, succeeds=succeeds)
        return self

    def end(self, token: int, *, succeeds: bool = True) -> None:
        self.apply(replace(unlock(token), succeeded=succeeds))

    def run_at(self, *moments: float) -> Night:
        for moment in moments:
            self.at(moment).run()
        return self

    def pause(self, length: float) -> Night:
        self.apply(c.SetPause(call=call(), request=request(), name=self.name, duration_ms=round(1000 * length)))
        return self

    def forget(self, key: str = "") -> Night:
        assert self.apply(c.ForgetRun(call=call(), request=request(), name=self.name, key=key, by_admin=True)).forgotten
        return self

    def counts(self, since: float) -> RunCounts:
        self.apply()  # Records expire.
        return RunCounter(self.state, round(1000 * self.now), round(1000 * since)).count(self.state.jobs[self.name])

    def _label(self, schedule: CronSchedule) -> str:
        return schedule.label if self._names_zone else schedule.text
