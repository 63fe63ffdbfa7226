"""What the services of both kinds do alike: work that blocks goes to threads, and what went wrong becomes an answer."""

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
from lockd.workflows.steps import Failed, TryAgain

T = TypeVar("T")

Reject = Callable[[Mapping[str, Any], str], None]
"""Reports a submission that was not taken in, and why."""

LOOKS_MAX = 16
"""Threads that read what is known of jobs."""

CHECKS_MAX = 32
"""Threads that check what is submitted: they ask databases, which may not answer for long."""

WATCHERS_MAX = 1000
LOOK_S = (0.3, 2.0)
"""Between two looks for a watcher: at first, and where nothing changes."""

WATCH_S = 600.0
"""How long a watch lasts where callers show tokens, which may be revoked meanwhile. Clients go on with another one."""

PAGE = 100
PAGE_MAX = 1000
REPORTS_MAX = 1000
"""That one look gives."""


class Desk:
    def __init__(self, jobs: Jobs) -> None:
        self.jobs = jobs
        self.looks = ThreadPoolExecutor(LOOKS_MAX, "lockd-looks")
        self._checks = ThreadPoolExecutor(CHECKS_MAX, "lockd-checks")
        self._places = Places("watchers_max", WATCHERS_MAX)

    def close(self) -> None:
        for threads in (self.looks, self._checks):
            threads.shutdown(wait=False, cancel_futures=True)

    async def look(self, work: Callable[[], T]) -> T:
        """The result of a short piece of work. Raises Refused."""
        return await _answered(self.looks, work)

    async def check(self, work: Callable[[], T]) -> T:
        """The result of work that may ask others, and take long. Raises Refused."""
        return await _answered(self._checks, work)

    def reports(self, kind: str, id: str) -> tuple[Report, ...]:
        """All of a job. To be called in a thread."""
        found: tuple[Report, ...] = ()
        while True:
            more = self.jobs.reports(kind, id, after=found[-1].id if found else 0)
            found += more
            if len(more) < REPORTS_MAX:
                return found

    async def watch(self, caller: Caller, kind: str, id: str) -> AsyncIterator[Seen]:
        """The job as it is, and again after each change, until it has ended or is gone. Raises Refused."""
        with self._places.one(caller.key):
            last, pause, began = 0, LOOK_S[0], time.monotonic()
            before: Job | None = None
            while True:
                try:
                    job, reports = await self.look(partial(self._seen, kind, id, last))
                except Refused as refused:
                    if before is None or refused.reason is not Reason.NOT_FOUND:
                        raise
                    yield Seen(replace(before, state=State.CANCELLED), ())  # it was deleted meanwhile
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
                    raise Refused(Reason.RECONNECT, "ask again: it is looked at now and then who still may")
                await asyncio.sleep(pause)
                pause = min(1.5 * pause, LOOK_S[1])

    def _seen(self, kind: str, id: str, after: int) -> Seen:
        """What is reported at the end is there before the end is."""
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
    """Raises Refused."""
    if asked > PAGE_MAX:
        raise Refused(Reason.INVALID_ARGUMENT, f"page_size is {asked}; it is at most {PAGE_MAX}")
    return asked or PAGE


def place(page_token: str) -> int:
    """Where a page begins, as Jobs.list has it. Raises Refused."""
    if page_token and not (page_token.isascii() and page_token.isdecimal() and len(page_token) < 19):
        raise Refused(Reason.INVALID_ARGUMENT, "page_token is not the next_page_token of an answer")
    return int(page_token or 0)


def states_of(numbers: Sequence[int], names: Callable[[int], str]) -> Collection[State]:
    """Of a request's enum. Raises Refused."""
    found = []
    for number in numbers:
        try:
            found.append(State(names(number)))
        except ValueError:
            raise Refused(Reason.INVALID_ARGUMENT, f"states: {number} is no state that a list can have") from None
    return found


def milliseconds(moment: float | None) -> int:
    """0: not yet."""
    return round(moment * 1000) if moment else 0
