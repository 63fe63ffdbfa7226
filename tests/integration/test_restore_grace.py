"""Tests that a cluster that was restored without options grants nothing, says why, and starts when an admin says so."""

from functools import partial
from pathlib import Path

import grpc
import pytest

from lockd_client.proto import lockd_pb2 as pb
from lockd_client.proto import lockd_pb2_grpc
from tests.cli.command import ROOT, run
from tests.support.cluster import Cluster
from tests.support.eventually import TIMEOUT_S, eventually

BACKUP = ROOT / "tests" / "compatibility" / "backups" / "0.3.backup"
ADVICE = "lockd grace --end"


def _blocked_call_explains_the_wait(endpoint: str) -> bool:
    """Returns False if the machine was too slow for the node to answer before the call's short timeout."""
    result = run(endpoint, "lock", "x", "--timeout", "0.5")
    assert result.exit_code != 0
    return ADVICE in " ".join(result.stderr.split())


@pytest.mark.slow
def test_restored_cluster_explains_its_wait_on_every_node_until_an_admin_ends_it(tmp_path: Path):
    with Cluster(tmp_path, size=2) as cluster:
        restored, other = cluster.nodes.values()
        where = ("--cluster", str(cluster.file), "--id", "1", "--data-dir", str(restored.data))
        assert run(None, "restore", str(BACKUP), *where).exit_code == 0
        cluster.start()
        for node in (restored, other):
            assert ADVICE in " ".join(run(node.endpoint, "grace", "--timeout", str(TIMEOUT_S)).stdout.split())
            assert ADVICE in run(node.endpoint, "status").stderr
            eventually(partial(_blocked_call_explains_the_wait, node.endpoint))
        assert ADVICE in cluster.wait_for_log(1, "The cluster was restored")["event"]

        with (
            grpc.insecure_channel(other.endpoint) as channel,
            pytest.raises(grpc.RpcError, match="send this to node 1"),
        ):
            lockd_pb2_grpc.ClusterServiceStub(channel).ShortenGrace(pb.ShortenGraceRequest())

        assert run(other.endpoint, "grace", "--end").exit_code == 64  # It cannot ask for confirmation.
        assert "ends in 1h00m" in run(other.endpoint, "grace", "--end-in", "1h", "--yes").stdout
        assert "ends in 1d" not in run(other.endpoint, "grace", "--end-in", "2d", "--yes").stdout
        assert run(other.endpoint, "grace", "--end", "--yes").stdout == "the grace period has ended\n"
        assert cluster.wait_for_log(1, "grace period shortened", after=2)["remaining_ms"] == 0
        cluster.wait_until_healthy()
        assert run(other.endpoint, "lock", "x").exit_code == 0
        again = run(other.endpoint, "grace", "--end", "--yes")
        assert (again.exit_code, again.stdout) == (0, "no grace period is running: the cluster is serving\n")
