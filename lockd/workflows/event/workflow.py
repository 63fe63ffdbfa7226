"""The steps of an event's job: run the process under its lock for the genome, then submit the follow-up events.

The lock alone is not enough, because it expires if the service is down for long, while eHive keeps running. A job that
has started therefore records that in the job database, and the next job waits until it has ended too.
"""

import json
import os
import threading
import time
import uuid
from functools import partial
from typing import Any, Final

from lockd.workflows import subprocesses
from lockd.workflows.databases import Address
from lockd.workflows.databases.stalls import reporting_stalls
from lockd.workflows.event import ehive
from lockd.workflows.event.checks import check_for_ehive
from lockd.workflows.event.client import post
from lockd.workflows.event.lookups import Process
from lockd.workflows.event.portable import portable
from lockd.workflows.event.service import RESET_FAILED, UNFINISHED, Events
from lockd.workflows.event.submit import hive_of, origin_of
from lockd.workflows.event.values import KIND, STEP_NAMES, State, lock_of, name_of
from lockd.workflows.jobs import IdConflict
from lockd.workflows.jobs.values import Rejected
from lockd.workflows.passwords import mask_passwords, secret_variables
from lockd.workflows.steps import Failed, Run, Step, Workflow

AT_ONCE: Final = 1000  # jobs per process; nearly all of them only wait for eHive or for locks
OUTPUT_MAX: Final = 1_000_000  # bytes as JSON
POLL_MIN_S: Final = 0.5
POLL_MAX_S: Final = 30.0
GIVE_UP_S: Final = 300.0
"""After a failure, the job waits this long for eHive to claim its remaining ready jobs before it gives them up."""
RECHECK_S: Final = 5.0
SLOT_POLL_S: Final = 1.0  # how often a command that waits for a free slot checks whether it must stop
_NAMESPACE: Final = uuid.UUID("0c3a1f0e-6f1b-4b44-9d0a-1f3c5d2b7e90")  # for the ids of follow-up events


def build_workflow(events: Events) -> Workflow:
    slots = threading.BoundedSemaphore(events.settings.commands_at_once)
    steps = tuple(map(Step, STEP_NAMES, (partial(_process, events, slots), partial(_follow_up, events))))
    return Workflow(KIND, steps, at_once=AT_ONCE)


def _process(events: Events, slots: threading.Semaphore, run: Run) -> None:
    process = _process_of(events, run)
    _wait_for_earlier_runs(events, run)
    note = ""
    if process.command:
        while not slots.acquire(timeout=SLOT_POLL_S):
            run.check()
        try:
            _run_command(process, run)
        finally:
            slots.release()
    elif reused := _run_in_ehive(events, run).reused:
        note = f"; eHive reused {reused} of its jobs from an earlier run with the same input"
    run.report(f"{process.name} has succeeded{note}")


def _process_of(events: Events, run: Run) -> Process:
    name = run.spec["process"]
    if name not in events.settings.lookups.processes:
        raise Failed(f"the process {name} is no longer in the process lookup file")
    return events.settings.lookups.processes[name]


def _wait_for_earlier_runs(events: Events, run: Run) -> None:
    """Blocks until this job is the only one that may run its process for its genome."""
    process, genome = run.spec["process"], run.spec["event"]["genome"]
    name = lock_of(process, genome)
    run.lock(exclusive=[name])
    reported = None
    while (other := _running_job(events, run, process, genome)) is not None:
        if other != reported:
            reported = other
            run.report(f"Waiting for job {other}, which is still running {process} for {genome}")
        run.unlock(name)  # the other job needs the lock to resume
        run.pause(RECHECK_S)
        run.lock(exclusive=[name])
    run.remember(under_way=True)


def _running_job(events: Events, run: Run, process: str, genome: str) -> str | None:
    """Returns the id of another job that has started this process for this genome and has not ended, if any."""
    before = 0
    while True:
        labels = {"process": process, "genome": genome}
        page = events.jobs.list(kind=KIND, labels=labels, states=UNFINISHED, before=before, limit=1000)
        for job in page.jobs:
            if job.id != run.job_id and job.memory.get("under_way"):
                return name_of(job)[1]
        if not page.before:
            return None
        before = page.before


