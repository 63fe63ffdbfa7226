"""Describes run records, and requests to release a lock, in words."""

import os
import signal
from typing import TYPE_CHECKING

from lockd.escape import escaped
from lockd.supervision.child import NOT_FOUND
from lockd.wording import actor, timestamp

if TYPE_CHECKING:
    from lockd_client import Asked, HistoryEntry, Intervention, PeriodicJob, RunRecord

_WHY_NOT_STARTED = {NOT_FOUND: "command missing", os.EX_USAGE: "redirection refused"}
"""The exit codes with which `lockd run` records that it has not started a scheduled job."""


def state_of(run_or_job: RunRecord | PeriodicJob) -> str:
    """Returns the state that the node gives a run or a job, in words."""
    return (run_or_job.state or "unknown").replace("_", " ")


def signal_name(number: int) -> str:
    return next((each.name for each in signal.Signals if each == number), f"signal {number}")


def describe_failure(record: RunRecord) -> str:
    """Returns why the last attempt failed, such as `exit code 3`, or an empty string if that is not known."""
    if record.paused and record.state == "failed":
        return f"{describe_cause(record) or 'failed'}; retry skipped, {describe_pause(record.paused)}"
    return _describe_intervention(record) if record.cancelled or record.paused else describe_cause(record)


def describe_cause(record: RunRecord | HistoryEntry) -> str:
    """Returns the recorded cause of a failure, or an empty string."""
    code = record.failure_code
    descriptions = {
        None: "",
        "exit_code": f"exit code {code}",
        "signal": f"killed by {signal_name(code)}",
        "time_limit": "time limit",
        "stopped": f"stopped by {signal_name(code)}" if code else "stopped",
        "error": "exception",
        "expired": "host lost",
        "broken": "lock broken",
        "not_started": _WHY_NOT_STARTED.get(code, "not started"),
    }
    return descriptions[record.failure]


def describe_pause(pause: Intervention) -> str:
    """Returns text such as `paused until 2026-03-29 06:00:00 by ann@desk: repairs`."""
    return f"paused until {timestamp(int(1000 * (pause.until or 0)))} {_who_and_why(pause)}"


def _describe_intervention(record: RunRecord) -> str:
    if cancelled := record.cancelled:
        return f"cancelled at {timestamp(int(1000 * cancelled.since))} {_who_and_why(cancelled)}"
    assert record.paused is not None
    return describe_pause(record.paused)


def _who_and_why(intervention: Intervention) -> str:
    return escaped(f"by {actor(intervention.by, intervention.by_identity) or 'an admin'}: {intervention.reason}")


def time_of(record: RunRecord) -> str:
    """Returns the local time at which the last attempt ended or, if it is running, began."""
    return timestamp(int(1000 * (record.ended or record.began)))


def describe_attempt(record: RunRecord) -> str:
    """Returns text such as `attempt 2 by ann@web1:7 succeeded at 2026-03-29 04:10:07`."""
    if record.paused and record.state == "failed":
        return f"{describe_pause(record.paused)}, after {_describe_last_attempt(record)}"
    return _describe_intervention(record) if record.cancelled or record.paused else _describe_last_attempt(record)


def _describe_last_attempt(record: RunRecord) -> str:
    state = "has been running since" if record.running else f"{state_of(record)} at"
    why = f" ({describe_cause(record)})" if record.failure else ""
    return f"attempt {record.attempts} by {escaped(record.owner) or 'an unnamed owner'} {state} {time_of(record)}{why}"


def describe_work(record: RunRecord) -> str:
    return f"{escaped(record.name)} ({'period' if record.every or record.schedule else 'key'} {escaped(record.key)})"


def describe_asker(asked: Asked) -> str:
    """Says who asked for a lock and why, as in `ann@web1 (deploy at 14:00)`."""
    details = [f"identity {asked.by_identity}" if asked.by_identity else "", asked.reason]
    known = ", ".join(filter(None, details))
    return escaped(f"{asked.by or 'someone'} ({known})" if known else asked.by or "someone")
