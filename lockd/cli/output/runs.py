"""Describes scheduled jobs, and suggests commands for run records."""

from typing import TYPE_CHECKING

from lockd.cli.output.hints import command_line
from lockd.cli.output.text import shell_word

if TYPE_CHECKING:
    from lockd_client import PeriodicJob, RunRecord


def state_of_job(job: "PeriodicJob") -> str:
    """Returns text such as `succeeded`, `overdue, failed` or `failed, running`."""
    flags = {"overdue": job.overdue, "failed": job.failed, "running": job.last_attempt.running}
    return ", ".join(word for word, is_set in flags.items() if is_set) or "succeeded"


def forget_line(record: "RunRecord") -> str:
    """Returns the command that forgets a record."""
    dashes = " --" if record.name.startswith("-") or record.key.startswith("-") else ""
    return f"{command_line('runs forget')}{dashes} {shell_word(record.name)} {shell_word(record.key)}"
