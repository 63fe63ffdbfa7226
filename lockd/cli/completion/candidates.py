"""Fetches lock names, fencing tokens, owners and addresses from a node for shell completion.

If no node responds in time, there are no candidates.
"""

from collections.abc import Callable
from dataclasses import fields, replace
from itertools import islice
from typing import TYPE_CHECKING, Any

import click
from click.shell_completion import CompletionItem

from lockd.cli.connect import Cluster
from lockd.cli.filters import visible_prefixes
from lockd.cli.output.locks import describe_holder, is_freeze
from lockd.cli.output.text import counted, duration
from lockd.escape import escaped
from lockd.run.descriptions import describe_attempt

if TYPE_CHECKING:
    from lockd_client import Holder, LockdClient

    Items = list[CompletionItem[str]]


TIMEOUT_S = 1.0
"""The timeout for fetching candidates is short, because the user is waiting after pressing Tab."""
CANDIDATES_MAX = 200
RECORDS_MAX = 5000
"""Completion reads at most this many run records."""
_SIGNALS = ("TERM", "INT", "HUP", "QUIT", "USR1", "USR2", "KILL")


def names(ctx: click.Context, _param: click.Parameter, incomplete: str) -> Items:
    """Completes the names of held locks, and describes each by its holder."""
    found: dict[str, Holder] = {}
    for holder in _held(ctx, incomplete):
        if holder.name.startswith(incomplete):  # The list also has the tree locks above the prefix.
            found.setdefault(holder.name, holder)
    return [
        CompletionItem(name, help=f"{escaped(holder.owner)}, {duration(holder.age)}") for name, holder in found.items()
    ]


def tokens(ctx: click.Context, _param: click.Parameter, incomplete: str) -> Items:
    """Completes the fencing tokens of the holders of the lock that the command line names."""
    name = ctx.params.get("name") or next(iter(ctx.params.get("names") or ()), None)
    held = [holder for holder in _held(ctx, str(name)) if holder.name == name] if name else []
    return [
        CompletionItem(str(holder.token), help=describe_holder(holder))
        for holder in held
        if str(holder.token).startswith(incomplete)
    ]


def semaphores(ctx: click.Context, _param: click.Parameter, incomplete: str) -> Items:
    """Completes the names of semaphores that have a size or a holder."""
    found = {holder.name: "in use" for holder in _held(ctx, incomplete) if holder.held_slots}
    sizes = _query(ctx, lambda client: [s for p in visible_prefixes(client, incomplete) for s in client.list_sizes(p)])
    found |= {each.name: f"{each.held} of {counted(each.size, 'slot')} held" for each in sizes[:CANDIDATES_MAX]}
    return [CompletionItem(name, help=help) for name, help in sorted(found.items())]


def run_names(ctx: click.Context, _param: click.Parameter, incomplete: str) -> Items:
    """Completes the names that have run records or are scheduled jobs."""

    def query(client: LockdClient) -> list[str]:
        found = set[str]()
        for prefix in visible_prefixes(client, incomplete):
            found.update(record.name for record in islice(client.runs(prefix), RECORDS_MAX))
            found.update(job.name for job in client.periodic_jobs(prefix))
        return sorted(found)

    return [CompletionItem(name) for name in _query(ctx, query)[:CANDIDATES_MAX]]


def run_keys(ctx: click.Context, _param: click.Parameter, incomplete: str) -> Items:
    """Completes the keys of the lock that the command line names, and describes each by its last attempt."""
    records = _query(ctx, lambda client: list(islice(client.runs(name=ctx.params["name"]), RECORDS_MAX)))
    matching = [record for record in records if record.key.startswith(incomplete)]
    return [CompletionItem(record.key, help=describe_attempt(record)) for record in matching[:CANDIDATES_MAX]]


def freezes(ctx: click.Context, _param: click.Parameter, incomplete: str) -> Items:
    """Completes the frozen prefixes, and describes each by its owner and reason."""
    return [
        CompletionItem(holder.tree, help=escaped(f"{holder.owner}: {holder.reason}"))
        for holder in _held(ctx, incomplete)
        if is_freeze(holder) and holder.tree.startswith(incomplete)
    ]


def signals(_ctx: click.Context, _param: click.Parameter, incomplete: str) -> Items:
    """Completes the names of the signals that programs commonly handle."""
    return [CompletionItem(name) for name in _SIGNALS if name.startswith(incomplete)]


def owners(ctx: click.Context, _param: click.Parameter, incomplete: str) -> Items:
    """Completes the user@host labels of the current holders."""
    labels = {holder.owner.rpartition(":")[0] or holder.owner for holder in _held(ctx, "")}
    return [CompletionItem(label) for label in sorted(labels) if label.startswith(incomplete)]


def endpoints(ctx: click.Context, _param: click.Parameter, incomplete: str) -> Items:
    """Completes the addresses of the configured nodes and their peers."""

    def query(client: LockdClient) -> list[str]:
        return [*client.endpoints, *(peer.address for peer in client.status().peers)]

    return [CompletionItem(each) for each in dict.fromkeys(_query(ctx, query)) if each.startswith(incomplete)]


def _held(ctx: click.Context, prefix: str) -> list[Holder]:
    def query(client: LockdClient) -> list[Holder]:
        return [hold for seen in visible_prefixes(client, prefix) for hold in islice(client.list(seen), CANDIDATES_MAX)]

    return _query(ctx, query)


def _query[T](ctx: click.Context, query: Callable[[LockdClient], list[T]]) -> list[T]:
    """Runs a query with the connection options that are already on the command line. Returns nothing if it fails."""
    from lockd_client import LockdError

    given: dict[str, Any] = {each.name: ctx.params[each.name] for each in fields(Cluster) if ctx.params.get(each.name)}
    try:
        with replace(Cluster(**given), timeout=TIMEOUT_S).client() as client:
            return query(client)
    except LockdError, click.ClickException, OSError:
        return []
