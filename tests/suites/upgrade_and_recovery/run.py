"""Runs an upgrade, a rollback, a new peer secret, a repair and a restore on one cluster, under load.

A second, new cluster then has its lost leader removed. No lock may be lost before the disks are, and none may ever be
held twice. Prometheus watches all this, and may raise only the alerts that are true. A third cluster has the problems
that must raise one.
"""

import os
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import click

from lockd.raft.safeguards import row_count
from tests.compatibility.released import NEWEST, unpack_code
from tests.integration.checks import held_through
from tests.suites.faults.trial import Trial
from tests.suites.faults.workloads.catalog import WORKLOADS
from tests.suites.faults.workloads.holders import HELD
from tests.suites.faults.workloads.host import RELIABLE
from tests.suites.upgrade_and_recovery import procedures
from tests.suites.upgrade_and_recovery.alerts import raise_and_end_alerts
from tests.suites.upgrade_and_recovery.holders import TTL_S, Contest
from tests.suites.upgrade_and_recovery.hosts import Hosts
from tests.suites.upgrade_and_recovery.prometheus import Prometheus, watching
from tests.support.load import LoadProcesses

LOAD = [name for name, kind in WORKLOADS.items() if kind.is_default and name != "holders"]
"""The drill has holders of its own, which outlive the other workloads, and half of which run the old release."""

STEPS = {
    "upgrade with the version held": procedures.try_upgrade,
    "roll back": procedures.roll_back,
    "upgrade for good": procedures.upgrade_for_good,
    "replace the peer secret": procedures.replace_peer_secret,
    "start a node with the old secret": procedures.return_with_old_secret,
    "repair a diverged node": procedures.repair_diverged_node,
}

NODE_ABSENT = {"LockdNodeDown", "LockdNotReady", "LockdPeerLags", "LockdCallsFail"}
TRUE_ALERTS: Mapping[object, set[str]] = {
    procedures.return_with_old_secret: NODE_ABSENT,
    procedures.repair_diverged_node: {*NODE_ABSENT, "LockdReplicasDiverged"},
    procedures.remove_lost_leader: NODE_ABSENT,
    procedures.restore: {"LockdNoLeader", "LockdNodeDown", "LockdNotReady", "LockdCallsFail"},
}
"""These procedures may raise alerts. The others, which include all rolling restarts, must raise none."""


def check_row_counts(hosts: Hosts) -> None:
    """Checks that no node has ever started with another number of rows than it wrote."""
    assert [line for node in hosts.nodes.values() for line in node.log_events(row_count.MISMATCH)] == []


def maintain(
    hosts: Hosts, prometheus: Prometheus, contests: list[Contest], steps: Mapping[str, Callable[[Hosts], None]]
) -> None:
    """Runs the steps during which no call may fail, no lock may be lost, and no sound node may diverge."""

    def check_health() -> None:
        check_row_counts(hosts)
        hosts.lockd("backup", str(hosts.folder / "step.backup"))  # It makes the nodes compare their state.
        assert [problem for status in hosts.statuses().values() for problem in status.problems] == []
        for contest in contests:
            contest.check_held()

    held = held_through(hosts, 1, HELD)
    with LoadProcesses(None, hosts.client_environments(len(RELIABLE))) as load:
        trial = Trial(hosts, load, check_health)
        addresses = {id: node.host for id, node in hosts.nodes.items()}
        trial.start_workloads(LOAD, addresses, seed=1, rate=30, pace=10, ttl=TTL_S)
        for name, step in steps.items():
            with prometheus.allowing(TRUE_ALERTS.get(step, set())):
                trial.do(name, partial(step, hosts))
        trial.end()
    assert all(held_through(hosts, id, HELD) == held for id in hosts.nodes)


def recover(hosts: Hosts, contests: list[Contest], processes: ExitStack) -> None:
    """Loses all disks while locks are held, including two that the backup lacks, and restores the cluster."""
    click.echo("lose all disks and restore: ", nl=False)
    began, backup = time.monotonic(), str(hosts.folder / "last.backup")
    hosts.lockd("backup", backup)
    contests = [*contests, Contest(hosts, "after-the-backup", processes)]
    # A holder that renews its lock soon learns that it is missing. This one relies on its lease until the end.
    lease_ends_at = time.monotonic() + TTL_S
    hosts.lockd("lock", "never-renewed", "--ttl", f"{TTL_S}s")
    last_token = max(held_through(hosts, 1).values())
    procedures.lose_all_disks(hosts)
    procedures.restore(hosts, backup)
    with hosts.client() as client, client.lock("never-renewed") as lock:
        assert time.monotonic() >= lease_ends_at, "a lock was granted again before its lease had ended"
        assert lock.token > last_token
    for contest in contests:
        contest.check_passed_on()
    check_row_counts(hosts)
    hosts.lockd("doctor")
    click.echo(f"{time.monotonic() - began:.0f} s")


def shrink(folder: Path) -> None:
    """Removes the lost leader of a cluster whose members have never changed."""
    with Hosts(folder) as hosts, ExitStack() as processes:
        hosts.start()
        hosts.wait()
        steps = {"remove the lost leader of a new cluster": procedures.remove_lost_leader}
        prometheus = processes.enter_context(watching(hosts))
        maintain(hosts, prometheus, [Contest(hosts, "holder", processes)], steps)


@click.command()
def main() -> None:
    """Follow the manual through an upgrade, a rollback, a new peer secret, a repair, a restore and a removal."""
    os.environ["GRPC_VERBOSITY"] = "NONE"  # gRPC would log every node that is killed.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # Unwind the stack, so that no node is left running.
    if not shutil.which("prometheus"):
        raise click.ClickException("this suite needs Prometheus, which is in Debian's package prometheus")
    folder = Path(tempfile.mkdtemp(prefix="lockd-drill-"))
    click.echo(f"starting on {NEWEST}, logs in {folder}")
    with Hosts(folder / "cluster", unpack_code(NEWEST, folder / NEWEST)) as hosts, ExitStack() as processes:
        hosts.start()
        hosts.wait(is_old=True)
        contests = [Contest(hosts, "old-holder", processes, is_old=True), Contest(hosts, "new-holder", processes)]
        prometheus = processes.enter_context(watching(hosts))
        maintain(hosts, prometheus, contests, STEPS)
        with prometheus.allowing(TRUE_ALERTS[procedures.restore]):
            recover(hosts, contests, processes)
            prometheus.let_pass(150)  # LockdCallsFail outlasts the last failure by five minutes.
        for name in sorted(TRUE_ALERTS[procedures.restore]):
            prometheus.wait_for_end(name)
    shrink(folder / "new-cluster")
    raise_and_end_alerts(folder / "alerts")
    click.echo("no lock was lost before the disks were, and none had two holders")
    shutil.rmtree(folder)  # After a failure the folder is kept for inspection.


if __name__ == "__main__":
    main()
