"""Implements `lockd run`, which runs a command while it holds a lock."""

import math
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise
from typing import TYPE_CHECKING, Any, get_args

import click

from lockd.cli import exits
from lockd.cli.attempt import Attempt, take_over_option, wanted_locks
from lockd.cli.connect import Cluster, connected
from lockd.cli.diagnosis.cluster_ids import prepare_cluster_check, warn_if_cluster_changed
from lockd.cli.options import (
    cluster_options,
    lock_delay_option,
)
from lockd.cli.output import hints
from lockd.cli.output.runs import describe_attempt, describe_work, forget_line
from lockd.cli.output.terminal import print_stderr
from lockd.cli.output.text import duration
from lockd.cli.params import DURATION, NAME, SIGNAL, TEXT, WAIT
from lockd.cli.run import redirection
from lockd.cli.run.command import Command, WithCommand, check_executable, find_command, own_arguments, script_option
from lockd.cli.run.execution import Execution, Settings
from lockd.cli.run.once import TTL_S, configure_run, default_ttl, once_options, pop_once_options
from lockd.cli.run.scheduler_link import Event, SchedulerLink
from lockd.cli.run.signals import Recipients
from lockd.cli.wants import mode_options
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client import Lock

SHORT_TTL_S = 10.0
"""A short --at-least lowers the default TTL, but not below this value."""

HELP_SECTIONS = {
    "Waiting for the lock": ("--wait", "--no-wait", "--conflict-exit-code", "--quiet", "--independent"),
    "Running COMMAND": ("--command", "--time-limit", "--close"),
    "Holding the lock": ("--ttl", "--grace", "--lock-delay", "--at-least", "--reason", "--owner"),
    "Running once, or on a schedule": (
        "--once",
        "--every",
        "--cron",
        "--timezone",
        "--overdue-after",
        "--keep",
        "--attempts",
        "--trust-exit-code",
    ),
    "Other kinds of lock": ("--shared", "--tree", "--slots", "--take", "--slot-of", "--take-over"),
    "Signals": ("--when-wanted", "--when-asked", "--forward-to", "--single-sigterm"),
}


