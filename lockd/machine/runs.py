"""Lists and forgets run records and scheduled jobs. attempts.py and jobs.py create and update them."""

from collections.abc import Iterator
from itertools import islice, takewhile

from lockd.machine import attempts, jobs
from lockd.machine.commands import ForgetRun, ListPeriodicJobs, ListRuns
from lockd.machine.constants import RUNS_PER_ENTRY
from lockd.machine.dedup import look_up, record_run_outcome, replay_final
from lockd.machine.outcomes import EventKind, JobPage, Outcome, Refusal, RunForgotten, RunPage, RunsForgotten
from lockd.machine.state import State
from lockd.machine.tables import Run
from lockd.machine.transaction import Transaction
from lockd.machine.versions import GUARDED_CANCELLATIONS


def list_runs(state: State, command: ListRuns) -> RunPage:
    name, prefix, index = command.name, command.prefix, state.run_index
    if command.key:
        run = attempted(state, name, command.key)
        return RunPage((run,) if run else ())
    if command.after >= (name or prefix):
        rest = index.listed_from(command.after, command.after_token)
    else:
        rest = index.listed_from(name or prefix)
    matching = takewhile(lambda run: run.name == name if name else run.name.startswith(prefix), rest)
    return RunPage(tuple(islice(matching, command.limit)), has_more=next(matching, None) is not None)


def list_jobs(state: State, command: ListPeriodicJobs) -> JobPage:
    matching = map(state.jobs.__getitem__, state.job_index.names.starting_with(command.prefix, command.after))
    page = tuple(islice(matching, command.limit))
    overdue_ms = tuple([jobs.overdue_ms(state, job) for job in page])
    return JobPage(page, has_more=next(matching, None) is not None, overdue_ms=overdue_ms)


def forget(txn: Transaction, command: ForgetRun) -> Outcome:
    state, request, name = txn.state, command.request, command.name
    if (previous := look_up(txn, request)) is not None:
        return replay_final(txn, previous)
    if command.is_prefix:
        return _forget_prefix(txn, command)
    if not command.key and jobs.pause_of(state, name):
        return Refusal.PAUSED
    run = _target(state, command)
    if run is None or not _may_forget(state, command, run):
        return record_run_outcome(txn, request, RunForgotten(run, forgotten=False))
    if command.key:
        _remove(txn, command, run)
    else:
        state.drop_job(name)
    return record_run_outcome(txn, request, RunForgotten(run, forgotten=True))


def _forget_prefix(txn: Transaction, command: ForgetRun) -> Outcome:
    matching = _under_prefix(txn.state, command)
    examined = list(islice(matching, RUNS_PER_ENTRY))
    last = examined[-1] if next(matching, None) else None
    removable = [run for run in examined if _may_forget(txn.state, command, run)]
    for run in removable:
        _remove(txn, command, run)
    outcome = RunsForgotten(len(removable), len(examined) - len(removable), last)
    return record_run_outcome(txn, command.request, outcome)


def _remove(txn: Transaction, command: ForgetRun, run: Run) -> None:
    attempts.remove(txn.state, (run.name, run.key))
    if run.is_periodic:
        jobs.note_lost_records(txn.state, run.name, run.ended_unix_ms)
    if _is_guarded(txn.state, run):
        txn.emit_intervention(EventKind.UNCANCELLED, run.name, command, run_key=run.key)
    txn.skip_waiters(run.name)


def _under_prefix(state: State, command: ForgetRun) -> Iterator[Run]:
    prefix, index = command.name, state.run_index
    rest = (
        index.listed_from(command.after, command.after_token) if command.after >= prefix else index.listed_from(prefix)
    )
    return takewhile(lambda run: run.name.startswith(prefix), rest)


def can_forget(state: State, command: ForgetRun) -> bool:
    """Returns whether the command would remove a record or a job."""
    if command.is_prefix:
        return any(_may_forget(state, command, run) for run in islice(_under_prefix(state, command), RUNS_PER_ENTRY))
    run = _target(state, command)
    return run is not None and _may_forget(state, command, run)


def _may_forget(state: State, command: ForgetRun, run: Run) -> bool:
    """Returns whether the caller may remove a record, or the job whose last attempt it is, which undoes nothing."""
    undoes_cancellation = bool(command.key or command.is_prefix) and _is_guarded(state, run)
    is_own = run.identity == command.request.key.caller and not undoes_cancellation
    return not run.is_held and (command.by_admin or is_own)


def _is_guarded(state: State, run: Run) -> bool:
    return run.cancelled is not None and state.scalars.version >= GUARDED_CANCELLATIONS


def _target(state: State, command: ForgetRun) -> Run | None:
    if command.key:
        return attempted(state, command.name, command.key)
    return state.jobs[command.name].last if command.name in state.jobs else None


def attempted(state: State, name: str, key: str) -> Run | None:
    """Returns a run record, unless it is only a reservation."""
    run = state.runs.get((name, key))
    return run if run and run.attempts else None
