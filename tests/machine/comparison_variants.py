"""Extends the comparison with the naive model. Each variant generates the commands of one feature."""

from typing import Any

from msgspec.structs import replace

from lockd.machine import commands as c
from lockd.machine.versions import (
    BUSY_LOCKS,
    CLAIMS,
    DECLARATIONS,
    FAILURES,
    FINISHED_HOLDS,
    INTERVENTIONS,
    LAPSES,
    LATE_RELEASES,
    LOST_HOLDS,
    OUTPUTS,
    RUNS,
    SCHEDULES,
    STOPS,
)
from tests.machine.comparison import KEEP_MS, Comparison, Pick, X
from tests.machine.driver import FOREVER, client_key, free_key
from tests.machine.model_runs import JOB_KEEP_MS


class ComparisonWithRuns(Comparison):
    """Gives most requests a key, and also lists, forgets and limits run records."""

    def __init__(self, pick: Pick) -> None:
        super().__init__(pick)
        self.version = RUNS
        self.kinds += ["runs"] * 6 + ["finish"] * 6 + ["take_over", "repeat"]
        self.crowd_kinds += ["finish"] * 2

    def at_the_next_bound(self) -> None:
        if self.pick(range(8)):
            super().at_the_next_bound()
        else:
            self.batch(JOB_KEEP_MS, [])

    def new_lock(self, call: c.CallId) -> c.Acquire:
        ask = super().new_lock(call)
        if self.pick([True, True, False]):
            keep_ms, period_ms = self.pick([(5, 0), (5, 1_000), (1_000, 0), (KEEP_MS * 3, 2_000)])
            once = c.Once(self.pick("kkl"), keep_ms, self.pick([0, 0, 0, 1, 2, 3]), period_ms)
            wants = (c.Want(self.pick(["a/b", "a/b", "é"]), X),)
            ask = self.locks[ask.request.key] = replace(ask, wants=wants, slots=(), reentrant=False, once=once)
        return ask

    def new_finish(self, call: c.CallId) -> c.Command:
        """Releases the last attempt at a run, which may have ended already."""
        token = self.pick([*[run.token for run in self.model.runs.values()], self.some_token()])
        return c.Release(call=call, request=self.request(b"unlock"), token=token, succeeded=self.pick([True, False]))

    def new_runs(self, call: c.CallId) -> c.Command:
        name, key = self.pick(["a/b", "é"]), self.pick(["k", "l", ""])
        page: dict[str, Any] = {"after": self.pick(["", "", "a/b", "é"]), "limit": self.pick([1, 3])}
        match self.pick("fffnpjq"):
            case "n":
                return c.ListRuns(call=call, name=name, key=key, after_token=self.some_token(), **page)
            case "p":
                return c.ListRuns(call=call, prefix=self.pick(["", "a/", "é"]), after_token=self.some_token(), **page)
            case "j":
                return c.ListPeriodicJobs(call=call, prefix=self.pick(["", "a/"]), **page)
            case "q":
                bounds = self.pick([(), (c.QuotaLimit(c.QuotaResource.RUNS, self.pick([1, 3])),)])
                whose = self.pick([{"prefix": "a/"}, {"identity": "ann"}])
                return c.SetQuota(call=call, request=self.request(b"quota"), bounds=bounds, **whose)
        by_admin = self.pick([False, False, True])
        return c.ForgetRun(call=call, request=self.request(b"forget"), name=name, key=key, by_admin=by_admin)


class ComparisonWithSchedules(ComparisonWithRuns):
    """Gives jobs schedules, gives grants back unused and lets holders finish. It may start before version 9."""

    def __init__(self, pick: Pick) -> None:
        super().__init__(pick)
        self.version = pick([RUNS, SCHEDULES, SCHEDULES])
        self.kinds += ["unused"] * 4 + ["finished"] * 2 + ["forget_prefix", "reenter"]

    def new_lock(self, call: c.CallId) -> c.Acquire:
        ask = super().new_lock(call)
        if ask.once and self.pick([True, True, False]):
            schedule = c.Schedule(allowance_ms=self.pick([0, 7]))
            if not ask.once.period_ms:
                due_in_ms, due_unix_ms = self.pick([(5, 0), (1_000, 77), (JOB_KEEP_MS, 99)])
                text = self.pick(["@daily", "@daily", "0 4 * * 1-5"])
                schedule = c.Schedule(text, due_in_ms, due_unix_ms, schedule.allowance_ms)
            is_given = schedule != c.Schedule()
            ask = self.locks[ask.request.key] = replace(ask, schedule=schedule if is_given else None)
        return ask

    def new_unused(self, call: c.CallId) -> c.Command:
        token = self.pick([*self.model.holds, self.some_token()])
        return c.Release(call=call, request=self.request(b"unlock"), token=token, unused=True)

    def new_finished(self, call: c.CallId) -> c.Command:
        token = self.pick([*self.model.holds, self.some_token()])
        return c.Renew(call=call, caller="ann", token=token, ttl_ms=self.pick([0, 20]), finished=True)

    def new_forget_prefix(self, call: c.CallId) -> c.Command:
        if self.model.scalars.version < SCHEDULES:
            return c.Barrier(call=call)
        return c.ForgetRun(
            call=call,
            request=self.request(b"forget"),
            name=self.pick(["a", "a/b", "é"]),
            by_admin=self.pick([False, True]),
            is_prefix=True,
            after=self.pick(["", "", "a/b"]),
            after_token=self.some_token(),
        )


