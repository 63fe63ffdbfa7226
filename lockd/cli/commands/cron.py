"""Implements `lockd cron`, which runs each line of a crontab on one of several hosts."""

import os
import time
from pathlib import Path
from typing import TYPE_CHECKING

import click

from lockd.cli import exits
from lockd.cli.connect import Cluster
from lockd.cli.options import cluster_options_without_timeout
from lockd.cli.output.terminal import print_stderr, print_table
from lockd.cli.output.text import counted
from lockd.cli.params import DurationRange
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd.cron.crontab import Crontab, CrontabJob

CATCH_UP_S = 15 * 60.0


@click.command("cron", short_help="Run a crontab on several hosts, each job only once.")
@click.argument("file", type=click.Path(path_type=Path))
@click.option("--check", is_flag=True, help="Report all errors in FILE, or list its jobs. This needs no cluster.")
@click.option(
    "--catch-up",
    type=DurationRange(max_days=366),
    default=CATCH_UP_S,
    help="After a start, a pause or a jump of the clock, still run a job if its latest time is at most this old. "
    "Default: 15m.",
)
@cluster_options_without_timeout
def cron_command(file: Path, check: bool, catch_up: float, cluster: Cluster) -> None:
    """Run the crontab FILE in the foreground. Start this on any number of hosts: for each scheduled time, one of them
    runs the whole line under its lock, and another takes over if that fails.

    FILE is an ordinary crontab, without a user column. A comment above each job gives its name, which is its lock. The
    name can be followed by options of `lockd run`, such as --time-limit, --attempts and --ttl:

    \b
      # lockd: cron/backup --time-limit 2h
      0 4 * * *  pg_dump shop > shop.sql && gzip -f shop.sql

    Each start, each result and the jobs' output go to stdout. Changes to FILE take effect by themselves, unless it has
    errors. SIGTERM or Ctrl-C lets running jobs finish, a second one stops them, and a third kills them.

    \b
    Examples:
      lockd cron --check jobs.crontab
      lockd cron jobs.crontab
    """
    from lockd.cron import host, init, scheduler, watching
    from lockd.cron.commands import Lockd
    from lockd.logs.streams import open_closed_streams
    from lockd.supervision.inherited import restore_locale

    content = watching.read(file)
    if isinstance(content, str):
        exits.fail(escaped(f"{file}: {content}"), exits.IO)
    crontab = host.load(file, content, is_check=check)
    if check or crontab.has_errors:
        _report(file, crontab)
        return
    open_closed_streams()
    restore_locale()
    if os.getpid() == 1:
        init.fork_scheduler(scheduler.SIGNALS)
    raise SystemExit(scheduler.Scheduler(file, Lockd(_connection_options(cluster)), catch_up).run(content, crontab))


def _connection_options(given: Cluster) -> tuple[str, ...]:
    files = {"cluster": given.cluster, "cacert": given.cacert, "cert": given.cert, "key": given.key}
    files["token-file"] = given.token_file
    options = [f"--{name}={path.expanduser().absolute()}" for name, path in files.items() if path]
    options += [f"--endpoint={endpoint}" for endpoint in given.endpoints]
    return (*options, *(["--insecure"] if given.insecure else []))


def _report(file: Path, crontab: "Crontab") -> None:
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


def _row(job: "CrontabJob") -> tuple[str, ...]:
    first = job.schedule.next(int(time.time()))
    second = job.schedule.next(first.moment)
    return job.name, job.schedule.label, first.key, second.key, escaped(job.command.rstrip(), keep="\\")
