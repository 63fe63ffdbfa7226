"""Upgrades nodes from a release one by one, and downgrades them again, under load. No call may fail."""

from collections.abc import Callable
from pathlib import Path

import pytest

from lockd.machine.constants import VERSION
from tests.cli.command import run
from tests.compatibility.data import Kept, cluster_for
from tests.compatibility.released import NEWEST, as_released
from tests.integration.checks import held_through
from tests.integration.scenarios import take
from tests.support.cluster import Cluster
from tests.support.eventually import eventually
from tests.support.load import LoadProcesses
from tests.support.workloads import SHARED, STEADY_PROCESSES, steady, steady_interval_s

LOCKS_PER_SECOND = 60
HELD = 100


class Upgrade:
    def __init__(self, cluster: Cluster, load: LoadProcesses, released: set[int]) -> None:
        self.cluster, self.load, self._released = cluster, load, released

    def change(self, *ids: int, to_released: bool) -> None:
        """Restarts these nodes one by one with the other code, as docs/operations/upgrading.md describes."""
        for id in ids:
            assert self.cluster.stop(id) == [0]
            (self._released.add if to_released else self._released.discard)(id)
            self.cluster.start(id)
            self.lockd("status", "--wait", "120")
            self.load.check()

    def lockd(self, *arguments: str) -> str:
        ended = run(None, *arguments, "--cluster", str(self.cluster.file))
        assert ended.exit_code == 0, ended.output
        return ended.output

    @property
    def version(self) -> int:
        """The machine version that is in force in the cluster."""
        return max(status.version_in_force for status in self.cluster.statuses().values())

    def change_members(self, gone: int) -> None:
        """Removes a member and adds it again."""
        self.lockd("member", "remove", str(gone))
        self.cluster.wait_for_exit(gone)
        self.cluster.empty_data_directory(gone)
        self.cluster.start(gone)
        eventually(lambda: "waiting" in self.lockd("member", "list"))
        self.lockd("member", "add", str(gone))
        self.load.check()


@pytest.mark.long("repeats the upgrade of test_rolling_upgrade.py under load")
@pytest.mark.external
def test_rolling_upgrade_and_downgrade_under_load_keep_all_locks(
    tmp_path: Path, code_of: Callable[[str], Path]
) -> None:
    code, released, kept = code_of(NEWEST), {1, 2, 3}, Kept(NEWEST, "three-nodes")
    with cluster_for("three-nodes", tmp_path, under=lambda id: as_released(code) if id in released else []) as cluster:
        kept.unpack(cluster)
        cluster.start()
        stored = held_through(cluster, cluster.wait_until_healthy())
        assert stored
        with cluster.client() as client:
            assert client.remove_quota(prefix=SHARED)  # The stored holds use it up, and the load needs that prefix.
            held = take(client, [f"before/{number}" for number in range(HELD)])
        environments = cluster.client_environments(STEADY_PROCESSES)
        with LoadProcesses(steady, environments, interval_s=steady_interval_s(LOCKS_PER_SECOND)) as load:
            upgrade = Upgrade(cluster, load, released)
            first_version = upgrade.version
            upgrade.change(1, 2, to_released=False)
            upgrade.change_members(gone=2)
            upgrade.change(2, 1, to_released=True)
            upgrade.change(1, 2, 3, to_released=False)
            eventually(lambda: upgrade.version == VERSION)
            if upgrade.version == first_version:
                upgrade.change(3, 2, 1, to_released=True)
                upgrade.change(1, 2, 3, to_released=False)
            upgrade.change_members(gone=3)
            load.stop()
            for id in cluster.nodes:
                assert held_through(cluster, id) == {**stored, **held, **load.held}
