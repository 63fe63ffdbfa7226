"""Updates run records and periodic jobs as requests with a key wait, are granted and end.

A request that has to wait for a new key *reserves* its record, by storing one without attempts. Limits and quotas
therefore count the key from its arrival, and a later grant never needs room. A reservation is not shown to callers,
and is removed with its last waiter.
"""

from msgspec.structs import replace

from lockd.machine.commands import Acquire
from lockd.machine.constants import JOB_KEEP_MS
from lockd.machine.outcomes import AttemptsExhausted, Done
from lockd.machine.state import State
from lockd.machine.tables import Hold, Job, Run, RunKey, Waiter


def run_key(row: Acquire | Waiter | Hold) -> RunKey:
    """Returns the key of the run record that a request or hold refers to."""
    assert row.once is not None
    return row.wants[0].name, row.once.key


def dismissal(state: State, row: Acquire | Waiter) -> Done | AttemptsExhausted | None:
    """Returns the outcome of a request that must not be granted because of its run record, and otherwise None."""
    assert row.once is not None
    run = state.runs.get(run_key(row))
    if run is None or not run.refuses(row.once.max_attempts):
        return None
    return Done(run) if run.succeeded else AttemptsExhausted(run)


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


def begin(state: State, hold: Hold, unix_ms: int) -> int:
    """Records that a new hold is the next attempt at its run, and returns the number of that attempt."""
    assert hold.once is not None
    name, key = run_key(hold)
    before = state.runs.get((name, key)) or Run(name=name, key=key)
    run = Run(
        name=before.name,
        key=before.key,
        attempts=before.attempts + 1,
        first_token=before.first_token or hold.token,
        token=hold.token,
        owner=hold.owner,
        identity=hold.key.caller,
        began_unix_ms=unix_ms,
        keep_ms=hold.once.keep_ms,
        period_ms=hold.once.period_ms,
    )
    _store(state, run)
    return run.attempts


def succeed(state: State, hold: Hold, unix_ms: int) -> None:
    """Records the success of a current hold."""
    run = state.runs[run_key(hold)]
    if not run.succeeded:
        _store(state, replace(run, succeeded=True, ended_unix_ms=unix_ms))


def end(state: State, hold: Hold, successor: Hold | None, unix_ms: int) -> bool:
    """Records the end of a hold, and returns whether it had succeeded. A successor continues the same attempt."""
    run = state.runs[run_key(hold)]
    if successor:
        run = replace(run, token=successor.token, owner=successor.owner, identity=successor.key.caller)
    else:
        run = replace(run, ended_unix_ms=run.ended_unix_ms or unix_ms, until_ms=state.scalars.clock_ms + run.keep_ms)
    _store(state, run)
    return run.succeeded


def _store(state: State, run: Run) -> None:
    state.put_run(run)
    if run.period_ms:
        job = state.jobs.get(run.name) or Job(last=run, since_unix_ms=run.began_unix_ms)
        until_ms = 0 if run.is_held else max(run.until_ms, state.scalars.clock_ms + JOB_KEEP_MS)
        state.put_job(replace(job, last=run, success=run if run.succeeded else job.success, until_ms=until_ms))
