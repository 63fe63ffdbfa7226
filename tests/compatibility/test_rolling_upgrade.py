"""Runs released and current nodes in one cluster: a rolling upgrade, and a downgrade before the last node is
upgraded.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from lockd.machine.constants import VERSION
from lockd.machine.versions import BASELINE, LIMIT_VARIABLE
from tests.cli.command import run
from tests.compatibility import rich
from tests.compatibility.data import cluster_for, wire_to
from tests.compatibility.data_checks import (
    declarations_stay_known,
    failures_stay_final,
    holds_stay_in_use,
    interventions_stay_in_force,
    requests_still_act_once,
    runs_go_on,
    schedules_go_on,
    stops_go_on,
)
from tests.compatibility.released import NEWEST, as_released
from tests.compatibility.wire import everything
from tests.support.cluster import Cluster
from tests.support.eventually import TIMEOUT_S, eventually

TTL_S = 20.0


class Fleet:
    """Three nodes that each run either a release's code or today's. All of them must report `state`."""

    def __init__(self, cluster: Cluster, released: set[int]) -> None:
        self.cluster, self.released = cluster, released
        self.state: dict[str, Any] = {}
        self.tokens = [0]

    def change(self, id: int, *, to_released: bool, loses_disk: bool = False) -> None:
        """Restarts a node with the other code. With `loses_disk` it restarts empty, and has to fetch all state from its
        peers.
        """
        assert self.cluster.stop(id) == [0]
        if loses_disk:
            self.cluster.empty_data_directory(id)
        (self.released.add if to_released else self.released.discard)(id)
        self.cluster.start(id)
        self.cluster.wait_until_healthy()
        self.work()

    def work(self) -> None:
        """Takes a lock through each node and releases it through another, then checks that all nodes report the same
        state.
        """
        held: list[int] = []
        for id in self.cluster.nodes:
            with wire_to(self.cluster, id) as wire:
                held.append(wire.ask("Lock", name=f"through/{id}").token)
        assert held[0] > self.tokens[-1], "a token is not greater than those before it"
        assert held == sorted(set(held))
        self.tokens += held
        for id, token in zip(self.cluster.nodes, reversed(held), strict=True):
            with wire_to(self.cluster, id) as wire:
                assert wire.ask("Unlock", token=token).released
        for id in self.cluster.nodes:
            with wire_to(self.cluster, id) as wire:
                assert everything(wire, ()) | {"delays": {}} == self.state, f"node {id} tells something else"


@pytest.mark.external
def test_rolling_upgrade_and_downgrade_keep_locks_and_request_records(tmp_path: Path, code_of: Callable[[str], Path]):
    code = code_of(NEWEST)
    released = {1, 2, 3}
    with cluster_for("three-nodes", tmp_path, under=lambda id: as_released(code) if id in released else []) as cluster:
        cluster.start()
        leader = cluster.wait_until_healthy()
        fleet = Fleet(cluster, released)
        with wire_to(cluster, leader) as wire:
            found = rich.fill(wire)
        with cluster.client() as client, client.lock("all the while", ttl=TTL_S) as lock:
            with wire_to(cluster, leader) as wire:
                fleet.state = everything(wire, ())
            fleet.change(1, to_released=False)
            for leader in (1, 2):
                moved = run(None, "transfer", "--to", str(leader), "--cluster", str(cluster.file))
                assert moved.exit_code == 0, moved.output
                cluster.wait_until_healthy()
                fleet.work()
            fleet.change(2, to_released=False, loses_disk=True)
            for id in (2, 1):
                fleet.change(id, to_released=True, loses_disk=id == 2)
            for id in cluster.nodes:
                fleet.change(id, to_released=False)
            eventually(lambda: min(each.version_in_force for each in cluster.statuses().values()) == VERSION)
            fleet.work()
            lock.check()
        with wire_to(cluster, cluster.wait_until_healthy()) as wire:
            requests_still_act_once(wire, found)
            holds_stay_in_use(wire, found)
            runs_go_on(wire, found)
            stops_go_on(wire, found)
            schedules_go_on(wire, found)
            failures_stay_final(wire, found)
            interventions_stay_in_force(wire, found)
            declarations_stay_known(wire, found)


@pytest.mark.long("restarts five nodes of the previous release twice")
@pytest.mark.external
def test_follower_serves_nothing_and_says_why_while_an_earlier_leader_keeps_an_old_machine_version(
    tmp_path: Path, code_of: Callable[[str], Path]
):
    """An upgrade to the previous release is unfinished here, because node 5 is down."""
    code = as_released(code_of(NEWEST))
    under = {id: [*code, f"{LIMIT_VARIABLE}={BASELINE - 1}"] for id in range(1, 6)}
    with Cluster(tmp_path, 5, under=lambda id: under[id]) as cluster:
        cluster.start()
        eventually(lambda: [each.version_in_force for each in cluster.statuses().values()] == [BASELINE - 1] * 5)
        cluster.stop(*under)
        under |= dict.fromkeys(under, code)
        cluster.start(1, 2, 3, 4)
        leader = cluster.wait_for_leader()
        follower = cluster.others(leader)[0]
        cluster.stop(follower)
        under[follower] = []
        cluster.start(follower)

        told = cluster.wait_for_log(follower, f"Node {follower} serves no clients")["event"]
        assert f"lockd transfer --to {follower}" in told
        assert cluster.statuses()[follower].leader_id == 0
        transfer = run(cluster.nodes[leader].endpoint, "transfer", "--to", str(follower))
        assert transfer.exit_code == 0, transfer.output
        with cluster.client(follower, timeout=TIMEOUT_S) as client:
            assert client.try_lock("job", ttl=60).acquired
            assert client.status().version_in_force == BASELINE
