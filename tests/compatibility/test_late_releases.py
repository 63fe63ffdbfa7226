"""Checks that the rules of machine version 10 take effect on all nodes at once, when the last one is upgraded."""

from collections.abc import Callable
from pathlib import Path

import pytest

from lockd.machine.versions import LATE_RELEASES
from lockd_client.proto import lockd_pb2 as pb
from tests.compatibility.data import wire_to
from tests.compatibility.released import as_released
from tests.compatibility.rich import DELAY_MS, HOURS_MS
from tests.support.cluster import Cluster
from tests.support.eventually import eventually

pytestmark = pytest.mark.long("runs an older release")

RELEASE = "f99b3903"


def delays_after_lost_release(cluster: Cluster, name: str) -> list[bool]:
    """Releases a hold as lost through node 1, and returns whether each node then reports a lock delay."""
    with wire_to(cluster, 1) as wire:
        token = wire.ask("Lock", name=name, ttl_ms=HOURS_MS, lock_delay_ms=DELAY_MS).token
        assert wire.ask("Unlock", token=token, lost=True).released
    found = []
    for id in cluster.nodes:
        with wire_to(cluster, id) as wire:
            found.append(wire.ask("Get", name=name).delayed_until_ms > 0)
    return found


def test_lost_releases_and_finished_holds_follow_the_old_rules_until_the_last_node_is_upgraded(
    tmp_path: Path, code_of: Callable[[str], Path]
):
    code, released = code_of(RELEASE), {3}
    with Cluster(tmp_path, under=lambda id: as_released(code) if id in released else []) as cluster:
        cluster.start()
        cluster.wait_until_healthy()
        tokens = []
        for leader in 1, 3:
            cluster.make_leader(leader)
            assert delays_after_lost_release(cluster, f"under {leader}") == [False] * 3
            with wire_to(cluster, 3) as wire:
                tokens.append(wire.ask("Lock", name=f"finished {leader}", ttl_ms=HOURS_MS, in_use=True).token)
                assert wire.ask("Renew", token=tokens[-1], finished=True).outcome == pb.RENEWED
        with wire_to(cluster, 1) as wire:
            assert wire.ask("Unlock", token=tokens[0], force=True, stop_ms=HOURS_MS).outcome == pb.STOPPING

        cluster.stop(3)
        released.clear()
        cluster.start(3)
        cluster.wait_until_healthy()
        eventually(lambda: min(status.version_in_force for status in cluster.statuses().values()) >= LATE_RELEASES)
        assert delays_after_lost_release(cluster, "upgraded") == [True] * 3
        with wire_to(cluster, 3) as wire:
            for token in tokens:
                assert wire.ask("Unlock", token=token, force=True, stop_ms=HOURS_MS).outcome == pb.RELEASED


def test_lost_leader_can_be_removed_beside_a_node_of_the_previous_release(
    tmp_path: Path, code_of: Callable[[str], Path]
):
    code = as_released(code_of(RELEASE))
    with Cluster(tmp_path, under=lambda id: code if id == 3 else []) as cluster:
        cluster.start()
        cluster.wait_until_healthy()
        cluster.make_leader(1)
        cluster.kill(1)
        if cluster.wait_for_leader(2, 3) == 3:
            with wire_to(cluster, 3) as wire:
                wire.ask("Transfer", to_node=2)
        with cluster.client(2) as client:
            eventually(lambda: not client.change_member(1, lets_in=False).refused, every_s=0.1)
        with cluster.client(3) as client, client.lock("a"):
            assert [member.node_id for member in client.status().members] == [2, 3]
