"""Damages the state of a real node, and runs the commands with which an operator finds and repairs it."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import Result

from lockd.cli import exits
from tests.cli.command import run
from tests.integration.damage import add_stray_record
from tests.support.cluster import Cluster, running
from tests.support.eventually import eventually

pytestmark = pytest.mark.slow

OUTVOTED = "The state of node 1 has diverged from that of the majority"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with running(tmp_path, settings={"compact_entries": 100}) as cluster:
        yield cluster


def lockd(cluster: Cluster, *arguments: str | Path, on: tuple[int, ...] = ()) -> Result:
    return run(",".join(cluster.endpoints(*on)), *map(str, arguments))


def divergences(cluster: Cluster) -> list[str]:
    """Returns what `lockd doctor` says about diverged states, each with its advice."""
    report = json.loads(lockd(cluster, "doctor", "-o", "json").stdout)
    return [f"{each['what']}. {each['do']}" for each in report["findings"] if each["about"] == "diverged"]


def damage(cluster: Cluster, id: int) -> None:
    assert cluster.stop(id) == [0]
    add_stray_record(cluster, id)
    cluster.start(id)
    cluster.wait_until_applied(id, 1)


def leave_behind(cluster: Cluster, id: int) -> None:
    """Stops a node, and works until it needs a snapshot."""
    cluster.stop(id)
    last = max(status.last_log_index for status in cluster.statuses().values())
    with cluster.client(*cluster.others(id)) as client:
        while min((status.first_log_index for status in cluster.statuses().values()), default=0) <= last + 10:
            with client.lock("routine"):
                pass


def test_damaged_node_gives_no_backup_even_before_the_routine_comparison(cluster: Cluster, tmp_path: Path):
    file = tmp_path / "lockd.backup"
    damage(cluster, 1)

    def is_refused() -> bool:
        result = lockd(cluster, "backup", file, on=(1,))
        assert result.exit_code in (exits.UNAVAILABLE, exits.TEMPFAIL)  # the latter until it reaches a leader
        return "node 1 gives no backup" in result.stderr

    eventually(is_refused)

    eventually(lambda: [each.startswith(OUTVOTED) for each in divergences(cluster)] == [True])
    eventually(lambda: lockd(cluster, "backup", file).exit_code == 0)
    assert json.loads(file.read_bytes().splitlines()[1])["node"] != 1
    forced = lockd(cluster, "resolve", "--keep", "1")
    assert forced.exit_code == 1, forced.stderr
    assert "add --force" in forced.stderr


def test_copy_confirms_no_backup_and_the_operator_decides_its_dispute_with_the_sound_node(cluster: Cluster, tmp_path):
    leave_behind(cluster, 3)
    cluster.stop(2)
    damage(cluster, 1)
    cluster.start(3)
    cluster.wait_for_log(3, "snapshot installed")
    cluster.wait_for_leader()
    assert lockd(cluster, "backup", tmp_path / "lockd.backup").exit_code in (exits.TEMPFAIL, exits.UNAVAILABLE)

    cluster.start(2)
    eventually(lambda: "the states of nodes 1, 2, 3 are in dispute" in "".join(divergences(cluster)))
    (finding,) = divergences(cluster)
    assert "Do not empty any of them yet" in finding
    assert "lockd resolve --keep NODE" in finding

    eventually(lambda: lockd(cluster, "resolve", "--keep", "2").exit_code == 0)
    eventually(lambda: [each.split(" has ")[0][-6:] for each in divergences(cluster)] == ["node 1", "node 3"])
    assert all("node 2, which an operator chose to keep" in each for each in divergences(cluster))
