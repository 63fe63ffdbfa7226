"""The code that both services' APIs share: it runs blocking work in threads, and turns its errors into refusals."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from typing import Any, TypeVar

from lockd.access.caller import Caller
from lockd.access.errors import Reason, Refused
from lockd.access.limits.slots import Places
from lockd.workflows.jobs import DatabaseDown, Job, Jobs, OtherJob, Report, Seen, State, UnknownJob, WrongState
from lockd.workflows.jobs.store import PAGE_MAX, REPORTS_MAX
from lockd.workflows.steps import Failed, TryAgain

T = TypeVar("T")

Reject = Callable[[Mapping[str, Any], str], None]
"""A callback that reports a rejected submission, given its fields and the reason."""

LOOKS_MAX = 16
"""The number of threads for short queries to the job database."""

CHECKS_MAX = 32
"""The number of threads for validating submissions, which connects to databases that may be slow to answer."""

WATCHERS_MAX = 1000
LOOK_S = (0.3, 2.0)
"""The shortest and longest polling interval of a watch. The interval grows while the job does not change."""

WATCH_S = 600.0
"""An authenticated watch ends after this many seconds, since its token may be revoked. Clients then reconnect."""

PAGE = 100


class Desk:
    """Gives asynchronous API handlers access to the job store, through two thread pools."""

    def __init__(self, jobs: Jobs) -> None:
        self.jobs = jobs
        self.looks = ThreadPoolExecutor(LOOKS_MAX, "lockd-looks")
        self._checks = ThreadPoolExecutor(CHECKS_MAX, "lockd-checks")
        self._places = Places("watchers_max", WATCHERS_MAX)

    def close(self) -> None:
        for threads in (self.looks, self._checks):
            threads.shutdown(wait=False, cancel_futures=True)

    async def look(self, work: Callable[[], T]) -> T:
        """Runs a short blocking function in a thread and returns its result. Its errors are raised as Refused."""
        return await _answered(self.looks, work)

    async def check(self, work: Callable[[], T]) -> T:
        """Runs a function that may wait for other servers, like run() but in a separate thread pool."""
        return await _answered(self._checks, work)

    def reports(self, kind: str, id: str) -> tuple[Report, ...]:
        """Returns all reports of a job, oldest first. This blocks, so call it in a thread."""
        found: tuple[Report, ...] = ()
        while True:
            more = self.jobs.reports(kind, id, after=found[-1].id if found else 0)
            found += more
            if len(more) < REPORTS_MAX:
                return found

    async def watch(self, caller: Caller, kind: str, id: str) -> AsyncIterator[Seen]:
        """Yields a job's current state, and then each change until the job ends or is deleted. Raises Refused."""
        with self._places.one(caller.key):
            last, pause, began = 0, LOOK_S[0], time.monotonic()
            before: Job | None = None
            while True:
                try:
                    job, reports = await self.look(partial(self._seen, kind, id, last))
                except Refused as refused:
                    if before is None or refused.reason is not Reason.NOT_FOUND:
                        raise
                    yield Seen(replace(before, state=State.CANCELLED), ())  # the job has been deleted
                    return
                if before is None or job.revision != before.revision or reports:
                    before, pause = job, LOOK_S[0]
                    last = reports[-1].id if reports else last
                    yield Seen(job, reports)
                    if len(reports) >= REPORTS_MAX:
                        continue
                if job.state.is_final:
                    return
                if caller.identity and time.monotonic() - began > WATCH_S:
                    raise Refused(
                        Reason.RECONNECT, "the watch has expired; reconnect so that your token is checked again"
                    )
                await asyncio.sleep(pause)
                pause = min(1.5 * pause, LOOK_S[1])

    def _seen(self, kind: str, id: str, after: int) -> Seen:
        """Reads the job before its reports, so that a job which has ended always comes with its final report."""
        job = self.jobs.get(kind, id)
        return Seen(job, self.jobs.reports(kind, id, after=after))


async def _answered(threads: ThreadPoolExecutor, work: Callable[[], T]) -> T:
    try:
        return await asyncio.get_running_loop().run_in_executor(threads, work)
    except UnknownJob as error:
        raise Refused(Reason.NOT_FOUND, str(error)) from None
    except OtherJob as error:
        raise Refused(Reason.ID_REUSED, str(error)) from None
    except WrongState as error:
        raise Refused(Reason.BUSY, str(error)) from None
    except (DatabaseDown, TryAgain, Failed) as error:
        raise Refused(Reason.OUTAGE, str(error)) from None
    except ValueError as error:
        raise Refused(Reason.INVALID_ARGUMENT, str(error)) from None


def page_size(asked: int) -> int:
    """Returns the requested page size, or the default for 0. Raises Refused if it exceeds PAGE_MAX."""
    if asked > PAGE_MAX:
        raise Refused(Reason.INVALID_ARGUMENT, f"page_size is {asked}; the limit is {PAGE_MAX}")
    return asked or PAGE


def place(page_token: str) -> int:
    """Converts a page token to the `before` argument of Jobs.list(). Raises Refused if it is malformed."""
    if page_token and not (page_token.isascii() and page_token.isdecimal() and len(page_token) < 19):
        raise Refused(Reason.INVALID_ARGUMENT, "page_token must be the next_page_token of an earlier response")
    return int(page_token or 0)


def states_of(numbers: Sequence[int], names: Callable[[int], str]) -> Collection[State]:
    """Converts the enum numbers in a request to job states. Raises Refused for a number that is not one."""
    found = []
    for number in numbers:
        try:
            found.append(State(names(number)))
        except ValueError:
            raise Refused(Reason.INVALID_ARGUMENT, f"states: {number} is not a job state") from None
    return found


def milliseconds(moment: float | None) -> int:
    """Converts a Unix time in seconds to milliseconds, and None to 0."""
    return round(moment * 1000) if moment else 0
