"""Adds the commands that cancel runs and pause jobs to the naive model."""

from abc import ABC, abstractmethod

from msgspec.structs import replace

from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.machine import tables as t
from tests.machine.model_deadlocks import ModelDeadlocks
from tests.machine.model_rules import X


class ModelInterventions(ModelDeadlocks, ABC):
    @abstractmethod
    def release(self, ask: c.Release) -> o.Outcome:
        """Ends a hold, or tells its holder to stop."""

    def CancelRun(self, ask: c.CancelRun) -> None:
        outcome = self.once(ask.request) or self.cancel_run(ask)
        if isinstance(outcome, o.Released | o.Stopping | o.Confirmed | o.Unconfirmed | o.NotHeld):
            run = self.runs.get((ask.name, ask.key))
            outcome = o.RunCancelled(run if run and run.attempts else None, outcome)
        self.answer(ask.call, outcome)

    def cancel_run(self, ask: c.CancelRun) -> o.Outcome:
        run, token = self.runs.get((ask.name, ask.key)), 0
        if run and run.attempts and not run.succeeded:
            token = run.token if self.is_running(run) else 0
            if not run.cancelled:
                until_ms = 0 if token else self.now + run.keep_ms
                run = replace(run, is_final=True, cancelled=self.intervention(ask), until_ms=until_ms)
                self.runs[ask.name, ask.key] = run
                self.count_as_attempt(run)
                if ask.name in self.jobs and self.jobs[ask.name].last.token == run.token:
                    self.update_job(self.jobs[ask.name], run)
                self.announce(o.EventKind.CANCELLED, ask, run_key=ask.key)
        who = {"reason": ask.reason, "owner": ask.owner, "credential": ask.credential}
        breaking = c.Release(call=ask.call, request=ask.request, token=token, force=True, stop_ms=0 if ask.now else -1)
        return self.release(replace(breaking, **who))

    def SetPause(self, ask: c.SetPause) -> None:
        outcome = self.once(ask.request) or self.set_pause(ask)
        if isinstance(outcome, o.PauseSet):
            jobs = tuple(job for name, job in self.jobs.items() if name == ask.name)
            outcome = o.PauseSet(outcome.is_changed, o.JobPage(jobs, overdue_ms=tuple(map(self.overdue_at, jobs))))
        self.answer(ask.call, outcome)

    def set_pause(self, ask: c.SetPause) -> o.Outcome:
        job, current = self.jobs.get(ask.name), self.pause_of(ask.name)
        is_changed = job is not None and bool(ask.duration_ms or current)
        if job and is_changed:
            pause = self.intervention(ask)
            if current and ask.duration_ms:
                pause = replace(pause, since_ms=current.since_ms, since_unix_ms=current.since_unix_ms)
            elif current:
                pause = current
            elif job.expected:
                job = replace(job, expected=self.excused(job, job.expected))
            else:
                job = replace(job, expected=t.Due(self.overdue_at(job), job.overdue_unix_ms))
            pause = replace(pause, until_ms=self.now + ask.duration_ms, until_unix_ms=self.wall_ms + ask.duration_ms)
            self.update_job(replace(job, pause=pause), job.last)
            self.count_as_attempt(job.last)
            self.announce(o.EventKind.PAUSED if ask.duration_ms else o.EventKind.RESUMED, ask, pause_ms=ask.duration_ms)
            self.skip_waiters(ask.name)
        self.note(ask.request.key, "PauseSet", count=int(is_changed))
        return o.PauseSet(is_changed)

    def intervention(self, ask: c.CancelRun | c.SetPause) -> t.Intervention:
        caller = ask.request.key.caller
        return t.Intervention(
            reason=ask.reason, by=ask.owner, by_identity=caller, since_ms=self.now, since_unix_ms=self.wall_ms
        )

    def count_as_attempt(self, run: t.Run) -> None:
        if self.is_running(run):
            self.holds[run.token] = replace(self.holds[run.token], undo=None)

    def announce(self, what: o.EventKind, ask: c.CancelRun | c.SetPause, **fields: object) -> None:
        self.tell(what, None, (c.Want(ask.name, X),), ask.reason)
        self.amend_event(by=ask.owner, by_identity=ask.request.key.caller, by_credential=ask.credential, **fields)
