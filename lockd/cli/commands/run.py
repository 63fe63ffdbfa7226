"""Implements `lockd run`, which runs a command while it holds a lock."""

import math
import os
import shutil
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
from lockd.cli.output.terminal import log_time, print_stderr
from lockd.cli.output.text import duration
from lockd.cli.params import DURATION, NAME, SIGNAL, TEXT, WAIT
from lockd.cli.run.loss_reason import describe_loss
from lockd.cli.run.messages import Messages
from lockd.cli.run.minimum_hold import MinimumHold
from lockd.cli.run.nesting import Nesting
from lockd.cli.run.notices import Notices
from lockd.cli.run.once import configure_run, not_recorded_message, once_options, pop_once_options
from lockd.cli.run.signals import Recipients, Signals
from lockd.cli.run.supervisor import Supervisor, Termination
from lockd.cli.wants import mode_options
from lockd.escape import escaped
from lockd.supervision.child import NOT_FOUND, Child
from lockd.wording import shorten_grpc_error

if TYPE_CHECKING:
    from lockd_client import Lock, LockdClient

TTL_S = 30.0
GRACE_DIVISOR = 6
"""By default, the grace period is the TTL divided by this number."""
GRACE_MAX_S = 10.0
BREAK_GRACE_S = 1.0
"""By default, a command whose lock is being broken gets at most this long between SIGTERM and SIGKILL."""
SHORT_TTL_S = 10.0
"""A short --at-least lowers the default TTL, but not below this value."""

_COMMAND = "lockd.cli.commands.run.command"
"""The key in click's `Context.meta` under which the arguments after `--` are stored."""


class _WithCommand(click.Command):
    """A click command that sets aside everything after the first `--`, so that click does not parse it."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if "--" in args:
            at = args.index("--")
            args, ctx.meta[_COMMAND] = args[:at], args[at + 1 :]
            return super().parse_args(ctx, args)
        try:
            return super().parse_args(ctx, args)
        except click.UsageError as error:  # The unknown option often belongs to the command to run.
            raise click.UsageError(
                f"{error.format_message().rstrip('.')}. {self.missing_dashes_message(ctx)}", ctx
            ) from None

    def missing_dashes_message(self, ctx: click.Context) -> str:
        """Returns the message for a command line that lacks `--`, with the corrected command."""
        corrected = hints.insert_dashes(self, ctx, hints.arguments_of(ctx))
        return f"Put `--` between the lock names and the command. Try:\n  {corrected}"


@click.command("run", cls=_WithCommand, short_help="Run a command while holding a lock.")
@click.argument("names", metavar="NAME... -- COMMAND [ARG]...", nargs=-1, type=NAME)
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
    help="How long to wait for the lock (--timeout does not limit this). Default: forever, or 0 with --at-least.",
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
    "--independent",
    is_flag=True,
    help="Inside another `lockd run`, do not assume that it waits for this one. Use this if a wait is wrongly refused "
    "as a deadlock.",
)
@click.option(
    "--ttl",
    type=DURATION,
    help="Lease length. The lock is renewed while COMMAND runs, and expires this long after the last renewal. "
    "Default: 30s, or --at-least if that is shorter, but at least 10s.",
)
@click.option(
    "--grace",
    type=DURATION,
    help="Time between SIGTERM and SIGKILL if the lock cannot be renewed or is being broken. Default: a sixth of the "
    "TTL, up to 10s, or up to 1s for a break.",
)
@lock_delay_option
@click.option("--reason", type=TEXT, help="Why you need the lock. Others can see this. Default: the command's name.")
@click.option("--owner", type=TEXT, help="Owner label that others see. Default: user@host:pid.")
@cluster_options
def run_command(
    names: tuple[str, ...],
    trust_exit_code: bool,
    ticket: int | None,
    wait: float,
    no_wait: bool,
    conflict_code: int,
    quiet: bool,
    at_least: float,
    close: bool,
    when_wanted: signal.Signals | None,
    when_asked: signal.Signals | None,
    forward_to: Recipients,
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
    past its period. Pass --timeout to set another limit.

    \b
    Examples:
      lockd run nightly-report -- make report
      lockd run --wait 5m db/main -- pg_dump main -f main.sql
      lockd run cron/backup --every 1d -- make-backup
      lockd run cron/report --cron '0 4 * * 1-5' -- make-report
      lockd run index/GRCh38 --once v110 --attempts 3 -- build-index
      lockd run gpu --slots 8 --take 2 -- sh -c 'train --gpus $LOCKD_SLOTS'
      lockd run db/target --slot-of copy=4 -- rsync -a dump/ db2:dump/
      lockd run reindex --when-wanted TERM -- reindex
      lockd run --take-over "$ticket" -- ./finish.sh
    """
    ctx = click.get_current_context()
    command: list[str] = ctx.meta.get(_COMMAND, [])
    if not command:
        assert isinstance(ctx.command, _WithCommand)
        raise click.UsageError(ctx.command.missing_dashes_message(ctx))
    once = pop_once_options(names, modes)
    wants = wanted_locks(names, ticket, modes)
    arguments = hints.arguments_of(ctx)
    if no_wait and not math.isinf(wait):
        raise click.UsageError("--no-wait and --wait cannot be combined")
    if at_least and not hints.is_given("wait"):
        no_wait = True  # A host that waited would run the job a second time.
    if any(pair in (("-o", "json"), ("-o", "text")) for pair in pairwise(arguments[: arguments.index("--")])):
        print_stderr("lockd: note: for run, -o means --close, not --output. The word after it is the name of a lock.")
    if shutil.which(command[0]) is None:
        exits.fail(_not_found(ctx, names, command), NOT_FOUND)
    if ttl is None:
        ttl = min(TTL_S, max(SHORT_TTL_S, at_least)) if at_least else TTL_S
    given = _grace(ctx, ttl, grace)
    break_grace = min(given, BREAK_GRACE_S) if grace is None else grace
    child = Child(command, has_witness=bool(once or ticket))
    signals, messages = Signals(child, forward_to), Messages()
    nesting = Nesting(independent=independent, may_keep_hold=at_least > 0)
    attempt = Attempt(wants, ticket, ttl, 0.0 if no_wait else wait, once)
    try:
        with signals, connected(cluster, timeout) as client:
            prepare_cluster_check(client)
            lock = attempt.new_lock(
                client,
                owner=owner,
                reason=_reason(command, at_least) if reason is None else reason,
                lock_delay=lock_delay,
            )
            configure_run(lock, timeout)
            nesting.apply_to(lock)
            what, notices = escaped(os.path.basename(command[0])), Notices(lock, when_wanted, when_asked)
            supervisor = Supervisor(child, lock, what, given, break_grace, signals, not close, notices, messages)
            minimum = MinimumHold(client, lock, at_least, signals, may_expire=not lock_delay)
            try:
                if attempt.wait and nesting.has_other_agents_around:
                    attempt.check_enclosing_runs(client, nesting.outer_holders)
                if attempt.deadlock and once:  # Work that is done needs no lock, so ask without waiting.
                    attempt.wait = 0.0
                if not attempt.deadlock or once:
                    with _explaining_timeout(attempt.names, timeout, quiet=quiet):
                        attempt.acquire(client, lock)
                warn_if_cluster_changed(client)
                if not attempt.token:
                    nesting.holds_nothing = True
                    return _skip(attempt, lock, what, conflict_code, quiet=quiet)
                minimum.begin(ttl)
                lock.on_lost(signals.wake)
                notices.listen(signals.wake)
                with signals.job_control():
                    variables = nesting.environment(lock.token, waits_for_background=not close)
                    supervisor.start(_environment(lock) | variables)
                    termination = supervisor.watch()
            except BaseException:
                supervisor.end(releases=not (child.is_started and minimum.left() > 0))
                raise
            code = _finish(client, supervisor, minimum, nesting, termination, trust_exit_code=trust_exit_code)
    finally:
        nesting.close()
        if not child.is_started:
            child.close()
        messages.close()
    # A shell script goes on after Ctrl-C unless its command dies of SIGINT. A group leader is not part of a script.
    stops_script = code and signals.got_ctrl_c and os.getpgrp() != os.getpid()
    if stops_script or (code == exits.INTERRUPTED and signals.got_sigint):
        exits.die_of_sigint()
    return code


