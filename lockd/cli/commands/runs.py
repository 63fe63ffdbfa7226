"""Implements `lockd runs`, which lists and forgets run records and periodic jobs."""

from dataclasses import asdict
from itertools import islice
from typing import TYPE_CHECKING

import click

from lockd.cli import exits
from lockd.cli.completion import candidates
from lockd.cli.connect import Cluster, connected
from lockd.cli.filters import visible_prefixes_with_note
from lockd.cli.groups import OrderedGroup
from lockd.cli.options import cluster_options, combined, output_option
from lockd.cli.output.hints import note_wildcard, see
from lockd.cli.output.locks import as_json
from lockd.cli.output.runs import state_of, time_of
from lockd.cli.output.terminal import print_stderr, print_table
from lockd.cli.output.text import duration, local_time
from lockd.cli.params import NAME, TEXT
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client import PeriodicJob, RunRecord

_RUN_HEADINGS = ("NAME", "KEY", "STATE", "ATTEMPTS", "WHEN", "TOOK", "OWNER", "EXPIRES IN")
_JOB_HEADINGS = ("NAME", "EVERY", "STATE", "ATTEMPTS", "LAST SUCCESS", "BY")

_output_options = combined(output_option, click.option("--json", "as_data", is_flag=True, help="Same as -o json."))


@click.group("runs", cls=OrderedGroup, short_help="List or forget the records of work that runs once.")
def runs_command() -> None:
    """List or forget the run records that `lockd run --once` and `lockd run --every` keep.

    \b
    lockd runs list cron/
    lockd runs jobs
    lockd runs forget index/GRCh38 v110
    """


@runs_command.command("list", short_help="List what succeeded or failed, when and where.")
@click.argument("prefix", default="", type=TEXT, shell_complete=candidates.run_names)
@click.option("--limit", type=click.IntRange(min=1), metavar="N", help="Show at most N records. Default: all.")
@_output_options
@cluster_options
def list_command(prefix: str, limit: int | None, output: str, as_data: bool, cluster: Cluster, timeout: float) -> None:
    """List the run records, or those whose names begin with PREFIX. The newest record of each name comes first.

    Each row describes the last attempt. WHEN is the time at which it ended or, if it is running, began. On a
    terminal, long keys are shortened. Append `| cat` to see them in full.
    """
    with connected(cluster, timeout) as client:
        prefixes = visible_prefixes_with_note(client, prefix)
        records = list(islice((record for each in prefixes for record in client.runs(each)), limit))
    if as_data or output == "json":
        click.echo(as_json({"runs": [asdict(record) for record in records]}))
    elif records:
        print_table(
            _RUN_HEADINGS,
            map(_run_row, records),
            flexible=("KEY", "NAME"),
            last_resort=("OWNER",),
            spare=("EXPIRES IN", "TOOK"),
        )
    else:
        print_stderr("there are no matching run records" if prefix else "there are no run records")
        note_wildcard(prefix, "runs list")


@runs_command.command("jobs", short_help="List periodic jobs with their last success.")
@click.argument("prefix", default="", type=TEXT, shell_complete=candidates.run_names)
@_output_options
@cluster_options
def jobs_command(prefix: str, output: str, as_data: bool, cluster: Cluster, timeout: float) -> None:
    """List the jobs that use --every, or those whose names begin with PREFIX.

    STATE and ATTEMPTS describe a job's latest run. A job is overdue one and a half periods after its last success.
    """
    with connected(cluster, timeout) as client:
        jobs = [job for each in visible_prefixes_with_note(client, prefix) for job in client.periodic_jobs(each)]
    if as_data or output == "json":
        click.echo(as_json({"jobs": [asdict(job) for job in jobs]}))
    elif jobs:
        print_table(_JOB_HEADINGS, map(_job_row, jobs), flexible=("NAME", "BY"))
    else:
        print_stderr("there are no matching periodic jobs" if prefix else "there are no periodic jobs")
        note_wildcard(prefix, "runs jobs")


@runs_command.command("forget", short_help="Forget a run, so that its work can run again.")
@click.argument("name", type=NAME, shell_complete=candidates.run_names)
@click.argument("run_key", metavar="[KEY]", type=TEXT, required=False, shell_complete=candidates.run_keys)
@click.option("--job", is_flag=True, help="Instead, stop reporting a periodic job that you have retired as overdue.")
@_output_options
@cluster_options
def forget_command(
    name: str, run_key: str | None, job: bool, output: str, as_data: bool, cluster: Cluster, timeout: float
) -> None:
    """Forget the run record of NAME and KEY. The next caller runs the work again, as attempt 1.

    This requires the identity that ran the work, or the admin role. If there is no such record, or the work is running,
    the exit code is 1.

    \b
    Examples:
      lockd runs forget index/GRCh38 v110
      lockd runs forget cron/backup 2026-03-29/1d
      lockd runs forget cron/old-report --job
    """
    if job == (run_key is not None):
        raise click.UsageError(f"pass either KEY or --job; for the keys, {see('runs list')}")
    with connected(cluster, timeout) as client:
        is_forgotten = client.forget_job(name) if run_key is None else client.forget_run(name, run_key)
    if as_data or output == "json":
        click.echo(as_json({"name": name, "key": run_key or "", "forgotten": is_forgotten}))
    if is_forgotten:
        return
    if run_key is None:
        exits.fail(f"{escaped(name)} is not a periodic job; {see('runs jobs')}", exits.ANSWER_IS_NO)
    exits.fail(f"{escaped(name)} has no record with the key {escaped(run_key)}; {see('runs list')}", exits.ANSWER_IS_NO)


def _run_row(record: "RunRecord") -> tuple[str, ...]:
    return (
        escaped(record.name),
        escaped(record.key),
        state_of(record),
        str(record.attempts),
        local_time(record.ended or record.began),
        "" if record.ended is None else duration(max(0.0, record.ended - record.began)),
        escaped(record.owner),
        "" if record.expires_in is None else duration(record.expires_in),
    )


def _job_row(job: "PeriodicJob") -> tuple[str, ...]:
    from lockd_client._core.periods import in_units

    state, success = state_of(job.last_attempt), job.last_success
    if job.overdue:
        state = "overdue" if job.last_attempt.succeeded else f"overdue, {state}"
    last = (time_of(success), escaped(success.owner)) if success else ("never", "")
    return (escaped(job.name), in_units(job.every), state, str(job.last_attempt.attempts), *last)
