"""Implements `lockd runs`, which lists, forgets and cancels runs, and lists and pauses scheduled jobs."""

import math
import sys
from contextlib import nullcontext
from dataclasses import asdict, replace
from itertools import islice
from typing import TYPE_CHECKING

import click

from lockd.cli import exits
from lockd.cli.completion import candidates
from lockd.cli.connect import Cluster, connected
from lockd.cli.filters import user_at_host, visible_prefixes_with_note
from lockd.cli.groups import OrderedGroup
from lockd.cli.options import cluster_options, combined, output_option, yes_option
from lockd.cli.output.hints import WHY, command_line, note_more, note_wildcard, see
from lockd.cli.output.jobs import print_counts, print_states
from lockd.cli.output.locks import SHARED, describe_holder
from lockd.cli.output.runs import cancel_line, describe_repeating
from lockd.cli.output.terminal import confirm, is_terminal, print_json, print_stderr, print_table
from lockd.cli.output.text import duration, local_time
from lockd.cli.params import DURATION, NAME, TEXT, DurationRange
from lockd.cli.stops import describe_stop, noting_wait, wait_option
from lockd.escape import escaped
from lockd.run.descriptions import describe_attempt, describe_failure, describe_pause, describe_work, state_of

if TYPE_CHECKING:
    from lockd_client import CancelAnswer, Holder, LockdClient, RunRecord

_RUN_HEADINGS = ("NAME", "KEY", "STATE", "REASON", "ATTEMPTS", "WHEN", "TOOK", "OWNER", "EXPIRES IN")

_output_options = combined(output_option, click.option("--json", "as_data", is_flag=True, help="Same as -o json."))


@click.group("runs", cls=OrderedGroup, short_help="List, cancel or pause work that runs once or on a schedule.")
def runs_command() -> None:
    """Manage the runs and scheduled jobs of `lockd cron`, and of `lockd run` with --once, --every or --cron.

    \b
    lockd runs list cron/
    lockd runs jobs --since 12h
    lockd runs cancel cron/report --reason "its query hangs"
    lockd runs pause cron/report --for 2h --reason "database repairs"
    lockd runs forget index/GRCh38 v110
    """


@runs_command.command("list", short_help="List what succeeded or failed, when and where.")
@click.argument("prefix", default="", type=TEXT, shell_complete=candidates.run_names)
@click.option("--limit", type=click.IntRange(min=1), metavar="N", help="Show at most N records. Default: all.")
@_output_options
@cluster_options
def list_command(prefix: str, limit: int | None, output: str, as_data: bool, cluster: Cluster) -> None:
    """List the run records, or those whose names begin with PREFIX. The newest record of each name comes first.

    Each row describes the last attempt. WHEN is the time at which it ended or, if it is running, began. On a
    terminal, long keys are shortened. Append `| cat` to see them in full.
    """
    with connected(cluster) as client:
        prefixes = visible_prefixes_with_note(client, prefix)
        found = (record for each in prefixes for record in client.runs(each))
        records = list(islice(found, limit))
        has_more = next(found, None) is not None
    if as_data or output == "json":
        print_json({"runs": records})
    elif records:
        print_table(
            _RUN_HEADINGS,
            map(_run_row, records),
            flexible=("REASON", "KEY", "NAME"),
            last_resort=("OWNER",),
            spare=("EXPIRES IN", "TOOK"),
        )
    else:
        print_stderr("there are no matching run records" if prefix else "there are no run records")
        note_wildcard(prefix, "runs list")
    if has_more:
        note_more(len(records), "records", "--limit")


