"""Runs the blocking calls of both services' APIs in threads, and converts their errors to refusals."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from itertools import accumulate
from typing import Any

from google.protobuf.descriptor import EnumDescriptor

from lockd.serving.caller import Caller
from lockd.serving.errors import Reason, Refused
from lockd.serving.limits.slots import FairSlots
from lockd.workflows.jobs import DatabaseDown, IdConflict, Job, Jobs, Level, Report, State, UnknownJob, WrongState
from lockd.workflows.jobs.store import PAGE_MAX, REPORTS_MAX
from lockd.workflows.passwords import mask_passwords
from lockd.workflows.steps import Failed, TryAgain

type Reject = Callable[[Mapping[str, Any], str], None]
"""A callback that reports a rejected submission, given its fields and the reason."""

THREADS = 16
"""The number of threads for short queries to the job database."""

SLOW_THREADS = 32
"""The number of threads for validating submissions, which connects to databases that may be slow to answer."""

WATCHERS_MAX = 1000
POLL_S = (0.3, 2.0)
"""The shortest and longest polling interval of a watch. The interval grows while the job does not change."""

WATCH_S = 600.0
"""An authenticated watch ends after this many seconds, since its token may be revoked. Clients then reconnect."""

PAGE_DEFAULT = 100

_REPORT_OVERHEAD = 40  # the most bytes that a report takes in a response, besides its text


class JobApi:
    """Gives asynchronous API handlers access to the job store, through two thread pools."""

    def __init__(self, jobs: Jobs) -> None:
        self.jobs = jobs
        self.health_thread = ThreadPoolExecutor(1, "lockd-health")
        """Runs the health check, which would time out on a busy service if it queued behind requests."""
        self._threads = ThreadPoolExecutor(THREADS, "lockd-api")
        self._slow_threads = ThreadPoolExecutor(SLOW_THREADS, "lockd-api-slow")
        self._watchers = FairSlots("watchers_max", WATCHERS_MAX)

    def close(self) -> None:
        for threads in (self.health_thread, self._threads, self._slow_threads):
            threads.shutdown(wait=False, cancel_futures=True)

    async def run[T](self, work: Callable[[], T]) -> T:
        """Runs a short blocking function in a thread and returns its result. Its errors are raised as Refused."""
        return await _run_in_thread(self._threads, work)

    async def run_slow[T](self, work: Callable[[], T]) -> T:
        """Runs a function that may wait for other servers, like run() but in a separate thread pool."""
        return await _run_in_thread(self._slow_threads, work)

    async def reports(self, kind: str, id: str, bytes_max: int) -> list[dict[str, Any]]:
        """Returns a job's newest reports that fit into `bytes_max`, oldest first. A warning stands in for the rest."""

        def read() -> list[dict[str, Any]]:
            found = list(page := self.jobs.reports(kind, id))
            while len(page) == REPORTS_MAX:
                page = self.jobs.reports(kind, id, after=page[-1].id)
                found += page
            fields = list(map(report_fields, found))
            totals = accumulate(len(each["message"].encode()) + _REPORT_OVERHEAD for each in reversed(fields))
            if omitted := sum(total > bytes_max for total in totals):
                message = f"{omitted} earlier reports are left out because of their size"
                fields[:omitted] = [fields[omitted - 1] | {"level": Level.WARN, "message": message}]
            return fields

        return await self.run(read)

    async def watch(self, caller: Caller, kind: str, id: str) -> AsyncIterator[tuple[Job, Sequence[Report]]]:
        """Yields a job with its new reports, now and after each change, until it ends or is deleted. Raises Refused."""
        with self._watchers.slot(caller.key):
            last, pause, began = 0, POLL_S[0], time.monotonic()
            before: Job | None = None
            while True:
                try:
                    job, reports = await self.run(partial(self._read_update, kind, id, last))
                except Refused as refused:
                    if before is None or refused.reason is not Reason.NOT_FOUND:
                        raise
                    yield replace(before, state=State.CANCELLED), ()  # the job has been deleted
                    return
                if before is None or job.revision != before.revision or reports:
                    before, pause = job, POLL_S[0]
                    last = reports[-1].id if reports else last
                    yield job, reports
                    if len(reports) >= REPORTS_MAX:
                        continue
                if job.state.is_final:
                    return
                if caller.identity and time.monotonic() - began > WATCH_S:
                    raise Refused(
                        Reason.RECONNECT, "the watch has expired; reconnect so that your token is checked again"
                    )
                await asyncio.sleep(pause)
                pause = min(1.5 * pause, POLL_S[1])

    def _read_update(self, kind: str, id: str, after: int) -> tuple[Job, Sequence[Report]]:
        """Reads the job before its reports, so that a job which has ended always comes with its final report."""
        job = self.jobs.get(kind, id)
        return job, self.jobs.reports(kind, id, after=after)


async def _run_in_thread[T](threads: ThreadPoolExecutor, work: Callable[[], T]) -> T:
    try:
        return await asyncio.get_running_loop().run_in_executor(threads, work)
    except UnknownJob as error:
        raise Refused(Reason.NOT_FOUND, str(error)) from None
    except IdConflict as error:
        raise Refused(Reason.ID_REUSED, str(error)) from None
    except WrongState as error:
        raise Refused(Reason.BUSY, str(error)) from None
    except (DatabaseDown, TryAgain, Failed) as error:
        raise Refused(Reason.OUTAGE, str(error)) from None
    except ValueError as error:
        raise Refused(Reason.INVALID_ARGUMENT, str(error)) from None


def page_size(requested: int) -> int:
    """Returns the requested page size, or the default for 0. Raises Refused if it exceeds PAGE_MAX."""
    if requested > PAGE_MAX:
        raise Refused(Reason.INVALID_ARGUMENT, f"page_size is {requested}; the limit is {PAGE_MAX}")
    return requested or PAGE_DEFAULT


def page_start(page_token: str) -> int:
    """Converts a page token to the `before` argument of Jobs.list(). Raises Refused if it is malformed."""
    if page_token and not (page_token.isascii() and page_token.isdecimal() and len(page_token) < 19):
        raise Refused(Reason.INVALID_ARGUMENT, "page_token must be the next_page_token of an earlier response")
    return int(page_token or 0)


def states_of(numbers: Sequence[int], enum: EnumDescriptor) -> set[str]:
    """Returns the names of the job states in a request. Raises Refused for a number that is not one."""
    for number in numbers:
        if not number or number not in enum.values_by_number:
            raise Refused(Reason.INVALID_ARGUMENT, f"states: {number} is not a job state")
    return {enum.values_by_number[number].name for number in numbers}


def report_fields(report: Report) -> dict[str, Any]:
    """Returns the fields of either service's message Report, without passwords."""
    message = mask_passwords(report.message)
    return {"id": report.id, "level": report.level, "message": message, "time_ms": milliseconds(report.time)}


def milliseconds(moment: float | None) -> int:
    """Converts a Unix time in seconds to milliseconds, and None to 0."""
    return round(moment * 1000) if moment else 0
