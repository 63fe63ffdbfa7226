"""Tells the cluster about the scheduler's jobs, so that it lists and watches them before they have run."""

import asyncio
from collections.abc import Callable, Sequence
from functools import cache

from lockd.cron.connection import Connection, describe_error, known_jobs
from lockd.cron.log import Log
from lockd.cron.timetable import Due, Timetable
from lockd.wording import counted
from lockd_client import AsyncLockdClient, InvalidArgument, LimitReached, LockdError, PermissionDenied
from lockd_client._rpc import runs
from lockd_client._schedules.cron import CronSchedule, Occurrence
from lockd_client._schedules.run_spec import KEEP_MAX_S, shortened
from lockd_client.clock import unix_time

RETRY_S = 60.0
"""The jobs that the cluster has not accepted are declared again after this long."""


class Declarer:
    """Declares the jobs of a timetable in the background. No run waits for that."""

    def __init__(self, timetable: Timetable, connection: Connection, log: Log) -> None:
        self._timetable = timetable
        self._connection = connection
        self._log = log
        self._task: asyncio.Task[None] | None = None
        self._refused: set[str] = set()
        self._retry: asyncio.TimerHandle | None = None

    def poll(self) -> None:
        """Starts to declare the jobs that are new or have changed, unless it is still busy with others."""
        if (self._task is None or self._task.done()) and (upcoming := self._timetable.take_undeclared()):
            self._task = asyncio.create_task(self._declare(upcoming))

    def stop(self) -> None:
        if self._task:
            self._task.cancel()

    async def _declare(self, upcoming: Sequence[Due]) -> None:
        problems: dict[str, str] = {}
        try:
            async with self._connection.client() as client:
                for start in range(0, len(upcoming), runs.DECLARATIONS_MAX):
                    problems |= await _send(client, upcoming[start : start + runs.DECLARATIONS_MAX])
        except LockdError as error:
            problems = dict.fromkeys((due.job.name for due in upcoming), describe_error(error))
        self._report({due.job.name for due in upcoming}, problems)
        if problems and self._retry is None:
            self._retry = asyncio.get_running_loop().call_later(RETRY_S, self._try_again)

    def _try_again(self) -> None:
        self._retry = None
        self._refused &= self._timetable.jobs.keys()
        self._timetable.declare_again(self._refused)

    def _report(self, names: set[str], problems: dict[str, str]) -> None:
        """Warns of each job only once, and says when the cluster has accepted it after all."""
        accepted = (names & self._refused) - problems.keys()
        if new := [name for name in problems if name not in self._refused]:
            which = new[0] if len(new) == 1 else f"{new[0]} and {counted(len(new) - 1, 'other job')}"
            self._log.say(
                f"warning: cannot declare {which}, and keeps trying. Jobs are still started, but a new one is not "
                f"listed or watched before its first run: {problems[new[0]]}"
            )
        if accepted:
            self._log.say(f"has now declared {counted(len(accepted), 'job')}")
        self._refused = (self._refused - accepted) | problems.keys()


async def _send(client: AsyncLockdClient, upcoming: Sequence[Due]) -> dict[str, str]:
    """Declares some jobs, and returns the reason for each one that is refused. Those must not keep the others out."""
    following = cache(CronSchedule.next)  # Many jobs share a schedule.
    try:
        flow = runs.declare_jobs([_declaration(due, following) for due in upcoming])
        return await client._transport.run(flow)  # noqa: SLF001 - this call is not public
    except InvalidArgument as error:
        if len(upcoming) == 1:
            return {upcoming[0].job.name: str(error)}
        half = len(upcoming) // 2
        return await _send(client, upcoming[:half]) | await _send(client, upcoming[half:])
    except (PermissionDenied, LimitReached) as error:
        names = [due.job.name for due in upcoming]
        passing = await _unaffected(client, error, names)
        problems = dict.fromkeys(names, describe_error(error))
        if not 0 < len(passing) < len(names):
            return problems
        rest = await _send(client, [due for due in upcoming if due.job.name in passing])
        return {name: problem for name, problem in problems.items() if name not in passing} | rest


async def _unaffected(client: AsyncLockdClient, error: PermissionDenied | LimitReached, names: list[str]) -> set[str]:
    """Returns the names that the access token covers or, if a limit was reached, those that need no room."""
    if isinstance(error, LimitReached):
        return {job.name for job in await known_jobs(client, names)}
    prefixes = (await client.status()).prefixes
    return {name for name in names if name.startswith(prefixes)}


def _declaration(due: Due, following: Callable[[CronSchedule, int], Occurrence]) -> runs.Declaration:
    job, moment = due.job, due.time.moment
    return runs.Declaration(
        name=job.name,
        schedule=shortened(job.schedule.label),
        due_at=moment,
        due_in=min(KEEP_MAX_S, max(0.0, moment - unix_time())),
        gap=min(KEEP_MAX_S, following(job.schedule, moment).moment - moment),
        allowance=job.options.overdue_after or 0.0,
    )
