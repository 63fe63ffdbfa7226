"""Adds the commands that declare jobs and keep their output to the naive model."""

from msgspec.structs import replace

from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.machine import tables as t
from tests.machine.model_runs import HALF_DAY_MS, ModelRuns


class ModelDeclarations(ModelRuns):
    def DeclareJobs(self, ask: c.DeclareJobs) -> None:
        refusals = []
        for declared in ask.jobs:
            full = [] if declared.name in self.jobs else self.full_of_jobs(ask.caller, declared.name)
            if full:
                refusals.append((declared.name, full[0]))
            else:
                self.declare(declared, ask.caller)
        self.answer(ask.call, o.JobsDeclared(tuple(name for name, _ in refusals), refusals[0][1] if refusals else None))

    def full_of_jobs(self, caller: str, name: str) -> list[o.QuotaUsage]:
        everything = [job.last for job in self.jobs.values()]
        usages = [
            replace(usage, used=self.count_runs(key, everything))
            for key in self.counted(caller, (name,))
            for usage in self.all_used(key)
        ]
        return [usage for usage in usages if usage.counts is c.QuotaResource.RUNS and usage.used >= usage.most]

    def declare(self, declared: c.Declaration, caller: str) -> None:
        allowance_ms = declared.allowance_ms or min(HALF_DAY_MS, declared.gap_ms // 2)
        due = t.Due(self.now + declared.due_in_ms, declared.due_unix_ms, allowance_ms)
        nothing = t.Run(name=declared.name, key="", identity=caller)
        job = self.jobs.get(declared.name) or t.Job(last=nothing, since_unix_ms=self.wall_ms, expected=due)
        if declared.schedule != (job.declared or job.last.schedule):
            if self.is_v15 and declared.name in self.jobs:
                self.lose_records(declared.name, self.wall_ms)
                job = self.jobs[declared.name]
            job = replace(job, declared=declared.schedule, gap_ms=declared.gap_ms)
            if not job.last.attempts:
                job = replace(job, last=replace(job.last, began_unix_ms=self.wall_ms))
        elif job.next is None or job.next.unix_ms != due.unix_ms or job.next.allowance_ms == allowance_ms:
            return
        else:
            due = t.Due(job.next.clock_ms, due.unix_ms, allowance_ms)
        expected = self.excused(job, job.expected) if job.expected else t.Due(self.overdue_at(job), job.overdue_unix_ms)
        self.update_job(replace(job, next=due, expected=due if expected.clock_ms > self.now else expected), job.last)

    def KeepOutput(self, ask: c.KeepOutput) -> None:
        job = self.jobs.get(ask.name)
        going = [run for run in self.runs.values() if self.is_running(run) and not run.succeeded]
        runs = [run for run in going if run.period_ms or run.schedule] + ([job.failure] if job and job.failure else [])
        run = next((run for run in runs if (run.name, run.key, run.attempts) == (ask.name, ask.key, ask.attempt)), None)
        is_kept = bool(job and run and run.identity == ask.caller)
        if job and run and is_kept:
            output = t.Output(
                key=ask.key,
                attempt=ask.attempt,
                token=run.token,
                host=ask.host,
                text=ask.text,
                kept_unix_ms=self.wall_ms,
            )
            self.jobs[ask.name] = replace(job, output=output)
        self.answer(ask.call, o.OutputKept(is_kept))

    def GetOutput(self, ask: c.GetOutput) -> None:
        self.answer(ask.call, o.OutputFound(self.jobs[ask.name].output if ask.name in self.jobs else None))
