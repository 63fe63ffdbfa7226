"""Implements ListRuns, ListPeriodicJobs and ForgetRun."""

import re
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

from lockd.access.admission import Admission
from lockd.access.caller import Caller
from lockd.access.errors import Reason, Refused
from lockd.access.validation import invalid
from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.machine.tables import Run
from lockd.server.services import paging, translate
from lockd.server.services.dispatch import Method
from lockd.server.services.translate import LIST_PAGE, Fields, RequestContext
from lockd.server.services.unary import answer_if_in_force
from lockd_client.proto import lockd_pb2 as pb

_CURSOR = re.compile(r"([0-9]{1,16}):(.+)")
"""A page of run records ends with the first fencing token and the lock name of its last record."""


class RunService:
    """Serves the run records and periodic jobs. There are none until all nodes support them."""

    def __init__(self, admission: Admission, wall: Callable[[], float]) -> None:
        """`wall` returns the Unix time in seconds."""
        self._admission, self._wall = admission, wall

    async def ListRuns(self, message: pb.ListRunsRequest, caller: Caller) -> Any:  # noqa: N802 - gRPC's name
        return await answer_if_in_force(self._admission, LIST_RUNS, message, caller)

    async def ListPeriodicJobs(self, message: pb.ListPeriodicJobsRequest, caller: Caller) -> Any:  # noqa: N802 - gRPC's name
        method = replace(LIST_JOBS, encode=partial(_jobs_response, wall=self._wall))
        return await answer_if_in_force(self._admission, method, message, caller)

    async def ForgetRun(self, message: pb.ForgetRunRequest, caller: Caller) -> Any:  # noqa: N802 - gRPC's name
        policy = self._admission.policy
        grant = policy.grant(caller.credential)
        by_admin = policy.is_open or (grant is not None and grant.role is c.Role.ADMIN)
        method = replace(FORGET_RUN, command=partial(_forget, by_admin=by_admin))
        return await answer_if_in_force(self._admission, method, message, caller)


def _parse_cursor(after: str) -> tuple[str, int]:
    """Returns the lock name and the first fencing token of the record at which the previous page ended."""
    cursor = _CURSOR.fullmatch(after)
    if after and not cursor:
        raise invalid("after", "is not valid; use the `next` value of the previous page")
    return (cursor[2], int(cursor[1])) if cursor else ("", 0)


def _cursor_of(run: Run) -> str:
    return f"{run.first_token}:{run.name}"


def _list_runs(message: pb.ListRunsRequest, call: c.CallId, _context: RequestContext) -> c.ListRuns:
    after, after_token = _parse_cursor(message.after)
    return c.ListRuns(
        call=call,
        prefix=message.prefix,
        name=message.name,
        key=message.key,
        after=after,
        after_token=after_token,
        limit=message.limit or LIST_PAGE,
    )


def _runs_response(outcome: o.Outcome, clock_ms: int) -> Fields:
    assert isinstance(outcome, o.RunPage)
    page = paging.runs(outcome)
    cursor = _cursor_of(page.runs[-1]) if page.has_more else ""
    return {"runs": list(map(translate.run, page.runs)), "next": cursor, "clock_ms": clock_ms}


def _list_jobs(message: pb.ListPeriodicJobsRequest, call: c.CallId, _context: RequestContext) -> c.ListPeriodicJobs:
    return c.ListPeriodicJobs(call=call, prefix=message.prefix, after=message.after, limit=message.limit or LIST_PAGE)


def _jobs_response(outcome: o.Outcome, clock_ms: int, *, wall: Callable[[], float] = time.time) -> Fields:
    assert isinstance(outcome, o.JobPage)
    page, unix_ms = paging.jobs(outcome), int(1000 * wall())

    def corrected(stored_unix_ms: int, time_ms: int) -> int:
        """Corrects a Unix time that has passed on the cluster clock, but came from a wall clock that was ahead."""
        is_wrong = time_ms < clock_ms and stored_unix_ms > unix_ms
        return max(0, unix_ms + time_ms - clock_ms) if is_wrong else stored_unix_ms

    jobs = [
        {
            "name": job.name,
            "period_ms": job.last.period_ms,
            "last_attempt": translate.run(job.last),
            "last_success": translate.run(job.success),
            "overdue_unix_ms": corrected(job.overdue_unix_ms, overdue_ms),
            "overdue": overdue_ms < clock_ms,
            "schedule": job.last.schedule,
            "due_unix_ms": corrected(job.due_unix_ms, job.next.clock_ms if job.next else overdue_ms),
            "failed": job.has_failed,
        }
        for job, overdue_ms in zip(page.jobs, page.overdue_ms, strict=True)
    ]
    return {"jobs": jobs, "next": page.jobs[-1].name if page.has_more else "", "clock_ms": clock_ms}


def _forget(
    message: pb.ForgetRunRequest, call: c.CallId, context: RequestContext, *, by_admin: bool = False
) -> c.ForgetRun:
    if message.prefix:
        return _forget_prefix(message, call, context, by_admin=by_admin)
    if message.after:
        raise invalid("after", "requires prefix")
    if bool(message.key) == message.job:
        raise invalid("key and job", f"are both {'set' if message.job else 'missing'}; give exactly one of them")
    request = translate.request(message, call, context)
    return c.ForgetRun(call=call, request=request, name=message.name, key=message.key, by_admin=by_admin)


def _forget_prefix(
    message: pb.ForgetRunRequest, call: c.CallId, context: RequestContext, *, by_admin: bool
) -> c.ForgetRun:
    if message.name or message.key or message.job:
        raise invalid("prefix", "cannot be combined with name, key or job")
    after, after_token = _parse_cursor(message.after)
    return c.ForgetRun(
        call=call,
        request=translate.request(message, call, context),
        name=message.prefix,
        by_admin=by_admin,
        is_prefix=True,
        after=after,
        after_token=after_token,
    )


def _forget_response(outcome: o.Outcome, clock_ms: int) -> Fields:
    """Builds the response to ForgetRun. Raises Refused if the request was cancelled, or the run is another caller's."""
    if isinstance(outcome, o.Cancelled):
        raise Refused(Reason.CANCELLED)
    if isinstance(outcome, o.RunsForgotten):
        counts = {"forgotten": outcome.count > 0, "count": outcome.count, "kept": outcome.kept}
        return {**counts, "next": _cursor_of(outcome.run) if outcome.run else "", "clock_ms": clock_ms}
    assert isinstance(outcome, o.RunForgotten)
    run = outcome.run
    if run and not (outcome.forgotten or run.is_held):
        who = run.identity or "an anonymous caller"
        raise Refused(
            Reason.PERMISSION_DENIED, f"{who} made the last attempt; only that identity or an admin may forget it"
        )
    return {"forgotten": outcome.forgotten, "run": translate.run(run), "clock_ms": clock_ms}


LIST_RUNS = Method(response=pb.ListRunsResponse, command_type=c.ListRuns, command=_list_runs, encode=_runs_response)
LIST_JOBS = Method(
    response=pb.ListPeriodicJobsResponse, command_type=c.ListPeriodicJobs, command=_list_jobs, encode=_jobs_response
)
FORGET_RUN = Method(response=pb.ForgetRunResponse, command_type=c.ForgetRun, command=_forget, encode=_forget_response)
