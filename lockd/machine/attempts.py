"""Updates run records and scheduled jobs as requests with a key wait, are granted and end.

A request that has to wait for a new key *reserves* its record, by storing one without attempts. Limits and quotas
therefore count the key from its arrival, and a later grant never needs room. A reservation is not shown to callers,
and is removed with its last waiter.

A grant counts as an attempt at once, because its holder may die without a word. If it is cancelled, withdrawn or
released as unused instead, the record and its job go back to what they were. A hold that was taken over cannot be
undone, but its holder can record that the work has not started. The next attempt then takes the place of that one.

Runs that may *overlap* hold their lock in shared mode, together with an exclusive lock for their key. Each key thus
still has one attempt at a time, and a request that does not overlap waits for all of them.

A run that is requested while its job is paused is *skipped*: its record becomes final, so that nobody makes up for it
later. If it had no attempt, the request counts as one that has not started. A job with a period may run at any
time within it, so the first request after the pause *reopens* such a record.
"""

from msgspec.structs import replace

from lockd.machine import jobs
from lockd.machine.commands import Acquire, Failure, Mode, Renew, Schedule, Want
from lockd.machine.outcomes import AttemptsExhausted, Done, EventKind
from lockd.machine.state import State
from lockd.machine.tables import Hold, Intervention, Run, RunKey, Undo, Waiter
from lockd.machine.versions import FAILURES, INTERVENTIONS, OVERLAPS, PAUSE_EXCEPTIONS, SCHEDULES

_FAILURES = {EventKind.EXPIRED: Failure.EXPIRED, EventKind.BROKEN: Failure.BROKEN}


def run_key(row: Acquire | Waiter | Hold) -> RunKey:
    """Returns the key of the run record that a request or hold refers to."""
    assert row.once is not None
    return row.wants[0].name, row.once.key


def overlapping_wants(command: Acquire) -> tuple[Want, ...]:
    """Returns the locks that a run holds if it may overlap with others."""
    name, key = run_key(command)
    return Want(name, Mode.SHARED), Want(f"{name}@{key}", Mode.EXCLUSIVE)


def dismissal(state: State, row: Acquire | Waiter) -> Done | AttemptsExhausted | None:
    """Returns the outcome of a request that must not be granted because of its run record, and otherwise None."""
    assert row.once is not None
    run = state.runs.get(run_key(row))
    if run is None or not run.refuses(row.once.max_attempts):
        return None
    return Done(run) if run.succeeded else AttemptsExhausted(run)


def dismissal_reason(run: Run) -> str:
    """Returns why a record ends a wait, for the event."""
    if run.succeeded:
        return "done"
    if run.cancelled or run.paused:
        return "run cancelled" if run.cancelled else "job paused"
    return "attempts exhausted"


def skipping_pause(state: State, row: Acquire | Waiter) -> Intervention | None:
    """Returns the pause because of which a request's run must be skipped, unless that run is held or settled."""
    if row.once is None or row.ignores_pause or not (row.once.period_ms or row.schedule):
        return None
    run = state.runs.get(run_key(row))
    if run and (run.is_held or run.succeeded or run.is_final):
        return None
    return jobs.pause_of(state, row.wants[0].name)


def skip(state: State, row: Acquire | Waiter, pause: Intervention, token: int, unix_ms: int) -> None:
    """Makes a request's run final because of a pause. An unused fencing `token` gives a new record its order."""
    assert row.once is not None
    (name, key), schedule, now_ms = run_key(row), row.schedule or Schedule(), state.scalars.clock_ms
    caller, since_ms = (row.key.caller, row.since_ms) if isinstance(row, Waiter) else (row.request.key.caller, now_ms)
    unstarted = Run(
        name=name,
        key=key,
        attempts=1,
        first_token=token,
        token=token,
        owner=row.owner,
        identity=caller,
        began_unix_ms=unix_ms,
        ended_unix_ms=unix_ms,
        keep_ms=row.once.keep_ms,
        period_ms=row.once.period_ms,
        schedule=schedule.text,
        failure=Failure.NOT_STARTED,
        next_due_unix_ms=schedule.due_unix_ms,
    )
    before = state.runs.get((name, key))
    run = before if before and before.attempts else unstarted
    state.put_run(replace(run, is_final=True, paused=pause, until_ms=now_ms + run.keep_ms))
    jobs.skip(state, unstarted, schedule, since_ms)


