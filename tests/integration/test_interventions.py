"""Tests that cancellations and pauses outlast the nodes and the cluster that recorded them."""

from pathlib import Path

import pytest

from lockd_client import AttemptsExhausted, LockdClient
from tests.cli.command import run
from tests.support.cluster import Cluster
from tests.support.eventually import TIMEOUT_S, eventually


def check_held_back(client: LockdClient, period: str) -> None:
    """Checks that the cancelled run and a new run of the paused job are refused."""
    with pytest.raises(AttemptsExhausted, match="cancelled .*: wrong input"):
        client.run_lock("index", "v1").acquire()
    with pytest.raises(AttemptsExhausted, match="paused .*: repairs"):
        client.run_lock("report", cron=period).acquire()
    assert [job.paused for job in client.periodic_jobs()] == [True]


@pytest.mark.slow
def test_cancellation_and_pause_survive_a_crash_of_all_nodes_and_a_restore(tmp_path: Path):
    backup = str(tmp_path / "lockd.backup")
    with Cluster(tmp_path, 3) as cluster:
        cluster.start()
        cluster.wait_until_healthy()
        eventually(lambda: all(each.version_in_force == each.machine_version for each in cluster.statuses().values()))
        with cluster.client(timeout=TIMEOUT_S) as client:
            for lock in client.run_lock("index", "v1"), client.run_lock("report", cron="0 0 1 7 *"):
                assert lock.acquire()
                lock.release()
            assert client.cancel_run("index", reason="wrong input")
            assert client.pause_job("report", 86_400, reason="repairs")
        cluster.kill(1, 2, 3)
        cluster.start()
        cluster.wait_until_healthy()
        with cluster.client(timeout=TIMEOUT_S) as client:
            check_held_back(client, "0 0 1 8 *")
        assert run(",".join(cluster.endpoints()), "backup", backup).exit_code == 0

        cluster.stop(1, 2, 3)
        for id in cluster.nodes:
            cluster.empty_data_directory(id)
        where = "--cluster", str(cluster.file), "--id", "1", "--data-dir", str(cluster.nodes[1].data)
        restored = run("", "restore", backup, *where, "--grace", "0")
        assert restored.exit_code == 0, restored.output
        cluster.start()
        cluster.wait_until_healthy()
        with cluster.client(timeout=TIMEOUT_S) as client:
            check_held_back(client, "0 0 1 9 *")
            assert client.resume_job("report")
