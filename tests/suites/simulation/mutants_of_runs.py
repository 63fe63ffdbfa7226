"""Switches off single rules of run records, one at a time."""

import contextlib
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from lockd.machine import attempts, jobs, locking, runs
from lockd.machine import commands as c
from lockd.machine.constants import VERSION
from lockd.machine.dedup import record_release
from lockd.machine.outcomes import EventKind, NotHeld, Outcome, Released
from lockd.machine.state import State
from lockd.machine.tables import Hold, Run, Waiter
from lockd.machine.transaction import Transaction
from tests.suites.simulation.mutants_of_rules import Off, patch_handler


@contextlib.contextmanager
def an_expired_hold_records_success() -> Off:
    """The last attempt records its success even if its hold has ended."""

    def lenient(txn: Transaction, ask: c.Release) -> Outcome:
        outcome = locking.release(txn, ask)
        if ask.succeeded and isinstance(outcome, NotHeld):
            for run in [run for run in txn.state.runs.values() if run.token == ask.token]:
                txn.state.put_run(replace(run, succeeded=True))
        return outcome

    with patch_handler(c.Release, lenient):
        yield


@contextlib.contextmanager
def success_takes_two_steps() -> Off:
    """The lock passes to the next waiter before the success is recorded."""

    def late(txn: Transaction, ask: c.Release, hold: Hold) -> Outcome:
        txn.end_hold(hold, EventKind.RELEASED, reason="succeeded")
        if attempts.run_key(hold) in txn.state.run_index.waiters:
            txn.grant_waiters()
        attempts.succeed(txn.state, hold, txn.unix_ms)
        released = Released(hold.token, 0, txn.state.runs[attempts.run_key(hold)])
        return record_release(txn, ask.request, released)

    with patch.object(locking, "_release_succeeded", late):
        yield


@contextlib.contextmanager
def waiters_ignore_success() -> Off:
    """A success is checked only when a request arrives, so those that were already waiting repeat the work."""
    dismiss = Transaction._dismiss

    def unless_succeeded(self: Transaction, waiter: Waiter) -> bool:
        return not self.state.runs[attempts.run_key(waiter)].succeeded and dismiss(self, waiter)

    with patch.object(Transaction, "_dismiss", unless_succeeded):
        yield


@contextlib.contextmanager
def a_backlog_ignores_success() -> Off:
    """A waiter that is granted ahead of a backlog is not checked against its run record."""
    grant = Transaction._grant_waiter

    def unchecked(self: Transaction, waiter: Waiter) -> None:
        with waiters_ignore_success():
            grant(self, waiter)

    with patch.object(Transaction, "_grant_waiter", unchecked):
        yield


@contextlib.contextmanager
def an_unused_grant_counts() -> Off:
    """A grant that was given back still counts as an attempt."""
    end_hold = Transaction.end_hold

    def as_used(self: Transaction, hold: Hold, kind: EventKind, **how: Any) -> None:
        how["is_unused"] = False
        end_hold(self, hold, kind, **how)

    with patch.object(Transaction, "end_hold", as_used):
        yield


@contextlib.contextmanager
def a_failure_postpones_the_report() -> Off:
    """Every attempt moves the time at which its job is overdue, not only one that succeeds."""
    begin = jobs.begin

    def postponing(state: State, run: Run, schedule: c.Schedule | None, since_ms: int) -> None:
        begin(state, run, schedule, since_ms)
        job = state.jobs[run.name]
        state.put_job(replace(job, expected=job.next))

    with patch.object(jobs, "begin", postponing):
        yield


@contextlib.contextmanager
def a_cancelled_run_is_retried() -> Off:
    """A cancellation only breaks the hold, so the next caller starts the run again."""
    refuses = Run.refuses

    def unless_cancelled(self: Run, max_attempts: int) -> bool:
        return refuses(replace(self, is_final=self.is_final and not self.cancelled), max_attempts)

    with patch.object(Run, "refuses", unless_cancelled):
        yield


@contextlib.contextmanager
def new_requests_ignore_a_pause() -> Off:
    """A pause turns away only the requests that are waiting."""
    skip = Transaction.skip_if_paused

    def only_waiters(self: Transaction, row: c.Acquire | Waiter) -> bool:
        return isinstance(row, Waiter) and skip(self, row)

    with patch.object(Transaction, "skip_if_paused", only_waiters):
        yield


@contextlib.contextmanager
def waiters_ignore_a_pause() -> Off:
    """A pause is checked only when a request arrives, so those that were already waiting start the job."""
    with patch.object(Transaction, "skip_waiters", lambda _self, _name: None):
        yield