def _run_command(process: Process, run: Run) -> None:
    event = json.dumps(run.spec["event"])
    environment: dict[str, str | None] = {}
    if process.secrets is not None:
        environment = {name: None for name in secret_variables(os.environ) if name not in process.secrets}
    environment |= {
        "EVENT": event,
        "EVENT_TYPE": run.spec["event"]["type"],
        "EVENT_GENOME": run.spec["event"]["genome"],
        "EVENT_PROCESS": process.name,
        "EVENT_JOB": run.spec["job"],
    }
    run.remember(state=State.RUNNING)
    run.report(f"{process.name} is running")
    result = subprocesses.run(process.command, event, environment, run.pause, run.lease_remaining)
    output = {"exit_status": result.status, "stdout": result.stdout, "stderr": result.stderr}
    run.remember(under_way=False, output=output)
    if result.leftovers:
        left = mask_passwords(", ".join(result.leftovers[:3]))
        run.report(f"{process.name} left {left} running, which was killed. It should wait for its work", "WARN")
    if result.status:
        last_line = (result.stderr.strip() or result.stdout.strip()).rpartition("\n")[2]
        how = f"signal {-result.status}" if result.status < 0 else f"exit status {result.status}"
        raise Failed(f"{process.name} ended with {how}{': ' if last_line else ''}{mask_passwords(last_line)[:1000]}")


def _run_in_ehive(events: Events, run: Run) -> ehive.JobState:
    """Starts the eHive job, follows it to its end, and returns its last state. Raises Failed if it has failed."""
    hive, id = hive_of(run.spec, events.settings.lookups), int(run.spec["job"])
    assert hive
    origin = origin_of(run.spec, events.settings.lookups)
    try:
        with reporting_stalls(run):
            _start_in_ehive(hive, id, origin, run)
        last, changed, wait = None, time.monotonic(), POLL_MIN_S
        while True:
            with reporting_stalls(run):  # Its thread ends with each poll, because a process runs many of these jobs.
                remote = ehive.read_state(hive, id, origin)
            if remote != last:
                _report_state(run, remote, last)
                last, changed, wait = remote, time.monotonic(), POLL_MIN_S
            is_abandoned = not remote.waiting or time.monotonic() - changed > GIVE_UP_S
            if remote.status is ehive.Status.COMPLETE or (
                remote.status is ehive.Status.FAILED and not remote.working and is_abandoned
            ):
                break
            run.pause(wait)
            wait = min(wait * 1.5, POLL_MAX_S)
    except ehive.NoSuchJob:
        run.pause(RECHECK_S)  # Delete and Cancel remove the eHive job first, so give them time to stop this job too
        raise
    output = portable(remote.output, events.depth_max)
    size = len(json.dumps(output))
    if size > OUTPUT_MAX:
        output = None
        run.report(f"its output has {size} bytes and is stored only in eHive's table result", "WARN")
    run.remember(under_way=False, output=output)
    if remote.status is ehive.Status.FAILED:
        raise Failed(remote.message)
    return remote


def _start_in_ehive(hive: Address, id: int, origin: ehive.Origin, run: Run) -> None:
    try:
        check_for_ehive(run.spec["event"])
    except Rejected as error:  # an earlier release accepted the event
        if run.recall(RESET_FAILED) or ehive.read_state(hive, id, origin).status is ehive.Status.SUBMITTED:
            ehive.withdraw(hive, {id: origin})
            raise Failed(str(error)) from None
    if run.recall(RESET_FAILED):
        run.check()
        if count := ehive.reset_failed(hive, id, origin):
            run.report(f"failed jobs reset in eHive: {count}")
        run.remember(**{RESET_FAILED: False})
    ehive.start(hive, id, origin)


def _report_state(run: Run, remote: ehive.JobState, last: ehive.JobState | None) -> None:
    """Stores the eHive job's progress, and adds a report if its status or message has changed."""
    run.progress(remote.complete, remote.total)
    is_unchanged = last and (remote.status, remote.message) == (last.status, last.message)
    if remote.status is ehive.Status.COMPLETE or is_unchanged:
        return
    if remote.status is ehive.Status.FAILED:
        run.report(f"{remote.message}; {remote.working + remote.waiting} of its other jobs may still run", "WARN")
    else:
        run.report(remote.message or f"job {run.spec['job']} of {remote.analysis} is {remote.status} in eHive")
    run.remember(state=State[remote.status.name])


def _follow_up(events: Events, run: Run) -> None:
    for type in _process_of(events, run).events:
        event: dict[str, Any] = {**run.spec["event"], "type": type}
        id = str(uuid.uuid5(_NAMESPACE, f"{run.job_id} {type}"))  # a retry submits the same id, so it is not run twice
        try:
            if events.settings.event_uri:
                post(events.settings.event_uri, event, id, events.settings.credentials)
            else:
                events.submit(event, id=id)
        except (Rejected, IdConflict) as error:
            run.report(f"The follow-up event {type} was refused: {error}", "WARN")
        else:
            run.report(f"Submitted the follow-up event {type}")