@runs_command.command("jobs", short_help="List scheduled jobs with their state and next run.")
@click.argument("prefix", default="", type=TEXT, shell_complete=candidates.run_names)
@click.option(
    "--since",
    type=DurationRange(max_days=3650, allows_zero=False),
    help="Count each job's runs in this much time before now, such as 12h.",
)
@_output_options
@cluster_options
def jobs_command(prefix: str, since: float | None, output: str, as_data: bool, cluster: Cluster) -> None:
    """List the scheduled jobs, or those whose names begin with PREFIX.

    A job of `lockd cron` is listed as soon as it is loaded, and any other after its first attempt.

    REASON says why the job is paused or why its last attempt failed, and ATTEMPTS counts the attempts at the latest
    run. BY is who made the attempt that failed or, if the job has not failed, the last one. A job stays failed until it
    succeeds again. It is overdue if it has not succeeded by the time that a run is due plus an allowance. By default,
    that is half the time between runs, and at most 12 hours.

    With --since, the table counts the runs that succeeded (OK), that failed or were cancelled, that a pause skipped,
    and that no host started (MISSED). TOOK is the duration of the latest attempt, and USUAL is the median of the last
    seven successes. Run records normally last a day. Where they do not tell, a note says so, and a + marks a minimum.

    \b
    Example:
      lockd runs jobs --since 12h
    """
    with connected(cluster) as client:
        from lockd_client._operator import listed_jobs

        prefixes = visible_prefixes_with_note(client, prefix)
        listed = [job for each in prefixes for job in listed_jobs(client, each, since or 0)]
    counted = [(each.job, each.counts) for each in listed if each.counts]
    if since and len(counted) < len(listed):
        exits.fail("--since requires nodes of release 0.22 or later, and an older one has answered", exits.UNAVAILABLE)
    if as_data or output == "json":
        print_json({"jobs": [asdict(job) | ({"counts": counts} if counts else {}) for job, _, counts in listed]})
    elif counted:
        print_counts(counted)
    elif listed:
        print_states(listed)
    else:
        print_stderr("there are no matching scheduled jobs" if prefix else "there are no scheduled jobs")
        note_wildcard(prefix, "runs jobs")


@runs_command.command("cancel", short_help="Stop a run, and keep all hosts from starting it again.")
@click.argument("name", type=NAME, shell_complete=candidates.run_names)
@click.argument("run_key", metavar="[KEY]", type=TEXT, required=False, shell_complete=candidates.run_keys)
@click.option("--reason", type=TEXT, default="", help="Why you cancel the run. Its callers see this.")
@wait_option
@yes_option
@_output_options
@cluster_options
def cancel_command(
    name: str, run_key: str | None, reason: str, waits: bool, yes: bool, output: str, as_data: bool, cluster: Cluster
) -> None:
    """Cancel the run of NAME that is going, or else its newest, or the one with KEY.

    The holder is told to stop, as by `lockd break`. `lockd run` and `lockd cron` then stop their command, whereas a
    Python function has to notice that by itself. No host starts that run again until an admin forgets its record. This
    requires the admin role.

    Other runs go ahead as usual. To keep one that is waiting from starting, pause the job first.

    The command shows the run and asks for confirmation. In a script, pass --yes. If there is no such run, if it has
    succeeded, or if you decline, nothing changes and the exit code is 1.

    \b
    Examples:
      lockd runs cancel cron/report --reason "its query hangs"
      lockd runs cancel index/GRCh38 v110 --reason "wrong input" --yes
    """
    is_given = bool(reason.strip())
    if not is_given and not is_terminal(sys.stdin):
        exits.fail("cancel requires --reason, which the run's callers see", exits.USAGE)
    with connected(cluster) as client:
        from lockd_client import _operator

        record = _operator.current_run(client, name) if run_key is None else client.run_record(name, run_key)
        if record is None:
            key = "" if run_key is None else f" with the key {escaped(run_key)}"
            exits.fail(f"{escaped(name)} has no run{key}; {see('runs list')}", exits.ANSWER_IS_NO)
        if record.succeeded:
            exits.fail(_already_done(record), exits.ANSWER_IS_NO)
        hold = _operator.hold(client, name, record.token) if record.running else None
        print_stderr(describe_holder(hold) if hold else f"{describe_work(record)}: {describe_attempt(record)}")
        if hold:
            _warn_of_waiting_runs(client, record, hold)
        if not is_given or (reason == WHY and is_terminal(sys.stdin)):
            reason = click.prompt("Reason for cancelling it (others will see this)", err=True)
        if not yes:
            confirm(f"Cancel {describe_work(record)}?")
        with noting_wait(hold) if hold and hold.in_use and waits else nullcontext():
            answer = client.cancel_run(name, record.key, reason=reason, owner=user_at_host(), now=not waits)
    if hold and hold.in_use and not waits:
        answer = replace(answer, confirmed=False, may_run_for=hold.ttl or math.inf)
    _show_cancelled(name, answer, reason, as_data=as_data or output == "json")


