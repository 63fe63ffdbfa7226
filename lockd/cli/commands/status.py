"""Implements `lockd status`, which queries every node and shows the results as a table."""

import os
import sys
import time
from collections.abc import Collection
from dataclasses import asdict
from typing import TYPE_CHECKING

import click

from lockd.cli import exits
from lockd.cli.connect import Cluster, connected
from lockd.cli.diagnosis.convergence import Convergence
from lockd.cli.diagnosis.queries import query_nodes
from lockd.cli.options import (
    cluster_options,
    output_option,
)
from lockd.cli.output import terminal
from lockd.cli.output.terminal import print_json, print_stderr
from lockd.cli.output.text import duration
from lockd.cli.params import DurationRange
from lockd.diagnosis.findings import largest_cluster, quotas
from lockd.diagnosis.health import (
    StatusResult,
    endpoints_by_cluster,
    expiring,
    health,
    pending_upgrade,
    reported_problems,
    reported_warnings,
    second_peer_secret,
    several_clusters,
    slowness_of,
    tolerance_of,
    uncounted_voters,
    why_no_leader,
)
from lockd.diagnosis.slowness import SLOW_ROUND_TRIP_S
from lockd.diagnosis.tolerance import behind
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client import Status

_FLEXIBLE = ("ADDRESS",)
_BUILD = ("COMMIT", "VERSION")
_SPARE = ("CLUSTER", "MACHINE", *_BUILD, "CLOCK", "SESSIONS", "LEADER", "APPLIED", "TERM")
"""A narrow terminal drops these columns, in this order."""
_HEADINGS = (
    "NODE",
    "ADDRESS",
    "ROLE",
    "LEADER",
    "TERM",
    "APPLIED",
    "CLOCK",
    "LOCKS",
    "WAITERS",
    "SESSIONS",
    "LINK",
    "CLUSTER",
    "MACHINE",
    "VERSION",
    "COMMIT",
)
WAIT_S, WAIT_PAUSE_S = 60.0, 0.2
_DEFAULT = ("127.0.0.1:2080",)  # These are the endpoints of a client that has no configuration.


@click.command("status", short_help="Show the status of the nodes.")
@click.option(
    "--wait",
    type=DurationRange(),
    is_flag=False,
    flag_value=WAIT_S,
    metavar="[DURATION]",
    help="Wait up to this long (60s if omitted) until all nodes are up and caught up, and there is a leader.",
)
@output_option
@cluster_options
def status_command(wait: float | None, output: str, cluster: Cluster) -> None:
    """Show which nodes are up, which is the leader, and whether the cluster can grant locks.

    The command queries the nodes given by --endpoint, --cluster or LOCKD_ENDPOINTS. By default, it queries
    127.0.0.1:2080 and that node's peers. LINK shows whether a node can reach its peers and keeps up with the leader,
    CLUSTER is its cluster ID, and MACHINE is the machine version in force. VERSION and COMMIT name the build that it
    runs. Problems that the nodes have noticed, such as slow disks, slow links or a node from another cluster, are
    printed on stderr. On a terminal, the last line says how many more nodes may fail.

    The exit code is 69 if no node knows a leader. That is the case without a quorum (more than half of the voters),
    when no lock can be granted or released.

    Use --wait between the steps of a rolling restart. If the cluster is not ready in time, the exit code is 1, and
    stderr shows what is missing.

    \b
    Examples:
      lockd status --endpoint 10.0.0.1 --endpoint 10.0.0.2 --endpoint 10.0.0.3
      lockd status --wait 120 --cluster /etc/lockd/cluster.yml
    """
    with connected(cluster) as client:
        is_default = client.endpoints == _DEFAULT and not cluster.endpoints and not os.environ.get("LOCKD_ENDPOINTS")
        convergence, end = Convergence(), time.monotonic() + (wait or 0)
        while True:
            answers = query_nodes(client, client.endpoints)
            if is_default:
                answers += query_nodes(client, _peers(answers))
            missing = [] if wait is None or answers[0].refusal else convergence.missing(answers)
            if not missing or time.monotonic() >= end:
                break
            time.sleep(WAIT_PAUSE_S)
        refusals = [answer.refusal for answer in answers]
        if refusals[0] is not None and None not in refusals:
            raise refusals[0]
    if output == "json":
        print_json([_json(answer) for answer in answers])
    else:
        rows = [_row(answer, _behind(answers)) for answer in answers]
        terminal.print_table(_HEADINGS, rows, flexible=_FLEXIBLE, spare=_spare_columns(answers))
    statuses = [answer.status for answer in answers if answer.status is not None]
    messages = dict.fromkeys(escaped(each.message) for each in reported_problems(statuses))
    slow = slowness_of(largest_cluster(answers))
    for line in filter(None, [several_clusters(answers), *messages, *slow.disk_reports(), *slow.link_reports()]):
        print_stderr(f"lockd: {line}")
    unreachable = [escaped(answer.error) for answer in answers if answer.status is None]
    if not any(answer.status is not None and answer.status.leader_id for answer in answers):
        exits.fail("\n".join([why_no_leader(answers), *unreachable]), exits.UNAVAILABLE)
    used_up = [*(finding.what for finding in quotas(statuses)), *reported_warnings(statuses)]
    unfinished = [*pending_upgrade(answers), *second_peer_secret(answers)]
    uncounted = [] if missing or several_clusters(answers) else uncounted_voters(answers)
    for line in (*unreachable, *uncounted, *expiring(answers, cluster.cluster), *unfinished, *used_up):
        print_stderr(f"lockd: {line}")
    if missing:
        exits.fail("\n".join([f"the cluster is not ready after {duration(wait or 0)}:", *missing]), exits.ANSWER_IS_NO)
    if output == "text" and (terminal.is_terminal(sys.stdout) or uncounted):
        ids = list(endpoints_by_cluster(answers))
        if len(ids) < 2:  # A narrow terminal has no CLUSTER column.
            print_stderr("".join(f"cluster {escaped(id)}: " for id in ids) + health(answers))


