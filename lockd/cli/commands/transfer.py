"""Implements `lockd transfer`, which transfers leadership to another node."""

import time
from contextlib import suppress
from typing import TYPE_CHECKING

import click

from lockd.cli import exits
from lockd.cli.connect import Cluster, connected, explanation
from lockd.cli.options import (
    cluster_options,
    output_option,
)
from lockd.cli.output.terminal import print_json
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client import LockdClient

PAUSE_S = 0.1


@click.command("transfer", short_help="Transfer leadership to another node.")
@click.option("--to", type=click.IntRange(min=1), metavar="N", help="ID of the new leader. Default: any other voter.")
@output_option
@cluster_options
def transfer_command(to: int | None, output: str, cluster: Cluster) -> None:
    """Transfer leadership to another node, for example before maintenance. Requires the admin role.

    No lock is lost and no call fails, although some calls take a moment longer. You do not need this before stopping a
    node, because a leader transfers leadership when it shuts down.

    If the target is down or lagging, the leader does not change and the exit code is 1. The new leader ignores the
    priorities in cluster.yml for ten minutes.

    \b
    Example:
      lockd transfer --to 2 --cluster /etc/lockd/cluster.yml
    """
    with connected(cluster) as client:
        before, after = _transfer(client, to or 0, time.monotonic() + cluster.timeout)
    if to and after != to:
        exits.fail(f"node {to} did not take over; node {after} is now the leader", exits.ANSWER_IS_NO)
    if output == "json":
        print_json({"before": before, "leader": after})
    elif before == after:
        click.echo(f"node {after} is already the leader")
    else:
        click.echo(f"node {after} is now the leader (was node {before})")


def _transfer(client: LockdClient, to: int, until: float) -> tuple[int, int]:
    """Transfers leadership to node `to` (0 for any), and returns the IDs of the old and the new leader.

    It retries until the deadline `until`, because the leader may change while the request is in flight.
    """
    from lockd_client import CallFailed, LockdError, Unavailable
    from lockd_client._operator import transfer

    before = 0
    while True:
        status = client.status()
        before = before or status.leader_id
        if to and status.leader_id == to:
            with suppress(LockdError):  # The node leads already. This only makes it ignore priorities for a while.
                transfer(client, status.leader_address, to)
            return before, to
        if not to and status.leader_id not in (0, before):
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
            exits.fail(escaped(explanation(error)), exits.ANSWER_IS_NO)
