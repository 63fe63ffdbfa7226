"""Records the data directories that a release's nodes leave, together with the state that must be found in them.

`record.py` calls `make()`, which runs the released nodes. `Kept` reads the recording back.
"""

import json
import lzma
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.compatibility.released import RELEASES, as_released
from tests.compatibility.rich import DELAYED, FREE, fill
from tests.compatibility.running import environment
from tests.compatibility.wire import Wire, deadlines, everything, history, without_placeholder
from tests.support.cluster import Cluster
from tests.support.eventually import eventually

BACKUPS = Path(__file__).with_name("backups")

KINDS = {"one-node": 1, "three-nodes": 3}
"""The kinds of recorded cluster and their sizes. The cluster of three also has TLS and access tokens."""

COMPACT_ENTRIES = 100  # This is the lowest value that a cluster file allows.


def read_listing(file: Path) -> dict[str, Any]:
    """Returns a listing of stored state. Listings are compressed to keep them out of diffs and searches."""
    found: dict[str, Any] = json.loads(lzma.decompress(file.read_bytes()), object_hook=without_placeholder)
    return found


def write_listing(file: Path, found: dict[str, Any]) -> None:
    file.write_bytes(lzma.compress(json.dumps(found, indent=1, ensure_ascii=False, sort_keys=True).encode()))


class Kept:
    """The recorded data directories of one release and one kind of cluster."""

    def __init__(self, commit: str, kind: str) -> None:
        self.size = KINDS[kind]
        self.archive = RELEASES / commit / f"{kind}.tar.xz"
        self.list = RELEASES / commit / f"{kind}.json.xz"

    def found(self) -> dict[str, Any]:
        """Returns what the released nodes reported: the result of `fill()`, plus `state`, `deadlines` and
        `highest_token`. Later releases add each node's `history`, and the Celery message `queued_task`.
        """
        return read_listing(self.list)

    def unpack(self, cluster: Cluster) -> None:
        """Unpacks the recording into the data directories of a cluster that has not been started."""
        with tarfile.open(self.archive) as tar:
            tar.extractall(cluster.folder)


def cluster_for(kind: str, folder: Path, **options: Any) -> Cluster:
    return Cluster(
        folder,
        KINDS[kind],
        tls="none" if KINDS[kind] > 1 else None,
        settings={"compact_entries": COMPACT_ENTRIES},
        **options,
    )


@contextmanager
def wire_to(cluster: Cluster, id: int, secret: str = "") -> Iterator[Wire]:
    """Yields a connection to one node. On a cluster with TLS it uses the access token `secret`, or else the admin's."""
    endpoint = cluster.nodes[id].endpoint
    if "tls" in cluster.settings:
        wire = Wire(endpoint, cluster.secured.authority.ca, secret or cluster.secured.secret("admin"))
    else:
        wire = Wire(endpoint)
    with wire:
        yield wire


def make(commit: str, kind: str, code: Path, folder: Path) -> None:
    """Records one kind of cluster. `code` is the folder with the release's code, and `folder` is an empty one to work
    in.
    """
    kept = Kept(commit, kind)
    with cluster_for(kind, folder, under=lambda _: as_released(code)) as cluster:
        cluster.start()
        leader = cluster.wait_until_healthy()
        with wire_to(cluster, leader) as wire:
            found = fill(wire)
            if kept.size > 1:
                _compact(cluster, wire, behind=cluster.others(leader)[0])
            elif (code / "pyclient" / "lockd_client" / "celery").exists():
                found["queued_task"] = _queue_task(cluster, code)
            found["highest_token"] = wire.ask("Lock", name="locked last", owner="in the log alone").token
            found |= {"state": everything(wire, (DELAYED, FREE)), "deadlines": deadlines(wire)}
            found["history"] = histories(cluster)
            cluster.kill(*cluster.nodes)
        kept.archive.parent.mkdir(parents=True, exist_ok=True)
        with tarfile.open(kept.archive, "w:xz", preset=9) as tar:
            for node in cluster.nodes.values():
                tar.add(node.data, node.data.name, filter=anonymous)
    write_listing(kept.list, found)


def make_backup(commit: str, code: Path, folder: Path) -> None:
    """Have a release's nodes and its `lockd backup` write a backup, and record what must be found in it."""
    under = as_released(code)
    with cluster_for("three-nodes", folder, under=lambda _: under) as cluster:
        cluster.start()
        with wire_to(cluster, cluster.wait_until_healthy()) as wire:
            found = fill(wire)
            found["highest_token"] = wire.ask("Lock", name="locked last").token
            found |= {"state": everything(wire, (DELAYED, FREE)), "deadlines": deadlines(wire)}
        backup = ["backup", str(BACKUPS / f"{commit}.backup"), "--cluster", str(cluster.file)]
        subprocess.run([*under, sys.executable, "-m", "lockd", *backup], env=cluster.environment(), check=True)
    write_listing(BACKUPS / f"{commit}.json.xz", found)


def histories(cluster: Cluster) -> dict[str, Any]:
    """Returns the history of each node, by its ID."""
    found = {}
    for id in cluster.nodes:
        with wire_to(cluster, id) as wire:
            found[str(id)] = history(wire)
    return found


def _queue_task(cluster: Cluster, code: Path) -> Any:
    sender = [sys.executable, str(Path(__file__).with_name("queued_task.py")), cluster.nodes[1].endpoint]
    return json.loads(subprocess.check_output([*as_released(code), *sender], env=environment(cluster)))


def _compact(cluster: Cluster, wire: Wire, *, behind: int) -> None:
    """Writes entries until every node has compacted its log. The node `behind` is down meanwhile, so it needs a
    snapshot.
    """
    cluster.kill(behind)
    for _ in range(2 * COMPACT_ENTRIES):
        token = wire.ask("Lock", name="passing").token
        assert wire.ask("Unlock", token=token).released
    cluster.start(behind)
    cluster.wait_until_healthy()
    eventually(lambda: all(status.first_log_index > 1 for status in cluster.statuses().values()))


def anonymous(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    entry.uid = entry.gid = 0
    entry.uname = entry.gname = ""
    return entry
