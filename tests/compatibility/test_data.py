"""Today's nodes find everything in the data directories that a release left."""

from pathlib import Path
from typing import Any

import grpc
import pytest

from lockd.machine import transaction
from lockd_client.proto import lockd_pb2 as pb
from tests.compatibility import rich, rules
from tests.compatibility.data import BACKUPS, KINDS, Kept, cluster_for, histories, read_listing, wire_to
from tests.compatibility.data_checks import (
    declarations_stay_known,
    failures_stay_final,
    gives_a_valid_backup,
    holds_stay_in_use,
    interventions_stay_in_force,
    leases_go_on,
    modes_still_work,
    outputs_stay_kept,
    queues_move_on,
    requests_still_act_once,
    runs_go_on,
    schedules_go_on,
    stops_go_on,
    tokens_rise,
)
from tests.compatibility.markers import long_unless_oldest_or_newest
from tests.compatibility.released import COMMITS, NEWEST, RELEASES, SAME_LOG_AS_NEXT
from tests.compatibility.wire import Wire, everything

pytestmark = pytest.mark.slow

SINGLE_NODES = [(commit, "one-node") for commit in COMMITS]
CLUSTERS = [(commit, "three-nodes") for commit in COMMITS]


@pytest.mark.parametrize(("commit", "kind"), [*SINGLE_NODES, *long_unless_oldest_or_newest(CLUSTERS)])
def test_data_directories_from_a_release_open_with_all_their_state(commit: str, kind: str, tmp_path: Path):
    kept = Kept(commit, kind)
    found = kept.found()
    with cluster_for(kind, tmp_path) as cluster:
        kept.unpack(cluster)
        cluster.start()
        leader = cluster.wait_until_healthy()
        for id in cluster.nodes:
            with wire_to(cluster, id) as wire:
                assert everything(wire, found["state"]["delays"]) == found["state"], f"node {id} has something else"
        if "history" in found:
            assert any(found["history"].values())
            assert histories(cluster) == found["history"]
        gives_a_valid_backup(cluster, leader)
        with wire_to(cluster, leader) as wire:
            requests_still_act_once(wire, found)
            leases_go_on(wire, found)
            tokens_rise(wire, found)
            queues_move_on(wire)
            modes_still_work(wire, found)
            holds_stay_in_use(wire, found)
            runs_go_on(wire, found)
            stops_go_on(wire, found)
            schedules_go_on(wire, found)
            failures_stay_final(wire, found)
            interventions_stay_in_force(wire, found)
            declarations_stay_known(wire, found)
            outputs_stay_kept(wire, found)
            ids_are_not_used_again(wire, found)
        if "tokens" in found["state"]:
            with wire_to(cluster, leader, rich.SECRET) as wire:
                assert wire.ask("Lock", name="stored/x").acquired
                if "modes" in found:  # This access token is the ticket's heir.
                    assert wire.ask("TakeOver", token=found["modes"]["ticket"], ttl_ms=rich.HOURS_MS).acquired
                assert refusal(wire, "Lock", name="other/x") == grpc.StatusCode.PERMISSION_DENIED
            with wire_to(cluster, leader, rich.REVOKED) as wire:
                assert refusal(wire, "Status") == grpc.StatusCode.UNAUTHENTICATED


@pytest.mark.parametrize("commit", [commit for commit in COMMITS if commit not in SAME_LOG_AS_NEXT])
def test_replaying_the_raft_log_of_an_earlier_release_gives_the_same_state_changes(
    commit: str, monkeypatch: pytest.MonkeyPatch
):
    """A node replays the end of its log after an upgrade, and applies the same entries as its released peers."""
    log = RELEASES / commit / "log.xz"
    different = rules.first_difference(log)
    assert different is None, (
        f"Entry {different} of a log of release {commit} changes something else today. Nodes of both versions in one "
        "cluster would disagree about who holds a lock. Keep the old rule for epochs of the old machine version, and "
        "raise VERSION in lockd/machine/constants.py for the new one."
    )
    monkeypatch.setattr(transaction, "RECORD_KEEP_MS", 299_999)
    assert rules.first_difference(log) is not None, "a changed rule is not seen"


def test_recordings_of_the_newest_release_contain_every_optional_kind_of_state():
    """The checks skip the state that a recording lacks, so they would pass if it had been left out by mistake."""
    backup = read_listing(BACKUPS / f"{NEWEST}.json.xz")
    for found in (backup, *(Kept(NEWEST, kind).found() for kind in KINDS)):
        assert found.keys() >= {"modes", "in_use", "runs", "stops", "schedules", "failures"}
        assert found.keys() >= {"interventions", "declarations"}
        assert all(found["state"][listing] for listing in ("sizes", "quotas", "runs", "jobs"))
        assert any(run.get("held") for run in found["state"]["runs"])


def ids_are_not_used_again(wire: Wire, found: dict[str, Any]) -> None:
    known = {entry["name"]: int(entry["id"]) for entry in found["state"]["clients"]}
    for name, id in known.items():
        assert wire.ask("Register", kind=pb.CLIENT, name=name).id == id
    assert wire.ask("Register", kind=pb.CLIENT, name="removed").id > max(known.values())


def refusal(wire: Wire, method: str, **fields: Any) -> grpc.StatusCode:
    with pytest.raises(grpc.RpcError) as refused:
        wire.ask(method, **fields)
    code: grpc.StatusCode = refused.value.code()
    return code