class ComparisonWithFailures(ComparisonWithSchedules):
    """Lets runs overlap, and records why they have failed. It may start before version 11."""

    def __init__(self, pick: Pick) -> None:
        super().__init__(pick)
        self.version = pick([SCHEDULES, FAILURES, FAILURES, FAILURES])
        self.kinds += ["failure"] * 6

    def new_lock(self, call: c.CallId) -> c.Acquire:
        ask = super().new_lock(call)
        if ask.once:
            ask = self.locks[ask.request.key] = replace(ask, overlaps=self.pick([True, True, False]))
        return ask

    def new_failure(self, call: c.CallId) -> c.Command:
        if self.model.scalars.version < FAILURES:
            return c.Barrier(call=call)
        token = self.pick([*[run.token for run in self.model.runs.values()], self.some_token()])
        failure, is_final = self.pick([c.Failure.EXIT_CODE, c.Failure.NOT_STARTED]), self.pick([True, False])
        return c.Renew(
            call=call, caller="ann", token=token, ttl_ms=0, failure=failure, failure_code=3, is_final=is_final
        )


class ComparisonWithInterventions(ComparisonWithFailures):
    """Cancels runs, and pauses and resumes jobs. It may start before version 13."""

    def __init__(self, pick: Pick) -> None:
        super().__init__(pick)
        self.version = pick([RUNS, *[INTERVENTIONS] * 7])
        self.kinds += ["cancel_run"] * 4 + ["pause"] * 6 + ["intervention_again"] * 2
        self.crowd_kinds += ["cancel_run", "pause"]
        self.interventions: list[c.CancelRun | c.SetPause] = []

    def new_lock(self, call: c.CallId) -> c.Acquire:
        ask = super().new_lock(call)
        ask = self.locks[ask.request.key] = replace(ask, in_use=self.pick([True, False]))
        return ask

    def new_cancel_run(self, call: c.CallId) -> c.Command:
        name, key = self.pick([*self.model.runs, ("a/b", "k")])
        request, now = self.request(b"cancel"), self.pick([True, False])
        return self.intervene(c.CancelRun(call=call, request=request, name=name, key=key, now=now))

    def new_pause(self, call: c.CallId) -> c.Command:
        name, duration_ms = self.pick(["a/b", "a/b", "é"]), self.pick([0, 0, 5, 1_000, KEEP_MS, 2 * JOB_KEEP_MS])
        return self.intervene(c.SetPause(call=call, request=self.request(b"pause"), name=name, duration_ms=duration_ms))

    def intervene(self, ask: c.CancelRun | c.SetPause) -> c.Command:
        if self.model.scalars.version < INTERVENTIONS:
            return c.Barrier(call=ask.call)
        self.interventions.append(
            replace(ask, reason=self.pick(["hangs", "repairs"]), owner="oncall", credential="t:2")
        )
        return self.interventions[-1]

    def new_intervention_again(self, call: c.CallId) -> c.Command:
        if not self.interventions:
            return c.Barrier(call=call)
        earlier: c.CancelRun | c.SetPause = self.pick(self.interventions[-6:])
        return replace(earlier, call=call)


