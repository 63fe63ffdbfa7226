"""Implements `lockd history`, which shows past holds and waits, and how they ended."""

import math
import sys
from dataclasses import asdict, replace
from functools import partial
from typing import TYPE_CHECKING

import click

from lockd.cli import exits
from lockd.cli.connect import Cluster, connected
from lockd.cli.filters import visible_prefixes_with_note
from lockd.cli.options import (
    cluster_options,
    last_option,
    output_option,
)
from lockd.cli.output import terminal
from lockd.cli.output.hints import SHORTENED, note_more, note_wildcard, with_options
from lockd.cli.output.locks import SHARED, describe_mode
from lockd.cli.output.terminal import is_terminal, print_json, print_stderr
from lockd.cli.output.text import CUT, aligned, duration, local_time
from lockd.cli.params import NAME
from lockd.cli.periods import PointInTime
from lockd.escape import escaped
from lockd.run.descriptions import describe_asker, describe_cause
from lockd.wording import actor

if TYPE_CHECKING:
    from lockd_client import History, HistoryEntry, LockdClient

_HEADINGS = (
    "NAME",
    "START",
    "HELD FOR",
    "WAITED",
    "REFUSED",
    "TOKEN",
    "KEY",
    "ATTEMPT",
    "MODE",
    "OWNER",
    "IDENTITY",
    "ENDED",
    "REASON",
    "ASKED BY",
)
_FLEXIBLE = ("OWNER", "NAME", "KEY", "ENDED", "IDENTITY", "REASON", "ASKED BY")
_SPARE = ("IDENTITY", "REASON", "ASKED BY", "MODE")
_INTERVENTIONS = {
    "CANCELLED": "cancelled",
    "UNCANCELLED": "cancellation undone",
    "PAUSED": "paused",
    "RESUMED": "resumed",
}


@click.command("history", short_help="Show who held a lock, when, and how each hold ended.")
@click.argument("name", type=NAME, required=False)
@click.option("--prefix", is_flag=True, help="Show all locks whose names begin with NAME.")
@last_option
@click.option("--at", "moment", type=PointInTime(), metavar="WHEN", help="Show only entries that were active at WHEN.")
@click.option(
    "--since", type=PointInTime(), metavar="WHEN", help="Show only entries that were active at or after WHEN."
)
@output_option
@cluster_options
def history_command(
    name: str | None, prefix: bool, limit: int, moment: float | None, since: float | None, output: str, cluster: Cluster
) -> None:
    """Show who held the lock NAME, when and for how long, how long they waited for it, and how each hold ended.
    Requests that waited without getting the lock are included, and so are cancellations and pauses, and who undid
    them. A tree lock is found under its prefix.

    Each attempt at a scheduled job has one row, and the hosts that only stood by have none. JSON has every record.

    The newest entries come first. With --prefix, or without NAME, they are grouped by lock name.

    WHEN is a duration before now (90m, 2h, 3d), a time of day (03:00), or a date and time ("2026-12-31 03:00").

    REFUSED counts the attempts that a hold turned away. By default, entries are kept for 30 days, and short holds that
    were in nobody's way for 7. A busy cluster keeps less.

    \b
    Examples:
      lockd history nightly-report
      lockd history nightly-report --at 03:00
      lockd history db/ --prefix --since 2h
      lockd history --since 1h
    """
    if moment is not None and since is not None:
        exits.fail("--at and --since cannot be combined", exits.USAGE)
    begin, end = (moment, moment) if moment is not None else (since or 0, math.inf)
    with connected(cluster) as client:
        read = partial(_read, client, limit=limit + 1, since=begin, until=end, condensed=output != "json")
        if name and not prefix:
            found = read(name, "")
        else:
            found = _joined([read("", each) for each in visible_prefixes_with_note(client, name or "")])
    if len(found.entries) > limit:  # The extra entry only shows that there are more.
        found = replace(found, entries=found.entries[:limit], is_whole=False)
    if not found.entries:
        note_wildcard(name or "", "history", "--prefix")
    if output == "json":
        print_json(_content(found))
        return
    lines = table(found.entries, names=prefix or not name) if found.entries else []
    for line in lines:
        click.echo(line)
    complete_since = found.complete_since or 0
    if not lines:
        what = "no history is kept" if begin < complete_since else "no history"
        print_stderr(f"{what}{f' for {escaped(name)}' if name else ''}{' at that time' if begin else ''}")
        if name and name.endswith("/") and not prefix:
            print_stderr(f"To include all locks that begin with it:\n  {with_options('--prefix')}")
    reaches_back = found.is_whole or any(each.end and (each.began or 0) < complete_since for each in found.entries)
    if reaches_back and begin < complete_since:
        print_stderr(f"Entries before {local_time(complete_since)} may be missing.")
    if lines and not found.is_whole:
        note_more(len(found.entries), "entries")
    if is_terminal(sys.stdout) and any(CUT in line for line in lines):
        print_stderr(SHORTENED)


