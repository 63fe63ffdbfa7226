"""Starts an event's job in its eHive pipeline, and follows it until none of its eHive jobs can run any more.

A failure or a time limit does not stop eHive. The event's job is then shown as failed, but it keeps its lock and its
turn for as long as eHive may run more of it.
"""

import json
import math
import shlex
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any, Final

from lockd.workflows.databases import Address
from lockd.workflows.databases.stalls import reporting_stalls
from lockd.workflows.event import ehive
from lockd.workflows.event.checks import check_for_ehive
from lockd.workflows.event.lookups import Process
from lockd.workflows.event.memory import EventMemory, Repetition
from lockd.workflows.event.polling import Poller
from lockd.workflows.event.portable import portable
from lockd.workflows.event.values import State, label_of
from lockd.workflows.jobs import Job
from lockd.workflows.jobs.values import Rejected
from lockd.workflows.steps import Failed, Run, Stopped, TryAgain, duration

OUTPUT_MAX: Final = 1_000_000  # bytes as JSON
POLL_MIN_S: Final = 0.5
POLL_MAX_S: Final = 30.0
ALERT_AFTER_S: Final = 300.0
"""A failure is reported as an error when the job ends, or once its other eHive jobs have not changed for this long."""
RECHECK_S: Final = 5.0


def run_in_ehive(
    run: Run,
    process: Process,
    id: int,
    origin: ehive.Origin,
    poller: Poller,
    depth_max: int,
    on_blocked: Callable[[], None],
    on_poll: Callable[[], None],
) -> Any:
    """Starts the eHive job, waits for its end, and returns its output. Raises Failed if it has failed.

    `on_blocked` is called whenever `wait_for` rules or stopped analyses begin to hold the job up, and `on_poll`
    before each pause.
    """
    memory = EventMemory(run)
    try:
        if not memory.ready_since:
            with reporting_stalls(run):
                _start(run, poller.address, id, origin)
        remote = _follow(run, process, id, origin, poller, on_blocked, on_poll)
    except ehive.NoSuchJob:
        run.pause(RECHECK_S)  # Delete and Cancel remove the eHive job first, so give them time to stop this job too
        raise
    output = portable(remote.output, depth_max)
    size = len(json.dumps(output))
    if size > OUTPUT_MAX:
        output = None
        run.report(f"its output has {size} bytes and is stored only in eHive's table result", "WARN")
    if failure := _undone_work(remote, poller.address) or _failure(run, remote):
        memory.fail(output)
        raise Failed(failure)
    return output


def start_over_in_ehive(run: Run, hive: Address, id: int, origin: ehive.Origin) -> None:
    """Discards what remains of an eHive job, and replaces it with a new one, which run_in_ehive() can start.

    Under its old id, eHive would take the jobs that it creates for those that are already done.
    """
    EventMemory(run).must_start_over = True
    with suppress(ehive.NoSuchJob):
        while working := ehive.discard(hive, id, origin):
            run.status(f"Waiting for {working} eHive jobs of the former run to end")
            run.pause(RECHECK_S)
    timestamp = _now()
    new = replace(origin, timestamp=timestamp, repeats=int(run.spec["job"]))
    (new_id,) = ehive.add(hive, [(new.analysis, new.input)], above=id)
    try:
        EventMemory(run).repeat_in_ehive(Repetition(id=new_id, timestamp=timestamp))
    except Stopped:
        with suppress(Failed, TryAgain):  # It is blocked, so it does no harm.
            ehive.withdraw(hive, {new_id: new})
        raise
    with suppress(ehive.NoSuchJob, ehive.JobInProgress):
        ehive.remove(hive, id, origin)  # Its row in the table `result` must not pass for the event's.
    run.report(f"Starting over as job {new_id} in eHive, because the database has changed since the former run began")


def wait_for_untracked(
    run: Run, other: Job, id: int, origin: ehive.Origin, poller: Poller, check_turn: Callable[[], object]
) -> None:
    """Waits until eHive cannot run any more of a job that has ended early, as it does if its pipeline was missing.

    `check_turn` must raise Stopped if that job has been retried and goes first, since it then needs the lock.
    """
    wait = POLL_MIN_S
    run.pause(0)  # The first answer can take a while, in which the worker may start another job.
    with suppress(ehive.NoSuchJob):
        while (remote := poller.read(run, id, origin)).may_run:
            run.status(f"Waiting for the remaining eHive jobs of {label_of(other)}. {remote.remaining}")
            run.pause(wait)
            check_turn()
            wait = min(wait * 1.5, POLL_MAX_S)


def _start(run: Run, hive: Address, id: int, origin: ehive.Origin) -> None:
    memory = EventMemory(run)
    try:
        check_for_ehive(run.spec["event"])
    except Rejected as error:  # The job database may contain such an event from an earlier release.
        if memory.must_reset_failed or ehive.read_state(hive, id, origin).status is ehive.Status.SUBMITTED:
            ehive.withdraw(hive, {id: origin})
            raise Failed(str(error)) from None
    memory.begin_in_ehive()
    if memory.must_reset_failed:
        run.check()
        count = 0 if _restore(run, hive, id, origin) else ehive.reset_failed(hive, id, origin)
        if count:
            run.report(f"failed jobs reset in eHive: {count}")
        memory.must_reset_failed = False
    try:
        ehive.start(hive, id, origin)
    except ehive.NoSuchJob:
        if ehive.can_queue(hive, origin.analysis) or not _restore(run, hive, id, origin):
            raise
        ehive.start(hive, id, origin)
    memory.ready_since = time.time()


