"""Makes the mistakes of a careless operator. Each function checks the outcome, and then repairs the node.

The outcomes and repairs are those of docs/runbooks.md.
"""

import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from lockd_client import LockdError
from tests.compatibility.data import wire_to
from tests.suites.faults.control import MEMBERS_MAX, Operator, nodes
from tests.suites.faults.kinds.tasks import transfer_to
from tests.suites.faults.network import Drop
from tests.support.cluster import Cluster
from tests.support.eventually import TIMEOUT_S, eventually, sleep_in_real_time
from tests.support.workloads import KEPT, SHARED

EXIT_CONFIG = 78

CLOSED_S = 3.0
"""How long a port stays closed after the others have a leader. This is three times the longest election timeout."""


def use_foreign_directory(operator: Operator) -> str:
    """Starts a node on a volume that is left over from another cluster with the same node IDs."""
    cluster, id = operator.cluster, operator.pick_node()
    node, our_id, folder = operator.nodes[id], operator.cluster_id(id), cluster.folder / "foreign"
    their_id, volume = _leftover_volume(folder, [*cluster.nodes], id)
    assert cluster.stop(id) == [0]
    own = node.data.rename(folder / "own")
    volume.rename(node.data)
    event = f"Node {id} does not belong here"
    before = len(node.log_events(event))
    cluster.start(id)

    message = cluster.wait_for_log(id, event, after=before)["event"]
    assert our_id in message, message
    assert their_id in message, message
    with cluster.client(id, timeout=1.0) as client, suppress(LockdError):
        assert not client.try_lock(f"{KEPT}0", ttl=60).acquired  # This lock is free in any other cluster.
    assert any(their_id in finding["what"] for finding in operator.findings())
    assert {operator.cluster_id(other) for other in cluster.others(id)} == {our_id}

    assert cluster.stop(id) == [0]
    cluster.empty_data_directory(id)
    if has_own := operator.rng.random() < 0.5:
        own.rename(node.data)
    shutil.rmtree(folder)
    operator.start_and_wait(id)
    assert operator.cluster_id(id) == our_id
    return f"{nodes([id])}, repaired with {'its own' if has_own else 'an empty'} directory"


def _leftover_volume(folder: Path, members: list[int], id: int) -> tuple[str, Path]:
    """Runs another cluster briefly. Returns its ID, and the data directory of its node with this ID."""
    with Cluster(folder, MEMBERS_MAX) as other:
        other.nodes = {each: other.nodes[each] for each in members}
        other.write_file(other.file)
        other.start()
        other.wait_until_healthy()
        with wire_to(other, id) as wire:
            their_id = eventually(lambda: str(wire.ask("Status").cluster_id))
        other.stop(*other.nodes)
        return their_id, other.nodes[id].data


def use_stale_directory(operator: Operator) -> str:
    """Starts a node on an earlier copy of its own directory, as after reverting a virtual machine."""
    cluster, id = operator.cluster, operator.pick_node()
    node, copy = operator.nodes[id], cluster.folder / "copy"
    assert cluster.stop(id) == [0]
    shutil.copytree(node.data, copy)
    operator.start_and_wait(id)
    operator.wait_a_while()
    cluster.wait_until_applied(id, operator.status(cluster.wait_for_leader()).commit_index + 10)
    cluster.kill(id)
    cluster.empty_data_directory(id)
    copy.rename(node.data)
    event = f"the data directory of node {id} has gone back in time"
    before = len(node.log_events(event))
    cluster.start(id)

    moved_to = Path(cluster.wait_for_log(id, event, after=before)["moved_to"])
    operator.lockd("status", "--wait", "120")
    assert [moved_to] == [*node.data.glob("store.rolled-back-*")]
    shutil.rmtree(moved_to)
    return f"{nodes([id])}, which rejoins by itself"


def use_stale_file(operator: Operator) -> str:
    """Restarts a node with a cluster.yml that names only itself, like the default file of a package."""
    cluster, id = operator.cluster, operator.pick_node()
    stale, members = cluster.folder / "stale.yml", cluster.nodes
    cluster.nodes = {id: members[id]}
    cluster.write_file(stale)
    cluster.nodes = members
    assert cluster.stop(id) == [0]
    refused = cluster.run_until_exit(id, "--cluster", str(stale))
    assert refused.returncode == EXIT_CONFIG, refused.stderr
    assert "lockd member remove" in refused.stderr, refused.stderr
    assert '"leading"' not in refused.stderr, refused.stderr
    operator.start_and_wait(id)
    return nodes([id])


def close_peer_port(operator: Operator) -> str:
    """Blocks the connections from the peers to a node, or those from the node to its peers."""
    cluster, rng = operator.cluster, operator.rng
    id, inbound = rng.choice([*cluster.nodes]), rng.random() < 0.5
    others = cluster.others(id)
    if rng.random() < 0.5:
        transfer_to(operator, id)
    what = operator.describe(id)
    senders, receivers = (others, [id]) if inbound else ([id], others)
    ports = ", ".join(str(cluster.nodes[each].peer_port) for each in receivers)
    closed = Drop(operator.hosts(*senders), operator.hosts(*receivers), f"tcp dport {{ {ports} }}")
    with ThreadPoolExecutor(1) as pool, cluster.client(id, *others, timeout=TIMEOUT_S) as client:
        events = client.watch(SHARED)
        next(events)
        with operator.network.dropping(closed):
            term = operator.status(id).term
            cluster.wait_for_leader(*others)
            sleep_in_real_time(CLOSED_S)
            leader = operator.status(cluster.wait_for_leader(*others))
            # A node that receives nothing can raise its term only by campaigning, which would depose the leader.
            assert operator.status(id).term <= (term if inbound else leader.term)
            pool.submit(next, (event for event in events if event.revision > leader.revision)).result(TIMEOUT_S)
    return f"{what}, cannot {'receive' if inbound else 'send'}"