def _read(
    client: LockdClient, name: str, prefix: str, *, limit: int, since: float, until: float, condensed: bool
) -> History:
    from lockd_client import history

    flow = history.read(name, prefix, limit, since, until, condensed=condensed)
    return client._transport.run(flow)  # noqa: SLF001 - the client's own method returns every record


def _joined(parts: list[History]) -> History:
    """Joins the histories of several prefixes."""
    return replace(
        parts[0],
        entries=tuple(entry for part in parts for entry in part.entries),
        is_whole=all(part.is_whole for part in parts),
        complete_since=max(part.complete_since or 0 for part in parts) or None,
    )


def _content(found: History) -> dict[str, object]:
    content = asdict(found)
    for each in content["entries"]:
        each["others"] = [{"name": name, "mode": mode} for name, mode in each["others"]]
    return content


def table(entries: tuple[HistoryEntry, ...], *, names: bool) -> list[str]:
    has_modes = any(each.mode == SHARED or each.tree for each in entries)
    rows = [
        (
            escaped(each.name) if names else "",
            local_time(each.began) if each.began is not None else "?",
            duration(each.lasted) if each.token else "",
            _waited(each),
            str(each.refused or ""),
            str(each.token or ""),
            escaped(each.key),
            str(each.attempt or ""),
            describe_mode(each.mode, is_tree=bool(each.tree), held_slots=each.held_slots) if has_modes else "",
            escaped(each.owner),
            escaped(each.identity),
            _describe_end(each),
            escaped(each.reason),
            describe_asker(each.asked) if each.asked else "",
        )
        for each in entries
    ]
    return aligned(_HEADINGS, rows, terminal.width(), flexible=_FLEXIBLE, spare=_SPARE)


def _waited(each: HistoryEntry) -> str:
    if each.token or each.end in _INTERVENTIONS:
        return duration(each.waited) if each.waited else ""
    return duration(each.lasted)


def _describe_end(each: HistoryEntry) -> str:
    """Describes how a hold or a wait ended, for the ENDED column."""
    if each.end is None:
        return "still held"
    if each.end in _INTERVENTIONS:
        length = f" for {duration(each.pause)}" if each.pause else ""
        text = f"{_INTERVENTIONS[each.end]}{length} by {escaped(actor(each.by, each.by_identity)) or 'an admin'}"
        return f"{text}: {escaped(each.why)}" if each.why else text
    if not each.token:
        return f"not granted: {escaped(each.why)}"
    if each.replaced_by:
        return f"{escaped(each.why) or 'replaced'}, now token {each.replaced_by}"
    word = str(each.end).lower()
    if each.succeeded and word == "released":
        return "succeeded"
    cause = describe_cause(each)
    if cause and word == "released":
        return f"failed: {cause}"
    if each.by or each.by_identity:
        word += f" by {escaped(actor(each.by, each.by_identity))}"
    if each.key:
        word += " after success" if each.succeeded else " without success"
    if cause and each.failure != "broken":
        word += f" ({cause})"
    return f"{word}: {escaped(each.why)}" if each.why else word