def _restore(run: Run, hive: Address, id: int, origin: ehive.Origin) -> bool:
    """Creates the eHive job if it was cancelled, or only had its id reserved. Returns False if that id is in use."""
    if not ehive.restore(hive, id, replace(origin, timestamp=origin.timestamp or _now())):
        return False
    try:
        run.report(f"job {id} was created in eHive")
    except Stopped:  # A cancellation may have come just too early to remove the job.
        ehive.withdraw(hive, {id: origin})
        raise
    return True


def _now() -> str:
    return datetime.now(UTC).isoformat(timespec="microseconds")


def _follow(
    run: Run,
    process: Process,
    id: int,
    origin: ehive.Origin,
    poller: Poller,
    on_blocked: Callable[[], None],
    on_poll: Callable[[], None],
) -> ehive.JobState:
    """Polls the eHive job until it is complete, or has failed and nothing of it can run. Returns its last state."""
    memory = EventMemory(run)
    limit_at = memory.ready_since + (process.time_limit or math.inf)
    last: ehive.JobState | None = None
    changed = time.monotonic()
    wait = POLL_MIN_S
    run.pause(0)  # The job has started, which lets the worker start another.
    while True:
        try:
            remote = poller.read(run, id, origin)
        except TryAgain as error:
            if time.time() >= limit_at and not memory.timeout_reason:
                raise Failed(f"{_overdue(process)}, and its pipeline cannot be read: {error}") from None
            raise
        # A worker marks a job as done before it releases the job's funnel, so one reading without work is not enough.
        if remote == last and not remote.may_run and _failure(run, remote):
            return remote
        wait = min(wait * 1.5, POLL_MAX_S)
        if remote != last:
            if remote.is_blocked and not (last and last.is_blocked):
                on_blocked()
            _report_state(run, id, remote, last)
            last = remote
            changed = time.monotonic()
            wait = POLL_MIN_S
        if remote.status is ehive.Status.COMPLETE:
            return remote
        if time.time() >= limit_at and not memory.timeout_reason:
            memory.timeout_reason = _overdue(process)
            run.status(_failure(run, remote))  # A watcher stops at the first failed state, so the reason comes first.
            memory.stage = State.FAILED
        if memory.timeout_reason or remote.is_blocked or time.monotonic() - changed > ALERT_AFTER_S:
            _alert(run, remote)
        on_poll()
        until_limit = limit_at - time.time()
        run.pause(min(wait, until_limit) if until_limit > 0 else wait)


def _overdue(process: Process) -> str:
    return f"{process.name} has exceeded its time limit of {duration(process.time_limit or 0)}"


def _failure(run: Run, remote: ehive.JobState) -> str:
    """Returns why the job has failed and what remains of it in eHive, or "" if it has not failed."""
    timeout = EventMemory(run).timeout_reason
    reasons = [timeout] if timeout else []
    if remote.status is ehive.Status.FAILED:
        reasons.append(remote.message)
    failure = "; ".join(reasons)
    if failure and remote.may_run:
        return f"{failure}. eHive goes on, and the genome's next event waits. {remote.remaining}"
    if failure and remote.status is ehive.Status.COMPLETE and not EventMemory(run).correction:
        return f"{failure}. eHive has since finished, so a retry records the success without repeating any work"
    return failure


def _undone_work(remote: ehive.JobState, hive: Address) -> str:
    """Returns why a job that is complete in eHive has not done its own work, or "" if it has, or is not complete."""
    if remote.status is not ehive.Status.COMPLETE:
        return ""
    if remote.reused:
        return (
            f"eHive did not run some of its jobs, because it had run them before with the same input. Run "
            f"`tweak_pipeline.pl -url {shlex.quote(str(hive))} -SET 'pipeline.hive_use_param_stack=1'`, and submit the "
            "event again"
        )
    if remote.skipped:
        return f"someone marked {remote.skipped} of its eHive jobs as done by hand. Submit the event again"
    return ""


def _alert(run: Run, remote: ehive.JobState) -> None:
    """Tells the contact of a job that has failed, but may not end for a long time. This happens only once."""
    failure = _failure(run, remote)
    memory = EventMemory(run)
    if failure and remote.may_run and not memory.has_alerted:
        run.report(failure, "ERROR")
        memory.has_alerted = True


def _report_state(run: Run, id: int, remote: ehive.JobState, last: ehive.JobState | None) -> None:
    """Stores the eHive job's progress and message, and adds a report if its status or eHive's message has changed."""
    run.progress(remote.complete, remote.total)
    failure = _failure(run, remote)
    if remote.status is ehive.Status.COMPLETE or (failure and not remote.may_run):
        return  # The job is about to end with a report of its own.
    message = failure or remote.message or f"job {id} of {remote.analysis} is {remote.status} in eHive"
    if remote.is_blocked and not failure:
        message = f"{message}. {remote.remaining}"
    if last is None or (remote.status, remote.message, remote.may_run) != (last.status, last.message, last.may_run):
        run.report(message, "WARN" if failure else "INFO")
    elif failure or remote.is_blocked or last.is_blocked:
        run.status(message)
    EventMemory(run).stage = State.FAILED if failure else State[remote.status.name]
