"""Today's nodes restore everything in a backup that an earlier release made."""

from pathlib import Path

import pytest

from tests.cli.command import run
from tests.compatibility import rich
from tests.compatibility.data import BACKUPS, cluster_for, read_listing, wire_to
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
from tests.compatibility.released import COMMITS
from tests.compatibility.wire import everything

KIND = "three-nodes"
NAMES = sorted((each.stem for each in BACKUPS.glob("*.backup")), key=("0.3", *COMMITS).index)


@pytest.mark.slow
@pytest.mark.parametrize("name", long_unless_oldest_or_newest(NAMES))
def test_backup_from_a_release_is_restored_completely(name: str, tmp_path: Path):
    backup, found = BACKUPS / f"{name}.backup", read_listing(BACKUPS / f"{name}.json.xz")
    assert run(None, "restore", "--check", str(backup)).exit_code == 0
    with cluster_for(KIND, tmp_path) as cluster:
        where = ("--cluster", str(cluster.file), "--id", "1", "--data-dir", str(cluster.nodes[1].data))
        made = run(None, "restore", str(backup), *where, "--grace", "0")
        assert made.exit_code == 0, made.stderr
        cluster.start()
        leader = cluster.wait_until_healthy()
        for id in cluster.nodes:
            with wire_to(cluster, id) as wire:
                assert everything(wire, found["state"]["delays"]) == found["state"], f"node {id} has something else"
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
        with wire_to(cluster, leader, rich.SECRET) as wire:
            assert wire.ask("Lock", name="stored/x").acquired
            if "modes" in found:  # This access token is the ticket's heir.
                assert wire.ask("TakeOver", token=found["modes"]["ticket"], ttl_ms=rich.HOURS_MS).acquired
