"""transfer: another node leads."""

import time
from typing import TYPE_CHECKING

import click

from lockd.cli import exits
from lockd.cli.connect import Cluster, connected
from lockd.cli.options import (
    cluster_options,
    output_option,
)
from lockd.cli.output.locks import as_json
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client import LockdClient

PAUSE_S = 0.1


@click.command("transfer", short_help="Have another node lead.")
@click.option("--to", type=click.IntRange(min=1), metavar="N", help="The node that is to lead. Default: any other.")
@output_option
@cluster_options
def transfer_command(to: int | None, output: str, cluster: Cluster, timeout: float) -> None:
    """Have another node lead the cluster. No lock is lost, and no call fails: some take a moment longer.

    A node that is stopped hands over by itself. This is for the times before: when a host is about to be slow, or to
    choose who leads. It takes the role admin.

    If the node that is to lead is down or lags behind, the exit code is 1, and the leader goes on.

    \b
    Example:
      lockd transfer --to 2 --cluster /etc/lockd/cluster.yml
    """
    with connected(cluster, timeout) as client:
        before, after = _transfer(client, to or 0, time.monotonic() + timeout)
    if output == "json":
        click.echo(as_json({"before": before, "leader": after}))
    elif before == after:
        click.echo(f"node {after} leads already")
    else:
        click.echo(f"node {after} leads; before it was node {before}")


def _transfer(client: "LockdClient", to: int, until: float) -> tuple[int, int]:
    """Who led, and who leads now. The lead may change by itself while it is asked for: so it is asked for again."""
    from lockd_client import CallFailed, Unavailable
    from lockd_client._sync.operator import transfer

    before = 0
    while True:
        status = client.status()
        before = before or status.leader_id
        if to and status.leader_id == to:
            return before, to
        if not to and before != status.leader_id:
            return before, status.leader_id
        try:
            if status.leader_address:
                return before, transfer(client, status.leader_address, to)
            raise Unavailable(f"node {status.node_id} knows no leader", reason="NO_LEADER", endpoints=client.endpoints)
        except Unavailable:
            if time.monotonic() >= until:
                raise
            time.sleep(PAUSE_S)
        except CallFailed as error:
            if error.reason != "BUSY":
                raise
            exits.fail(escaped(error.last_error.partition("BUSY: ")[2]), exits.ANSWER_IS_NO)
