"""Implements `lockd watch`, which prints lock events as they happen."""

import signal
import sys
import time
from collections.abc import Callable
from dataclasses import asdict
from functools import partial
from typing import TYPE_CHECKING

import click

from lockd.cli import exits
from lockd.cli.completion import candidates
from lockd.cli.connect import Cluster, connected
from lockd.cli.filters import visible_prefixes_with_note
from lockd.cli.options import (
    cluster_options,
    output_option,
)
from lockd.cli.output.hints import command_line, note_wildcard
from lockd.cli.output.locks import describe_mode
from lockd.cli.output.terminal import as_json, is_terminal, print_stderr
from lockd.cli.output.text import duration, local_time
from lockd.cli.params import TEXT
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client import Event, LockdClient, Status

_KIND_WIDTH = len("delay ended")


@click.command("watch", short_help="Print lock events as they happen.")
@click.argument("prefix", default="", type=TEXT, shell_complete=candidates.names)
@click.option(
    "--from",
    "revision",
    type=click.IntRange(min=1),
    metavar="REVISION",
    help="Start at this revision, which may be in the past. Default: only new events.",
)
@output_option
@cluster_options
def watch_command(prefix: str, revision: int | None, output: str, cluster: Cluster) -> None:
    """Print the events of all locks, or of those whose names begin with PREFIX, until you press Ctrl-C.

    Each line has the revision, the time, the kind of event, the locks and the owner. The time is the local time of day
    on a terminal, and seconds on the cluster clock in a pipe. With -o json, each line is one object.

    If a node fails, the watch continues on another without missing events. To resume later, pass the last revision plus
    1 to --from. Nodes keep only recent events, and the exit code is 65 if the ones you ask for are gone.

    \b
    Examples:
      lockd watch db/
      lockd watch --from 4711 -o json
    """
    note_wildcard(prefix, "watch")
    try:
        with connected(cluster) as client:
            watched = _one_prefix(client, prefix)
            show: Callable[[Event], str] = _json if output == "json" else _line
            if output == "text" and is_terminal(sys.stdout):
                status = client.status()
                show, revision = partial(_line_with_time, status), revision or status.revision + 1
                what = f"locks that begin with {escaped(watched)}" if watched else "all locks"
                print_stderr(f"Watching {what}. Times are {time.strftime('%Z')}. Press Ctrl-C to stop.")
            for event in client.watch(watched, revision or 0):
                click.echo(show(event))
    except KeyboardInterrupt:
        signal.signal(signal.SIGINT, signal.SIG_IGN)  # A second Ctrl-C must not interrupt the exit.
        sys.exit(exits.INTERRUPTED)


def _one_prefix(client: LockdClient, prefix: str) -> str:
    """Narrows a prefix to what the caller's access token may see. Exits if that leaves several prefixes."""
    seen = visible_prefixes_with_note(client, prefix)
    if len(seen) > 1:
        lines = [command_line("watch", each) for each in seen]
        exits.fail("\n".join(["a watch covers only one prefix. Try one of these:", *lines]), exits.NOPERM)
    return seen[0]


def _json(event: Event) -> str:
    content = asdict(event)
    content["wants"] = [{"name": name, "mode": mode} for name, mode in event.wants]
    return as_json(content)


def _line(event: Event) -> str:
    return _format(event, f"{event.clock_ms / 1000:.3f}s")


def _line_with_time(status: Status, event: Event) -> str:
    """Gives a new event this host's time, and a past one its age, because the cluster clock skips outages."""
    age = duration((status.clock_ms - event.clock_ms) / 1000)
    return _format(event, local_time(time.time()) if event.revision > status.revision else f"{age} ago")


def _format(event: Event, moment: str) -> str:
    kind = event.kind.lower().replace("_", " ")
    names = ", ".join(_describe_want(event, name, mode) for name, mode in event.wants)
    who = [f"token {event.token}"] if event.token else []
    if event.key:
        who.append(f"key {escaped(event.key)}")
    if event.pause:
        who.append(f"for {duration(event.pause)}")
    if event.replaces:
        who.append(f"replaces {event.replaces}")
    if event.replaced_by:
        who.append(f"replaced by {event.replaced_by}")
    if event.owner:
        who.append(escaped(event.owner))
    if event.by or event.by_identity:
        who.append(_breaker(event))
    line = f"{event.revision}  {moment}  {kind:{_KIND_WIDTH}}  {names}  {', '.join(who)}"
    return (f"{line}: {escaped(event.reason)}" if event.reason else line).rstrip()


def _describe_want(event: Event, name: str, mode: str) -> str:
    """Returns the name of a lock, with its mode unless it is a plain exclusive lock."""
    held_slots, take = event.held_slots.get(name, ()), event.take.get(name, 0)
    kind = describe_mode(mode, is_tree=name in event.trees, held_slots=held_slots, take=take)
    return escaped(name) if kind == "exclusive" else f"{escaped(name)} ({kind})"


def _breaker(event: Event) -> str:
    """Describes who broke a hold, asked for it or intervened, by their own label and their authenticated identity."""
    known = ", ".join(escaped(each) for each in (event.by_identity, event.by_credential) if each)
    return f"by {escaped(event.by)} ({known})" if event.by and known else f"by {escaped(event.by) or known}"
