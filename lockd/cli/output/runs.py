"""Describes run records in words."""

from typing import TYPE_CHECKING

from lockd.cli.output.hints import command_line
from lockd.cli.output.text import shell_word, timestamp
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client import PeriodicJob, RunRecord


def state_of(record: "RunRecord") -> str:
    return "succeeded" if record.succeeded else "running" if record.running else "failed"


def state_of_job(job: "PeriodicJob") -> str:
    """Returns text such as `succeeded`, `overdue, failed` or `failed, running`."""
    flags = {"overdue": job.overdue, "failed": job.failed, "running": job.last_attempt.running}
    return ", ".join(word for word, is_set in flags.items() if is_set) or "succeeded"


def time_of(record: "RunRecord") -> str:
    """Returns the local time at which the last attempt ended or, if it is running, began."""
    return timestamp(int(1000 * (record.ended or record.began)))


def describe_attempt(record: "RunRecord") -> str:
    """Returns text such as `attempt 2 by ann@web1:7 succeeded at 2026-03-29 04:10:07`."""
    state = "has been running since" if record.running else f"{state_of(record)} at"
    return f"attempt {record.attempts} by {escaped(record.owner) or 'an unnamed owner'} {state} {time_of(record)}"


def describe_work(record: "RunRecord") -> str:
    return f"{escaped(record.name)} ({'period' if record.every or record.schedule else 'key'} {escaped(record.key)})"


def forget_line(record: "RunRecord") -> str:
    """Returns the command that forgets a record."""
    dashes = " --" if record.name.startswith("-") or record.key.startswith("-") else ""
    return f"{command_line('runs forget')}{dashes} {shell_word(record.name)} {shell_word(record.key)}"