@contextlib.contextmanager
def a_repeated_declaration_postpones_the_report() -> Off:
    """A scheduler that restarts makes its jobs expected at their next time, so that missed runs are never reported."""
    reschedule = jobs.reschedule

    def postponing(state: State, declaration: c.Declaration, unix_ms: int) -> None:
        job = state.jobs[declaration.name]
        reschedule(state, declaration, unix_ms)
        if job.schedule == declaration.schedule:
            state.put_job(replace(state.jobs[job.name], expected=jobs._declared_due(state, declaration)))

    with patch.object(jobs, "reschedule", postponing):
        yield


@contextlib.contextmanager
def an_edited_schedule_is_ignored() -> Off:
    """A declaration only creates jobs, so that an edited one is still expected at its old time."""
    with patch.object(jobs, "reschedule", lambda _state, _declaration, _unix_ms: None):
        yield


@contextlib.contextmanager
def a_first_run_is_expected_with_the_second() -> Off:
    """A first run that hangs is not overdue until after the second is due."""
    with patch.object(jobs, "FIRST_RUNS", VERSION + 1):
        yield


@contextlib.contextmanager
def a_skipped_period_stays_skipped() -> Off:
    """One request during a short pause costs a job its whole period."""
    with patch.object(attempts, "reopen", lambda _state, _command: None):
        yield


@contextlib.contextmanager
def a_run_by_hand_obeys_a_pause() -> Off:
    """A run that a person has asked for is skipped like any other."""
    with patch.object(locking, "PAUSE_EXCEPTIONS", VERSION + 1):
        yield


@contextlib.contextmanager
def anyone_undoes_a_cancellation() -> Off:
    """The identity that ran the work can forget a run that an admin has cancelled."""
    may_forget = runs._may_forget

    def unguarded(state: State, command: c.ForgetRun, run: Run) -> bool:
        return may_forget(state, command, replace(run, cancelled=None))

    with patch.object(runs, "_may_forget", unguarded):
        yield


@contextlib.contextmanager
def a_cancellation_is_undone_silently() -> Off:
    """Forgetting a cancelled run is no event, so the history does not show it."""
    remove = runs._remove

    def silent(txn: Transaction, command: c.ForgetRun, run: Run) -> None:
        remove(txn, command, replace(run, cancelled=None))

    with patch.object(runs, "_remove", silent):
        yield


@contextlib.contextmanager
def output_outlives_the_next_failure() -> Off:
    """A job shows an old traceback for a failure that has printed another."""

    def keeping(state: State, run: Run) -> None:
        if job := state.jobs.get(run.name):
            jobs._update(state, replace(job, failure=run), run)

    with patch.object(jobs, "fail", keeping):
        yield


@contextlib.contextmanager
def forgotten_runs_count_as_missed() -> Off:
    """A job does not know that one of its records was forgotten."""
    with patch.object(jobs, "note_lost_records", lambda _state, _name, _unix_ms: None):
        yield


RUNS = {
    "expired-hold-succeeds": (an_expired_hold_records_success, 3),
    "success-in-two-steps": (success_takes_two_steps, 3),
    "waiters-ignore-success": (waiters_ignore_success, 3),
    "backlog-ignores-success": (a_backlog_ignores_success, 3),
    "unused-grant-counts": (an_unused_grant_counts, 3),
    "failure-postpones-report": (a_failure_postpones_the_report, 3),
    "cancelled-run-retried": (a_cancelled_run_is_retried, 3),
    "requests-ignore-pause": (new_requests_ignore_a_pause, 3),
    "waiters-ignore-pause": (waiters_ignore_a_pause, 3),
    "declaration-postpones-report": (a_repeated_declaration_postpones_the_report, 3),
    "edited-schedule-ignored": (an_edited_schedule_is_ignored, 3),
    "first-run-expected-late": (a_first_run_is_expected_with_the_second, 3),
    "period-stays-skipped": (a_skipped_period_stays_skipped, 3),
    "manual-run-obeys-pause": (a_run_by_hand_obeys_a_pause, 3),
    "anyone-undoes-cancel": (anyone_undoes_a_cancellation, 3),
    "cancel-undone-silently": (a_cancellation_is_undone_silently, 3),
    "output-outlives-failure": (output_outlives_the_next_failure, 3),
    "forgotten-runs-missed": (forgotten_runs_count_as_missed, 3),
}
"""These mutants are merged into MUTANTS in mutants.py."""