def _warn_of_waiting_runs(client: LockdClient, record: RunRecord, hold: Holder) -> None:
    """Names the first of the other runs that are waiting for this one to stop. Overlapping runs do not wait for it."""
    behind = (each for each in client.get(record.name).waiters if not each.mode == hold.mode == SHARED)
    key = next((each.key for each in behind if each.key not in ("", record.key)), None)
    if key is None:
        return
    print_stderr(f"Run {escaped(key)} is waiting, and starts when this one has stopped.")
    if record.every or record.schedule:
        line = command_line("runs pause", record.name, f"--for 1h --reason {WHY}")
        print_stderr(f"To prevent that, pause the job first:\n{line}")


def _already_done(record: RunRecord) -> str:
    return f"{describe_work(record)} is done, so there is nothing to cancel: {describe_attempt(record)}"


def _show_cancelled(name: str, answer: CancelAnswer, reason: str, *, as_data: bool) -> None:
    record = answer.record
    if as_data:
        may_run_for = None if answer.may_run_for == math.inf else answer.may_run_for
        content = {"cancelled": answer.cancelled, "run": record, "confirmed": answer.confirmed}
        print_json(content | {"may_run_for": may_run_for})
    if record and record.succeeded:
        exits.fail(_already_done(record), exits.ANSWER_IS_NO)
    if not (record and record.cancelled):
        exits.fail(f"the run of {escaped(name)} was forgotten meanwhile, so it can start again", exits.ANSWER_IS_NO)
    if answer.confirmed is not None:
        print_stderr(describe_stop(name, answer))
    is_own = (record.cancelled.by, record.cancelled.reason) == (user_at_host(), reason)  # The first one is kept.
    what = "is cancelled" if is_own else f"had already been {describe_attempt(record)}"
    print_stderr(f"{describe_work(record)} {what}.\n{describe_repeating(record)}")


@runs_command.command("pause", short_help="Keep all hosts from starting a scheduled job for a while.")
@click.argument("name", type=NAME, shell_complete=candidates.run_names)
@click.option("--for", "length", type=DURATION, required=True, help="How long the pause lasts, such as 2h.")
@click.option("--reason", type=TEXT, required=True, help="Why you pause the job. Its callers see this.")
@_output_options
@cluster_options
def pause_command(name: str, length: float, reason: str, output: str, as_data: bool, cluster: Cluster) -> None:
    """Pause the scheduled job NAME. No scheduler starts it meanwhile, but `lockd cron --run` does.

    The skipped times of a cron schedule are not made up. A job with --every runs at its first start after the pause.

    An attempt that is running goes on. To stop that too, use `lockd runs cancel`. Pausing a job again replaces its
    pause. This requires the admin role. If the cluster has never seen the job, the exit code is 1.

    \b
    Example:
      lockd runs pause cron/report --for 2h --reason "database repairs"
    """
    if not length:
        raise click.UsageError("--for must be longer than 0. To end a pause, use `lockd runs resume`")
    with connected(cluster) as client:
        job = client.pause_job(name, length, reason=reason, owner=user_at_host())
        if job is None or job.pause is None:
            exits.fail(_not_a_job(name), exits.ANSWER_IS_NO)
        if as_data or output == "json":
            print_json({"job": job})
        print_stderr(f"{escaped(name)} is {describe_pause(job.pause)}")
        for holder in client.holders(name):
            if holder.key and not holder.stopping:
                print_stderr(f"Its run {escaped(holder.key)} goes on. To stop it:\n{cancel_line(holder)}")


@runs_command.command("resume", short_help="End the pause of a scheduled job early.")
@click.argument("name", type=NAME, shell_complete=candidates.run_names)
@_output_options
@cluster_options
def resume_command(name: str, output: str, as_data: bool, cluster: Cluster) -> None:
    """End the pause of the scheduled job NAME. It next runs at its next scheduled time or, with --every, start.

    This requires the admin role. If the job is not paused, the exit code is 1.

    \b
    Example:
      lockd runs resume cron/report
    """
    with connected(cluster) as client:
        is_resumed = client.resume_job(name, owner=user_at_host())
    if as_data or output == "json":
        print_json({"name": name, "resumed": is_resumed})
    if not is_resumed:
        exits.fail(f"{escaped(name)} is not a paused job; {see('runs jobs')}", exits.ANSWER_IS_NO)
    print_stderr(f"{escaped(name)} is resumed. Skipped times of a cron schedule are not made up.")


