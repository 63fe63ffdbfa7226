"""Implements `lockd grace`, which shows or shortens the wait of a cluster that was restored from a backup."""

import time
from typing import TYPE_CHECKING, NamedTuple

import click

from lockd.cli import exits
from lockd.cli.connect import Cluster, connected
from lockd.cli.diagnosis.queries import query_nodes
from lockd.cli.options import cluster_options, output_option, yes_option
from lockd.cli.output import terminal
from lockd.cli.output.hints import see
from lockd.cli.params import DURATION
from lockd.escape import escaped
from lockd.wording import duration

if TYPE_CHECKING:
    from lockd_client import LockdClient

PAUSE_S = 0.2


class _Running(NamedTuple):
    """A running grace period, with the address of the node that reported it."""

    endpoint: str
    message: str


@click.command("grace", short_help="Show or shorten a restored cluster's wait.")
@click.option("--end", is_flag=True, help="End the grace period now.")
@click.option("--end-in", type=DURATION, help="End the grace period after this time, unless it ends sooner anyway.")
@yes_option
@output_option
@cluster_options
def grace_command(end: bool, end_in: float | None, yes: bool, output: str, cluster: Cluster) -> None:
    """Show or shorten the grace period, during which a cluster that was restored from a backup grants nothing.

    Locks acquired after the backup are not in it, but their holders may still be working. End the grace period only
    when they have all been stopped, or when the old cluster has been down for longer than the longest TTL that your
    programs use. Otherwise a lock can have two holders. Shortening it requires the admin role.

    The grace period does not begin to run until all nodes of the new cluster have started. At first, only the
    restored node knows the tokens from `lockd token create`, so include it in your endpoints if you use one.

    \b
    Examples:
      lockd grace
      lockd grace --end --cluster /etc/lockd/cluster.yml
      lockd grace --end-in 10m --yes
    """
    if end and end_in is not None:
        raise click.UsageError("--end and --end-in cannot be used together")
    remaining = 0.0 if end else end_in
    with connected(cluster) as client:
        from lockd_client._operator import shorten_grace

        running = _find(client, time.monotonic() + cluster.timeout, from_any_node=remaining is None)
        if running is None:
            _print(output, "no grace period is running: the cluster is serving", is_running=False)
            return
        if remaining is None:
            _print(output, running.message, is_running=True)
            return
        if not yes:
            when = f"in {duration(remaining)}" if remaining else "now"
            terminal.confirm(f"A lock can get two holders unless all old holders are gone {when}. Start the cluster?")
        remaining = shorten_grace(client, running.endpoint, remaining)
    message = f"the grace period ends in {duration(remaining)}" if remaining else "the grace period has ended"
    _print(output, message, is_running=remaining > 0)


def _print(output: str, message: str, *, is_running: bool) -> None:
    if output == "json":
        terminal.print_json({"is_running": is_running, "message": message})
    else:
        terminal.print_wrapped(escaped(message))


def _find(client: LockdClient, until: float, *, from_any_node: bool) -> _Running | None:
    """Returns the running grace period, or None if the cluster has a leader.

    Unless `from_any_node` is set, only the answer of the node that times the period counts. Nodes that have just
    started may not answer, or know of neither, so this asks again until the deadline, and then exits.
    """
    endpoints = dict.fromkeys(client.endpoints)
    while True:
        answers = query_nodes(client, tuple(endpoints))
        what = f"no node reports a grace period or a leader. Start all nodes, and {see('status')}"
        asked = len(endpoints)
        for answer in answers:
            status = answer.status
            for problem in status.problems if status else ():
                if status and problem.kind == "grace_period":
                    if from_any_node or problem.node_id == status.node_id:
                        return _Running(answer.endpoint, problem.message)
                    what = f"nothing was changed, because node {problem.node_id}, which was restored, does not answer"
                    endpoints |= {peer.address: None for peer in status.peers if peer.node_id == problem.node_id}
        if len(endpoints) > asked:
            continue
        if any(answer.status and answer.status.leader_id for answer in answers):
            return None
        if refusal := next((answer.refusal for answer in answers if answer.refusal), None):
            raise refusal
        if time.monotonic() >= until:
            errors = [escaped(answer.error) for answer in answers if answer.status is None]
            exits.fail("\n".join([what, *errors]), exits.UNAVAILABLE)
        time.sleep(PAUSE_S)
