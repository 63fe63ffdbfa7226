"""Causes the problems that must raise an alert, and checks that each alert ends after the remedy that it gives."""

import os
import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from tests.suites.upgrade_and_recovery.hosts import Hosts
from tests.suites.upgrade_and_recovery.prometheus import Prometheus, watching
from tests.support.cluster import ROOT
from tests.support.eventually import TIMEOUT_S

CONNECTIONS_MAX = 40


def shell(hosts: Hosts, command: str, *, succeeds: bool = True) -> str:
    """Runs a command line in the operator's folder, on a machine that is set up as a client, and returns its output."""
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    ended = subprocess.run(
        ["sh", "-c", command],
        cwd=hosts.folder,
        env=hosts.client_environments(1)[0] | {"PATH": path},
        capture_output=True,
        text=True,
        timeout=2 * TIMEOUT_S,
    )
    assert (ended.returncode == 0) == succeeds, f"{command}:\n{ended.stdout}{ended.stderr}"
    return ended.stdout + ended.stderr


def change_leader(hosts: Hosts, prometheus: Prometheus) -> None:
    """Transfers leadership, kills the next leader, and then hides the third from Prometheus. Nothing may fire."""
    with prometheus.allowing():
        shell(hosts, "lockd transfer")
        leader = hosts.wait_until_healthy()
        hosts.kill(leader)
        hosts.start(leader)
        prometheus.scrape(hosts.others(hosts.wait_until_healthy()))
        prometheus.let_pass(150)
        prometheus.scrape(hosts.nodes)


def use_expiring_certificate(hosts: Hosts, prometheus: Prometheus) -> None:
    as_client = "LOCKD_CERT=pki/client-jobs.crt LOCKD_KEY=pki/client-jobs.key"
    with prometheus.allowing({"LockdClientCertificateExpires"}):
        hosts.secured.authority.expiring_client("jobs")
        shell(hosts, f"{as_client} lockd run job -- true")
        for command in re.findall(r"`(.*?)`", prometheus.wait_for("LockdClientCertificateExpires")):
            shell(hosts, f"{as_client} {command}")
        prometheus.wait_for_end("LockdClientCertificateExpires")


def fail_backup(hosts: Hosts, prometheus: Prometheus) -> None:
    """Runs the manual's scheduled backup while its folder is missing, and again once it exists."""
    (crontab,) = re.findall(r"```crontab\n(.*?)```", (ROOT / "docs/operations/backup.md").read_text(), re.DOTALL)
    backups = hosts.folder / "backups"
    crontab = crontab.replace("/backups", str(backups)).replace("/etc/lockd", str(hosts.secured.folder))
    (hosts.folder / "root.crontab").write_text(crontab)
    run = "lockd cron root.crontab --run cron/lockd-backup"
    with prometheus.allowing({"LockdPeriodicJobFailed"}):
        shell(hosts, run, succeeds=False)
        prometheus.wait_for("LockdPeriodicJobFailed")
        backups.mkdir()
        shell(hosts, run)
        prometheus.wait_for_end("LockdPeriodicJobFailed")


def fill_node(hosts: Hosts, prometheus: Prometheus) -> None:
    """Offers node 1 more holders than fit. The last ones must find another node, and none may lose its lock."""
    with prometheus.allowing({"LockdNodeNearlyFull"}), ExitStack() as stack:
        for number in range(CONNECTIONS_MAX + 2):
            client = stack.enter_context(hosts.client(timeout=TIMEOUT_S))
            stack.enter_context(client.lock(f"crowd/{number}", ttl=3600))
        prometheus.wait_for("LockdNodeNearlyFull")
        assert "raise limits.connections_max" in shell(hosts, "lockd doctor", succeeds=False)
        hosts.configure(limits={"connections_max": 2 * CONNECTIONS_MAX})
        for id in (3, 2, 1):
            hosts.copy(id, "cluster.yml")
            hosts.stop(id)
            hosts.start(id)
            shell(hosts, "lockd status --wait")
        prometheus.wait_for_end("LockdNodeNearlyFull")


def lose_quorum(hosts: Hosts, prometheus: Prometheus) -> None:
    """Kills both followers, so that the only node left is one that was the leader."""
    expected = ("LockdNoLeader", "LockdNodeDown", "LockdNotReady")
    with prometheus.allowing(expected):
        followers = hosts.others(hosts.wait_until_healthy())
        hosts.kill(*followers)
        for name in expected:
            prometheus.wait_for(name)
        hosts.start(*followers)
        for name in expected:
            prometheus.wait_for_end(name)


def raise_and_end_alerts(folder: Path) -> None:
    """Runs all cases on a new cluster that requires client certificates."""
    with Hosts(folder, client_certificates="required") as hosts:
        hosts.configure(limits={"connections_max": CONNECTIONS_MAX})
        for id in hosts.nodes:
            hosts.copy(id, "cluster.yml")
        hosts.start()
        hosts.wait_until_healthy()
        with watching(hosts) as prometheus:
            for case in (use_expiring_certificate, fail_backup, fill_node, change_leader, lose_quorum):
                case(hosts, prometheus)
        shell(hosts, "lockd status --wait")
