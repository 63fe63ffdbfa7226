"""Simulates programs that run work once and their operator, and checks what they are told without the model."""

import asyncio
from collections import defaultdict
from contextlib import suppress
from typing import Any

from lockd_client import (
    AlreadyDone,
    AsyncLock,
    AttemptsExhausted,
    HoldBusy,
    OutcomeUnknown,
    PermissionDenied,
    RunRecord,
    SuccessNotRecorded,
)
from lockd_client._holds.lock_spec import LockSpec
from lockd_client._schedules.run_spec import RunSpec
from lockd_client.proto import lockd_pb2 as pb
from tests.suites.simulation.client import Answer, SimClient
from tests.suites.simulation.interventions import ADMIN, BRIEF, BY_HAND, LASTING
from tests.suites.simulation.modes_client import ModesClient
from tests.suites.simulation.network import Network
from tests.suites.simulation.python_client import LONG_TTL, SHORT_TTLS, LockBelief
from tests.suites.simulation.referee import Referee, Violation
from tests.suites.simulation.world import World

SCHEDULES: tuple[dict[str, Any], ...] = ({"every": 1, "keep": 2}, {"every": 2, "keep": 4}, {"cron": "* * * * *"})
DECLARED = "declared"
"""The job that only the operator runs."""


class Ledger:
    """Collects what all clients did and were told about the lasting records."""

    def __init__(self) -> None:
        self.finished: set[int] = set()
        """The fencing tokens whose holders have finished their work."""
        self.lost: set[int] = set()
        """The fencing tokens whose holders were told that they could not record their success."""
        self._successes: dict[str, int] = {}
        self._last_grants: defaultdict[str, int] = defaultdict(int)

    def check(self, name: str, key: str, token: int, *, has_succeeded: bool) -> None:
        """Checks what a client was told about the attempt with this fencing token."""
        if name != LASTING:
            return
        last = self._last_grants[key] = max(self._last_grants[key], token)
        if has_succeeded:
            if token not in self.finished or token in self.lost:
                raise Violation(f"run {key} succeeded with token {token}, which failed or was lost")
            if self._successes.setdefault(key, token) != token:
                raise Violation(f"run {key} succeeded twice")
        if last > self._successes.get(key, last):
            raise Violation(f"run {key} was granted token {last} after it had succeeded")

    def check_record(self, record: RunRecord | None) -> None:
        if record is not None:
            self.check(record.name, record.key, record.token, has_succeeded=record.succeeded)


class RunsClient(ModesClient):
    """A program whose locks mostly have a key. All programs move on to a new key every two seconds."""

    def __init__(
        self, world: World, network: Network, referee: Referee, name: str, tickets: list[int], ledger: Ledger
    ) -> None:
        self._ledger = ledger
        super().__init__(world, network, referee, name, tickets)

    async def _new_lock(self, held: tuple[str, ...]) -> AsyncLock:
        rng = self._rng
        if held or rng.random() < 0.2:
            return await super()._new_lock(held)
        key = str(int(self.process.time() / 2))
        options: dict[str, Any] = {"ttl": rng.choice((LONG_TTL, *SHORT_TTLS)), "attempts": rng.choice((None, 1, 2, 3))}
        if rng.random() < 0.6:
            return self._client.run_lock(LASTING, key, **options)
        if rng.random() < 0.15:
            run = RunSpec(None, every=1, timezone="UTC", keep=2, attempts=options["attempts"], extra_run=BY_HAND)
            return self._client._lock(LockSpec(names=((BRIEF, False),), ttl=options["ttl"], run=run), independent=False)
        if rng.random() < 0.6:
            return self._client.run_lock(BRIEF, timezone="UTC", **rng.choice(SCHEDULES), **options)
        if rng.random() < 0.5:
            async with self._trying(3):
                with suppress(HoldBusy, PermissionDenied):  # The work is running, or was cancelled.
                    self._referee.counts["runs forgotten"] += await self._client.forget_run(BRIEF, key)
        return self._client.run_lock(BRIEF, key, keep=rng.choice((0.001, 1)), **options)

    async def _acquire(self, lock: AsyncLock, *, is_nested: bool) -> AsyncLock | None:
        try:
            acquired = await super()._acquire(lock, is_nested=is_nested)
        except (AlreadyDone, AttemptsExhausted) as refusal:
            self._referee.counts["done" if isinstance(refusal, AlreadyDone) else "attempts_exhausted"] += 1
            self._ledger.check_record(refusal.record)
            return None
        if acquired and lock.key:
            self._ledger.check(lock.names[0][0], lock.key, lock.token, has_succeeded=False)
        return acquired

    async def _release(self, belief: LockBelief) -> None:
        """Releases a lock, and half of the time reports that its run has succeeded, even if the lock was lost."""
        lock = belief.lock
        if not lock.key or self._rng.random() < 0.5:
            await super()._release(belief)
            return
        name, key = lock.names[0][0], lock.key
        self._ledger.finished.add(belief.token)
        self._stall(0.2)
        async with self._trying(0.01, 20, 20, 20):
            try:
                await lock.release(succeeded=True)
            except SuccessNotRecorded as error:
                if error.reason != OutcomeUnknown.default_reason:
                    self._referee.counts["successes too late"] += 1
                    self._ledger.lost.add(belief.token)
                self._ledger.check_record(await self._client.run_record(name, key))
            else:
                self._referee.counts["runs succeeded"] += 1
                self._ledger.check(name, key, belief.token, has_succeeded=True)


