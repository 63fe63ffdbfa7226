"""Runs the steps of a job in order, retries them after transient errors, and rolls the job back if it fails."""

import time
from collections.abc import Callable

import structlog

from lockd.workflows.jobs.claims import NewReport
from lockd.workflows.jobs.context import JobRun, storable
from lockd.workflows.jobs.crashes import check_crashes
from lockd.workflows.jobs.retry import backoff_delay, describe_error, error_location, is_permanent, is_transient
from lockd.workflows.jobs.rows import CANCEL_REQUESTED
from lockd.workflows.jobs.store import now_ms
from lockd.workflows.jobs.threads import OutOfThreads, is_out_of_threads
from lockd.workflows.jobs.values import Job, Level, State
from lockd.workflows.steps import Failed, Run, Signalled, Stopped, Workflow, current_run, duration

log = structlog.get_logger("lockd.workflows")

SIGNALS_MAX = 3


def finish(run: JobRun, job: Job, failure: str | None, workflow: Workflow, outage_max: float) -> bool:
    """Runs the remaining steps of a job, or rolls it back. Returns True if it was deleted and its row can be removed.

    `failure` is the stored reason why the job cannot succeed, if any. Transient errors are retried for `outage_max`
    seconds. A job that cannot be read or recorded is marked FAILED, so that no worker picks it up again.

    Raises Stopped.
    """
    if job.damage:
        return _set_aside(run, job, job.damage)
    previous = current_run.set(run)
    try:
        return _finish(run, job, failure, workflow, outage_max)
    except Stopped:
        raise
    except Exception as error:  # noqa: BLE001 - raised while recording an outcome, not by a step
        return _set_aside(run, job, f"its progress could not be recorded: {error_location(error)}")
    finally:
        current_run.reset(previous)


def _finish(run: JobRun, job: Job, failure: str | None, workflow: Workflow, outage_max: float) -> bool:
    if failure is None and job.state is not State.CANCELLED:
        try:
            failure = _attempt(run, job, workflow, outage_max)
        except Stopped:
            if not run.was_cancelled:
                raise
            failure = CANCEL_REQUESTED
        if failure is None:
            return False
    else:
        run.begin_rollback()
        try:
            check_crashes(run, job, is_rollback=True)
        except Failed as error:
            return _set_aside(run, job, f"{failure or CANCEL_REQUESTED}. Then {error}", "its rollback is incomplete")
    run.begin_rollback()
    failure = failure or CANCEL_REQUESTED
    level = Level.WARN
    try:
        note = _roll_back(run, workflow, failure, outage_max)
    except Failed as error:
        note = f"The rollback failed too: {error}"
        level = Level.ERROR
    run.release_all()
    kind = workflow.kind.capitalize()
    if failure == CANCEL_REQUESTED:
        state = State.CANCELLED
        report = run.new_report(f"{kind} cancelled. {note}".rstrip(), level)
    else:
        state = State.FAILED
        report = run.new_report(f"{kind} failed: {failure} {note}".rstrip(), Level.ERROR)
    return run.write({"state": state, "waits_for": [], "ended_ms": now_ms()}, [report])


def _attempt(run: JobRun, job: Job, workflow: Workflow, outage_max: float) -> str | None:
    """Runs the steps. Returns None if the job succeeded, or else the reason, which it has stored. Raises Stopped."""
    try:
        check_crashes(run, job, is_rollback=False)
        _run_steps(run, job, workflow, outage_max)
    except Failed as error:
        failure = storable(str(error)) or "no reason was given"
        run.write({"failure": failure, "state": State.RUNNING, "waits_for": []})
        return failure
    return None


def _set_aside(run: JobRun, job: Job, reason: str, rollback: str = "nothing was rolled back") -> bool:
    """Marks a job FAILED without calling its workflow or building deliveries, since both need a readable job."""
    message = f"{job.kind.capitalize()} failed: {reason}. It was set aside, and {rollback}"
    log.error(message, kind=job.kind, job=job.id)
    run.begin_rollback()
    run.release_all()
    values = {"state": State.FAILED, "failure": reason, "waits_for": [], "ended_ms": now_ms()}
    return run.write(values, [NewReport(Level.ERROR, message)])


def _run_steps(run: JobRun, job: Job, workflow: Workflow, outage_max: float) -> None:
    """Runs the steps that are not done yet, and marks the job SUCCEEDED. Raises Failed or Stopped."""
    done = list(job.done)
    remaining = job.remaining_steps([step.name for step in workflow.steps])
    for step in workflow.steps:
        if step.name in remaining:
            run.begin_step(step)
            _run_with_retries(run, step.name, step.action, outage_max)
            done = [*done, step.name]
            run.end_step(step.name, done)
    run.release_all()
    run.write({"state": State.SUCCEEDED, "waits_for": [], "ended_ms": now_ms()})


def _roll_back(run: JobRun, workflow: Workflow, reason: str, outage_max: float) -> str:
    """Runs the workflow's rollback, and returns what it adds to the final report. Raises Failed or Stopped."""
    roll_back = workflow.rollback
    if roll_back is None:
        return ""
    return _run_with_retries(run, "undo", lambda run: roll_back(run, reason), outage_max) or ""


def _run_with_retries[T](run: JobRun, name: str, action: Callable[[Run], T], outage_max: float) -> T:
    """Calls a step until it succeeds, with exponential backoff after transient errors. Raises Failed or Stopped.

    The step fails if it makes no progress for `outage_max` seconds, or if signals stop it SIGNALS_MAX times.
    """
    tries, since, last = 0, 0.0, ""
    signals = 0
    while True:
        try:
            return action(run)
        except Failed, Stopped:
            raise
        except Exception as error:  # any other error either fails the job with a reason or is retried
            run.check()  # an error caused by a lost lock or a shutdown is not the step's fault
            if is_out_of_threads(error):
                raise OutOfThreads from error
            if isinstance(error, Signalled):
                signals += 1
                if signals == SIGNALS_MAX:
                    raise Failed(f"{describe_error(error)} (tried {signals} times)") from error
            if is_permanent(error):
                raise Failed(describe_error(error)) from error
            if not is_transient(error):
                log.error("internal error in a step", step=name, job=run.job_id, error=error_location(error))
                raise Failed(f"internal error in the step {name}: {error_location(error)}") from error
            now, reason = time.monotonic(), describe_error(error)
        if not tries or run.last_progress > since:
            tries, since = 0, now
        if now - since >= outage_max:
            raise Failed(f"{reason} (tried for {now - since:.0f} s)")
        tries += 1
        report = [run.new_report(f"Retrying {name}: {reason}", Level.WARN)] if reason != last else []
        last = reason
        message = storable(f"Retrying {name} for {duration(now - since)}: {reason}")  # a new report takes its place
        run.write({"state": State.RETRYING, "waits_for": [], "message": message}, report)
        run.back_off(min(backoff_delay(tries), max(0.0, since + outage_max - now)))
        run.write({"state": State.RUNNING})
