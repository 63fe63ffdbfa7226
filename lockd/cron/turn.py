"""Carries out one scheduled time of one job on this host: it waits for the lock, and hands it over to a run."""

import asyncio
import math
import os
import shlex
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from lockd.cron import host
from lockd.cron.connection import Connection, describe_error
from lockd.cron.crontab import CrontabJob
from lockd.cron.job_run import JobRun, describe_exit
from lockd.cron.keeping import Failure, OutputKeeper
from lockd.cron.log import Log
from lockd.cron.spawning import Request, Spawner
from lockd.cron.timetable import Due
from lockd.history.schedulers import SCHEDULER_AGENT
from lockd.run.descriptions import describe_attempt, describe_pause
from lockd.run.options import option_name
from lockd.supervision.child import exit_code
from lockd.supervision.scripts import main_program
from lockd.wording import duration
from lockd_client import AlreadyDone, AsyncLockdClient, AttemptsExhausted, LockdError, OutcomeUnknown
from lockd_client._holds.lock_spec import LockSpec
from lockd_client._rpc import runs
from lockd_client._schedules.run_spec import RunSpec
from lockd_client.aio_locks import AsyncLock
from lockd_client.clock import unix_time

RETRY_DELAYS_S = (1, 2, 4, 8, 15, 30, 60, 120, 240, 420)
"""A run that ends before its job has started is tried again after each of these pauses, until its period is over."""
NOT_RUN = 1
"""The exit code of `lockd cron --run` if the lock was not granted."""


class Services(NamedTuple):
    """Contains what all turns of a scheduler share."""

    connection: Connection
    spawner: Spawner
    log: Log
    suggest: Callable[..., str]
    """Returns the command line for a lockd command, a name and options, with the scheduler's connection options."""
    keeper: OutputKeeper


class _StartFailed(Exception):
    """This host had the lock, but could not start the job."""


