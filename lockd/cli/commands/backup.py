"""Implements `lockd backup`, which saves a cluster's state, and `lockd restore`, which starts a new cluster from it."""

import sys
import time
from collections.abc import Iterator
from contextlib import nullcontext
from dataclasses import asdict
from functools import partial
from itertools import chain
from pathlib import Path
from typing import IO, TYPE_CHECKING

import click

from lockd.cli import exits
from lockd.cli.backup.target import open_target
from lockd.cli.connect import Cluster, connected
from lockd.cli.options import (
    cluster_options_without_timeout,
    node_options,
    output_option,
    timeout_option,
)
from lockd.cli.output import terminal
from lockd.cli.output.hints import see
from lockd.cli.output.progress import Progress
from lockd.cli.output.terminal import as_json, print_json, print_stderr
from lockd.cli.output.text import counted, duration, shell_word
from lockd.cli.params import DurationRange
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd.backup.format import Backup, BackupHeader

TIMEOUT_S = 60.0
STDIN = "-"


@click.command("backup", short_help="Save the cluster's state to a file.")
@click.argument("file", type=click.Path(allow_dash=True, readable=False))
@click.option("--allow-incomplete", is_flag=True, help="Exit with 0 even if the backup may lack the latest changes.")
@output_option
@cluster_options_without_timeout
@timeout_option(TIMEOUT_S, "How long to wait for a node to respond, or to send the next part of the backup.")
def backup_command(file: str, allow_incomplete: bool, output: str, cluster: Cluster) -> None:
    """Save a consistent snapshot of the locks, waiters, sessions, run records and access tokens to FILE. The nodes keep
    serving. Requires the admin role.

    The backup comes from the first node that reaches the leader and whose state another node confirms. If there is
    none, the backup may lack the latest changes. It is still written, but the command prints a warning, keeps the
    previous FILE under another name, and exits with 75. A node whose state has diverged gives no backup.

    A regular file is replaced only once the new backup is verified and on disk. If it holds a backup of another
    cluster, or one with later changes, that is kept under another name. Symbolic links are followed. Pipes and devices
    are written to directly, so a failure leaves partial output there, and - means stdout.

    Use `lockd restore` to create a cluster from the backup, and `lockd restore --check FILE` to verify it. The backup
    does not include lock history, cluster.yml, certificates or secrets.

    \b
    Examples:
      lockd backup /backups/lockd-$(date +%F).backup
      lockd backup - | ssh backups "cat > lockd-$(date +%F).backup"
    """
    with open_target(file, cluster.timeout) as target:
        head, size = _fetch(target.file, cluster)
        from lockd.cli.backup.previous import reason_to_keep

        difference = reason_to_keep(target.replaces, head) if target.replaces else ""
        target.keeps_previous = bool(difference) or not head.is_complete
    kept = str(target.kept) if target.kept else None
    if not head.is_complete:
        warning = (
            "no node reached a leader and had its state confirmed, so the backup may lack the cluster's latest "
            f"changes. It has the data of node {head.node}; {see('status')}."
        )
        print_stderr(f"lockd: warning: {warning}")
    elif difference:
        print_stderr(f"lockd: warning: {difference}")
    if kept:
        print_stderr(f"lockd: the previous backup was kept as {escaped(kept)}")
    if not target.is_stdout:
        summary = f"{escaped(file)}: {_counts(head)}, as of {head.taken}, from node {head.node}"
        parts = {"file": str(Path(file)), "bytes": size, "kept": kept, **asdict(head)}
        click.echo(as_json(parts) if output == "json" else summary)
    if not head.is_complete and not allow_incomplete:
        exits.fail(
            "the backup was written, but may be incomplete. To accept that, pass --allow-incomplete", exits.TEMPFAIL
        )


def _fetch(file: IO[bytes], cluster: Cluster) -> tuple[BackupHeader, int]:
    """Copies a backup from the cluster into the file, verifies its checksum, and returns its header and its size."""
    with connected(cluster) as client, Progress() as progress:
        from lockd.backup.format import BadBackup, Verifier
        from lockd.cli.backup.source import open_backup

        verifier = Verifier()
        try:
            progress.set("waiting for a node", 0, 0)
            source = open_backup(client, cluster.timeout)
            for part in chain([source.first], source.rest):
                verifier.add(part.data)
                file.write(part.data)
                activity = "saving records" if part.data else "comparing the nodes"
                progress.set(activity, part.records, part.records_all)
            verifier.finish()
        except BadBackup as error:
            exits.fail(f"the data that the node sent {escaped(str(error))}", exits.SOFTWARE)
    return source.head, verifier.size


