"""Starts real nodes on the wrong data directory or with the wrong cluster.yml."""

import json
import shutil
from collections.abc import Iterator

import grpc
import pytest

from tests.compatibility.data import wire_to
from tests.integration.checks import held_through
from tests.integration.damage import add_stray_record
from tests.support.cluster import Cluster, running
from tests.support.eventually import eventually
from tests.support.ports import free_port

EXIT_CONFIG = 78


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running(tmp_path_factory.mktemp("mistakes")) as cluster:
        yield cluster


def problems(cluster: Cluster, id: int) -> list[tuple[str, int]]:
    with wire_to(cluster, id) as wire:
        return [(problem.kind, problem.node_id) for problem in wire.ask("Status").problems]


@pytest.mark.slow
def test_diverged_node_is_reported_by_all_nodes(cluster: Cluster):
    assert cluster.stop(3) == [0]
    add_stray_record(cluster, 3)
    cluster.start(3)
    eventually(lambda: cluster.nodes[3].log_events("The state of node 3 has diverged from that of the majority"))
    eventually(lambda: all(problems(cluster, id) == [("diverged", 3)] for id in cluster.nodes))
    with wire_to(cluster, 3) as wire, pytest.raises(grpc.RpcError, match="differs from its cluster"):
        wire.ask("Get", name="x", consistency="STALE")
    cluster.stop(3)
    cluster.empty_data_directory(3)
    cluster.start(3)
    cluster.wait_until_healthy()


@pytest.mark.slow
def test_node_started_on_an_old_copy_of_its_data_sets_the_copy_aside_and_rejoins(cluster: Cluster):
    data, copy = cluster.nodes[2].data, cluster.folder / "snapshot"
    cluster.stop(2)
    shutil.copytree(data, copy)
    cluster.start(2)
    cluster.wait_until_healthy()
    with cluster.client(2) as client:
        token = client.try_lock("after the snapshot", ttl=600).token
    cluster.stop(2)
    cluster.empty_data_directory(2)
    copy.rename(data)
    cluster.start(2)
    cluster.wait_for_log(2, "rejoined with an empty store")
    (line,) = cluster.nodes[2].log_events("the data directory of node 2 has gone back in time")
    assert [str(path) for path in data.glob("store.rolled-back-*")] == [line["moved_to"]]
    cluster.wait_until_healthy()
    assert held_through(cluster, 2) == {"after the snapshot": token}


@pytest.mark.slow
def test_node_with_a_single_nodes_data_is_quarantined_although_its_peers_cannot_reach_it(cluster: Cluster, tmp_path):
    with running(tmp_path, 1) as alone:
        alone.stop(1)
        cluster.stop(1)
        cluster.empty_data_directory(1)
        alone.nodes[1].data.rename(cluster.nodes[1].data)
    original = cluster.file.read_text()
    cluster.file.write_text(original.replace(str(cluster.nodes[1].peer_port), str(free_port())))
    cluster.start(1)
    cluster.wait_for_log(1, "Node 1 does not belong here")
    assert problems(cluster, 1) == [("foreign_node", 1)]
    cluster.stop(1)
    cluster.file.write_text(original)
    cluster.empty_data_directory(1)
    cluster.start(1)
    cluster.wait_until_healthy()


@pytest.mark.slow
def test_cluster_member_refuses_to_start_with_a_single_node_cluster_file(cluster: Cluster):
    node, alone = cluster.nodes[1], cluster.folder / "alone.yml"
    alone.write_text(json.dumps({"nodes": [{"id": 1, "host": node.host, "port": node.port}]}))
    cluster.stop(1)
    ended = cluster.run_until_exit(1, "--cluster", str(alone))
    assert ended.returncode == EXIT_CONFIG
    assert "lockd member remove" in ended.stderr
    cluster.start(1)
    cluster.wait_until_healthy()
