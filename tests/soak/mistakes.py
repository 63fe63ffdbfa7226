"""Operators' mistakes, made on real nodes under load. Each checks the outcome, and then repairs the node.

The outcomes and repairs are those of docs/backup.md. The callers check that no lock gets two holders.
"""

import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from random import Random

from lockd_client import LockdError, Status
from tests.compatibility.data import wire_to
from tests.soak.operations import MEMBERS_MAX, Operator, nodes
from tests.support.cluster import Cluster, Node
from tests.support.eventually import TIMEOUT_S, eventually, sleep_in_real_time
from tests.support.ports import free_port
from tests.support.proxy import Proxy
from tests.support.workloads import KEPT, SHARED

EXIT_CONFIG = 78

ONE_WAY_S = 3.0
"""How long a link stays one-way after the others have a leader. This is three times the longest election timeout."""


class CarelessOperator(Operator):
    """An operator who also starts nodes with the wrong files, and gets firewall rules wrong."""

    def __init__(self, folder: Path, rng: Random, released: Path) -> None:
        super().__init__(folder, rng, released)
        self.operations |= {
            "use a foreign data directory": self.use_foreign_directory,
            "use a stale data directory": self.use_stale_directory,
            "use a stale cluster file": self.use_stale_file,
            "block a link one way": self.block_one_way,
        }

    def use_foreign_directory(self) -> str:
        """Start a node on a volume that is left over from another cluster with the same node IDs."""
        id, folder = self._pick_node(), self.cluster.folder / "foreign"
        node, our_id = self.nodes[id], cluster_id_of(self.cluster, id)
        their_id, volume = self._leftover_volume(folder, id)
        assert self.cluster.stop(id) == [0]
        own = node.data.rename(folder / "own")
        volume.rename(node.data)
        event = f"Node {id} does not belong here"
        before = len(node.log_events(event))
        self.cluster.start(id)

        message = self.cluster.wait_for_log(id, event, after=before)["event"]
        assert our_id in message, message
        assert their_id in message, message
        self._check_grants_nothing(id)
        assert any(their_id in finding["what"] for finding in self._findings())
        assert {cluster_id_of(self.cluster, other) for other in self.cluster.others(id)} == {our_id}

        assert self.cluster.stop(id) == [0]
        self.cluster.empty_data_directory(id)
        if has_own := self.rng.random() < 0.5:
            own.rename(node.data)
        shutil.rmtree(folder)
        self._start_and_wait(id)
        assert cluster_id_of(self.cluster, id) == our_id
        return f"{nodes([id])}, repaired with {'its own' if has_own else 'an empty'} directory"

    def use_stale_directory(self) -> str:
        """Start a node on an earlier copy of its own directory, as after reverting a virtual machine."""
        id = self._pick_node()
        node, copy = self.nodes[id], self.cluster.folder / "copy"
        assert self.cluster.stop(id) == [0]
        shutil.copytree(node.data, copy)
        self._start_and_wait(id)
        self._wait_a_while()
        self.cluster.wait_until_applied(id, self._status(self.cluster.wait_for_leader()).commit_index + 10)
        self.cluster.kill(id)
        self.cluster.empty_data_directory(id)
        copy.rename(node.data)
        event = f"the data directory of node {id} has gone back in time"
        before = len(node.log_events(event))
        self.cluster.start(id)

        moved_to = Path(self.cluster.wait_for_log(id, event, after=before)["moved_to"])
        self.lockd("status", "--wait", "120")
        assert [moved_to] == [*node.data.glob("store.rolled-back-*")]
        shutil.rmtree(moved_to)
        return f"{nodes([id])}, which rejoins by itself"

    def use_stale_file(self) -> str:
        """Restart a node with a cluster.yml that names only itself, like the default file of a package."""
        id = self._pick_node()
        stale = self._write_other_file({id: self.nodes[id]})
        assert self.cluster.stop(id) == [0]
        refused = self.cluster.run_until_exit(id, "--cluster", str(stale))
        assert refused.returncode == EXIT_CONFIG, refused.stderr
        assert "lockd member remove" in refused.stderr, refused.stderr
        assert '"leading"' not in refused.stderr, refused.stderr
        self._start_and_wait(id)
        return nodes([id])

    def block_one_way(self) -> str:
        """Drop everything that the peers send to a node, or everything that it sends to them. It may be the leader."""
        id = self.rng.choice([*self.cluster.nodes])
        inbound, leads = self.rng.random() < 0.5, self.rng.random() < 0.5
        others = self.cluster.others(id)
        with self._behind_proxies(id, inbound=inbound) as proxies, ExitStack() as blocks:
            if leads:
                self._transfer(id)
            was_leader = self.cluster.wait_for_leader() == id
            with ThreadPoolExecutor(1) as pool, self.cluster.client(id, *others, timeout=TIMEOUT_S) as client:
                events = client.watch(SHARED)
                next(events)
                for proxy in proxies:
                    blocks.enter_context(proxy.blocked())
                term = self._status(id).term
                self.cluster.wait_for_leader(*others)
                sleep_in_real_time(ONE_WAY_S)
                leader = self._status(self.cluster.wait_for_leader(*others))
                # A node that receives nothing can raise its term only by campaigning, which would depose the leader.
                assert self._status(id).term <= (term if inbound else leader.term)
                pool.submit(next, (event for event in events if event.revision > leader.revision)).result(TIMEOUT_S)
        role = "the leader" if was_leader else "a follower"
        return f"{nodes([id])}, {role}, cannot {'receive' if inbound else 'send'}"

    def _leftover_volume(self, folder: Path, id: int) -> tuple[str, Path]:
        """Run another cluster briefly. Return its ID and the data directory of its node with this ID."""
        with Cluster(folder, MEMBERS_MAX) as other:
            other.nodes = {each: other.nodes[each] for each in self.cluster.nodes}
            other.write_file(other.file)
            other.start()
            other.wait_until_healthy()
            their_id = eventually(lambda: cluster_id_of(other, id))
            other.stop(*other.nodes)
            return their_id, other.nodes[id].data

    def _check_grants_nothing(self, id: int) -> None:
        """Ask this node alone for a lock that a caller holds, and that is free in any other cluster."""
        with self.cluster.client(id, timeout=1.0) as client, suppress(LockdError):
            assert not client.try_lock(f"{KEPT}0", ttl=60).acquired

    @contextmanager
    def _behind_proxies(self, id: int, *, inbound: bool) -> Iterator[list[Proxy]]:
        """Restart the node so that its peer connections in one direction go through proxies, and undo that later."""
        node = self.nodes[id]
        assert self.cluster.stop(id) == [0]
        with ExitStack() as stack:
            if inbound:
                behind = free_port()
                proxies = [stack.enter_context(Proxy(behind, port=node.peer_port))]
                options = ["--peer-listen", f"{node.host}:{behind}"]
            else:
                to = {peer: stack.enter_context(Proxy(self.nodes[peer].peer_port)) for peer in self.cluster.others(id)}
                peers = {peer: replace(self.nodes[peer], peer_port=proxy.port) for peer, proxy in to.items()}
                proxies, options = [*to.values()], ["--cluster", str(self._write_other_file({**peers, id: node}))]
            self._start_and_wait(id, options=options)
            yield proxies
            self.lockd("status", "--wait", "120")  # It recovers without a restart.
            assert self.cluster.stop(id) == [0]
        self._start_and_wait(id)

    def _write_other_file(self, named: dict[int, Node]) -> Path:
        """Write a cluster file with these nodes beside the real one, and return its path."""
        file, members = self.cluster.folder / "other.yml", self.cluster.nodes
        self.cluster.nodes = dict(sorted(named.items()))
        self.cluster.write_file(file)
        self.cluster.nodes = members
        return file

    def _status(self, id: int) -> Status:
        status = eventually(lambda: self.cluster.status(id))
        assert status is not None
        return status


def cluster_id_of(cluster: Cluster, id: int) -> str:
    """Return the cluster ID that this node states."""
    with wire_to(cluster, id) as wire:
        return str(wire.ask("Status").cluster_id)