def _skip(attempt: Attempt, lock: "Lock", what: str, conflict_code: int, *, quiet: bool) -> int:
    """Reports why the command does not run, and returns the exit code or exits with it."""
    record = attempt.record
    if record and record.succeeded:
        if not quiet:
            print_stderr(f"lockd: {describe_work(record)} is already done: {describe_attempt(record)}")
        return 0
    if record:
        exits.fail(
            f"{what} was not run, because {describe_work(record)} has no attempts left: {describe_attempt(record)}\n"
            f"To try again, raise --attempts or forget the record: {forget_line(record)}",
            exits.ANSWER_IS_NO,
        )
    missed = lock._missed_period
    if missed:  # Even --quiet prints this, because a hung job must reach cron's mail.
        exits.fail(f"{what} was not run, because {missed}\n{attempt.refusal()}", conflict_code)
    if attempt.deadlock or not quiet:
        exits.fail(attempt.refusal(), conflict_code)
    return conflict_code


def _environment(lock: "Lock") -> dict[str, str]:
    """Returns the variables that tell the command what it holds. Each lock or semaphore has one line."""
    names, held = [name for name, _ in lock.names], lock.held_slots
    variables = {"LOCKD_NAME": "\n".join(names), "LOCKD_FENCE": str(lock.token)}
    if held:  # Otherwise the command inherits the slots of an enclosing run.
        variables["LOCKD_SLOTS"] = "\n".join(",".join(map(str, held[name])) for name in names if name in held)
    if lock.key:
        variables |= {"LOCKD_RUN_KEY": lock.key, "LOCKD_ATTEMPT": str(lock.attempt)}
    return variables


def _reason(command: list[str], at_least: float) -> str:
    # This explains why the lock is still held after the command has exited.
    kept = f", for at least {duration(at_least)}" if at_least else ""
    return os.path.basename(command[0]) + kept