def _not_a_job(name: str) -> str:
    return f"{escaped(name)} is not a scheduled job; {see('runs jobs')}"


@runs_command.command("forget", short_help="Forget a run, so that its work can run again.")
@click.argument("name", type=NAME, required=False, shell_complete=candidates.run_names)
@click.argument("run_key", metavar="[KEY]", type=TEXT, required=False, shell_complete=candidates.run_keys)
@click.option("--job", is_flag=True, help="Instead, stop reporting a scheduled job that you have retired as overdue.")
@click.option(
    "--prefix",
    type=TEXT,
    shell_complete=candidates.run_names,
    help="Instead, forget the records of all names that begin with this, except those of work that is running.",
)
@_output_options
@cluster_options
def forget_command(
    name: str | None, run_key: str | None, job: bool, prefix: str | None, output: str, as_data: bool, cluster: Cluster
) -> None:
    """Forget the run record of NAME and KEY. The next caller runs the work again, as attempt 1.

    This starts nothing. To run a job of `lockd cron` again, use `lockd cron FILE --run NAME` instead.

    Before you use --job, remove the job from the crontab on all hosts. A running `lockd cron` puts it back otherwise.

    It requires the identity that ran the work, or the admin role. Only an admin can forget a cancelled run, and the
    history says who did. If there is no such record, or the work is running, the exit code is 1.

    \b
    Examples:
      lockd runs forget index/GRCh38 v110
      lockd runs forget cron/backup 2026-03-29/1d
      lockd runs forget cron/old-report --job
      lockd runs forget --prefix thumbnails/
    """
    if prefix is not None:
        if name is not None or job:
            raise click.UsageError("--prefix cannot be combined with NAME, KEY or --job")
        _forget_prefix(prefix, cluster, as_data=as_data or output == "json")
        return
    if name is None:
        raise click.UsageError(f"pass NAME or --prefix; for the names, {see('runs list')}")
    if job == (run_key is not None):
        raise click.UsageError(f"pass either KEY or --job; for the keys, {see('runs list')}")
    with connected(cluster) as client:
        is_forgotten = _forget_job(client, name) if run_key is None else client.forget_run(name, run_key)
    if as_data or output == "json":
        print_json({"name": name, "key": run_key or "", "forgotten": is_forgotten})
    if is_forgotten:
        return
    if run_key is None:
        exits.fail(_not_a_job(name), exits.ANSWER_IS_NO)
    exits.fail(f"{escaped(name)} has no record with the key {escaped(run_key)}; {see('runs list')}", exits.ANSWER_IS_NO)


def _forget_job(client: LockdClient, name: str) -> bool:
    from lockd_client import CallFailed

    try:
        return client.forget_job(name)
    except CallFailed as error:
        if error.reason != "BUSY":
            raise
        problem = f"{escaped(name)} is paused, and forgetting it would let it start again"
        exits.fail(f"{problem}. Resume it first:\n{command_line('runs resume', name)}", exits.ANSWER_IS_NO)


def _forget_prefix(prefix: str, cluster: Cluster, *, as_data: bool) -> None:
    if not prefix:
        raise click.UsageError("--prefix is empty, which would forget all records and let all work run again")
    with connected(cluster) as client:
        from lockd_client._operator import forget_runs

        forgotten, kept = forget_runs(client, prefix)
    if as_data:
        print_json({"prefix": prefix, "forgotten": forgotten, "kept": kept})
    elif forgotten:
        print_stderr(f"forgot {_records(forgotten)}")
    if kept:
        exits.fail(
            f"kept {_records(kept)} of work that is running, was cancelled, or that another identity ran",
            exits.ANSWER_IS_NO,
        )
    if not forgotten:
        note_wildcard(prefix, "runs forget --prefix")
        exits.fail(f"no run records begin with {escaped(prefix)}; {see('runs list')}", exits.ANSWER_IS_NO)


def _records(count: int) -> str:
    return f"{count:,} run record{'' if count == 1 else 's'}"


def _run_row(record: RunRecord) -> tuple[str, ...]:
    return (
        escaped(record.name),
        escaped(record.key),
        state_of(record),
        describe_failure(record),
        str(record.attempts),
        local_time(record.ended or record.began),
        "" if record.ended is None else duration(max(0.0, record.ended - record.began)),
        escaped(record.owner),
        "" if record.expires_in is None else duration(record.expires_in),
    )
