"""Adds run records and periodic jobs to the naive model of the state machine."""

from typing import Any

from msgspec.structs import replace

from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.machine import tables as t
from tests.machine.model_quotas import ModelQuotas
from tests.machine.model_state import run_of

JOB_KEEP_MS = 30 * 24 * 3_600_000


class ModelRuns(ModelQuotas):
    wall_ms = 0

    def is_running(self, run: t.Run) -> bool:
        return run.token in self.holds

    def waiting_for(self, key: t.RunKey) -> list[t.Waiter]:
        """Returns the waiters for a run, starting with those that allow the fewest attempts."""
        waiters = [waiter for waiter in self.waiters if run_of(waiter) == key]
        return sorted(waiters, key=lambda waiter: (waiter.once and waiter.once.max_attempts) or float("inf"))

    def verdict(self, row: c.Acquire | t.Waiter) -> type | None:
        """Returns the class of the outcome that a request gets instead of its lock, if there is one."""
        run = self.runs.get(run_of(row))
        if run is None or row.once is None:
            return None
        if run.succeeded:
            return o.Done
        failures = run.attempts - 1 if self.is_running(run) else run.attempts
        return o.AttemptsExhausted if row.once.max_attempts and failures >= row.once.max_attempts else None

    def update_reservations(self) -> None:
        """Ensures that every awaited key has a record, and that no other record is without attempts."""
        self.runs = {key: run for key, run in self.runs.items() if run.attempts or self.waiting_for(key)}
        for key in {run_of(waiter) for waiter in self.waiters if waiter.once} - self.runs.keys():
            self.runs[key] = t.Run(name=key[0], key=key[1], identity=self.waiting_for(key)[0].key.caller)

    def begin_attempt(self, hold: t.Hold, once: c.Once) -> t.Hold:
        name, key = run_of(hold)
        run = self.runs.setdefault((name, key), t.Run(name=name, key=key))
        self.update_run(
            hold,
            attempts=run.attempts + 1,
            first_token=run.first_token or hold.token,
            began_unix_ms=self.wall_ms,
            ended_unix_ms=0,
            until_ms=0,
            keep_ms=once.keep_ms,
            period_ms=once.period_ms,
        )
        return replace(hold, run_attempt=run.attempts + 1)

    def end_attempt(self, hold: t.Hold, once: c.Once) -> None:
        ended_unix_ms = self.runs[run_of(hold)].ended_unix_ms or self.wall_ms
        self.update_run(hold, ended_unix_ms=ended_unix_ms, until_ms=self.now + once.keep_ms)

    def update_run(self, hold: t.Hold, **fields: Any) -> None:
        run = replace(self.runs[run_of(hold)], token=hold.token, owner=hold.owner, identity=hold.key.caller, **fields)
        self.runs[run_of(hold)] = run
        if run.period_ms:
            job = self.jobs.get(run.name)
            self.jobs[run.name] = t.Job(
                last=run,
                success=run if run.succeeded else job.success if job else None,
                since_unix_ms=job.since_unix_ms if job else self.wall_ms,
                until_ms=run.until_ms and self.now + max(run.keep_ms, JOB_KEEP_MS),
            )

    def expire_runs(self) -> None:
        idle = [(run.until_ms, key) for key, run in self.runs.items() if not self.is_running(run)]
        old = [key for until_ms, key in sorted(idle) if self.now > until_ms and not self.waiting_for(key)]
        for key in old[: self.limits.runs]:
            del self.runs[key]
        stopped = sorted((job.until_ms, name) for name, job in self.jobs.items() if 0 < job.until_ms < self.now)
        for _, name in stopped[: max(0, self.limits.runs - len(old))]:
            del self.jobs[name]

    def over_runs(self, ask: c.Acquire) -> o.Outcome | None:
        """Records and returns the refusal if a quota has no room for a new key or for its job."""
        if not ask.once or run_of(ask) in self.runs:
            return None
        name = ask.wants[0].name
        jobs = [job.last for job in self.jobs.values() if ask.once.period_ms and name not in self.jobs]
        for key in self.counted(ask.request.key.caller, (name,)):
            for usage in self.all_used(key):
                used = max(usage.used, self.count_runs(key, jobs))
                if usage.counts is c.QuotaResource.RUNS and used + 1 > usage.most:
                    self.note(ask.request.key, "OverQuota", token=used, count=usage.most, names=(*key, "RUNS"))
                    return o.OverQuota(replace(usage, used=used))
        return None

    def ListRuns(self, ask: c.ListRuns) -> None:
        runs = sorted(self.runs.values(), key=lambda run: (run.name, -run.first_token))
        runs = [run for run in runs if run.attempts and run.name.startswith(ask.prefix) and ask.name in ("", run.name)]
        if ask.key:
            runs = [run for run in runs if run.key == ask.key]
        else:
            runs = [run for run in runs if (run.name, -run.first_token) > (ask.after, -ask.after_token)]
        self.answer(ask.call, o.RunPage(tuple(runs[: ask.limit]), len(runs) > ask.limit))

    def ListPeriodicJobs(self, ask: c.ListPeriodicJobs) -> None:
        jobs = [self.jobs[name] for name in sorted(self.jobs) if name.startswith(ask.prefix) and name > ask.after]
        self.answer(ask.call, o.JobPage(tuple(jobs[: ask.limit]), len(jobs) > ask.limit))

    def ForgetRun(self, ask: c.ForgetRun) -> None:
        self.answer(ask.call, self.once(ask.request) or self.forget(ask))

    def forget(self, ask: c.ForgetRun) -> o.Outcome:
        runs = self.runs.values() if ask.key else [job.last for job in self.jobs.values()]
        run = next((run for run in runs if run.attempts and run.name == ask.name and ask.key in ("", run.key)), None)
        forgotten = bool(run and not self.is_running(run) and (ask.by_admin or run.identity == ask.request.key.caller))
        if forgotten and ask.key:
            del self.runs[ask.name, ask.key]
            self.update_reservations()
        elif forgotten:
            del self.jobs[ask.name]
        self.note(ask.request.key, "RunForgotten", run=run, count=int(forgotten))
        return o.RunForgotten(run, forgotten)