class RunOperator(SimClient):
    """An operator who cancels and forgets runs, and declares, pauses, resumes and forgets scheduled jobs."""

    def __init__(self, world: World, network: Network, referee: Referee) -> None:
        super().__init__(world, network, referee, "run operator")

    def _start(self) -> None:
        self.threads = 1
        self.process.start(self._live("run operator"))

    async def _live(self, thread: str) -> None:
        rng = self._rng
        while not self.stopping:
            await asyncio.sleep(rng.uniform(0.1, 2.0))
            choice = rng.random()
            if choice < 0.2:
                await self._send(
                    "PauseJob", pb.PauseJobRequest(name=BRIEF, duration_ms=rng.choice((500, 3_000)), reason="repairs")
                )
            elif choice < 0.4:
                await self._send("ResumeJob", pb.ResumeJobRequest(name=BRIEF))
            elif choice < 0.5:
                await self._send("ForgetRun", pb.ForgetRunRequest(name=rng.choice((BRIEF, DECLARED)), job=True))
            else:
                page = await self._ask_once("ListRuns", pb.ListRunsRequest(name=rng.choice((LASTING, BRIEF)), limit=1))
                for run in page.message.runs if page else ():
                    await self._send("CancelRun", pb.CancelRunRequest(name=run.name, key=run.key, reason="it hangs"))
                    if run.name == BRIEF:
                        owner = rng.choice((ADMIN, "someone else"))
                        await self._send("ForgetRun", pb.ForgetRunRequest(name=BRIEF, key=run.key, owner=owner))
            if rng.random() < 0.5:
                await self._ask("DeclareJobs", pb.DeclareJobsRequest(jobs=map(self._declaration, (BRIEF, DECLARED))))
                await self._run_around_a_pause()
            await self._keep_output()
        self.threads = 0
        self.is_done = True

    async def _run_around_a_pause(self) -> None:
        """Asks for one period during a pause, perhaps by hand, and again after it."""
        by_hand = self._rng.random() < 0.5
        key = f"{self.process.time()}/{BY_HAND if by_hand else ''}"
        period: dict[str, Any] = {"mode": pb.ONCE, "key": key, "period_ms": 60_000, "ignore_pause": by_hand}
        for method, ask in (
            ("PauseJob", pb.PauseJobRequest(name=DECLARED, duration_ms=60_000, reason="repairs")),
            ("ResumeJob", pb.ResumeJobRequest(name=DECLARED)),
        ):
            await self._send(method, ask)
            answer = await self._send("Lock", pb.LockRequest(name=DECLARED, ttl_ms=2_000, **period))
            if isinstance(answer, Answer) and answer.message.outcome == pb.GRANTED:
                await self._send("Unlock", pb.UnlockRequest(token=answer.message.token))

    async def _keep_output(self) -> None:
        """Sends output for the latest attempts of the jobs, and checks that what is kept belongs to its attempt."""
        page = await self._ask_once("ListPeriodicJobs", pb.ListPeriodicJobsRequest())
        for job in page.message.jobs if page else ():
            run = self._rng.choice((job.last_attempt, job.last_failure))
            if run.attempts:
                text = f"{job.name} {run.key} {run.attempts}"
                ask = pb.KeepOutputRequest(name=job.name, key=run.key, attempt=run.attempts, host="host", text=text)
                await self._ask_once("KeepOutput", ask)
            found = await self._ask_once("GetOutput", pb.GetOutputRequest(name=job.name))
            if found and (kept := found.message.output).attempt:
                self._referee.counts["outputs read"] += 1
                if kept.text != f"{job.name} {kept.key} {kept.attempt}":
                    raise Violation(f"attempt {kept.attempt} of {job.name} {kept.key} has the output {kept.text!r}")

    def _declaration(self, name: str) -> pb.JobDeclaration:
        rng = self._rng
        return pb.JobDeclaration(
            name=name,
            schedule=rng.choice(("* * * * * UTC", "@daily")),
            due_in_ms=rng.choice((0, 1_000, 60_000)),
            due_unix_ms=rng.choice((1, 2)),
            gap_ms=60_000,
            allowance_ms=rng.choice((0, 500)),
        )

    async def _send(self, method: str, ask: Any) -> object:
        ask.request.CopyFrom(self._request())
        self._tell(ask.request)
        answer = await self._ask(method, ask)
        self._is_answered(ask.request)
        return answer
