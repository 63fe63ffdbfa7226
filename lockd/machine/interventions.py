"""Applies the commands with which an admin cancels a run, and pauses or resumes a scheduled job.

Both work by making run records final, so a caller gets AttemptsExhausted, which every client understands. A
cancellation does so at once, and a pause for each run that is requested while it lasts (attempts.py).
"""

from msgspec.structs import replace

from lockd.machine import jobs, locking
from lockd.machine.commands import CancelRun, Mode, Release, SetPause, Want
from lockd.machine.constants import RUN_KEEP_MAX_MS
from lockd.machine.dedup import look_up, record_outcome, replay_final
from lockd.machine.outcomes import (
    Confirmed,
    EventKind,
    JobPage,
    NotHeld,
    Outcome,
    PauseSet,
    Released,
    RunCancelled,
    Stopping,
    Unconfirmed,
)
from lockd.machine.runs import attempted
from lockd.machine.state import State
from lockd.machine.tables import Intervention, Run
from lockd.machine.transaction import Transaction


def cancel_run(txn: Transaction, command: CancelRun) -> Outcome:
    """Cancels a run. Its request record is that of the break, so a retry learns how the holder has stopped."""
    previous = look_up(txn, command.request)
    hold = _cancel(txn, command) if previous is None else replay_final(txn, previous)
    if not isinstance(hold, Released | Stopping | Confirmed | Unconfirmed | NotHeld):
        return hold
    return RunCancelled(attempted(txn.state, command.name, command.key), hold)


def _cancel(txn: Transaction, command: CancelRun) -> Outcome:
    run = attempted(txn.state, command.name, command.key)
    if run is None or run.succeeded:
        return record_outcome(txn, command.request, NotHeld())
    if run.cancelled is None:
        _make_final(txn, command, run)
    if not run.is_held:
        return record_outcome(txn, command.request, NotHeld())
    breaking = Release(
        call=command.call,
        request=command.request,
        token=run.token,
        force=True,
        reason=command.reason,
        owner=command.owner,
        credential=command.credential,
        stop_ms=0 if command.now else -1,
    )
    return locking.release(txn, breaking)


def _make_final(txn: Transaction, command: CancelRun, run: Run) -> None:
    state = txn.state
    until_ms = 0 if run.is_held else txn.now + run.keep_ms
    run = replace(run, is_final=True, cancelled=_intervention(txn, command), until_ms=until_ms)
    state.put_run(run)
    _forbid_undo(state, run)
    if (job := state.jobs.get(run.name)) and job.last.token == run.token:
        jobs.update(state, run)
    txn.dirty[Want(run.name, Mode.EXCLUSIVE)] = None  # its waiters may have to be dismissed
    txn.emit_intervention(EventKind.CANCELLED, run.name, command, reason=command.reason, run_key=run.key)


def validate_set_pause(command: SetPause) -> str:
    """Returns the reason why a SetPause must not enter the log, or an empty string if it is valid."""
    return f"duration_ms: must be at most {RUN_KEEP_MAX_MS}" if command.duration_ms > RUN_KEEP_MAX_MS else ""


def set_pause(txn: Transaction, command: SetPause) -> Outcome:
    state, request = txn.state, command.request
    if (previous := look_up(txn, request)) is not None:
        outcome = replay_final(txn, previous)
    else:
        outcome = record_outcome(txn, request, PauseSet(_set_pause(txn, command)))
    if not isinstance(outcome, PauseSet):
        return outcome
    job = state.jobs.get(command.name)
    page = JobPage((job,), overdue_ms=(jobs.overdue_ms(state, job),)) if job else JobPage(())
    return PauseSet(bool(outcome.is_changed), page)


def _set_pause(txn: Transaction, command: SetPause) -> bool:
    """Pauses or resumes a job. Returns False if there is no job to pause, or no pause to end."""
    state, duration_ms = txn.state, command.duration_ms
    job, current = state.jobs.get(command.name), jobs.pause_of(state, command.name)
    pause = _intervention(txn, command) if duration_ms else current
    if job is None or pause is None:
        return False
    if current:
        pause = replace(pause, since_ms=current.since_ms, since_unix_ms=current.since_unix_ms)
    jobs.set_pause(state, job, replace(pause, until_ms=txn.now + duration_ms, until_unix_ms=txn.unix_ms + duration_ms))
    _forbid_undo(state, job.last)
    kind = EventKind.PAUSED if duration_ms else EventKind.RESUMED
    txn.emit_intervention(kind, job.name, command, reason=command.reason, pause_ms=duration_ms)
    txn.skip_waiters(command.name)
    return True


def _intervention(txn: Transaction, command: CancelRun | SetPause) -> Intervention:
    return Intervention(
        reason=command.reason,
        by=command.owner,
        by_identity=command.request.key.caller,
        since_ms=txn.now,
        since_unix_ms=txn.unix_ms,
    )


def _forbid_undo(state: State, run: Run) -> None:
    """Makes a run's hold count as an attempt even if it is unused, because undoing it would undo the intervention."""
    if (hold := state.holds.get(run.token)) and hold.undo:
        state.put_hold(replace(hold, undo=None))
