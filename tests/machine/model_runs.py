"""Adds run records and scheduled jobs to the naive model of the state machine."""

from typing import Any

from msgspec.structs import replace

from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.machine import tables as t
from tests.machine.model_quotas import ModelQuotas
from tests.machine.model_state import run_of

JOB_KEEP_MS = 30 * 24 * 3_600_000
HALF_DAY_MS = 12 * 3_600_000


class ModelRuns(ModelQuotas):
    wall_ms = 0

    @property
    def is_v9(self) -> bool:
        return self.scalars.version >= 9

    @property
    def is_v11(self) -> bool:
        return self.scalars.version >= 11

    @property
    def is_v14(self) -> bool:
        return self.scalars.version >= 14

    @property
    def is_v15(self) -> bool:
        return self.scalars.version >= 15

    def lose_records(self, name: str, unix_ms: int) -> None:
        if self.is_v15 and name in self.jobs and self.jobs[name].recorded_since_unix_ms < unix_ms:
            self.jobs[name] = replace(self.jobs[name], recorded_since_unix_ms=unix_ms)

    def jobs_that_ran(self) -> dict[str, t.Run]:
        return {name: job.last for name, job in self.jobs.items() if job.last.attempts}

    def pause_of(self, name: str) -> t.Intervention | None:
        pause = self.jobs[name].pause if name in self.jobs else None
        return pause if pause and self.now < pause.until_ms else None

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
        if run.is_final and not self.is_running(run):
            return o.AttemptsExhausted
        failures = run.attempts - 1 if self.is_running(run) or run.failure is c.Failure.NOT_STARTED else run.attempts
        return o.AttemptsExhausted if row.once.max_attempts and failures >= row.once.max_attempts else None

    def update_reservations(self) -> None:
        """Ensures that every awaited key has a record, and that no other record is without attempts."""
        self.runs = {key: run for key, run in self.runs.items() if run.attempts or self.waiting_for(key)}
        for key in {run_of(waiter) for waiter in self.waiters if waiter.once} - self.runs.keys():
            self.runs[key] = t.Run(name=key[0], key=key[1], identity=self.waiting_for(key)[0].key.caller)

    def begin_attempt(self, hold: t.Hold, once: c.Once, waiter: t.Waiter) -> t.Hold:
        name, key = run_of(hold)
        run = self.runs.setdefault((name, key), t.Run(name=name, key=key))
        schedule, job = waiter.schedule or c.Schedule(), self.jobs.get(name)
        is_periodic = bool(once.period_ms or schedule.text)
        undo = t.Undo(run if run.attempts else None, replace(job, output=None) if job and is_periodic else None)
        if job and is_periodic:
            before = (job.declared, 0) if job.declared else (job.last.schedule, job.last.period_ms)
            if before != (schedule.text, once.period_ms):
                self.lose_records(name, self.wall_ms)
        if is_periodic and not job:
            self.jobs[name] = t.Job(last=run, since_unix_ms=self.wall_ms)
        attempt = run.attempts if run.failure is c.Failure.NOT_STARTED else run.attempts + 1
        self.update_run(
            hold,
            is_new=True,
            attempts=attempt,
            first_token=run.first_token or hold.token,
            began_unix_ms=self.wall_ms,
            ended_unix_ms=0,
            until_ms=0,
            keep_ms=once.keep_ms,
            period_ms=once.period_ms,
            schedule=schedule.text,
            failure=None,
            failure_code=0,
            is_final=False,
            paused=None,
            next_due_unix_ms=schedule.due_unix_ms if self.is_v11 else 0,
            max_attempts=once.max_attempts if self.scalars.version >= 13 else 0,
        )
        if is_periodic and self.is_v9:
            due = self.next_due(once, waiter, job)
            expected = due if job is None else job.expected or t.Due(self.overdue_at(job), job.overdue_unix_ms)
            is_retrying = (
                job is not None
                and job.last.attempts > 0
                and not job.last.succeeded
                and (job.is_retrying or job.last.until_ms > 0)
            )
            begun = replace(self.jobs[name], next=due, expected=expected, is_retrying=is_retrying, declared="")
            if self.is_v14 and (job is None or job.declared):
                from_start = replace(begun, expected=t.Due(self.now, self.wall_ms, expected.allowance_ms))
                # The two are compared before the job has the new attempt, whose period would shorten a pause's excuse.
                overdue = [self.overdue_at(replace(each, last=job.last)) for each in (begun, from_start) if job]
                begun = begun if overdue and overdue[0] < overdue[1] else from_start
            self.jobs[name] = begun
        if waiter.schedule and self.scalars.version >= 13:
            self.jobs[name] = replace(self.jobs[name], gap_ms=schedule.due_in_ms)
        return replace(hold, run_attempt=attempt, undo=undo if self.is_v9 else None)

    def next_due(self, once: c.Once, waiter: t.Waiter, job: t.Job | None) -> t.Due:
        schedule = waiter.schedule or c.Schedule()
        allowance_ms = schedule.allowance_ms or min(HALF_DAY_MS, (once.period_ms + schedule.due_in_ms) // 2)
        if schedule.text:
            due_ms = waiter.since_ms + schedule.due_in_ms
            return t.Due(due_ms, schedule.due_unix_ms or max(0, self.wall_ms - self.now + due_ms), allowance_ms)
        if job and job.next and job.last.key == once.key:
            return t.Due(job.next.clock_ms, job.next.unix_ms, allowance_ms)
        return t.Due(self.now + once.period_ms, self.wall_ms + once.period_ms, allowance_ms)

    def excused(self, job: t.Job, expected: t.Due) -> t.Due:
        """Returns when a success is expected, given that none is during the job's pause."""
        if job.pause is None or expected.clock_ms not in range(job.pause.since_ms, job.pause.until_ms):
            return expected
        gap_ms = (not job.declared and job.last.period_ms) or max(job.gap_ms, 2 * expected.allowance_ms)
        return t.Due(job.pause.until_ms + gap_ms, job.pause.until_unix_ms + gap_ms, expected.allowance_ms)

    def overdue_at(self, job: t.Job) -> int:
        if job.expected and job.pause:
            return max(job.pause.until_ms, self.excused(job, job.expected).clock_ms + job.expected.allowance_ms)
        if job.expected:
            return job.expected.clock_ms + job.expected.allowance_ms
        run = job.success or job.last
        if run.until_ms:
            seen_ms, seen_unix_ms = run.until_ms - run.keep_ms, run.ended_unix_ms
        else:
            seen_ms, seen_unix_ms = self.holds[run.token].acquired_ms, run.began_unix_ms
        if job.success:
            return seen_ms + job.last.period_ms * 3 // 2
        return max(0, min(seen_ms, seen_ms - seen_unix_ms + job.since_unix_ms) + job.last.period_ms)

    def record_success(self, hold: t.Hold) -> None:
        run = self.runs[run_of(hold)]
        if self.is_v9 and (run.period_ms or run.schedule) and run.name in self.jobs:
            job = self.jobs[run.name]
            candidates = [job.next]
            if job.declared:
                pass
            elif run.period_ms:
                allowance_ms = job.next.allowance_ms if job.next else min(HALF_DAY_MS, run.period_ms // 2)
                candidates = [t.Due(self.now + run.period_ms, self.wall_ms + run.period_ms, allowance_ms)]
            elif job.success and job.success.schedule == run.schedule:
                candidates.append(job.expected)
            expected = max(filter(None, candidates), key=lambda due: due.clock_ms)
            is_retrying = job.is_retrying and self.is_overtaken(run)
            self.jobs[run.name] = replace(job, expected=expected, is_retrying=is_retrying)
        if self.is_v15 and (run.period_ms or run.schedule) and run.name in self.jobs:
            job = self.jobs[run.name]
            durations = (*job.durations_ms[-6:], max(1, self.wall_ms - run.began_unix_ms))
            output = None if job.output and job.output.token == hold.token else job.output
            self.jobs[run.name] = replace(job, durations_ms=durations, output=output)
        no_failure: dict[str, Any] = {"failure": None, "failure_code": 0, "is_final": False, "cancelled": None}
        self.update_run(hold, succeeded=True, ended_unix_ms=self.wall_ms, **no_failure)

    def record_failure(self, hold: t.Hold, ask: c.Renew) -> None:
        run = self.runs[run_of(hold)]
        if not run.succeeded:
            self.runs[run_of(hold)] = replace(
                run, failure=ask.failure, failure_code=ask.failure_code, is_final=ask.is_final
            )

    def undo_attempt(self, hold: t.Hold, undo: t.Undo) -> None:
        run = self.runs.pop(run_of(hold))
        is_last = run.name in self.jobs and self.jobs[run.name].last.token == run.token
        output = self.jobs.pop(run.name).output if is_last else None
        if undo.run:
            self.runs[run_of(hold)] = undo.run
        if is_last and undo.job:
            if undo.job.last.until_ms or not undo.job.last.attempts or self.is_running(undo.job.last):
                self.jobs[run.name] = replace(undo.job, output=output)
            elif undo.job.success:
                self.update_job(replace(undo.job, output=output), undo.job.success)
        self.update_reservations()

    def end_attempt(self, hold: t.Hold, once: c.Once, how: o.EventKind) -> None:
        run = self.runs[run_of(hold)]
        ended_unix_ms, failure = run.ended_unix_ms or self.wall_ms, run.failure
        if self.is_v11 and not run.succeeded and not failure and how is not o.EventKind.RELEASED:
            failure = c.Failure[how.name]
        self.update_run(hold, failure=failure, ended_unix_ms=ended_unix_ms, until_ms=self.now + once.keep_ms)
        run, job = self.runs[run_of(hold)], self.jobs.get(run.name)
        if self.is_v15 and job and (run.period_ms or run.schedule) and not run.succeeded:
            is_its_own = job.output is not None and job.output.token == hold.token
            self.jobs[run.name] = replace(job, failure=run, output=job.output if is_its_own else None)

    def update_run(self, hold: t.Hold, *, is_new: bool = False, **fields: Any) -> None:
        run = replace(self.runs[run_of(hold)], token=hold.token, owner=hold.owner, identity=hold.key.caller, **fields)
        self.runs[run_of(hold)] = run
        if (run.period_ms or run.schedule) and run.name in self.jobs:
            job, has_failed = self.jobs[run.name], run.until_ms and not run.succeeded
            if is_new or has_failed or not self.is_overtaken(run):
                self.update_job(job, run)
            else:
                successes = [each for each in (run, job.success) if each and each.succeeded]
                success = max(successes, key=lambda each: each.first_token, default=None)
                self.update_job(replace(job, success=success), job.last)

    def is_overtaken(self, run: t.Run) -> bool:
        """Returns whether a run is not its job's last attempt, and one that was first attempted later has a result."""
        later = [each for each in self.runs.values() if each.name == run.name and each.first_token > run.first_token]
        has_result = any(each.succeeded or each.until_ms for each in later)
        return self.is_v11 and self.jobs[run.name].last.key != run.key and has_result

    def skip(self, waiter: t.Waiter) -> bool:
        """Makes the run of a request final if its job is paused, and returns whether it did."""
        once, (name, key) = waiter.once, run_of(waiter)
        pause, run = self.pause_of(name), self.runs.get((name, key), t.Run(name=name, key=key))
        if not (once and pause and (once.period_ms or waiter.schedule)) or waiter.ignores_pause:
            return False
        if run.succeeded or run.is_final or (run.attempts and self.is_running(run)):
            return False
        self.set(last_token=self.scalars.last_token + 1)
        schedule, token = waiter.schedule or c.Schedule(), self.scalars.last_token
        if not run.attempts:
            run = replace(run, attempts=1, first_token=token, token=token, failure=c.Failure.NOT_STARTED)
            run = replace(run, owner=waiter.owner, identity=waiter.key.caller, keep_ms=once.keep_ms)
            run = replace(run, began_unix_ms=self.wall_ms, ended_unix_ms=self.wall_ms, period_ms=once.period_ms)
            run = replace(run, schedule=schedule.text, next_due_unix_ms=schedule.due_unix_ms)
        self.runs[name, key] = replace(run, is_final=True, paused=pause, until_ms=self.now + run.keep_ms)
        job, due = self.jobs[name], self.next_due(once, waiter, None)
        following = max(filter(None, [due, job.next]), key=lambda each: each.clock_ms)
        expected = max(filter(None, [due, job.expected]), key=lambda each: each.clock_ms)
        self.update_job(replace(job, next=following, expected=expected, gap_ms=schedule.due_in_ms), job.last)
        return True

    def reopen(self, key: t.RunKey) -> None:
        run = self.runs.get(key)
        if self.is_v14 and run and run.paused and run.period_ms and not run.cancelled and not self.pause_of(run.name):
            self.runs[key] = replace(run, is_final=False)

    def skip_waiters(self, name: str) -> None:
        for waiter in self.waiters:
            if waiter.once and run_of(waiter)[0] == name:
                self.skip(waiter)

    def update_job(self, job: t.Job, run: t.Run) -> None:
        ends = [run.until_ms, self.now + JOB_KEEP_MS, self.overdue_at(job) + JOB_KEEP_MS if job.expected else 0]
        success, is_held = run if run.succeeded else job.success, run.attempts and not run.until_ms
        self.jobs[run.name] = replace(job, last=run, success=success, until_ms=0 if is_held else max(ends))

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
        is_periodic = ask.once.period_ms or (self.is_v9 and ask.schedule)
        known = self.jobs_that_ran()
        jobs = list(known.values()) if is_periodic and name not in known else []
        own = len([key for key in self.runs if key[0] == name])
        for key in self.counted(ask.request.key.caller, (name,)):
            for usage in self.all_used(key):
                used = max(usage.used, self.count_runs(key, jobs))
                is_exempt = self.is_v9 and is_periodic and name in known and own < usage.most
                if usage.counts is c.QuotaResource.RUNS and used + 1 > usage.most and not is_exempt:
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
        page = tuple(jobs[: ask.limit])
        self.answer(ask.call, o.JobPage(page, len(jobs) > ask.limit, tuple(map(self.overdue_at, page))))

    def ForgetRun(self, ask: c.ForgetRun) -> None:
        self.answer(ask.call, self.once(ask.request) or (self.forget_prefix if ask.is_prefix else self.forget)(ask))

    def forget_prefix(self, ask: c.ForgetRun) -> o.Outcome:
        runs = sorted(self.runs.values(), key=lambda run: (run.name, -run.first_token))
        runs = [run for run in runs if run.attempts and run.name.startswith(ask.name)]
        runs = [run for run in runs if (run.name, -run.first_token) > (ask.after, -ask.after_token)]
        examined = runs[: self.limits.runs]
        gone = [run for run in examined if self.may_forget(ask, run)]
        for run in gone:
            self.forget_record(ask, run)
        last, kept = examined[-1] if runs != examined else None, len(examined) - len(gone)
        self.note(ask.request.key, "RunsForgotten", run=last, count=len(gone), token=kept)
        return o.RunsForgotten(len(gone), kept, last)

    def forget(self, ask: c.ForgetRun) -> o.Outcome:
        if not ask.key and self.pause_of(ask.name):
            del self.records[ask.request.key]
            return o.Refusal.PAUSED
        runs = [run for run in self.runs.values() if run.attempts] if ask.key else [j.last for j in self.jobs.values()]
        run = next((run for run in runs if run.name == ask.name and ask.key in ("", run.key)), None)
        forgotten = run is not None and self.may_forget(ask, run)
        if run and forgotten and ask.key:
            self.forget_record(ask, run)
        elif forgotten:
            del self.jobs[ask.name]
        self.note(ask.request.key, "RunForgotten", run=run, count=int(forgotten))
        return o.RunForgotten(run, forgotten)

    def may_forget(self, ask: c.ForgetRun, run: t.Run) -> bool:
        if self.is_running(run) or ask.by_admin:
            return not self.is_running(run)
        if self.is_v14 and run.cancelled and (ask.key or ask.is_prefix):
            return False
        return run.identity == ask.request.key.caller

    def forget_record(self, ask: c.ForgetRun, run: t.Run) -> None:
        del self.runs[run.name, run.key]
        if run.period_ms or run.schedule:
            self.lose_records(run.name, run.ended_unix_ms)
        self.update_reservations()
        if self.is_v14 and run.cancelled:
            self.tell(o.EventKind.UNCANCELLED, None, (c.Want(run.name, c.Mode.EXCLUSIVE),), "")
            who = {"by": ask.owner, "by_identity": ask.request.key.caller, "by_credential": ask.credential}
            self.amend_event(run_key=run.key, **who)
        self.skip_waiters(run.name)
