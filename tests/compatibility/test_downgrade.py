"""A node can be downgraded until a machine version that its release lacks takes effect."""

from collections.abc import Callable
from pathlib import Path

import pytest

from lockd.machine.constants import VERSION
from lockd_client import CallFailed, LockdClient
from tests.compatibility.data import Kept, cluster_for, wire_to
from tests.compatibility.data_checks import holds_stay_in_use, runs_go_on
from tests.compatibility.released import NEWEST, as_released
from tests.support.cluster import Cluster
from tests.support.eventually import TIMEOUT_S, eventually

BEFORE = "ba60fd5"
"""The commit of the last release without quotas."""


class Fleet:
    """Three nodes that start with a release's code, and can be switched to today's and back."""

    def __init__(self, folder: Path, code: Path) -> None:
        self._released = {1, 2, 3}
        self.cluster = Cluster(folder, under=lambda id: as_released(code) if id in self._released else [])

    def change(self, id: int, *, to_released: bool) -> None:
        self.cluster.stop(id)
        (self._released.add if to_released else self._released.discard)(id)
        self.cluster.start(id)


def why_not(client: LockdClient) -> str:
    with pytest.raises(CallFailed) as refusal:
        client.set_quota(prefix="ci/", holds=1)
    return f"{refusal.value.reason}: {refusal.value.last_error}"


@pytest.mark.slow
def test_quotas_cannot_be_used_together_with_a_node_version_that_predates_them(
    tmp_path: Path, code_of: Callable[[str], Path]
) -> None:
    fleet = Fleet(tmp_path, code_of(BEFORE))
    with fleet.cluster as cluster:
        cluster.start()
        cluster.wait_until_healthy()
        for id in (1, 2):
            fleet.change(id, to_released=False)
            cluster.wait_until_healthy()
        cluster.make_leader(1)
        with cluster.client(1, timeout=TIMEOUT_S) as client:
            assert "node 3 runs an older lockd, which does not know quotas" in why_not(client)
            assert client.list_quotas() == ()
        for id, to_released in ((1, True), (1, False), (3, False)):
            fleet.change(id, to_released=to_released)
            cluster.wait_until_healthy()
        with cluster.client(timeout=TIMEOUT_S) as client:
            assert client.set_quota(prefix="ci/", holds=1).prefix == "ci/"
        fleet.change(1, to_released=True)
        node = cluster.nodes[1]
        assert node.process is not None
        assert node.process.wait(TIMEOUT_S) > 0
        # The node names the first record that it does not know, which is the marker of a newer machine version.
        assert "upgrade this node: it does not know" in node.log.read_text()
        fleet.change(1, to_released=False)
        cluster.wait_until_healthy()
        with cluster.client(1, timeout=TIMEOUT_S) as client:
            assert [quota.prefix for quota in client.list_quotas()] == ["ci/"]


@pytest.mark.slow
def test_node_of_the_newest_release_holds_back_a_later_machine_version_and_cannot_rejoin_after_it(
    tmp_path: Path, code_of: Callable[[str], Path]
) -> None:
    """As long as today's machine version is still the release's, the node can rejoin at any time."""
    code, released, kept = as_released(code_of(NEWEST)), {3}, Kept(NEWEST, "three-nodes")
    with cluster_for("three-nodes", tmp_path, under=lambda id: code if id in released else []) as cluster:

        def versions() -> set[int]:
            return {status.version_in_force for status in cluster.statuses().values()}

        kept.unpack(cluster)
        cluster.start()
        cluster.wait_until_healthy()
        cluster.make_leader(1)
        cluster.wait_until_caught_up()
        with wire_to(cluster, 3) as wire:
            released_version = wire.ask("Status").machine_version
        assert versions() == {released_version}

        cluster.stop(3)
        released.clear()
        cluster.start(3)
        cluster.wait_until_healthy()
        eventually(lambda: versions() == {VERSION})

        cluster.stop(3)
        released.add(3)
        cluster.start(3)
        if released_version < VERSION:
            assert cluster.wait_for_exit(3) != 0
            assert "Upgrade this node" in cluster.nodes[3].log.read_text()
            assert "damaged" not in cluster.nodes[3].log.read_text()
        else:
            cluster.wait_until_healthy()
        with wire_to(cluster, cluster.wait_for_leader(1, 2)) as wire:
            holds_stay_in_use(wire, kept.found())
            runs_go_on(wire, kept.found())
