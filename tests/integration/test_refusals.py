"""A node that cannot start or continue logs one clear line, exits with a specific code, and loses no data.

The exit codes are those of sysexits: 65 for bad data, 69 for ports, 74 for the disk and 78 for the configuration.
"""

import json
import re
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from lockd.persistence import leveldb, open_store
from lockd.persistence.leveldb import plyvel
from lockd_client import LockdClient, LockdError
from tests.support.cluster import Cluster, running
from tests.support.ports import free_port

DATA, UNAVAILABLE, IO, CONFIG = 65, 69, 74, 78

LOCKS = {f"kept/{number}" for number in range(20)}


def take(client: LockdClient, names: set[str]) -> None:
    assert all(client.try_lock(name, ttl=0).acquired for name in sorted(names))


def held(cluster: Cluster, *ids: int) -> set[str]:
    with cluster.client(*ids) as client:
        return {holder.name for holder in client.list()}


@pytest.fixture
def stopped(tmp_path: Path) -> Iterator[Cluster]:
    """Provides a single node that has granted LOCKS and was then killed."""
    with running(tmp_path, 1) as cluster:
        with cluster.client() as client:
            take(client, LOCKS)
        cluster.kill(1)
        yield cluster


def message(run: subprocess.CompletedProcess[str]) -> str:
    """Returns the last message that a failed node printed, whether as JSON or as plain text."""
    assert run.stdout == ""
    assert "Traceback" not in run.stderr
    last = run.stderr.splitlines()[-1]
    return str(json.loads(last)["event"]) if last.startswith("{") else last


def check_that_it_starts_with_everything(cluster: Cluster) -> None:
    cluster.start(1)
    cluster.wait_until_healthy()
    assert held(cluster) == LOCKS


# ---- the directory


@pytest.mark.slow
def test_node_refuses_a_data_directory_that_is_in_use(tmp_path):
    with running(tmp_path, 1) as cluster:
        with cluster.client() as client:
            take(client, LOCKS)
        second = cluster.run_until_exit(1, "--listen", f"127.0.0.1:{free_port()}")
        assert second.returncode == IO
        assert "is in use by another process. Stop the lockd that is using it" in message(second)
        assert str(cluster.nodes[1].data) in message(second)
        assert held(cluster) == LOCKS, "the first one goes on"


def identity(cluster: Cluster, value: bytes | None = None) -> bytes:
    """Returns the store's record of which node it belongs to, and overwrites it if `value` is given."""
    store = plyvel.DB(str(cluster.nodes[1].data / "store"))
    before = bytes(store.get(leveldb.IDENTITY))
    if value is not None:
        store.put(leveldb.IDENTITY, value)
    store.close()
    return before


@pytest.mark.slow
def test_node_refuses_a_data_directory_of_a_newer_format(stopped):
    newer = open_store._FORMAT_FIELD.pack(open_store.FORMAT + 1) + b"whatever it has there"
    before = identity(stopped, newer)
    refused = stopped.run_until_exit(1)
    assert refused.returncode == IO
    assert f"in format {open_store.FORMAT + 1}; this lockd reads formats up to {open_store.FORMAT}" in message(refused)
    assert identity(stopped, before) == newer, "it was not touched"
    check_that_it_starts_with_everything(stopped)


@pytest.mark.slow
def test_node_refuses_the_data_directory_of_another_node(stopped):
    another = open_store._IDENTITY_FIELDS.pack(open_store.FORMAT, 7)
    before = identity(stopped, leveldb._with_checksum(leveldb.IDENTITY, another))
    refused = stopped.run_until_exit(1)
    assert refused.returncode == IO
    assert "belongs to node 7; this is node 1. Check --id and --data-dir" in message(refused)
    identity(stopped, before)
    check_that_it_starts_with_everything(stopped)


@pytest.mark.slow
def test_node_refuses_to_start_with_corrupted_store(stopped):
    (log,) = (stopped.nodes[1].data / "store").glob("*.log")
    sound = log.read_bytes()
    middle = len(sound) // 2
    log.write_bytes(sound[:middle] + bytes(byte ^ 0xFF for byte in sound[middle : middle + 8]) + sound[middle + 8 :])
    refused = stopped.run_until_exit(1)
    assert refused.returncode == DATA
    assert f"is damaged: {log.name} cannot be read at byte" in message(refused)
    assert "move the directory away and restart the node" in message(refused)
    log.write_bytes(sound)
    check_that_it_starts_with_everything(stopped)


# ---- the disk


