"""Implements `lockd cron`, which runs each line of a crontab on one of several hosts."""

import os
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import click

from lockd.cli import exits
from lockd.cli.connect import Cluster
from lockd.cli.imports import import_quickly
from lockd.cli.options import cluster_options_without_timeout
from lockd.cli.output.hints import command_line
from lockd.cli.output.terminal import print_stderr, print_table
from lockd.cli.output.text import counted
from lockd.cli.params import TEXT, DurationRange
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd.cron.crontab import Crontab, CrontabJob
    from lockd.cron.scheduler import Scheduler

CATCH_UP_S = 15 * 60.0


@click.command("cron", short_help="Run a crontab on several hosts, each job only once.")
@click.argument("file", type=click.Path(path_type=Path))
@click.option("--check", is_flag=True, help="Report all errors in FILE, or list its jobs. This needs no cluster.")
@click.option(
    "--run",
    "job_name",
    type=TEXT,
    metavar="NAME",
    help="Run this job once, now, even if it is paused, and exit with its exit code. Its success clears a failure.",
)
@click.option(
    "--catch-up",
    type=DurationRange(max_days=366),
    default=CATCH_UP_S,
    help="After a start, a pause or a jump of the clock, still run a job if its latest time is at most this old. "
    "Default: 15m.",
)
@click.option(
    "--keep-output",
    is_flag=True,
    help="Keep the last 4 KiB of the output of each job's latest failure in the cluster, for `lockd explain`. "
    "Passwords and secret variables are masked, but anyone who may take the job's lock can read the rest.",
)
@cluster_options_without_timeout
def cron_command(
    file: Path, check: bool, job_name: str | None, catch_up: float, keep_output: bool, cluster: Cluster
) -> None:
    """Run the crontab FILE in the foreground. Start this on any number of hosts: for each scheduled time, one of them
    runs the whole line under its lock, and another takes over if that host dies. As in cron, a job that fails is not
    repeated, unless it has --attempts.

    FILE is an ordinary crontab, without a user column. A comment above each job gives its name, which is its lock. The
    name can be followed by options of `lockd run`, such as --time-limit, --attempts and --ttl. With --overlap, the job
    starts even if its previous run is still going. --keep-output can also follow a name, for that job alone.

    \b
      # lockd: cron/backup --time-limit 2h
      0 4 * * *  pg_dump shop > shop.sql && rclone move shop.sql vault:backups

    The cluster lists a job as soon as it is loaded, and reports it as overdue if its first time passes without a
    success. If the cluster loses the job or gets another schedule for it, this command corrects that within a minute.

    Each start, each result and the jobs' output go to stdout. Changes to FILE take effect by themselves, unless it has
    errors. SIGTERM, SIGQUIT or Ctrl-C lets running jobs finish, a second one stops them, and a third kills them. If
    only this process is killed, they finish under their locks, but their further output is lost.

    \b
    Examples:
      lockd cron --check jobs.crontab
      lockd cron jobs.crontab
      lockd cron jobs.crontab --run cron/backup
    """
    from lockd.cron import host, watching

    if check and job_name is not None:
        raise click.UsageError("--check and --run cannot be combined")
    content = watching.read(file)
    if isinstance(content, str):
        exits.fail(escaped(f"{file}: {content}"), exits.IO)
    crontab = host.load(file, content, is_check=check)
    if check or crontab.has_errors:
        _report(file, crontab)
        return
    job = None if job_name is None else _find_job(file, crontab, job_name)
    import asyncio

    scheduler = _create_scheduler(file, cluster, catch_up, forks_runs=job is None, keeps_output=keep_output)
    raise SystemExit(asyncio.run(scheduler.run_now(content, job) if job else scheduler.run(content, crontab)))


def _find_job(file: Path, crontab: Crontab, name: str) -> CrontabJob:
    jobs = {job.name: job for job in crontab.jobs}
    if name not in jobs:
        exits.fail(escaped(f"{file} has no job named {name}. Its jobs are: {', '.join(jobs) or 'none'}"), exits.DATA)
    return jobs[name]


def _create_scheduler(
    file: Path, cluster: Cluster, catch_up: float, *, forks_runs: bool, keeps_output: bool
) -> Scheduler:
    import_quickly("lockd.cron.scheduler")
    from lockd.cron import init
    from lockd.cron.connection import Connection
    from lockd.cron.keeping import OutputKeeper
    from lockd.cron.log import Log
    from lockd.cron.scheduler import SIGNALS, Scheduler
    from lockd.cron.spawning import Spawner
    from lockd.cron.turn import Services
    from lockd.logs.streams import open_closed_streams
    from lockd.supervision.inherited import restore_locale

    options = cluster.as_environment()

    def read_options() -> dict[str, str]:
        with suppress(exits.Failure):  # The --cluster file has become invalid, so its last content applies.
            options.update(cluster.as_environment())
        return options

    open_closed_streams()
    restore_locale()
    if os.getpid() == 1:
        init.fork_scheduler(SIGNALS)
    connection = Connection(read_options)
    import_quickly("lockd.cli.commands.run")
    spawner = Spawner(click.get_current_context().find_root().command if forks_runs else None)
    log = Log()
    keeper = OutputKeeper(connection, log, for_all_jobs=keeps_output)
    return Scheduler(file, Services(connection, spawner, log, command_line, keeper), catch_up)


def _report(file: Path, crontab: Crontab) -> None:
    """Prints the problems of a crontab, and then lists its jobs or exits."""
    for problem in crontab.problems:
        print_stderr(escaped(problem.describe(str(file)), keep="\\\n"))
    if errors := sum(problem.is_error for problem in crontab.problems):
        exits.fail(f"{escaped(str(file))} has {counted(errors, 'error')}", exits.CONFIG)
    if crontab.jobs:
        headings = ("NAME", "SCHEDULE", "NEXT", "THEN", "COMMAND")
        print_table(headings, map(_row, crontab.jobs), flexible=("COMMAND",), spare=("THEN",))
    else:
        print_stderr(f"{escaped(str(file))} has no jobs")


def _row(job: CrontabJob) -> tuple[str, ...]:
    first = job.schedule.next(int(time.time()))
    second = job.schedule.next(first.moment)
    return job.name, job.schedule.label, first.key, second.key, escaped(job.command.rstrip(), keep="\\")