def _peers(answers: tuple[StatusResult, ...]) -> tuple[str, ...]:
    return tuple(peer.address for answer in answers if answer.status for peer in answer.status.peers)


def _spare_columns(answers: tuple[StatusResult, ...]) -> tuple[str, ...]:
    """Returns the columns that a narrow terminal may leave out. It always shows that nodes run different builds."""
    builds = {(answer.status.version, answer.status.commit) for answer in answers if answer.status}
    return _SPARE if len(builds) < 2 else tuple(column for column in _SPARE if column not in _BUILD)


def _behind(answers: tuple[StatusResult, ...]) -> set[int]:
    """Returns the voters that do not count towards the quorum, and the learners that do not keep up with the leader."""
    leaders = [answer.status for answer in answers if answer.status and answer.status.role == "leader"]
    return {*tolerance_of(answers).uncounted, *(node for leader in leaders for node in behind(leader))}


def _row(answer: StatusResult, lagging: Collection[int] = ()) -> tuple[str, ...]:
    status = answer.status
    if status is None:
        return ("?", answer.endpoint, "no answer", *["-"] * (_HEADINGS.index("CLUSTER") - 3), "", "", "", "")
    down = ",".join(str(peer.node_id) for peer in status.peers if not peer.connected)
    slow = ",".join(str(peer.node_id) for peer in status.peers if peer.round_trip > SLOW_ROUND_TRIP_S)
    is_learner = any(member.node_id == status.node_id and member.part == "learns" for member in status.members)
    if status.node_id in lagging:
        link = "behind"
    elif slow:
        link = f"slow to {slow}"
    elif status.peers:
        link = "ok"
    else:
        link = "-"
    return (
        str(status.node_id),
        answer.endpoint,
        "learner" if is_learner else escaped(status.role),
        str(status.leader_id) if status.leader_id else "none",
        str(status.term),
        str(status.applied_index),
        duration(status.clock_ms / 1000),
        *_totals(status),
        f"down to {down}" if down else link,
        escaped(status.cluster_id),
        str(status.version_in_force or "-"),
        escaped(status.version),
        escaped(status.commit),
    )


def _totals(status: Status) -> tuple[str, str, str]:
    """Returns the cells LOCKS, WAITERS and SESSIONS. Nodes hide these totals from a token restricted to prefixes."""
    if status.prefixes:
        return "-", "-", "-"
    return str(status.held_locks), str(status.waiters), str(status.sessions)


def _json(answer: StatusResult) -> dict[str, object]:
    if answer.status is None:
        return {"endpoint": answer.endpoint, "error": answer.error}
    return {"endpoint": answer.endpoint, **asdict(answer.status)}
