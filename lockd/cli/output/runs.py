"""Describes scheduled jobs, and suggests commands for run records."""

from typing import TYPE_CHECKING

from lockd.cli.output.hints import WHY, command_line
from lockd.cli.output.text import shell_word
from lockd.escape import escaped
from lockd.run.descriptions import state_of

if TYPE_CHECKING:
    from lockd_client import Holder, PeriodicJob, RunRecord


def state_of_job(job: PeriodicJob) -> str:
    """Returns the state of a job and, if that adds anything, of its last attempt, as in `overdue, running`."""
    own, last = state_of(job), state_of(job.last_attempt)
    return own if last in (own, "succeeded") else f"{own}, {last}"


def owner_of_job(job: PeriodicJob) -> str:
    """Returns who made the attempt that has failed or, if the job has not, its last one. It is empty if not known."""
    run = job.last_failure if job.failed and job.last_attempt.state == "running" else job.last_attempt
    return escaped(run.owner) if run else ""


def describe_repeating(record: RunRecord) -> str:
    """Says how to run cancelled work again. `lockd cron` never comes back to a time that it is done with."""
    forget = f"an admin forgets the run, and its command is started again:\n{forget_line(record)}"
    if not record.schedule:
        return f"To run it again, {forget}"
    by_cron = f"{command_line('cron')} CRONTAB --run {shell_word(record.name)}"
    return f"To run it again under lockd cron:\n{by_cron}\nUnder another scheduler, {forget}"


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