def reopen(state: State, command: Acquire) -> None:
    """Allows attempts again at a period that a pause has skipped, unless its job is still paused."""
    run = state.runs.get(run_key(command))
    if not (run and run.paused and run.is_final and run.period_ms) or run.cancelled:
        return
    if state.scalars.version >= PAUSE_EXCEPTIONS and not jobs.pause_of(state, run.name):
        state.put_run(replace(run, is_final=False))


def reserve(state: State, waiter: Waiter) -> None:
    """Reserves the record of a waiter's run, unless it exists."""
    name, key = run_key(waiter)
    if (name, key) not in state.runs:
        state.put_run(Run(name=name, key=key, identity=waiter.key.caller))


def unreserve(state: State, waiter: Waiter) -> None:
    """Removes the reservation of a waiter that has left, unless other waiters need it."""
    key = run_key(waiter)
    if not state.runs[key].attempts and key not in state.run_index.waiters:
        state.drop_run(key)


def remove(state: State, key: RunKey) -> None:
    """Removes a run record, and leaves a reservation in its place if it has waiters."""
    state.drop_run(key)
    if waiter := state.first_waiter_for(key):
        reserve(state, waiter)


def begin(state: State, hold: Hold, schedule: Schedule | None, since_ms: int, unix_ms: int) -> Hold:
    """Records that a new hold is the next attempt at its run, and returns the hold with the number of that attempt.

    `since_ms` is the time at which the request arrived.
    """
    assert hold.once is not None
    name, key = run_key(hold)
    before = state.runs.get((name, key)) or Run(name=name, key=key)
    run = Run(
        name=before.name,
        key=before.key,
        attempts=before.attempts + (before.failure is not Failure.NOT_STARTED),
        first_token=before.first_token or hold.token,
        token=hold.token,
        owner=hold.owner,
        identity=hold.key.caller,
        began_unix_ms=unix_ms,
        keep_ms=hold.once.keep_ms,
        period_ms=hold.once.period_ms,
        schedule=schedule.text if schedule else "",
        next_due_unix_ms=schedule.due_unix_ms if schedule and state.scalars.version >= OVERLAPS else 0,
        max_attempts=hold.once.max_attempts if state.scalars.version >= INTERVENTIONS else 0,
    )
    undo = Undo(before if before.attempts else None, jobs.for_undo(state, name) if run.is_periodic else None)
    state.put_run(run)
    if run.is_periodic:
        jobs.begin(state, run, schedule, since_ms)
    return replace(hold, run_attempt=run.attempts, undo=undo if state.scalars.version >= SCHEDULES else None)


def revert(state: State, hold: Hold) -> None:
    """Restores a run record and its scheduled job to what they were before a grant that was never used."""
    assert hold.undo is not None
    name, key = run_key(hold)
    if state.runs[name, key].is_periodic:
        jobs.revert(state, state.runs[name, key], hold.undo.job)
    if hold.undo.run:
        state.put_run(hold.undo.run)
    else:
        remove(state, (name, key))


def succeed(state: State, hold: Hold, unix_ms: int) -> None:
    """Records the success of a current hold."""
    run = state.runs[run_key(hold)]
    if not run.succeeded:
        run = replace(
            run, succeeded=True, ended_unix_ms=unix_ms, failure=None, failure_code=0, is_final=False, cancelled=None
        )
        state.put_run(run)
        if run.is_periodic:
            jobs.succeed(state, run)


def fail(state: State, hold: Hold, command: Renew) -> None:
    """Records why the run of a current hold has failed. Its scheduled job learns of that when the hold ends."""
    run = state.runs[run_key(hold)]
    if not run.succeeded:
        state.put_run(
            replace(run, failure=command.failure, failure_code=command.failure_code, is_final=command.is_final)
        )


def end(state: State, hold: Hold, kind: EventKind, successor: Hold | None, unix_ms: int) -> bool:
    """Records the end of a hold, and returns whether it had succeeded. A successor continues the same attempt."""
    run = state.runs[run_key(hold)]
    if successor:
        run = replace(run, token=successor.token, owner=successor.owner, identity=successor.key.caller)
    else:
        run = replace(run, ended_unix_ms=run.ended_unix_ms or unix_ms, until_ms=state.scalars.clock_ms + run.keep_ms)
        if state.scalars.version >= FAILURES and not (run.succeeded or run.failure):
            run = replace(run, failure=_FAILURES.get(kind))
    state.put_run(run)
    if run.is_periodic and (successor or run.succeeded):
        jobs.update(state, run)
    elif run.is_periodic:
        jobs.fail(state, run)
    return run.succeeded
