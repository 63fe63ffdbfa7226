"""Takes a cluster of three real processes through a failover. It takes seconds, but is in `make test` on purpose."""

from tests.support.cluster import running
from tests.support.eventually import TIMEOUT_S


def test_lock_survives_the_death_of_the_leader(tmp_path):
    with running(tmp_path) as cluster, cluster.client(timeout=TIMEOUT_S) as client:
        leader = cluster.wait_until_healthy()
        assert client.Lock("deploy")

        cluster.kill(leader)

        assert client.IsLocked("deploy")
        assert client.List() == ["deploy"]
        assert not client.Lock("deploy")
        assert client.Unlock("deploy")
        assert client.List() == []
