"""Adds, removes and loses members of a real cluster under load. No call may fail, and no lock may be lost.

Run it with --log-cli-level=INFO to see the measurements.
"""

import logging
import signal
import time
from itertools import batched
from pathlib import Path

import pytest

from lockd_client import AsyncLockdClient, LockdClient
from tests.cli.command import run
from tests.integration.checks import held_through
from tests.integration.short_waits import LIGHT_S, PacedLoad
from tests.support.cluster import Cluster, Node, running
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.workloads import mixed

pytestmark = pytest.mark.slow

log = logging.getLogger("figures")

KEPT = {"kept/1": 1, "kept/2": 2}


def member(cluster: Cluster, *arguments: str) -> str:
    """Runs `lockd member`. It asks the newest node first, which may not know the members yet."""
    endpoints = [word for endpoint in reversed(cluster.endpoints()) for word in ("--endpoint", endpoint)]
    began = time.monotonic()
    result = run(None, "member", *arguments, *endpoints)
    assert result.exit_code == 0, result.output
    log.info("member %s: %.1f s", " ".join(arguments), time.monotonic() - began)
    return str(result.output)


def votes(cluster: Cluster) -> list[int]:
    with cluster.client(timeout=TIMEOUT_S) as client:
        return [each.node_id for each in client.status().members if each.part == "votes"]


def name(cluster: Cluster, nodes: dict[int, Node], size: int) -> None:
    """Rewrites cluster.yml so that it names only the first `size` nodes."""
    cluster.nodes = {id: node for id, node in nodes.items() if id <= size}
    cluster.write_file(cluster.file)


def begin_alone(cluster: Cluster, nodes: dict[int, Node]) -> None:
    """Lets node 1 take locks as a cluster of one, and then restarts it with a cluster.yml that names three nodes."""
    name(cluster, nodes, 1)
    cluster.start(1)
    cluster.wait_until_healthy()
    with cluster.client(1) as client:
        for lock, token in KEPT.items():
            assert client.try_lock(lock, ttl=0).token == token
    cluster.stop(1)
    name(cluster, nodes, 3)
    cluster.start(1)
    cluster.wait_for_leader(1)


def await_waiting(cluster: Cluster, *nodes: int) -> None:
    def all_wait() -> bool:
        status = cluster.status(cluster.wait_for_leader())
        waiting = {each.node_id for each in status.members if each.part == "waits"} if status else set()
        return waiting >= set(nodes)

    eventually(all_wait)


FIVE_NODES = pytest.param(5, 0.0, marks=pytest.mark.long("repeats a scenario with more nodes and under full load"))


@pytest.mark.parametrize(("size", "interval_s"), [(3, LIGHT_S), FIVE_NODES])
def test_cluster_grows_replaces_a_node_and_shrinks_without_losing_locks(
    tmp_path: Path, size: int, interval_s: float
) -> None:
    with Cluster(tmp_path, size) as cluster:
        nodes, endpoints = cluster.nodes, cluster.endpoints()
        begin_alone(cluster, nodes)
        with PacedLoad(
            mixed(
                lambda: LockdClient(endpoints=endpoints, timeout=TIMEOUT_S),
                lambda: AsyncLockdClient(endpoints=endpoints, timeout=TIMEOUT_S),
            ),
            interval_s=interval_s,
        ) as load:
            load.wait_for_progress()
            for new in batched(range(2, size + 1), 2, strict=True):
                name(cluster, nodes, new[-1])
                for id in range(1, new[0]):
                    cluster.nodes[id].send(signal.SIGHUP)
                cluster.start(*new)
                await_waiting(cluster, *new)
                member(cluster, "add", *map(str, new))
                load.wait_for_progress()
            assert votes(cluster) == list(nodes)

            lost = cluster.others(cluster.wait_for_leader())[0]
            cluster.kill(lost)
            cluster.empty_data_directory(lost)
            cluster.start(lost)
            await_replaced(cluster, lost)
            load.wait_for_progress()

            for node in range(1, size):
                member(cluster, "remove", str(node))
                assert cluster.wait_for_exit(node) == 78
                load.wait_for_progress()
        assert votes(cluster) == [size]
        assert held_through(cluster, size) == KEPT
        log.info("%d calls by %d callers", load.tally.calls, len(load.rounds))


def await_replaced(cluster: Cluster, node: int) -> None:
    """Waits until a node that lost its disk is a voter again."""

    def has_joined() -> bool:
        status = cluster.status(node)
        return status is not None and status.role == "follower"

    eventually(has_joined)
    eventually(lambda: len(votes(cluster)) == len(cluster.nodes))


@pytest.mark.linux
def test_every_node_reports_the_new_address_of_a_moved_member(tmp_path: Path) -> None:
    """Follows docs/operations/cluster.md. Every node must report the new address, and `lockd doctor` must accept it."""
    with running(tmp_path, tls="none") as cluster:
        at_the_cluster = ("--cluster", str(cluster.file))
        moved = cluster.nodes[3]
        cluster.stop(3)
        moved.host = "127.0.0.2"
        cluster.write_file(cluster.file)
        assert run(None, "certs", "node", *at_the_cluster, "--id", "3", "--renew").exit_code == 0
        for id in (1, 2):
            cluster.nodes[id].send(signal.SIGHUP)
        cluster.start(3)
        cluster.wait_until_healthy()
        assert run(None, "status", "--wait", "60", *at_the_cluster).exit_code == 0
        cluster.wait_until_caught_up()
        for id in cluster.nodes:
            status = cluster.status(id)
            assert status is not None
            assert {each.node_id: each.address for each in status.members}[3] == moved.endpoint
        assert moved.endpoint in run(None, "member", "list", *at_the_cluster).stdout
        assert "files:" not in run(None, "doctor", *at_the_cluster).stdout
