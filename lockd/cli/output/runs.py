"""Describes scheduled jobs, and suggests commands for run records."""

from typing import TYPE_CHECKING

from lockd.cli.output.hints import WHY, command_line
from lockd.cli.output.text import shell_word

if TYPE_CHECKING:
    from lockd_client import Holder, PeriodicJob, RunRecord


def state_of_job(job: PeriodicJob) -> str:
    """Returns text such as `succeeded`, `overdue, failed` or `failed, running`."""
    last = job.last_attempt
    flags = {"paused": job.paused, "overdue": job.overdue, "failed": job.failed and not last.cancelled}
    flags |= {"cancelled": last.cancelled is not None, "running": last.running}
    return ", ".join(word for word, is_set in flags.items() if is_set) or "succeeded"


def forget_line(record: RunRecord) -> str:
    """Returns the command that forgets a record."""
    return _line("runs forget", record.name, record.key)


def cancel_line(holder: Holder) -> str:
    """Returns the command that cancels the run of a hold."""
    name = holder.name.removesuffix(f"@{holder.key}") if holder.names > 1 else holder.name  # Such runs overlap.
    return _line("runs cancel", name, holder.key, f" --reason {WHY}")


def _line(command: str, name: str, key: str, options: str = "") -> str:
    words = f"{shell_word(name)} {shell_word(key)}"
    if name.startswith("-") or key.startswith("-"):
        return f"{command_line(command)}{options} -- {words}"
    return f"{command_line(command)} {words}{options}"
