"""Implements `lockd list`, `lockd info` and `lockd wait`, which read locks without changing them."""

import math
import queue
import sys
import threading
import time
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

import click

from lockd.cli import exits
from lockd.cli.completion import candidates
from lockd.cli.connect import TIMEOUT_S, Cluster, connected
from lockd.cli.filters import is_full_label, owner_matches, visible_prefixes_with_note
from lockd.cli.options import (
    cluster_options,
    cluster_options_without_timeout,
    output_option,
)
from lockd.cli.output.hints import SHORTENED, note_wildcard
from lockd.cli.output.locks import describe_blockers, info_json, is_free, summarise_lock
from lockd.cli.output.tables import holders_table, locks_table, waiters_table
from lockd.cli.output.terminal import is_terminal, print_json, print_stderr
from lockd.cli.output.text import CUT
from lockd.cli.output.wait_status import WaitReporter
from lockd.cli.params import NAME, TEXT, WAIT
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client import Event, Holder, LockdClient, LockdError, LockInfo, Waiter

NODE_TIMEOUT_MIN_S = 1.0
"""`wait` gives a node at least this long to respond, even if --timeout is shorter."""

_NON_FREEING_EVENTS = ("GRANTED", "WAITING", "ASKED")
"""Events of these kinds cannot make a lock free."""


@click.command("list", short_help="List held locks.")
@click.argument("prefix", default="", type=TEXT, shell_complete=candidates.names)
@click.option(
    "--owner",
    type=TEXT,
    default="",
    shell_complete=candidates.owners,
    help="Show only the locks of this user (ann), user on a host (ann@web1), process (ann@web1:812) or host (@web1).",
)
@click.option(
    "--mode",
    type=click.Choice(["exclusive", "shared", "slots", "tree"]),
    help="Show only locks in this mode, only semaphores, or only tree locks.",
)
@click.option("--waiters", is_flag=True, help="Also show waiters, in queue order.")
@output_option
@cluster_options
def list_command(prefix: str, owner: str, mode: str | None, waiters: bool, output: str, cluster: Cluster) -> None:
    """List all held locks, or those whose names begin with PREFIX. PREFIX is plain text, not a pattern: use ci/, not
    'ci/*'. Tree locks that cover PREFIX are listed too.

    An access token that is restricted to prefixes shows only the locks under them. On a terminal, long values are
    shortened to fit. Piped output is complete.

    \b
    Examples:
      lockd list
      lockd list db/ --owner ann --waiters
    """
    with connected(cluster) as client:
        from lockd_client import Mode

        only = {"exclusive": Mode.EXCLUSIVE, "shared": Mode.SHARED, "slots": Mode.SHARED}.get(mode or "")
        exact = owner if is_full_label(owner) else ""  # The node can filter only by a full label.
        held: tuple[Holder, ...] = ()
        waiting: tuple[Waiter, ...] = ()
        for each in visible_prefixes_with_note(client, prefix):
            held += tuple(hold for hold in client.list(each, exact, mode=only) if _matches(hold, owner, mode))
            if waiters:
                waiting += tuple(one for one in client.waiters(each, exact, mode=only) if _matches(one, owner, mode))
    if output == "json":
        print_json({"holders": held, "waiters": waiting} if waiters else {"holders": held})
    elif held or waiting:
        lines = locks_table(held, waiting)
        click.echo("\n".join(lines))
        if is_terminal(sys.stdout) and any(CUT in line for line in lines):
            print_stderr(SHORTENED)
    else:
        print_stderr("no matching locks are held" if prefix or owner or mode else "no locks are held")
    if not held and not waiting:
        note_wildcard(prefix, "list")


def _matches(each: Holder | Waiter, owner: str, mode: str | None) -> bool:
    """Applies the parts of --owner and --mode that the node cannot. It reports slots as shared."""
    is_semaphore = bool(getattr(each, "held_slots", None) or getattr(each, "take", None))
    has_mode = {"shared": not is_semaphore, "slots": is_semaphore, "tree": bool(each.tree)}.get(mode or "", True)
    return has_mode and owner_matches(each.owner, owner)


