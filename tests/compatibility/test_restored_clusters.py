"""Upgrades clusters that earlier releases have restored, and then grows them, which those releases could not."""

import json
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from lockd_client.proto import lockd_pb2 as pb
from tests.cli.command import run
from tests.compatibility.data import wire_to
from tests.compatibility.released import NEWEST, as_released
from tests.support.cluster import ROOT, Cluster, running
from tests.support.eventually import TIMEOUT_S, eventually


def lockd(cluster: Cluster, *arguments: str) -> str:
    result = run(None, *arguments, "--cluster", str(cluster.file))
    assert result.exit_code == 0, result.output
    return result.stdout


@pytest.mark.long("runs an older release")
@pytest.mark.external
@pytest.mark.parametrize(("release", "has_tried"), [("f99b3903", False), ("a9a92fbf", True)])
def test_cluster_that_a_release_restored_grows_to_five_nodes_after_the_upgrade(
    tmp_path: Path, code_of: Callable[[str], Path], release: str, has_tried: bool
) -> None:
    """With `has_tried`, the release itself has added the new nodes, which never caught up."""
    old, backup = as_released(code_of(release)), str(tmp_path / "lockd.backup")
    with running(tmp_path / "first", 1, under=lambda _: old) as first:
        freeze = [*old, sys.executable, "-m", "lockd", "freeze", "db/", "--reason", "migration"]
        subprocess.run([*freeze, "--cluster", str(first.file)], cwd=ROOT, env=first.environment(), check=True)
        lockd(first, "backup", backup)

    upgraded = set[int]()
    with Cluster(tmp_path / "restored", 5, under=lambda id: [] if id in upgraded else old) as cluster:
        nodes = cluster.nodes
        cluster.nodes = {id: nodes[id] for id in (1, 2, 3)}
        cluster.write_file(cluster.file)
        where = ["--cluster", str(cluster.file), "--id", "1", "--data-dir", str(nodes[1].data)]
        restore = [*old, sys.executable, "-m", "lockd", "restore", backup, *where, "--grace", "0"]
        subprocess.run(restore, cwd=ROOT, env=cluster.environment(), check=True, capture_output=True)
        cluster.start()
        cluster.wait_until_healthy()

        def start_new_nodes() -> None:
            cluster.nodes = nodes
            cluster.write_file(cluster.file)
            for id in (1, 2, 3):
                nodes[id].send(signal.SIGHUP)
            cluster.start(4, 5)
            eventually(lambda: [each.part for each in cluster.statuses()[1].members].count("waits") == 2)

        if has_tried:
            start_new_nodes()
            with wire_to(cluster, cluster.wait_for_leader()) as wire:
                for id in (4, 5):
                    eventually(lambda id=id: not wire.ask("ChangeMember", node_id=id, change=pb.LET_IN).refused)  # type: ignore[misc]  # the default binds the loop's variable
        cluster.stop(*cluster.nodes)
        upgraded |= nodes.keys()
        cluster.start()

        with cluster.client(timeout=TIMEOUT_S) as client, client.lock("kept", ttl=300) as lock:
            if not has_tried:
                cluster.wait_for_leader(1, 2, 3)  # SIGHUP would kill a process that is still importing lockd.
                start_new_nodes()
            lockd(cluster, "member", "add", "4", "5")
            lockd(cluster, "freeze", "new/", "--reason", "after the restore")
            lockd(cluster, "status", "--wait")
            report = json.loads(run(None, "doctor", "--cluster", str(cluster.file), "--json").stdout)
            assert report["tolerated_failures"] == 2
            assert [freeze["tree"] for freeze in report["restored_freezes"]] == ["db/"]

            cluster.kill(1, 2)
            assert [holder.token for holder in client.list("kept")] == [lock.token]
            lock.check()


@pytest.mark.external
def test_previous_release_runs_on_its_own_backup_after_this_release_has_restored_it(tmp_path, code_of):
    """This is how the manual rolls back an upgrade that was finished."""
    old, backup = as_released(code_of(NEWEST)), str(tmp_path / "lockd.backup")
    with running(tmp_path / "first", 1, under=lambda _: old) as first, first.client(timeout=TIMEOUT_S) as client:
        kept = client.try_lock("kept", ttl=0).token
        lockd(first, "backup", backup)
        highest = client.try_lock("later", ttl=0).token
    with Cluster(tmp_path / "restored", under=lambda _: old) as cluster, cluster.client(timeout=TIMEOUT_S) as client:
        where = ["--cluster", str(cluster.file), "--id", "1", "--data-dir", str(cluster.nodes[1].data)]
        restore = [sys.executable, "-m", "lockd", "restore", backup, *where, "--grace", "0"]
        subprocess.run(restore, cwd=ROOT, env=cluster.environment(), check=True, capture_output=True)
        cluster.start()
        cluster.wait_until_healthy()
        assert [holder.token for holder in client.list()] == [kept]
        assert client.try_lock("later", ttl=0).token > highest
