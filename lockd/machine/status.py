"""Decides which state a run or a scheduled job is in. The API and the metrics report this, and clients only show it."""

from enum import Enum, auto

from msgspec import Struct

from lockd.machine.tables import Job, Run


class RunState(Enum):
    """Says what has become of a run. lockd.proto describes each state."""

    NOT_YET_RUN = auto()
    RUNNING = auto()
    SUCCEEDED = auto()
    FAILED = auto()
    STOPPING = auto()
    CANCELLED = auto()
    SKIPPED = auto()


class JobState(Enum):
    """Says what matters most about a scheduled job. lockd.proto describes each state."""

    NOT_YET_RUN = auto()
    RUNNING = auto()
    SUCCEEDED = auto()
    FAILED = auto()
    STOPPING = auto()
    CANCELLED = auto()
    OVERDUE = auto()
    PAUSED = auto()


class JobStatus(Struct, frozen=True, gc=False, kw_only=True):
    """Contains the state of a scheduled job, and the conditions that can be true at the same time."""

    state: JobState
    is_paused: bool
    overdue_ms: int
    overdue_unix_ms: int
    """When the job became overdue or will do so, on the cluster clock and on a wall clock."""
    overdue_by_ms: int
    """How long the job has been overdue, or 0."""
    has_failed: bool


def run_state(run: Run) -> RunState:
    """Returns the state of a run. A pause that skips a retry does not hide the failure before it."""
    if not run.attempts:
        return RunState.NOT_YET_RUN
    if run.succeeded:
        return RunState.SUCCEEDED
    if run.cancelled:
        return RunState.STOPPING if run.is_held else RunState.CANCELLED
    if run.is_held:
        return RunState.RUNNING
    was_tried = run.used_attempts or run.failure_code  # A command that cannot start has a code, but uses no attempt.
    return RunState.SKIPPED if run.paused and not was_tried else RunState.FAILED


def job_status(job: Job, overdue_ms: int, clock_ms: int) -> JobStatus:
    """Returns the status of a job at `clock_ms`. `overdue_ms` is the time after which it is overdue.

    If the job was overdue before a pause and is so again, it has been overdue since the earlier time.
    """
    is_paused = job.pause_at(clock_ms) is not None
    overdue_unix_ms, expected = job.overdue_unix_ms, job.expected
    if expected and job.pause and expected.overdue_ms < job.pause.since_ms and not is_paused:
        overdue_ms, overdue_unix_ms = expected.overdue_ms, expected.unix_ms + expected.allowance_ms
    overdue_by_ms = max(0, clock_ms - overdue_ms)
    if is_paused:
        state = JobState.PAUSED
    elif overdue_by_ms:
        state = JobState.OVERDUE
    else:
        state = _state_by_attempts(job)
    return JobStatus(
        state=state,
        is_paused=is_paused,
        overdue_ms=overdue_ms,
        overdue_unix_ms=overdue_unix_ms,
        overdue_by_ms=overdue_by_ms,
        has_failed=job.has_failed,
    )


def _state_by_attempts(job: Job) -> JobState:
    match run_state(job.last):
        case RunState.NOT_YET_RUN:
            return JobState.NOT_YET_RUN
        case RunState.RUNNING:
            return JobState.FAILED if job.has_failed else JobState.RUNNING
        case RunState.SUCCEEDED:
            return JobState.SUCCEEDED
        case RunState.FAILED | RunState.SKIPPED:  # A skipped run is the last attempt only if that has not started.
            return JobState.FAILED
        case RunState.STOPPING:
            return JobState.STOPPING
        case RunState.CANCELLED:
            return JobState.CANCELLED