def _read(file: str, shown: str) -> Backup:
    """Reads and verifies the backup that `restore` was given. Exits with the reason if it is invalid."""
    from lockd.backup.format import BadBackup, read_file

    if file == STDIN and (sys.stdin is None or terminal.is_terminal(sys.stdin)):
        exits.fail("- means standard input: redirect it from a backup, or pipe one in", exits.USAGE)
    try:
        with nullcontext(sys.stdin.buffer) if file == STDIN else open(file, "rb") as opened, Progress() as progress:
            return read_file(opened, partial(progress.set, "checking records"))
    except BadBackup as error:
        exits.fail(f"{shown} {escaped(str(error))}", exits.DATA)
    except OSError as error:
        exits.fail(f"{shown} cannot be read: {error.strerror}", exits.IO)
    except MemoryError:
        exits.fail(f"{shown} cannot be read: it does not fit in memory", exits.IO)


@click.command("restore", short_help="Create a new cluster from a backup.")
@click.argument("file", type=click.Path(allow_dash=True))
@node_options
@click.option(
    "--grace",
    type=DurationRange(max_days=365),
    help="How long the new cluster waits on its first start. Default: ask on a terminal, or else limits.ttl_max_ms.",
)
@click.option("--without-tokens", is_flag=True, help="Do not restore the access tokens made with `lockd token create`.")
@click.option("--check", is_flag=True, help="Only verify FILE and show what it contains.")
@output_option
def restore_command(
    file: str,
    cluster: Path | None,
    id: int | None,
    data_dir: Path | None,
    grace: float | None,
    without_tokens: bool,
    check: bool,
    output: str,
) -> None:
    """Create a node's data directory from a backup, to start a new cluster. With - as FILE, read the backup from stdin.

    Restore on one node only. The others start with empty data directories and copy the state from that node. The
    cluster starts serving once all its nodes are running. A data directory that is not empty is refused, and so is a
    cluster that already has locks.

    Locks that were held at the time of the backup are still held, with the same owners and fencing tokens. Every lease
    and session starts afresh. New fencing tokens are far higher than any that the old cluster can have issued.

    Locks acquired after the backup are not in it, so the new cluster grants nothing until their leases must have
    expired. This grace period is the longest TTL that the old or the new cluster allows, which is one day by default.
    If you have stopped all clients of the old cluster, skip it with --grace 0, or end it later with `lockd grace
    --end`.

    \b
    Examples:
      lockd restore --check lockd.backup
      lockd restore lockd.backup --cluster /etc/lockd/cluster.yml
      zcat lockd.backup.gz | lockd restore --check -
    """
    shown = "standard input" if file == STDIN else escaped(file)
    found = _read(file, shown)
    if not found.header.agrees_with(found.records):
        problem = (
            f"{shown} has {found.records} records, but its node had {found.header.records} in memory, so it may "
            "contain a released lock: see docs/runbooks.md#a-nodes-disk-differs-from-its-memory"
        )
        if check:
            exits.fail(problem, exits.DATA)
        print_stderr(f"lockd: warning: {problem}")
    if check:
        parts = {"file": str(Path(file)), **asdict(found.header)}
        click.echo(as_json(parts) if output == "json" else f"{shown} is valid: {_summary(found)}")
        return
    from lockd.backup.rebase import ClockBehind, rebase_state
    from lockd.backup.restore import NotEmpty, make_directory, require_empty
    from lockd.config import ConfigError, Flags, load
    from lockd.persistence.errors import StoreError

    try:
        config = load(Flags(cluster=cluster, id=id, data_dir=data_dir, insecure=True))
        assert config.data_dir is not None
        require_empty(config.data_dir)
        now_ms = int(time.time() * 1000)
        change = rebase_state(found.state, now_ms - found.header.taken_unix_ms, now_ms, keeps_tokens=not without_tokens)
        safe_ms = max(config.limits.ttl_max_ms, found.header.ttl_max_ms, change.longest_ttl_ms)
        grace_ms = _choose_grace_ms(safe_ms) if grace is None else round(grace * 1000)
        with Progress() as progress:
            make_directory(config.data_dir, found, config.me.id, grace_ms, partial(progress.set, "writing records"))
    except ConfigError as error:
        exits.fail(escaped(str(error)), exits.CONFIG)
    except (NotEmpty, StoreError) as error:
        exits.fail(escaped(str(error)), exits.IO)
    except ClockBehind:
        exits.fail(
            f"the backup was taken at {found.header.taken}, which is in the future by this host's clock. Set the clock "
            "first, because new fencing tokens depend on it",
            exits.DATA,
        )
    others = [node.id for node in config.nodes if node.id != config.me.id]
    if config.data_dir_is_default:
        _warn_of_default_directory(config.data_dir, cluster, config.me.id)
    if output == "json":
        parts = {"data_dir": str(config.data_dir), "node": config.me.id, "others": others}
        parts |= {"first_token": change.first_token, "grace_ms": grace_ms, "backup": found.header}
        print_json(parts)
        print_stderr(f"lockd: {_explain_grace(grace_ms, safe_ms)}")
        return
    terminal.print_wrapped(
        f"{escaped(str(config.data_dir))} has {_summary(found)}",
        *_next_steps(found, others, change.first_token, without_tokens),
        "",
        _explain_grace(grace_ms, safe_ms),
    )