class ComparisonWithDeclarations(ComparisonWithInterventions):
    """Declares jobs, lets requests ignore a pause, and forgets cancelled runs. It may start before version 14."""

    def __init__(self, pick: Pick) -> None:
        super().__init__(pick)
        self.version = pick([RUNS, INTERVENTIONS, *[DECLARATIONS] * 6])
        self.kinds += ["declare"] * 10 + ["forget_run"] * 5 + ["runs"] * 3 + ["scheduled"] * 20 + ["pause"] * 6
        self.kinds += ["quota_on_runs"] * 3 + ["forget_job"] * 3
        self.crowd_kinds += ["declare"]

    def new_lock(self, call: c.CallId) -> c.Acquire:
        ask = super().new_lock(call)
        ask = self.locks[ask.request.key] = replace(ask, ignores_pause=bool(ask.once) and not self.pick(range(4)))
        return ask

    def new_scheduled(self, call: c.CallId) -> c.Command:
        """Asks again for a run that a pause has skipped, or else for a new one."""
        skipped = [run for run in self.model.runs.values() if run.paused]
        if skipped and self.pick([True, False]):
            run = self.pick(skipped)
            name, key, period_ms = run.name, run.key, run.period_ms
        else:
            name, key, period_ms = self.pick(["a/b", "a/c", "é"]), str(self.calls), self.pick([0, 2_000])
        return c.Acquire(
            call=call,
            request=self.request(b"scheduled"),
            wants=(c.Want(name, X),),
            ttl_ms=5,
            once=c.Once(key, KEEP_MS * 3, period_ms=period_ms),
            schedule=None if period_ms else c.Schedule("@daily", 1_000, 77),
        )

    def new_quota_on_runs(self, call: c.CallId) -> c.Command:
        bounds = self.pick([(), (c.QuotaLimit(c.QuotaResource.RUNS, self.pick([1, 2, 3])),)])
        return c.SetQuota(call=call, request=self.request(b"quota"), prefix="a/", bounds=bounds)

    def new_forget_job(self, call: c.CallId) -> c.Command:
        return c.ForgetRun(call=call, request=self.request(b"forget"), name=self.pick(["a/b", "a/c"]), by_admin=True)

    def new_declare(self, call: c.CallId) -> c.Command:
        if self.model.scalars.version < DECLARATIONS:
            return c.Barrier(call=call)
        names = self.pick([["a/b"], ["é"], ["a/c", "a/b", "é", "a/d"]])
        return c.DeclareJobs(call=call, caller=self.pick(["ann", "bob"]), jobs=tuple(map(self.declaration, names)))

    def declaration(self, name: str) -> c.Declaration:
        schedule = self.pick(["@daily", "@daily", "0 4 * * 1-5"])
        due_in_ms, due_unix_ms = self.pick([(0, 55), (5, 77), (1_000, 77), (JOB_KEEP_MS, 99)])
        return c.Declaration(name, schedule, due_in_ms, due_unix_ms, self.pick([10, JOB_KEEP_MS]), self.pick([0, 7]))

    def new_forget_run(self, call: c.CallId) -> c.Command:
        name, key = self.pick([key for key, run in self.model.runs.items() if run.cancelled] or [("a/b", "")])
        who: dict[str, Any] = {"by_admin": self.pick([False, True]), "owner": "oncall", "credential": "t:2"}
        return c.ForgetRun(call=call, request=self.request(b"forget"), name=name, key=key, **who)


class ComparisonWithOutputs(ComparisonWithDeclarations):
    """Keeps and reads the output of failed attempts. It may start before version 15."""

    def __init__(self, pick: Pick) -> None:
        super().__init__(pick)
        self.version = pick([DECLARATIONS, *[OUTPUTS] * 6])
        self.kinds += ["keep_output"] * 16 + ["get_output"] * 4 + ["finish"] * 10 + ["unused"] * 4

    def new_keep_output(self, call: c.CallId) -> c.Command:
        if self.model.scalars.version < OUTPUTS:
            return c.Barrier(call=call)
        runs = [run for job in self.model.jobs.values() for run in (job.last, job.failure) if run]
        attempts = [(run.name, run.key, run.attempts) for run in (*runs * 3, *self.model.runs.values())]
        name, key, attempt = self.pick([*attempts, ("a/b", "k", 1)])
        caller, text = self.pick(["ann", "ann", "ann", "bob"]), self.pick(["", "disk full\n", "é"])
        return c.KeepOutput(call=call, caller=caller, name=name, key=key, attempt=attempt, host="web1", text=text)

    def new_get_output(self, call: c.CallId) -> c.Command:
        if self.model.scalars.version < OUTPUTS:
            return c.Barrier(call=call)
        return c.GetOutput(call=call, name=self.pick(["a/b", "a/c", "é"]))