class Turn:
    """Runs a job for one scheduled time, unless another host does. `task` returns the exit code.

    With an `extra_run` label, the job runs in addition to that time, even if it is paused.
    """

    def __init__(self, due: Due, services: Services, *, extra_run: str = "") -> None:
        self.name = due.job.name
        self.has_started = False
        self._job = due.job
        self._time = due.time
        self._extra_run = extra_run
        self._key = f"{due.time.key}/{extra_run}" if extra_run else due.time.key
        self._services = services
        self._run: JobRun | None = None
        self._is_waiting = False
        self._may_wait = True
        self._pending_signal = 0
        self._wasted_attempts = 0  # The cluster counts these, although the job was not started.
        self.task = asyncio.create_task(self._take())

    def end_wait(self) -> None:
        """Gives up unless this host has the lock. A job that is starting or running goes on."""
        if self._is_waiting and self._may_wait:
            self.task.cancel()
        self._may_wait = False

    def update(self, job: CrontabJob) -> None:
        """Switches to an edited command and its variables, unless the job has started.

        The turn keeps its schedule and its options, so that it also keeps its deadline and its place in the queue.
        """
        self._job = replace(self._job, command=job.command, input=job.input, variables=job.variables)

    def send_signal(self, number: int) -> None:
        if self._run:
            self._run.send_signal(number)
        else:
            self._pending_signal = number

    async def _take(self) -> int:
        try:
            for delay in (*RETRY_DELAYS_S, None):
                try:
                    return await self._try_once()
                except _StartFailed as failure:
                    if delay is None or unix_time() + delay >= self._job.schedule.next(self._time.moment).moment:
                        self._say(f"did not run {self._key}: {failure}")
                        break
                    self._say(f"could not start {self._key}, and tries again in {delay}s: {failure}")
                self._begin_wait()
                await asyncio.sleep(delay)
        except asyncio.CancelledError:
            self._say(f"left {self._key} to the other hosts")
        except LockdError as error:
            self._say(f"did not run {self._key}: {describe_error(error)}")
            return os.EX_UNAVAILABLE
        return os.EX_TEMPFAIL

    def _begin_wait(self) -> None:
        """Lets `end_wait()` cancel what follows, or gives up if it has been called."""
        if not self._may_wait:
            raise asyncio.CancelledError
        self._is_waiting = True

    async def _try_once(self) -> int:
        self._run = None
        for problem in host.missing_places(self._job):  # A host that cannot run the job must not use up an attempt.
            raise _StartFailed(problem)
        async with self._services.connection.client() as client:
            self._begin_wait()
            try:
                lock = await self._acquire(client)
            finally:
                self._is_waiting = False
            if lock is None:
                return NOT_RUN
            if self._extra_run:
                await self._mention_interventions(client)
            attempt = lock.attempt
            run = await self._hand_over(client, lock)
        return exit_code(await self._follow(run, attempt))

    # ---- the wait

    async def _acquire(self, client: AsyncLockdClient) -> AsyncLock | None:
        """Returns the lock once it is held, or logs why it was not granted."""
        wait = self._job.options.longest_wait
        lock = client._lock(self._lock_spec(), independent=True)  # noqa: SLF001 - the spec's options are not public
        try:
            if await lock.acquire(blocking=wait > 0, timeout=wait if 0 < wait < math.inf else -1):
                return lock
        except (AlreadyDone, AttemptsExhausted) as refusal:
            self._say(f"skipped {self._key}: {describe_attempt(refusal.record)}")
        else:
            self._say(await self._explain_timeout(client))
        return None

    def _lock_spec(self) -> LockSpec:
        options = self._job.options
        arguments = options.record_arguments
        assert arguments is not None
        if options.attempts:
            arguments["attempts"] += self._wasted_attempts
        run = RunSpec(
            **arguments,
            has_default_ttl=options.ttl is None,
            scheduled_at=self._time.moment,
            overlaps=self._job.overlaps,
            extra_run=self._extra_run,
            forget_command=self._services.suggest("runs forget"),
        )
        return LockSpec(
            names=((self.name, False),),
            ttl=options.lease,
            owner=options.owner,
            reason=self._reason,
            run=run,
            agent_prefix=SCHEDULER_AGENT,
            outlasts_outages=bool(options.wait),
            needs_contact=False,
        )

    async def _mention_interventions(self, client: AsyncLockdClient) -> None:
        """Says if the job is paused, and if one of its runs was cancelled since the last that succeeded."""
        with suppress(LockdError):  # The run goes ahead either way.
            for job in await client._transport.run(runs.jobs_named([self.name])):  # noqa: SLF001 - it is not public
                if job.paused and job.pause:
                    self._say(f"runs as you asked, although the job is {describe_pause(job.pause)}")
            records, _ = await client._transport.run(runs.page(name=self.name))  # noqa: SLF001 - it is not public
            newest = next((record for record in records if record.succeeded or record.cancelled), None)
            if newest and newest.cancelled:
                self._say(f"runs as you asked, although {newest.key} was {describe_attempt(newest)}")

    async def _explain_timeout(self, client: AsyncLockdClient) -> str:
        holders = []
        with suppress(LockdError):  # The wait has ended either way.
            holders = list(await client.holders(self.name))
        for holder in holders:
            if holder.key.startswith(self._key):
                return f"skipped {self._key}: {holder.owner} has been running it for {duration(holder.age)}"
        if not holders:
            return f"did not run {self._key}: the wait for its lock has ended"
        holder = holders[0]
        if not holder.key:
            return f"did not run {self._key}: {holder.owner} has held its lock for {duration(holder.age)}"
        text = f"did not run {self._key}: the run {holder.key} by {holder.owner} is still going"
        if self._job.overlaps:
            return f"{text}. --overlap must be set on all hosts"
        cancel_line = self._services.suggest("runs cancel", self.name, f"{shlex.quote(holder.key)} --reason WHY")
        pause_line = self._services.suggest("runs pause", self.name, "--for 1h --reason WHY")
        return (
            f"{text}. If it is stuck, keep the next run from starting with `{pause_line}`, stop it with "
            f"`{cancel_line}`, and add --time-limit to the job's comment. "
            "Add --overlap only if several runs may safely work at once"
        )

    # ---- the run

    async def _hand_over(self, client: AsyncLockdClient, lock: AsyncLock) -> JobRun:
        """Starts a run that takes the lock over, and returns once its job has started. Raises _StartFailed."""
        spawner, ttl = self._services.spawner, lock.ttl
        self._key, token = lock.key, lock.token
        try:
            ticket = await lock.detach(ttl)
        except LockdError as error:
            await self._record_failed_start(client, token)
            with suppress(LockdError):  # It may have been lost, or released in the background.
                await lock.release()
            raise _StartFailed(describe_error(error)) from error
        had_server = not spawner.has_lost_server
        try:
            run = self._run = await asyncio.to_thread(
                JobRun, self.name, self._key, self._request(ticket, ttl), self._job.input, spawner, self._services.log
            )
        except (OSError, RuntimeError, ValueError) as error:  # There are no threads left, or an encoding fails.
            problem = str(error)
        else:
            if had_server and spawner.has_lost_server:
                self._say("warning: the fork server has died, so jobs start more slowly until lockd cron is restarted")
            if self._pending_signal:
                run.send_signal(self._pending_signal)
            self.has_started = await asyncio.wrap_future(run.started)
            if self.has_started:
                return run
            problem = describe_exit(await asyncio.wrap_future(run.ended))
        await self._record_failed_start(client, ticket)
        with suppress(LockdError):  # The ticket then expires.
            await client.unlock(ticket)
        raise _StartFailed(problem)

    async def _follow(self, run: JobRun, attempt: int) -> int:
        """Returns the exit status of a run whose job has started. A failure's output is kept in the background."""
        job, keeper = self._job, self._services.keeper
        if not keeper.is_wanted_by(job):
            return await asyncio.wrap_future(run.ended)
        secrets = keeper.secrets_of(job)  # A token file can change while the job runs.
        if status := await asyncio.wrap_future(run.ended):
            secrets |= keeper.secrets_of(job)
            keeper.keep(Failure(self.name, self._key, attempt, status, run.last_output), secrets)
        return status

    async def _record_failed_start(self, client: AsyncLockdClient, token: int) -> None:
        """Tells the cluster not to count this attempt. If it still does, this host allows itself another."""
        try:
            if await client.record_failure(token, "not_started"):
                return
        except OutcomeUnknown:  # A further attempt could exceed the job's limit.
            return
        except LockdError:
            pass
        self._wasted_attempts += 1

    def _request(self, ticket: int, ttl: float) -> Request:
        job, options = self._job, self._job.options
        values = {
            "command": job.command,  # `lockd run` parses all that comes before this option repeatedly.
            "take_over": ticket,
            "ttl": ttl,
            "grace": options.grace and min(options.grace, ttl / 2),  # The cluster may have lowered a default TTL.
            "lock_delay": options.lock_delay,
            "time_limit": options.time_limit,
            "reason": self._reason,
            "owner": options.owner,
            "when_asked": options.when_asked and options.when_asked.name,
            "forward_to": options.forward_to,
        }
        arguments = ["run", job.name]
        arguments += [f"{option_name(name)}={value}" for name, value in values.items() if value is not None]
        arguments += [option_name(name) for name in ("close", "trust_exit_code", "no_retry") if getattr(options, name)]
        environment = self._services.connection.environment | {"SHELL": job.shell}
        return Request(arguments, host.home_of(job), environment, host.variables_of(job))

    @property
    def _reason(self) -> str:
        if self._job.options.reason is not None:
            return self._job.options.reason
        return main_program(self._job.command) or os.path.basename(self._job.shell)

    def _say(self, text: str) -> None:
        self._services.log.say(text, self.name)