def _warn_of_default_directory(directory: Path, cluster: Path | None, node: int) -> None:
    """Says which node reads a restore that was given no destination, and how to restore for any other."""
    if cluster is None:
        cause = "without --cluster or --data-dir"
        options = ""
        others = "Nodes that use a cluster.yml"
        remedy = "--cluster FILE"
    else:
        cause = f"because {escaped(str(cluster))} has no data_dir"
        options = f"--cluster {shell_word(str(cluster))} --id {node} "
        others = "Nodes of another user, or with another --data-dir,"
        remedy = "their --data-dir"
    print_stderr(
        f"lockd: warning: {cause}, the backup was restored to your user's default directory. This node reads it:\n"
        f"  lockd serve {options}--data-dir {shell_word(str(directory))}\n"
        f"{others} would start empty, and grant the held locks again. For them, delete that directory, and restore "
        f"again with {remedy}."
    )


def _choose_grace_ms(safe_ms: int) -> int:
    """Returns the grace period for a restore without --grace. An operator at a terminal is asked for it."""
    if not (terminal.is_terminal(sys.stdin) and terminal.is_terminal(sys.stderr)):
        return safe_ms
    safe = duration(safe_ms / 1000)
    print_stderr(
        "Locks acquired after the backup are not in it, and their holders may still be working. The new cluster must\n"
        f"wait until those locks have expired, and a TTL can be up to {safe}. Enter the longest TTL that your\n"
        "programs use, or 0 if you have stopped them all. You can also shorten the wait later, with `lockd grace`."
    )

    def parse(text: str) -> int:
        return safe_ms if text == safe else round(1000 * DurationRange(max_days=365).convert(text, None, None))

    return int(click.prompt("Grace period", default=safe, value_proc=parse, err=True))


def _explain_grace(grace_ms: int, safe_ms: int) -> str:
    """Says how long the new cluster waits, why, and how to shorten the wait."""
    if not grace_ms:
        return (
            "The new cluster has no grace period. Before you start it, stop all clients of the old cluster, because "
            "they may hold locks that were acquired after the backup."
        )
    limit = (
        "No TTL can be longer than that (limits.ttl_max_ms)."
        if grace_ms >= safe_ms
        else f"That does not cover a lock with a longer TTL, which can be up to {duration(safe_ms / 1000)}."
    )
    return (
        f"The new cluster grants nothing for {duration(grace_ms / 1000)} after all its nodes have started, because "
        f"locks that were acquired after the backup may still be in use. {limit} Once all their holders have been "
        "stopped, end the wait with `lockd grace --end`."
    )


def _next_steps(found: Backup, others: list[int], first_token: int, without_tokens: bool) -> Iterator[str]:
    yield f"Held locks stay held, and their leases restart. New fencing tokens start at {first_token}."
    if found.header.runs:
        yield "Work that succeeded after the backup has no run record, and may run again: see `lockd runs list`."
    if found.header.tokens and not without_tokens:
        yield "Access tokens that were revoked after the backup are valid again: see `lockd token list`."
    yield ""
    yield "Next steps:"
    yield "  stop every node of the old cluster that is still running"
    if others:
        which = f"nodes {', '.join(map(str, others))}" if len(others) > 1 else f"node {others[0]}"
        yield f"  empty the data director{'ies' if len(others) > 1 else 'y'} of {which}, and do not restore there"
    yield f"  start {'all nodes' if others else 'the node'}"


def _summary(found: Backup) -> str:
    head = found.header
    missing = "" if head.is_complete else "; the cluster could not confirm it, so the latest changes may be missing"
    return f"{_counts(head)}, as of {head.taken}, from node {head.node} of lockd {escaped(head.lockd)}{missing}"


def _counts(head: BackupHeader) -> str:
    counts = {"lock": head.locks, "waiter": head.waiters, "lease": head.leases, "access token": head.tokens}
    if head.runs:
        counts["run record"] = head.runs
    parts = [counted(count, noun) for noun, count in counts.items()]
    return f"{', '.join(parts[:-1])} and {parts[-1]}"
