"""Applies DeclareJobs, with which a scheduler makes its jobs known before they run.

A declaration never changes which runs are granted. A job that has not run therefore takes no room from a run under a
quota, and gives its own first run none.
"""

from lockd.machine import jobs
from lockd.machine.commands import Declaration, DeclareJobs
from lockd.machine.constants import DECLARATIONS_MAX, RUN_KEEP_MAX_MS, SCHEDULE_BYTES_MAX
from lockd.machine.outcomes import JobsDeclared, Outcome
from lockd.machine.quotas import full_quota_for_job
from lockd.machine.transaction import Transaction
from lockd.machine.validation import DURATION_MAX_MS


def validate(command: DeclareJobs) -> str:
    """Returns the reason why a DeclareJobs must not enter the log, or an empty string if it is valid."""
    if len(command.jobs) > DECLARATIONS_MAX:
        return f"jobs: must be at most {DECLARATIONS_MAX}"
    return next(filter(None, map(_problem, command.jobs)), "")


def _problem(job: Declaration) -> str:
    if not (job.name and 0 < len(job.schedule.encode()) <= SCHEDULE_BYTES_MAX):
        return f"jobs: each requires a name and a schedule of 1 to {SCHEDULE_BYTES_MAX} bytes"
    if max(job.due_in_ms, job.gap_ms, job.allowance_ms) > RUN_KEEP_MAX_MS:
        return f"jobs: due_in_ms, gap_ms and allowance_ms must be at most {RUN_KEEP_MAX_MS}"
    return f"jobs: due_unix_ms must be at most {DURATION_MAX_MS}" if job.due_unix_ms > DURATION_MAX_MS else ""


def declare(txn: Transaction, command: DeclareJobs) -> Outcome:
    state, refused, first_quota = txn.state, [], None
    for job in command.jobs:
        if job.name in state.jobs:
            jobs.reschedule(state, job, txn.unix_ms)
        elif quota := full_quota_for_job(state, command.caller, job.name):
            refused.append(job.name)
            first_quota = first_quota or quota
        else:
            jobs.create(state, job, command.caller, txn.unix_ms)
    return JobsDeclared(tuple(refused), first_quota)