@click.command("info", short_help="Show the holders and waiters of one lock.")
@click.argument("name", type=NAME)
@output_option
@cluster_options
def info_command(name: str, output: str, cluster: Cluster) -> None:
    """Show the holders of the lock NAME, and its waiters in queue order. Tree locks that cover NAME are included.

    AGE is how long each has held the lock or waited for it.

    \b
    Example:
      lockd info db/main
    """
    with connected(cluster) as client:
        info = client.get(name, limit=None)
    if is_free(info):
        note_wildcard(name, "list")
    if output == "json":
        print_json(info_json(info))
        return
    click.echo(summarise_lock(info), err=is_free(info))
    if info.holders:
        click.echo("\nHolders")
        click.echo("\n".join(holders_table(info.holders)))
    if info.waiters:
        click.echo("\nWaiters")
        click.echo("\n".join(waiters_table(info.waiters, info.clock_ms)))


@click.command("wait", short_help="Wait until a lock is free, without acquiring it.")
@click.argument("name", type=NAME)
@click.option(
    "--timeout",
    "seconds",
    type=WAIT,
    default=math.inf,
    help="Exit with 1 if the lock is not free after this long. 0 checks once. Default: forever.",
)
@output_option
@cluster_options_without_timeout
def wait_command(name: str, seconds: float, output: str, cluster: Cluster) -> None:
    """Wait until the lock NAME is free: it has no holder, no waiters and no lock delay.

    This does not acquire the lock. To wait and then acquire it, use `lockd lock NAME --wait forever`.

    \b
    Example:
      lockd wait db/main --timeout 60 && echo free
    """
    note_wildcard(name, "list")
    began = time.monotonic()
    with connected(replace(cluster, timeout=max(NODE_TIMEOUT_MIN_S, min(seconds, TIMEOUT_S)))) as client:
        report = WaitReporter().report if seconds and is_terminal(sys.stderr) else lambda _info: None
        info = _wait_until_free(client, name, began + seconds, report)
    if output == "json":
        print_json({**info_json(info), "waited": round(time.monotonic() - began, 3)})
    if not is_free(info):
        exits.fail("\n".join([f"{escaped(name)} is not free", *describe_blockers(info)]), exits.ANSWER_IS_NO)


def _wait_until_free(client: LockdClient, name: str, end: float, report: Callable[[LockInfo], None]) -> LockInfo:
    """Waits until the lock is free or the monotonic time `end`, and returns its last state.

    `report` is called with each state in which the lock is not free.
    """
    from lockd_client import Compacted

    while True:
        revision = client.status().revision
        info = client.get(name)
        if is_free(info) or time.monotonic() >= end:
            return info
        report(info)
        # The revision was read before get(), so no change can be missed.
        events = _LockEvents(client, name, revision + 1)
        try:
            while events.wait(end):
                info = client.get(name)
                if is_free(info):
                    return info
                report(info)
        except Compacted:
            continue
        return info


def _concerns(event: Event, name: str) -> bool:
    return any(name == of for of, _ in event.wants) or name.startswith(event.trees)


class _LockEvents:
    """Watches for events that may have freed a lock, starting at a revision.

    It reads them in a background thread, because a watch has no timeout.
    """

    def __init__(self, client: LockdClient, name: str, revision: int) -> None:
        self._queue: queue.SimpleQueue[LockdError | None] = queue.SimpleQueue()
        arguments = (client, name, revision)
        threading.Thread(target=self._read, args=arguments, name="lockd-wait", daemon=True).start()

    def _read(self, client: LockdClient, name: str, revision: int) -> None:
        from lockd_client import LockdError

        try:
            for event in client.watch(name, revision):
                if event.kind not in _NON_FREEING_EVENTS and _concerns(event, name):
                    self._queue.put(None)
        except LockdError as error:  # This includes the client being closed.
            self._queue.put(error)

    def wait(self, end: float) -> bool:
        """Returns whether an event arrives before the monotonic time `end`. An error of the watch is raised here."""
        left = max(0.0, end - time.monotonic())
        try:
            error = self._queue.get(timeout=None if math.isinf(left) else left)
        except queue.Empty:
            return False
        if error is not None:
            raise error
        return True
