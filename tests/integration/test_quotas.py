"""Quotas on real nodes are counted alike, whichever node is asked and whichever is the leader."""

from pathlib import Path

import pytest

from lockd_client import LimitReached, LockdClient
from tests.support.cluster import running
from tests.support.eventually import TIMEOUT_S

pytestmark = pytest.mark.slow


def test_every_node_enforces_a_quota_before_and_after_failover(tmp_path: Path) -> None:
    with running(tmp_path, size=3) as cluster, cluster.client(timeout=TIMEOUT_S) as client:
        set_by = next(id for id in cluster.nodes if id != client.status().leader_id)
        with cluster.client(set_by, timeout=TIMEOUT_S) as follower:
            assert follower.set_quota(prefix="ci/", holds=3).holds
        for id in cluster.nodes:
            with cluster.client(id, timeout=TIMEOUT_S) as one:
                assert one.try_lock(f"ci/{id}", ttl=600)
        for id in cluster.nodes:
            with cluster.client(id, timeout=TIMEOUT_S) as one:
                check_full(one)
        killed = client.status().leader_id
        cluster.kill(killed)
        check_full(client)
        cluster.start(killed)
        cluster.wait_until_healthy()
        for id in cluster.nodes:
            with cluster.client(id, timeout=TIMEOUT_S) as one:
                check_full(one)


def check_full(client: LockdClient) -> None:
    with pytest.raises(LimitReached, match="'ci/' is used up: 3 of 3 locks are held") as refusal:
        client.try_lock("ci/more", ttl=600)
    assert refusal.value.reason == "QUOTA_REACHED"
    (quota,) = client.list_quotas()
    assert quota.holds is not None
    assert (quota.holds.most, quota.holds.used) == (3, 3)
