"""Defines the values that describe work that runs once."""

from dataclasses import dataclass
from typing import Literal

FailureCause = Literal["exit_code", "signal", "time_limit", "stopped", "error", "expired", "broken", "not_started"]
RunState = Literal["not_yet_run", "running", "succeeded", "failed", "stopping", "cancelled", "skipped"]
JobState = Literal["paused", "overdue", "not_yet_run", "stopping", "cancelled", "failed", "running", "succeeded"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Intervention:
    """Says who cancelled a run or paused a scheduled job, and why.

    Attributes:
        reason: Why they did it.
        by: The label that they gave.
        by_identity: Their authenticated identity. It is empty if authentication is off.
        since: The Unix time at which they did it.
        until: The Unix time at which a pause ends or has ended, or None for a cancellation.
    """

    reason: str
    by: str
    by_identity: str
    since: float
    until: float | None


@dataclass(frozen=True, slots=True, kw_only=True)
class RunRecord:
    """The record of the attempts at one piece of work.

    Attributes:
        name: The name of the lock.
        key: The key that identifies the work.
        succeeded: Whether the last attempt succeeded.
        running: Whether the last attempt still holds the lock.
        attempts: The number of attempts, including one that is running.
        token: The fencing token of the last attempt.
        owner: The owner label of the last attempt.
        identity: The authenticated caller of the last attempt. It is empty if authentication is off.
        began: The Unix time at which the last attempt got the lock.
        ended: The Unix time at which it ended, or None while it is running.
        expires_in: The seconds until the record expires, or None while the work is running.
        every: The period of a scheduled job in seconds, or 0.
        schedule: The cron expression of a scheduled job that has one. Otherwise it is empty.
        failure: Why the last attempt failed, if that is known: `exit_code`, `signal`, `time_limit`, `stopped` (it was
            told to stop), `error` (it raised an exception), `expired` (its holder was lost), `broken`, or
            `not_started`, which does not count as an attempt.
        failure_code: The exit code or the number of the signal, or 0.
        is_final: Whether that failure is final, so that nobody repeats the work.
        next_due: With a cron expression, the Unix time at which the run after this one is due. It is None in
            records from before release 0.11.
        cancelled: Who cancelled the run and why, or None. A cancelled run is final.
        paused: The pause because of which the run was skipped, or None. A skipped run is final too, but a period
            of `every` only until the pause is over.
        state: `running`, `succeeded`, `failed` (also if a pause has skipped its retry), `stopping` (cancelled, but
            still running), `cancelled`, `skipped` (never tried, because of a pause) or `not_yet_run`. It is None if
            a newer node gives a state that this client does not know.
    """

    name: str
    key: str
    succeeded: bool
    running: bool
    attempts: int
    token: int
    owner: str
    identity: str
    began: float
    ended: float | None
    expires_in: float | None
    every: float
    schedule: str = ""
    failure: FailureCause | None = None
    failure_code: int = 0
    is_final: bool = False
    next_due: float | None = None
    cancelled: Intervention | None = None
    paused: Intervention | None = None
    state: RunState | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class CancelAnswer:
    """The result of `cancel_run()`, which is true if the run is cancelled.

    Attributes:
        cancelled: False if there is no such run, or if it has succeeded.
        record: The run record as it is now, or None if there is none.
        confirmed: Whether the holder confirmed that it has stopped, or None if no holder was told to stop.
        may_run_for: If it did not confirm, for how many more seconds it may believe that it has the lock.
    """

    cancelled: bool
    record: RunRecord | None
    confirmed: bool | None = None
    may_run_for: float = 0.0

    def __bool__(self) -> bool:
        return self.cancelled


@dataclass(frozen=True, slots=True, kw_only=True)
class PeriodicJob:
    """A lock that is used with `every` or `cron`. It stays listed for at least 30 days after its last attempt.

    A job of `lockd cron` is listed as soon as a scheduler has loaded it.

    Attributes:
        name: The name of the lock.
        every: Its period in seconds, or 0 if it has a `schedule`.
        last_attempt: The run that was attempted most recently. If there is none, this has no attempts, and the state
            `not_yet_run`.
        last_success: The run that succeeded most recently, or None.
        overdue_at: The Unix time at which the job becomes overdue, unless it succeeds before.
        overdue: Whether that time has passed. The cluster measures this without a wall clock.
        schedule: Its cron expression, followed by the time zone if one was given. It is empty with `every`.
        due_at: The Unix time at which the run after the last attempt is due.
        failed: Whether the last attempt that has ended failed. It stays true while the next one runs.
        paused: Whether the job is paused. It is not overdue meanwhile.
        pause: Its latest pause, which may have ended, or None.
        state: The first that applies of `paused`, `overdue`, `not_yet_run`, `stopping`, `cancelled`, `failed`,
            `running` and `succeeded`. It is None if a newer node gives a state that this client does not know.
        allowance: How many seconds after `due_at` that run may succeed before the job is overdue.
        last_failure: The attempt that has failed most recently, even if others have succeeded since, or None.
        latest_duration: The seconds that the latest attempt that has ended took, or None.
        usual_duration: The median duration of the last seven successes, or None.
    """

    name: str
    every: float
    last_attempt: RunRecord
    last_success: RunRecord | None
    overdue_at: float
    overdue: bool
    schedule: str = ""
    due_at: float | None = None
    failed: bool = False
    paused: bool = False
    pause: Intervention | None = None
    state: JobState | None = None
    allowance: float = 0.0
    last_failure: RunRecord | None = None
    latest_duration: float | None = None
    usual_duration: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class KeptOutput:
    """The end of what the latest failed attempt of a scheduled job has printed.

    Attributes:
        key: The key of the run.
        attempt: The number of the attempt.
        host: The host that has the whole output.
        text: The last 4 KiB of the output, with its secrets masked. It can contain control characters.
        kept_at: The Unix time at which it was stored, which is just after the attempt's command ended.
    """

    key: str
    attempt: int
    host: str
    text: str
    kept_at: float
