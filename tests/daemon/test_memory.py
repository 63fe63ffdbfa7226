"""Tests that a node frees whatever has ended without its garbage collector, since full collections are very rare."""

import signal
from collections import Counter

import pytest

from tests.support.eventually import eventually
from tests.support.visits import CLIENT_VISITS, PEER_VISITS, AllPortsCluster, Visitor

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("tls", [None, "none"], ids=["plaintext", "tls"])]

KEPT_BY_GRPC = Counter(RPCState=3)
"""A gRPC server keeps its first and its latest call, and has the next one prepared."""


class CountedCluster(AllPortsCluster):
    """A cluster whose first node can count its objects."""

    def command(self, id: int) -> list[str]:
        command = super().command(id)
        if id == 1:
            command[command.index("lockd")] = "tests.daemon.counted_node"
        return command

    def count(self) -> Counter[str]:
        """Returns the node's objects by type. The first call turns its collector off."""
        earlier = len(self.nodes[1].log_events("objects counted"))
        self.nodes[1].send(signal.SIGUSR2)
        return Counter(self.wait_for_log(1, "objects counted", after=earlier)["counts"])

    def assert_keeps_only(self, allowed: Counter[str], *, after: str) -> None:
        try:
            eventually(lambda: self.count() <= allowed)
        except AssertionError:
            pytest.fail(f"after {after!r}, the node keeps {dict(self.count() - allowed)}")


def test_ended_connections_calls_waits_and_watches_are_freed_without_the_collector(tmp_path, tls):
    with CountedCluster(tmp_path, 1, tls=tls) as cluster:
        cluster.start()
        cluster.wait_until_healthy()
        at_start = cluster.count() | KEPT_BY_GRPC
        visitor = Visitor(cluster, 1, linger=lambda: None)

        for name, visit in CLIENT_VISITS.items():
            visit(visitor)
            cluster.assert_keeps_only(at_start, after=name)


def test_ended_peer_connections_are_freed_without_the_collector(tmp_path, tls):
    with CountedCluster(tmp_path, 2, tls=tls) as cluster:
        cluster.start(1)
        eventually(lambda: cluster.status(1))
        at_start = cluster.count() | KEPT_BY_GRPC
        visitor = Visitor(cluster, 1, linger=lambda: None)

        for name, visit in PEER_VISITS.items():
            visit(visitor)
            cluster.assert_keeps_only(at_start, after=name)

        cluster.start(2)
        cluster.wait_until_healthy()
        cluster.kill(2)
        cluster.assert_keeps_only(at_start, after="peer killed")