@click.command("run", cls=WithCommand, sections=HELP_SECTIONS, short_help="Run a command while holding a lock.")
@click.argument("names", metavar="NAME... -- COMMAND [ARG]...", nargs=-1, type=NAME)
@script_option
@once_options
@click.option(
    "--trust-exit-code",
    is_flag=True,
    help="Record a success whenever COMMAND exits with 0, even if it was told to stop or a background process failed. "
    "Use this for programs that finish their work before they obey a signal.",
)
@mode_options
@take_over_option
@click.option(
    "-w",
    "--wait",
    type=WAIT,
    default=math.inf,
    help="How long to wait for the lock, also through an outage (--timeout does not limit this). Default: forever, or "
    "0 with --at-least. Without this option or a schedule, a run fails after --timeout if the cluster is down at its "
    "start.",
)
@click.option("-n", "--no-wait", is_flag=True, help="Do not wait for the lock.")
@click.option(
    "-E",
    "--conflict-exit-code",
    "conflict_code",
    type=click.IntRange(0, 255),
    default=exits.ANSWER_IS_NO,
    metavar="CODE",
    help="Exit code if the lock is not acquired. Default: 1.",
)
@click.option(
    "-q",
    "--quiet",
    is_flag=True,
    help="Print nothing if the lock is not acquired or the work is done, unless a scheduled run is missed.",
)
@click.option(
    "--at-least",
    type=DURATION,
    default=0.0,
    help="Hold the lock for at least this long, even if COMMAND finishes sooner. This keeps a host whose clock is "
    "behind from running the same job again.",
)
@click.option(
    "--time-limit",
    type=DURATION,
    help="Stop COMMAND and its children after this long, not counting the wait for the lock, and exit with 124.",
)
@click.option(
    "-o",
    "--close",
    is_flag=True,
    help="Release the lock as soon as COMMAND exits. By default, lockd also waits for the background processes that "
    "it leaves, except daemons.",
)
@click.option(
    "--when-wanted",
    type=SIGNAL,
    help="Send this signal to COMMAND, once, when it blocks a waiter or someone asks for the lock with `lockd ask`.",
)
@click.option("--when-asked", type=SIGNAL, help="Send this signal to COMMAND, once, when someone asks for the lock.")
@click.option(
    "--forward-to",
    type=click.Choice(get_args(Recipients)),
    default="all",
    metavar="WHOM",
    help="Who gets the signals that are sent to lockd: `all` of COMMAND's processes (the default), only the `command` "
    "if it stops its own workers, or `none` if the sender signals every process itself.",
)
@click.option(
    "--single-sigterm",
    is_flag=True,
    help="Forward SIGTERM after half a second, and only if COMMAND has not had one. Use this under Slurm, which "
    "signals either this process alone or every process of the job, depending on its settings.",
)
@click.option(
    "--independent",
    is_flag=True,
    help="Inside another `lockd run`, do not assume that it waits for this one. Use this if a wait is wrongly refused "
    "as a deadlock.",
)
@click.option(
    "--ttl",
    type=DURATION,
    help="Lease length. The lock is renewed while COMMAND runs, and expires this long after the last renewal. "
    "Default: 30s, or --at-least if that is shorter, but at least 10s. With --cron or --every, a quarter of the "
    "period, from 30s to 5m.",
)
@click.option(
    "--grace",
    type=DURATION,
    help="Stop timeout: the time between SIGTERM and SIGKILL if the lock cannot be renewed or is being broken, or at "
    "--time-limit. Default: a sixth of the TTL, up to 10s, or up to 1s for a break or the time limit.",
)
@lock_delay_option
@click.option("--reason", type=TEXT, help="Why you need the lock. Others can see this. Default: the command's name.")
@click.option("--owner", type=TEXT, help="Owner label that others see. Default: user@host:pid.")
@cluster_options
def run_command(
    names: tuple[str, ...],
    script: str | None,
    trust_exit_code: bool,
    ticket: int | None,
    wait: float,
    no_wait: bool,
    conflict_code: int,
    quiet: bool,
    at_least: float,
    time_limit: float | None,
    close: bool,
    when_wanted: signal.Signals | None,
    when_asked: signal.Signals | None,
    forward_to: Recipients,
    single_sigterm: bool,
    independent: bool,
    ttl: float | None,
    grace: float | None,
    lock_delay: float,
    reason: str | None,
    owner: str | None,
    cluster: Cluster,
    timeout: float,
    **modes: Any,
) -> int:
    """Acquire the lock NAME, run COMMAND, and release the lock when COMMAND exits. The exit code is that of COMMAND, or
    128 + N if signal N killed it.

    Several names are acquired atomically. COMMAND gets stdin, the terminal and signals. Its environment has the lock
    name in LOCKD_NAME, the fencing token in LOCKD_FENCE, and a semaphore's slot numbers in LOCKD_SLOTS, such as 0,3.

    If the lock cannot be renewed or someone breaks it, COMMAND and its children get SIGTERM, and then SIGKILL before
    anyone else can acquire the lock. The exit code is then 75.

    With --once, --every or --cron, lockd records that COMMAND exited with 0, and other callers then skip it. If it
    fails, or a signal told it to stop, the next caller runs it. COMMAND gets the key in LOCKD_RUN_KEY and the number of
    its attempt in LOCKD_ATTEMPT. It must be safe to repeat, because a host can die just before its success is recorded.

    If the cluster is down, a run with --every or --cron keeps trying for its --wait, or else for 15 minutes, but never
    past its period. Pass --timeout to set another limit. To run a whole crontab, use `lockd cron`.

    \b
    Examples:
      lockd run nightly-report -- make report
      lockd run --wait 5m db/main -- pg_dump main -f main.sql
      lockd run db/main -c 'pg_dump main | gzip > main.sql.gz'
      lockd run cron/backup --every 1d --time-limit 2h -- make-backup
      lockd run cron/report --cron '0 4 * * 1-5' -- make-report
      lockd run index/GRCh38 --once v110 --attempts 3 -- build-index
      lockd run gpu --slots 8 --take 2 -- sh -c 'train --gpus $LOCKD_SLOTS'
      lockd run db/target --slot-of copy=4 -- rsync -a dump/ db2:dump/
      lockd run reindex --when-wanted TERM -- reindex
      lockd run --take-over "$ticket" -- ./finish.sh
    """
    ctx = click.get_current_context()
    command = find_command(ctx, names, script)
    once = pop_once_options(names, modes)
    wants = wanted_locks(names, ticket, modes)
    if no_wait and not math.isinf(wait):
        raise click.UsageError("--no-wait and --wait cannot be combined")
    if at_least and not hints.is_given("wait"):
        no_wait = True  # A host that waited would run the job a second time.
    if any(pair in (("-o", "json"), ("-o", "text")) for pair in pairwise(own_arguments(ctx))):
        print_stderr("lockd: note: for run, -o means --close, not --output. The word after it is the name of a lock.")
    if time_limit == 0:
        exits.fail("--time-limit must be more than 0. For no limit, leave it out", exits.DATA)
    check_executable(ctx, names, command)
    if ttl is None:
        ttl = min(TTL_S, max(SHORT_TTL_S, at_least)) if at_least else default_ttl(once)
    _check_grace(ctx, ttl, grace)
    is_scheduled = bool(at_least or (once and once["key"] is None))
    if is_scheduled:
        redirection.warn_before_run()
    scheduler = SchedulerLink()
    settings = Settings(
        stop_timeout=grace,
        time_limit=time_limit,
        at_least=at_least,
        has_lock_delay=bool(lock_delay),
        may_have_record=bool(once or ticket),
        trusts_exit_code=trust_exit_code,
        waits_for_background=not close,
        is_independent=independent,
        forward_to=forward_to,
        single_sigterm=single_sigterm,
        when_wanted=when_wanted,
        when_asked=when_asked,
    )
    attempt = Attempt(wants, ticket, ttl, 0.0 if no_wait else wait, once)
    with Execution(command, settings, scheduler.variables) as execution, connected(cluster, timeout) as client:
        nesting = execution.nesting
        prepare_cluster_check(client)
        lock = attempt.new_lock(
            client,
            owner=owner,
            reason=_reason(command, at_least) if reason is None else reason,
            lock_delay=lock_delay,
        )
        configure_run(lock, timeout)
        with execution.guarding(client, lock):
            if attempt.wait and nesting.has_other_agents_around:
                attempt.check_enclosing_runs(client, nesting.outer_holders)
            if attempt.deadlock and once:  # Work that is done needs no lock, so ask without waiting.
                attempt.wait = 0.0
            if not attempt.deadlock or once:
                with _explaining_timeout(attempt.names, timeout, quiet=quiet), scheduler.waiting(lock):
                    attempt.acquire(client, lock)
            warn_if_cluster_changed(client)
            if not attempt.token:
                nesting.holds_nothing = True
                if once and not is_scheduled:
                    redirection.warn_after_skip()
                return _skip(attempt, lock, scheduler, escaped(command.name), conflict_code, quiet=quiet)
            scheduler.report(Event.STARTED, lock.key + (f" (attempt {lock.attempt})" if lock.attempt > 1 else ""))
            execution.supervise()
        code = execution.finish()
    execution.pass_on_interrupt(code)
    return code


