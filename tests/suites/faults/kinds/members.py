"""Adds, removes, moves and replaces members, as docs/operations/cluster.md describes."""

from tests.cli.command import run
from tests.suites.faults.control import Operator, nodes

EXIT_REMOVED = 78


def add(operator: Operator) -> str:
    """Adds one or two members."""
    cluster = operator.cluster
    spare = [id for id in operator.nodes if id not in cluster.nodes]
    new = spare[: operator.rng.randint(1, len(spare))]
    operator.configure(*cluster.nodes, *new)
    operator.reload(but=new)
    operator.between_steps()
    cluster.start(*new)
    for id in new:
        operator.status(id)
    operator.between_steps()
    operator.lockd("member", "add", *map(str, new))
    operator.has_changed_members = True
    return nodes(new)


def remove(operator: Operator) -> str:
    """Removes a member, which may be the leader."""
    cluster, gone = operator.cluster, operator.pick_node()
    operator.lockd("member", "remove", str(gone))
    operator.has_changed_members = True
    assert cluster.wait_for_exit(gone) == EXIT_REMOVED
    cluster.empty_data_directory(gone)
    operator.between_steps()
    operator.configure(*cluster.others(gone))
    operator.reload()
    return nodes([gone])


def lose_disk(operator: Operator) -> str:
    """Restarts a node with an empty data directory."""
    lost = operator.pick_node()
    operator.cluster.kill(lost)
    operator.cluster.empty_data_directory(lost)
    operator.between_steps()
    operator.cluster.start(lost)
    return f"{nodes([lost])}, {_replace(operator, lost)}"


def lose_host(operator: Operator) -> str:
    """Replaces a node by an empty one with the same ID at another address."""
    lost = operator.pick_node()
    operator.cluster.kill(lost)
    operator.cluster.empty_data_directory(lost)
    _start_elsewhere(operator, lost)
    return f"{nodes([lost])}, {_replace(operator, lost)}"


def move(operator: Operator) -> str:
    """Moves a node to another address, together with its data."""
    moved = operator.pick_node()
    operator.cluster.stop(moved)
    _start_elsewhere(operator, moved)
    return nodes([moved])


def _start_elsewhere(operator: Operator, id: int) -> None:
    node, ports = operator.nodes[id], operator.spare_ports[id]
    operator.spare_ports[id] = (node.port, node.peer_port)
    node.port, node.peer_port = ports
    operator.configure(*operator.cluster.nodes)
    operator.reload(but=[id])
    operator.between_steps()
    operator.cluster.start(id)


def _replace(operator: Operator, id: int) -> str:
    """Replaces a node that lost its disk, or leaves that to the cluster, and says which happened."""
    if not operator.has_changed_members or operator.rng.random() < 0.5:
        return "which comes back by itself"
    operator.status(id)
    replaced = run(None, "member", "replace", str(id), "--cluster", str(operator.cluster.file))
    if "is a member, and" in replaced.output:  # The cluster has already replaced it.
        return "which was replaced before the command came"
    assert replaced.exit_code == 0, replaced.output
    return "which is replaced by command"