def _not_found(ctx: click.Context, names: tuple[str, ...], command: list[str]) -> str:
    text = f"{escaped(command[0])}: not found or not executable"
    if any(shutil.which(name) for name in names[1:]):  # The command's own `--` was mistaken for ours.
        corrected = hints.insert_dashes(ctx.command, ctx, hints.arguments_of(ctx))
        text += f". If that `--` belongs to the command, put another before the command. Try:\n  {corrected}"
    return text


def _grace(ctx: click.Context, ttl: float, grace: float | None) -> float:
    """Returns the grace period in seconds. Exits if --ttl is 0, or if --grace is too long for it."""
    if ttl == 0:
        text = "--ttl must be more than 0. For a lock that never expires, use `lockd lock`"
        exits.fail(f"{text}. {hints.suggest_value(hints.arguments_of(ctx), '--ttl', TTL_S)}", exits.DATA)
    if grace is None:
        return min(GRACE_MAX_S, ttl / GRACE_DIVISOR)
    if grace > ttl / 2:
        text = f"--grace is {grace:g}s, but it must be at most half of the TTL of {ttl:g}s"
        exits.fail(f"{text}. {hints.suggest_value(hints.arguments_of(ctx), '--grace', ttl / 2)}", exits.DATA)
    return grace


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


def _record_success(client: "LockdClient", supervisor: Supervisor) -> None:
    """Releases a lock that has a run record, and exits with 75 unless the command's success is now recorded."""
    from lockd_client import LockLost, SuccessNotRecorded

    lock = supervisor.lock
    (name, _), token = lock.names[0], lock.token
    try:
        lock.release(succeeded=True)
    except SuccessNotRecorded as error:
        is_lost = isinstance(error.__cause__, LockLost)
        why = describe_loss(client, [name], token) if is_lost else escaped(shorten_grpc_error(error.last_error))
        message = not_recorded_message(supervisor.what, name, why, is_unknown=error.is_unknown)
        exits.fail(f"{log_time()}: {message}", exits.TEMPFAIL)


def _outcome(supervisor: Supervisor, *, trust_exit_code: bool) -> int:
    """Returns the exit code of work that ended by itself. With a run record, it is 0 only if the work is finished."""
    code, record = supervisor.code(), supervisor.lock._run_record
    failure, why = (0, "") if code or trust_exit_code else supervisor.unfinished()
    if failure and record:
        supervisor.messages.say(
            f"lockd: {why}, so {describe_work(record)} is not recorded as done.\n"
            "lockd: If its exit code always says whether the work is finished, pass --trust-exit-code."
        )
        return failure
    if failure and not supervisor.signals.stopped_by:
        supervisor.messages.say(f"lockd: warning: {why}. To pass that failure on, `wait` for the process.")
    return code


def _finish(
    client: "LockdClient",
    supervisor: Supervisor,
    minimum: MinimumHold,
    nesting: Nesting,
    termination: Termination | None,
    *,
    trust_exit_code: bool,
) -> int:
    """Releases the lock after the command has exited, and returns the command's exit code.

    If the lock was lost, or the command was terminated because of that risk, it exits with 75 instead.
    """
    from lockd_client import LockdError, LockLost

    lock, code, say = supervisor.lock, exits.TEMPFAIL, supervisor.messages.say
    names, token = [name for name, _ in lock.names], lock.token
    if termination is None:
        supervisor.warn_about_daemons()
    supervisor.child.close()
    supervisor.signals.note_sightings()
    if termination is None:
        code = _outcome(supervisor, trust_exit_code=trust_exit_code)
        if lock.key and code == 0:
            # A ticket can have both a key and --at-least, and only a release records the success.
            minimum.may_expire = False
            minimum.leave_or_wait()
            _record_success(client, supervisor)
            nesting.holds_nothing = True
            return code
    was_held = False  # Whether the lock was still held when the command exited.
    try:
        if termination is None and minimum.left() > 0:
            if not (lock.owned and client.check_token(names[0], token)):
                raise LockLost
            was_held = True
            if minimum.leave_or_wait():
                return code
        is_broken = lock._time_to_stop() is not None  # The release then confirms that the work has stopped.
        if termination is None or (supervisor.has_ended_work if is_broken else not minimum.left()):
            lock.release()
            nesting.holds_nothing = True
    except LockLost:
        if was_held:
            how = describe_loss(client, names, token)
            say(f"lockd: {log_time()}: {how}, before --at-least was over. Someone else may hold it now")
        elif termination is None:
            how = describe_loss(client, names, token)
            exits.fail(f"{log_time()}: {how}, before {supervisor.what} exited", exits.TEMPFAIL)
    except LockdError as error:
        say(f"lockd: {log_time()}: {supervisor.names()} was not released, and will expire: {escaped(error.last_error)}")
    if termination is not None:
        how = supervisor.names() if termination.is_cut_off else describe_loss(client, names, token)
        elsewhere = ". The work that it started elsewhere may still be running" if supervisor.only_launches else ""
        exits.fail(termination.message(how) + elsewhere, exits.TEMPFAIL)
    return code