def _skip(
    attempt: Attempt, lock: "Lock", scheduler: SchedulerLink, what: str, conflict_code: int, *, quiet: bool
) -> int:
    """Reports why the command does not run, and returns the exit code or exits with it."""
    record = attempt.record
    if record and record.succeeded:
        if not scheduler.report(Event.SKIPPED, describe_attempt(record)) and not quiet:
            print_stderr(f"lockd: {describe_work(record)} is already done: {describe_attempt(record)}")
        return 0
    if record:
        exits.fail(
            f"{what} was not run, because {describe_work(record)} has no attempts left: {describe_attempt(record)}\n"
            f"To try again, raise --attempts or forget the record: {forget_line(record)}",
            exits.ANSWER_IS_NO,
        )
    missed = lock.missed_period
    if missed:  # Even --quiet prints this, because a hung job must reach cron's mail.
        exits.fail(f"{what} was not run, because {missed}\n{attempt.refusal()}", conflict_code)
    if attempt.deadlock or not quiet:
        exits.fail(attempt.refusal(), conflict_code)
    return conflict_code


def _reason(command: Command, at_least: float) -> str:
    # This explains why the lock is still held after the command has exited.
    kept = f", for at least {duration(at_least)}" if at_least else ""
    return command.name + kept


def _check_grace(ctx: click.Context, ttl: float, grace: float | None) -> None:
    """Exits if --ttl is 0, or if --grace is too long for it."""
    if ttl == 0:
        text = "--ttl must be more than 0. For a lock that never expires, use `lockd lock`"
        exits.fail(f"{text}. {hints.suggest_value(hints.arguments_of(ctx), '--ttl', TTL_S)}", exits.DATA)
    if grace is not None and grace > ttl / 2:
        text = f"--grace is {grace:g}s, but it must be at most half of the TTL of {ttl:g}s"
        exits.fail(f"{text}. {hints.suggest_value(hints.arguments_of(ctx), '--grace', ttl / 2)}", exits.DATA)


@contextmanager
def _explaining_timeout(names: tuple[str, ...], timeout: float, *, quiet: bool) -> Iterator[None]:
    """Points to --wait if the wait for the lock outlasts a --timeout that was probably meant to limit it.

    The note comes a second late, so that it does not appear when the timeout does expire because no node responds.
    """
    note = f"lockd: still waiting for {escaped(', '.join(names))}. {hints.timeout_note(timeout)}"
    timer = threading.Timer(timeout + 1, print_stderr, [note])
    if hints.timeout_looks_like_wait() and not quiet:
        timer.start()
    try:
        yield
    finally:
        timer.cancel()
