"""Implements `lockd doctor`, which checks a cluster and its cluster.yml for problems and suggests fixes."""

import os
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import click

from lockd.cli import exits
from lockd.cli.connect import Cluster, connected
from lockd.cli.diagnosis.freezes import describe_freezes, restored_freezes
from lockd.cli.diagnosis.jobs import describe_jobs, failed_or_overdue_jobs
from lockd.cli.diagnosis.queries import query_cluster
from lockd.cli.options import (
    cluster_options,
    output_option,
)
from lockd.cli.output.hints import command_line
from lockd.cli.output.terminal import print_json, print_wrapped
from lockd.cli.output.text import counted
from lockd.diagnosis import findings
from lockd.diagnosis.findings import Finding
from lockd.diagnosis.health import StatusResult, endpoints_by_cluster, health, tolerance_of
from lockd.diagnosis.slowness import SLOW_WRITE_S
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd.config import Config
    from lockd.config.hosts import HostLookups

PROBES, PROBE_BYTES = 8, 4096


@click.command("doctor", short_help="Check a cluster for problems.")
@click.option("--json", "as_data", is_flag=True, help="Same as -o json.")
@output_option
@cluster_options
def doctor_command(as_data: bool, output: str, cluster: Cluster) -> None:
    """Check a cluster for problems, and suggest a fix for each. This command changes nothing.

    It shows the cluster ID and how many more nodes may fail. It reports members that do not keep up with the leader,
    nodes from another cluster, duplicate node IDs and replicas that have diverged. If the nodes cannot decide which
    state is right, it shows how to compare them and how to choose one.

    It also checks that the nodes can reach each other, use the same cluster.yml and version, have enough disk space,
    fast disks and fast links, agree on the time and have certificates that do not expire soon. It reports limits that
    have refused three or more calls in the last five minutes, any Redis command that was refused in that time, quotas
    and limits that are nearly used up, and client certificates that expire soon.

    With --cluster, it validates that file too. On a node's host, this includes host names, certificates and secrets,
    and the disk if the node is down.

    The exit code is 1 if it finds a problem. It also mentions scheduled jobs that have failed or are overdue, and
    freezes that came back with a restore, but these do not change the exit code.

    \b
    Example:
      lockd doctor --cluster /etc/lockd/cluster.yml
    """
    with connected(cluster) as client:
        answers = query_cluster(client)
        jobs = failed_or_overdue_jobs(client, answers)
        freezes = restored_freezes(client, answers)
    found = [
        *findings.diagnose(answers, cluster.cluster, command_line),
        *(_check_file(cluster.cluster, answers) if cluster.cluster else ()),
    ]
    clusters, ours = endpoints_by_cluster(answers), findings.largest_cluster(answers)
    has_leader = any(answer.status and answer.status.leader_id for answer in ours)
    if as_data or output == "json":
        cluster_id = next(iter(clusters)) if len(clusters) == 1 else None
        content = {"ok": not found, "cluster_id": cluster_id, "clusters": clusters, "findings": found}
        tolerated = tolerance_of(ours).failures if has_leader else None
        notes = {"jobs": jobs, "restored_freezes": freezes}
        print_json({**content, "tolerated_failures": tolerated, **notes})
    else:
        for id, endpoints in clusters.items():
            click.echo(escaped(f"Cluster {id}: {', '.join(endpoints)}"))
        if has_leader:
            print_wrapped(health(ours))
        for each in found:
            print_wrapped(f"{each.about}: {each.what}", f"    {each.do}")
        if jobs:
            print_wrapped(describe_jobs(jobs))
        if freezes:
            print_wrapped(*describe_freezes(freezes))
        if found:
            click.echo(f"{counted(len(found), 'problem')} found")
        elif jobs:
            click.echo(f"{counted(len(jobs), 'failed or overdue job')} found")
        else:
            click.echo(f"No problems found on {counted(len(answers), 'node')}")
    raise SystemExit(exits.ANSWER_IS_NO if found else 0)


def _check_file(file: Path, answers: tuple[StatusResult, ...]) -> Iterator[Finding]:
    """Yields the problems in cluster.yml, which it loads the way that each node on this host would."""
    from lockd.config import ConfigError, Flags
    from lockd.config.cluster_file import parse, read_cluster
    from lockd.config.hosts import HostLookups
    from lockd.config.load import inspect_config

    up = {answer.status.node_id for answer in answers if answer.status}
    nodes = parse(read_cluster(file), str(file)).nodes
    hosts = HostLookups()
    hosts.prefetch(node.host for node in nodes)
    for node in nodes:
        if not hosts.is_local(node.host):
            yield from _check_host_name(node.host, hosts)
            continue
        try:
            config, warnings = inspect_config(Flags(cluster=file, id=node.id), hosts=hosts)
        except ConfigError as error:
            if not _is_denied(error):  # Only the node's user may read its keys and secrets.
                yield Finding("cluster.yml", escaped(str(error)), "The node cannot start until you fix this.")
            continue
        for warning in warnings:
            yield Finding("cluster.yml", f"node {node.id}: {escaped(warning)}", "The node also logs this at startup.")
        if node.id not in up:
            yield from _check_disk(config)


def _is_denied(error: BaseException) -> bool:
    """Returns whether an error comes from a file that this user may not use."""
    return isinstance(error, PermissionError) or (error.__context__ is not None and _is_denied(error.__context__))


def _check_host_name(host: str, hosts: HostLookups) -> Iterator[Finding]:
    """Yields a problem if the name of another host does not resolve, or resolves to loopback."""
    from lockd.config.validate import is_loopback

    if error := hosts.failure(host):
        yield Finding("names", f"{escaped(host)} does not resolve: {error}", "Check DNS and /etc/hosts.")
    elif not is_loopback(host) and all(map(is_loopback, hosts.addresses(host))):
        yield Finding("names", f"{escaped(host)} resolves to loopback", "It is another host, so fix /etc/hosts.")


def _check_disk(config: Config) -> Iterator[Finding]:
    """Checks the free space and the write latency of a stopped node's data directory, using a temporary file."""
    data_dir = config.data_dir
    if data_dir is None or not os.access(data_dir, os.W_OK):
        return
    usage = os.statvfs(data_dir)
    free, size = usage.f_bavail * usage.f_frsize, usage.f_blocks * usage.f_frsize
    if free < min(findings.LOW_DISK_BYTES, size // findings.LOW_DISK_DIVISOR):
        left = f"{findings.amount(free)} of {findings.amount(size)} free"
        yield Finding("disks", f"{escaped(str(data_dir))} has {left}", "Free up disk space, then start the node.")
    try:
        with tempfile.TemporaryFile(dir=data_dir) as probe:
            began = time.monotonic()
            for _ in range(PROBES):
                probe.write(bytes(PROBE_BYTES))
                probe.flush()
                os.fsync(probe.fileno())
            took_s = (time.monotonic() - began) / PROBES
    except OSError as error:
        yield Finding(
            "disks",
            f"{escaped(str(data_dir))} cannot be written: {error.strerror}",
            "The node cannot start until you fix this.",
        )
        return
    if took_s > SLOW_WRITE_S:
        what = f"a synced write to {escaped(str(data_dir))} takes {took_s * 1000:.0f} ms"
        yield Finding("disks", what, "Every lock waits for this disk. Check what else writes to it (iostat -x 1).")
