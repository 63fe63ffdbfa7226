"""Starts an event's job in its eHive pipeline, and follows it until none of its eHive jobs can run any more."""

import json
import math
import time
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

from lockd.workflows.databases import Address
from lockd.workflows.databases.stalls import reporting_stalls
from lockd.workflows.event import ehive
from lockd.workflows.event.checks import check_for_ehive
from lockd.workflows.event.lookups import Process
from lockd.workflows.event.order import UNDER_WAY
from lockd.workflows.event.polling import Poller
from lockd.workflows.event.portable import portable
from lockd.workflows.event.service import RESET_FAILED
from lockd.workflows.event.values import State, label_of
from lockd.workflows.jobs import Job
from lockd.workflows.jobs.values import Rejected
from lockd.workflows.steps import Failed, Run, TryAgain, duration

OUTPUT_MAX: Final = 1_000_000  # bytes as JSON
POLL_MIN_S: Final = 0.5
POLL_MAX_S: Final = 30.0
GIVE_UP_S: Final = 300.0
"""After a failure, the job waits this long for eHive to claim its remaining ready jobs before it gives them up."""
RECHECK_S: Final = 5.0

_BEGAN: Final = "began"  # the key in a job's memory for the Unix time at which eHive could first claim it
_TIMED_OUT: Final = "timed_out"  # the key in a job's memory for its reason to fail, once its time limit has passed


class Success(NamedTuple):
    """The output of a job that has succeeded in eHive, and how many of its eHive jobs were reused."""

    output: Any
    reused: int


def run_in_ehive(run: Run, process: Process, origin: ehive.Origin, poller: Poller, depth_max: int) -> Success:
    """Starts the eHive job and waits for its end. Raises Failed if it has failed."""
    try:
        if not run.recall(_BEGAN):
            with reporting_stalls(run):
                _start(run, poller.address, origin)
        remote = _follow(run, process, origin, poller)
    except ehive.NoSuchJob:
        run.pause(RECHECK_S)  # Delete and Cancel remove the eHive job first, so give them time to stop this job too
        raise
    output = portable(remote.output, depth_max)
    size = len(json.dumps(output))
    if size > OUTPUT_MAX:
        output = None
        run.report(f"its output has {size} bytes and is stored only in eHive's table result", "WARN")
    if run.recall(_TIMED_OUT) or remote.status is ehive.Status.FAILED:
        run.remember(output=output, **{UNDER_WAY: False})
        raise Failed(run.recall(_TIMED_OUT) or remote.message)
    return Success(output, remote.reused)


def wait_for_untracked(run: Run, other: Job, origin: ehive.Origin, poller: Poller) -> None:
    """Waits until eHive cannot run any more of a job that has ended early, as it does if its pipeline was missing."""
    id, wait = int(other.spec["job"]), POLL_MIN_S
    run.pause(0)  # The first answer can take a while, in which the worker may start another job.
    with suppress(ehive.NoSuchJob):
        while not _give_up(poller.read(run, id, origin), poller.address, id, origin, "its event has ended"):
            run.status(f"Waiting for {label_of(other)}, which has ended but is still running in eHive")
            run.pause(wait)
            wait = min(wait * 1.5, POLL_MAX_S)


def _give_up(remote: ehive.JobState, hive: Address, id: int, origin: ehive.Origin, reason: str) -> bool:
    """Keeps eHive from starting more of a job, and returns whether none of it is running either.

    A ready job that was left behind could run later, beside or after the next event's job.
    """
    return (not remote.waiting or ehive.abandon(hive, id, origin, reason)) and not remote.working


def _start(run: Run, hive: Address, origin: ehive.Origin) -> None:
    id = int(run.spec["job"])
    try:
        check_for_ehive(run.spec["event"])
    except Rejected as error:  # an earlier release accepted the event
        if run.recall(RESET_FAILED) or ehive.read_state(hive, id, origin).status is ehive.Status.SUBMITTED:
            ehive.withdraw(hive, {id: origin})
            raise Failed(str(error)) from None
    run.remember(**{UNDER_WAY: True})
    if run.recall(RESET_FAILED):
        run.check()
        timestamp = origin.timestamp or datetime.now(UTC).isoformat(timespec="microseconds")
        if ehive.restore(hive, id, replace(origin, timestamp=timestamp)):
            run.report(f"job {id} was created again in eHive")
        elif count := ehive.reset_failed(hive, id, origin):
            run.report(f"failed jobs reset in eHive: {count}")
        run.remember(**{RESET_FAILED: False})
    ehive.start(hive, id, origin)
    run.remember(**{_BEGAN: time.time()})


def _follow(run: Run, process: Process, origin: ehive.Origin, poller: Poller) -> ehive.JobState:
    """Polls the eHive job until it is complete, or has failed and nothing of it can run. Returns its last state."""
    id = int(run.spec["job"])
    limit_at = run.recall(_BEGAN) + (process.time_limit or math.inf)
    last, changed, wait = None, time.monotonic(), POLL_MIN_S
    run.pause(0)  # The job has started, which lets the worker start another.
    while True:
        try:
            remote = poller.read(run, id, origin)
        except TryAgain as error:
            if time.time() >= limit_at:
                raise Failed(f"{_overdue(process)}, and its pipeline cannot be read: {error}") from None
            raise
        wait = min(wait * 1.5, POLL_MAX_S)
        if remote != last:
            _report_state(run, remote, last)
            last, changed, wait = remote, time.monotonic(), POLL_MIN_S
        if remote.status is ehive.Status.COMPLETE:
            return remote
        if time.time() >= limit_at and not run.recall(_TIMED_OUT):
            _time_out(run, process, remote)
        is_idle = not remote.working and (not remote.waiting or time.monotonic() - changed > GIVE_UP_S)
        if run.recall(_TIMED_OUT) or (remote.status is ehive.Status.FAILED and is_idle):
            reason = run.recall(_TIMED_OUT) or "another job of its event had failed"
            if _give_up(remote, poller.address, id, origin, reason):
                return remote
        until_limit = limit_at - time.time()
        run.pause(min(wait, until_limit) if until_limit > 0 else wait)


def _overdue(process: Process) -> str:
    return f"{process.name} has exceeded its time limit of {duration(process.time_limit or 0)}"


def _time_out(run: Run, process: Process, remote: ehive.JobState) -> None:
    reason = _overdue(process)
    run.remember(state=State.FAILED, **{_TIMED_OUT: reason})
    if remote.working:  # The job may never end by itself, so its contact is told now.
        run.report(f"{reason}. eHive starts no more of its jobs, but is still running {remote.working}", "ERROR")


def _report_state(run: Run, remote: ehive.JobState, last: ehive.JobState | None) -> None:
    """Stores the eHive job's progress, and adds a report if its status or message has changed."""
    run.progress(remote.complete, remote.total)
    is_unchanged = last and (remote.status, remote.message) == (last.status, last.message)
    if remote.status is ehive.Status.COMPLETE or is_unchanged or run.recall(_TIMED_OUT):
        return
    if remote.status is ehive.Status.FAILED:
        run.report(f"{remote.message}; {remote.working + remote.waiting} of its other jobs may still run", "WARN")
    else:
        run.report(remote.message or f"job {run.spec['job']} of {remote.analysis} is {remote.status} in eHive")
    run.remember(state=State[remote.status.name])
