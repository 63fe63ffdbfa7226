"""Clients of real nodes stay with one cluster, including in calls that do not use their stream."""

import asyncio
from pathlib import Path

import grpc
import pytest

from lockd_client import AsyncLockdClient, Compacted, LockdClient
from lockd_client.proto import lockapi_pb2, lockapi_pb2_grpc
from tests.cli.command import run
from tests.support.cluster import Cluster
from tests.support.eventually import TIMEOUT_S, eventually

pytestmark = pytest.mark.slow


def start(cluster: Cluster) -> str:
    """Start the only node, and return its cluster ID."""
    cluster.start()
    cluster.wait_until_healthy()
    return eventually(lambda: cluster.statuses()[1].cluster_id)


def wipe(cluster: Cluster) -> None:
    cluster.kill(1)
    cluster.empty_data_directory(1)


def test_client_keeps_its_locks_after_a_backup_restore_and_drops_them_if_the_cluster_is_replaced(tmp_path: Path):
    with Cluster(tmp_path, 1) as cluster, cluster.client(timeout=TIMEOUT_S) as client:
        start(cluster)
        node, backup = cluster.nodes[1], str(tmp_path / "backup")
        lock, session = client.lock("kept", ttl=600), client.open_session(600)
        assert lock.acquire()
        assert run(node.endpoint, "backup", backup).exit_code == 0
        wipe(cluster)
        assert run(None, "restore", backup, "--data-dir", str(node.data), "--grace", "0").exit_code == 0
        restored = start(cluster)
        assert client.check_token("kept", lock.token)
        assert client.lock("in the session", session=session).acquire()
        assert (client.cluster_id, lock.owned) == (restored, True)

        events = client.watch("", from_revision=client.status().revision)
        next(events)
        wipe(cluster)
        new = start(cluster)
        with pytest.raises(Compacted, match=f"cluster {restored} was restored or replaced"):
            next(events)
        assert (client.cluster_id, lock.owned, session.remaining()) == (new, False, 0)


def test_a_call_that_is_meant_for_another_cluster_takes_no_lock(tmp_path: Path):
    async def lock_by_name_across_a_replacement(endpoint: str) -> None:
        async with AsyncLockdClient(endpoints=[endpoint], timeout=TIMEOUT_S) as client:
            assert await client.Lock("x")
            wipe(cluster)  # This blocks the loop, so the client does not see that its stream has ended.
            new = start(cluster)
            assert await client.Lock("x")
            assert client.cluster_id == new

    with Cluster(tmp_path, 1) as cluster:
        first, endpoint = start(cluster), cluster.nodes[1].endpoint
        asyncio.run(lock_by_name_across_a_replacement(endpoint))
        with grpc.insecure_channel(endpoint) as channel, pytest.raises(grpc.RpcError, match="not part of the cluster"):
            lock = lockapi_pb2_grpc.LockingStub(channel).Lock
            lock(lockapi_pb2.LockName(name="y"), metadata=[("lockd-cluster-id", first)])
        with LockdClient(endpoints=[endpoint]) as client:
            assert not client.IsLocked("y")