class ComparisonWithStops(ComparisonWithRuns):
    """Marks most holds as in use, and tells their holders to stop. Some of them confirm that they have."""

    def __init__(self, pick: Pick) -> None:
        super().__init__(pick)
        self.version = pick([RUNS, STOPS, STOPS, FINISHED_HOLDS, FINISHED_HOLDS])
        self.kinds += ["stop"] * 12 + ["poll"] * 6 + ["confirm"] * 6 + ["reenter"] * 3 + ["renew", "keep", "close"]
        self.kinds += ["finish"] * 4 + ["late_release"] * 4
        self.crowd_kinds += ["stop", "stop", "confirm", "poll"]
        self.stops: list[c.Release] = []

    def new_lock(self, call: c.CallId) -> c.Acquire:
        ask = (ComparisonWithRuns if self.pick([False, False, True]) else Comparison).new_lock(self, call)
        ask = self.locks[ask.request.key] = replace(ask, in_use=self.pick([True, True, True, False]))
        return ask

    def new_stop(self, call: c.CallId) -> c.Command:
        in_use = [token for token, hold in self.model.holds.items() if hold.in_use]
        ask = c.Release(
            call=call,
            request=self.request(b"stop"),
            token=self.pick([*in_use * 2, self.some_token()]),
            force=self.pick([False, True]),
            stop_ms=self.pick([-1, -1, 5, 20, 1_000, KEEP_MS * 2]),
            reason=self.pick(["stuck", "deploy"]),
            owner="operator",
            credential="t:2",
        )
        self.stops.append(ask)
        return ask

    def new_finish(self, call: c.CallId) -> c.Command:
        return c.Renew(call=call, caller="ann", token=self.pick([*self.model.holds, 99]), ttl_ms=0, finished=True)

    def new_poll(self, call: c.CallId) -> c.Command:
        """Repeats a recent request to stop a holder, or cancels it."""
        if not self.stops:
            return c.Barrier(call=call)
        earlier: c.Release = self.pick(self.stops[-6:])
        return replace(earlier, call=call) if self.pick(range(8)) else c.Cancel(call=call, key=earlier.request.key)

    def new_confirm(self, call: c.CallId) -> c.Command:
        """Releases a hold that is stopping, as the client that has it or as another one."""
        token = self.pick([token for token, hold in self.model.holds.items() if hold.stop] or [99])
        key = client_key(16 + self.calls, client=self.pick([1, 1, 2]))
        return c.Release(call=call, request=c.Request(key, b"unlock", FOREVER), token=token)


class ComparisonWithLapses(Comparison):
    """Lets many leases expire together, so that requests meet the holds and waiters that have yet to be removed."""

    def __init__(self, pick: Pick) -> None:
        super().__init__(pick)
        self.version = pick([LAPSES, LATE_RELEASES, LOST_HOLDS])
        self.kinds += ["late_release"] * 4
        self.crowd_kinds += ["open", "filler", "filler"] * 3 + ["keep", "renew", "late_release"]

    def at_the_next_bound(self) -> None:
        self.batch(1_001, self.renewals())

    def new_filler(self, call: c.CallId) -> c.Command:
        """Takes locks that nobody wants. They expire first, and use up the budget of an entry."""
        wants = tuple(c.Want(f"filler/{self.calls}/{number}", X) for number in range(3))
        return c.Acquire(call=call, request=self.request(b"filler"), wants=wants, ttl_ms=5)


class ComparisonWithClaims(Comparison):
    """Sends half of the lock requests without an ID, and claims some of the locks that are offered to them."""

    def __init__(self, pick: Pick) -> None:
        super().__init__(pick)
        self.version = pick([CLAIMS, BUSY_LOCKS, BUSY_LOCKS])
        self.kinds += ["claim"] * 6 + ["withdraw"] * 3
        self.crowd_kinds += ["claim"] * 3

    def new_lock(self, call: c.CallId) -> c.Acquire:
        ask = super().new_lock(call)
        if self.pick([False, True]):
            ask = replace(ask, request=c.Request(free_key(b"generated %d" % self.calls), c.GENERATED_DIGEST, FOREVER))
            self.locks[ask.request.key] = ask
        return ask

    def new_withdraw(self, call: c.CallId) -> c.Command:
        return replace(super().new_withdraw(call), unless_served=self.pick([False, False, True]))

    def new_claim(self, call: c.CallId) -> c.Command:
        offered = [each for each in self.model.waiters if each.arrival in self.model.offered and each.key in self.locks]
        return self.locks[self.pick(offered).key] if offered else c.Barrier(call=call)
