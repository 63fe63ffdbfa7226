"""Implements `lockd ask`, which asks holders to release their locks."""

from dataclasses import replace
from typing import TYPE_CHECKING

import click

from lockd.cli import exits
from lockd.cli.connect import Cluster, connected
from lockd.cli.filters import user_at_host
from lockd.cli.options import cluster_options, output_option
from lockd.cli.output.hints import note_wildcard
from lockd.cli.output.locks import describe_hold
from lockd.cli.output.terminal import print_json, print_wrapped
from lockd.cli.params import NAME, REASON, TEXT, TOKEN
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client import Holder, LockdClient


@click.command("ask", short_help="Ask the holders of a lock to release it.")
@click.argument("name", type=NAME)
@click.option("--reason", type=REASON, required=True, help="Why you need the lock. The holders see this.")
@click.option("--tree", is_flag=True, help="Ask the holders of every name that begins with NAME.")
@click.option("--token", type=TOKEN, metavar="TOKEN", help="Ask only the holder with this fencing token.")
@click.option("--owner", type=TEXT, help="Who asks. Default: user@host.")
@output_option
@cluster_options
def ask_command(
    name: str, reason: str, tree: bool, token: int | None, owner: str | None, output: str, cluster: Cluster
) -> None:
    """Ask the holders of the lock NAME to release it, and list them. If there are none, the exit code is 1.

    This forces nothing, and does not wait. A holder reacts only if it listens, as `lockd run --when-asked` does. A
    holder that was asked before keeps the first request. A request cannot be withdrawn.

    \b
    Examples:
      lockd ask reindex --reason "deploy at 14:00"
      lockd ask db/staging/ --tree --reason "disk swap"
    """
    with connected(cluster) as client:
        holders = _holders(client, name, token, tree=tree)
        owner = user_at_host() if owner is None else owner
        asked = _ask(client, holders, reason, owner)
        if token is None:
            asked += _ask_successors(client, holders, asked, reason, owner)
    if output == "json":
        print_json({"name": name, "holders": asked})
    elif asked:
        print_wrapped(*(line for holder in asked for line in describe_hold(holder)))
    if not asked:
        note_wildcard(name, "list")
        what = f"any name that begins with {escaped(name)}" if tree else escaped(name)
        exits.fail(f"token {token} does not hold {what}" if token else f"nobody holds {what}", exits.ANSWER_IS_NO)


def _holders(client: LockdClient, name: str, token: int | None, *, tree: bool) -> list[Holder]:
    from lockd_client import _operator

    if tree:
        return [holder for holder in client.list(name) if token in (None, holder.token)]
    if token is None:
        return list(client.holders(name))
    hold = _operator.hold(client, name, token)
    return [hold] if hold else []


def _ask_successors(
    client: LockdClient, holders: list[Holder], asked: list[Holder], reason: str, owner: str
) -> list[Holder]:
    """Asks again by name where a hold had ended, because its holder may only have converted it."""
    reached = {holder.token for holder in asked}
    names = dict.fromkeys(holder.name for holder in holders if holder.token not in reached)
    found = [holder for name in names for holder in client.ask(name, reason=reason, owner=owner)]
    return [holder for holder in found if holder.token not in reached]


def _ask(client: LockdClient, holders: list[Holder], reason: str, owner: str) -> list[Holder]:
    """Asks each hold once, even if it has several locks. Returns the holders that had not released them by then."""
    tokens = dict.fromkeys(holder.token for holder in holders)
    asks = {token: client.ask_hold(token, reason=reason, owner=owner) for token in tokens}
    return [replace(holder, asked=asks[holder.token]) for holder in holders if asks[holder.token]]