@pytest.mark.slow
def test_node_exits_on_a_full_disk_and_keeps_acknowledged_locks(tmp_path, monkeypatch):
    monkeypatch.delenv("COVERAGE_PROCESS_CONFIG", raising=False)  # Saving coverage to a full disk prints a traceback.
    with running(tmp_path, 1) as cluster:
        acknowledged = set()
        with cluster.client(timeout=3.0) as client:
            take(client, LOCKS)
            cluster.fill_disk(1, room=50_000)
            with pytest.raises(LockdError):
                for number in range(100):
                    assert client.try_lock(f"more/{number}", metadata={"large": "x" * 4000}, ttl=0).acquired
                    acknowledged.add(f"more/{number}")
        assert acknowledged
        assert cluster.wait_for_exit(1) == IO
        (line,) = cluster.nodes[1].log_events(str(cluster.nodes[1].data))
        assert line["level"] == "error"
        assert "File too large. All acknowledged writes are on disk. Fix the cause" in line["event"]
        assert not any("Traceback" in str(line) for line in cluster.nodes[1].log_lines())
        cluster.start(1)
        cluster.wait_until_healthy()
        assert held(cluster) - {f"more/{len(acknowledged)}"} == LOCKS | acknowledged


@pytest.mark.slow
def test_no_call_fails_when_the_leaders_disk_fills_up(tmp_path):
    with running(tmp_path) as cluster:
        leader = cluster.wait_for_leader()
        cluster.fill_disk(leader, room=20_000)
        names = [f"name/{number}" for number in range(40)]
        with cluster.client() as client:
            assert all(client.try_lock(name, metadata={"large": "x" * 2000}, ttl=0).acquired for name in names)
        assert cluster.wait_for_exit(leader) == IO
        cluster.start(leader)
        cluster.wait_until_healthy()
        assert all(held(cluster, id) == set(names) for id in cluster.nodes)


@pytest.mark.linux
@pytest.mark.external
def test_node_refuses_to_start_on_a_full_disk(tmp_path):
    with Cluster(tmp_path, 1, under=lambda _: ["prlimit", "--fsize=10"]) as cluster:
        refused = cluster.run_until_exit(1)
    assert refused.returncode == IO
    assert "File too large" in message(refused)


# ---- the ports


@pytest.mark.slow
def test_node_refuses_to_start_when_its_port_is_in_use(tmp_path):
    with running(tmp_path) as cluster:
        with cluster.client() as client:
            take(client, LOCKS)
        cluster.kill(1)
        node = cluster.nodes[1]
        for port, whom in ((node.port, "clients"), (node.peer_port, "peers")):
            with socket.create_server(("127.0.0.1", port)):
                refused = cluster.run_until_exit(1)
            assert refused.returncode == UNAVAILABLE
            assert message(refused).startswith(f"cannot listen for {whom} on 127.0.0.1:{port}: ")
            assert re.search("port is taken|already in use", message(refused))
        cluster.start(1)
        cluster.wait_until_healthy()
        assert held(cluster, 1) == LOCKS


# ---- the configuration


@pytest.mark.slow
def test_memory_persistence_is_refused_for_several_nodes(tmp_path):
    with Cluster(tmp_path) as cluster:
        refused = cluster.run_until_exit(1, "--persistence", "memory")
        assert refused.returncode == CONFIG
        assert "--persistence: memory requires a single node, not 3" in message(refused)
        assert not cluster.nodes[1].data.exists()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("content", "said"),
    [
        ("nodes: [", "the file: is neither YAML nor JSON"),
        ("", "the file: must be a mapping"),
        ("nodes: []\n", "nodes: must be a list of nodes"),
        ("nodes: [{id: 1, host: 127.0.0.1, prot: 2080}]\n", "nodes[0].prot: is not a valid field; did you mean port?"),
        ("nodes: [{id: 2, host: 127.0.0.1}]\n", "--id: 1 is not a listed node; the nodes are 2 (127.0.0.1)"),
        ("nodes: [{id: 1, host: 127.0.0.1, port: 99999, peer_port: 1}]\n", "nodes: id 1: port: 99999 is not between 1"),
        ("nodes: [{id: 1, host: 127.0.0.1}]\nheartbeat_ms: 300\n", "heartbeat_ms: 300 is not below a third of"),
        ("nodes: [{id: 1, host: 10.1.2.3}]\n", "insecure: 10.1.2.3:2080 is not a loopback address"),
        ('{"1": "127.0.0.1"}', "\"1\": '127.0.0.1' is not host:port"),
        ('{"1": "127.0.0.1:2080", "1": "127.0.0.1:2090"}', "has 1 twice"),
    ],
)
def test_node_refuses_to_start_with_invalid_cluster_file(tmp_path, content, said):
    with Cluster(tmp_path, 1) as cluster:
        cluster.file.write_text(content)
        refused = cluster.run_until_exit(1)
        assert refused.returncode == CONFIG
        assert message(refused).startswith(f"lockd: {cluster.file}: ") or said.startswith("--id")
        assert said in message(refused)
        assert not cluster.nodes[1].data.exists()
