"""Kills, stops and pauses nodes. The clients have to carry on for as long as a majority is left."""

from tests.suites.faults.control import Operator, nodes

EXIT_IO = 74


def kill(operator: Operator) -> str:
    """Kills a node, and restarts it once the clients have moved to the others."""
    return _kill(operator, operator.pick_node())


def kill_leader(operator: Operator) -> str:
    """Kills the leader, and restarts it once the clients have moved to the others."""
    return _kill(operator, operator.cluster.wait_for_leader())


def _kill(operator: Operator, id: int) -> str:
    what = operator.describe(id)
    operator.cluster.kill(id)
    operator.wait_for_clients()
    operator.cluster.start(id)
    return what


def kill_all(operator: Operator) -> str:
    """Kills all nodes at once, and starts them in the opposite order."""
    cluster = operator.cluster
    cluster.kill(*cluster.nodes)
    cluster.start(*reversed(cluster.nodes))
    return nodes(cluster.nodes)


def stop_leader(operator: Operator) -> str:
    """Sends SIGTERM to the leader, which has to transfer leadership and exit with 0."""
    leader = operator.cluster.wait_for_leader()
    assert operator.cluster.stop(leader) == [0]
    operator.wait_for_clients()
    operator.cluster.start(leader)
    return nodes([leader])


def pause(operator: Operator) -> str:
    """Pauses a node for up to three seconds, which may or may not be long enough for an election."""
    id = operator.pick_node()
    what = operator.describe(id)
    with operator.cluster.paused(id):
        operator.wait_a_while()
    return what


def pause_leader(operator: Operator) -> str:
    """Pauses the leader for a whole TTL, so that every holder has to renew its lock elsewhere."""
    operator.wait_a_while()  # This varies how much of each lease is left.
    leader = operator.cluster.wait_for_leader()
    with operator.cluster.paused(leader):
        operator.wait_for_clients(operator.ttl)
    return nodes([leader])


def fill_disk(operator: Operator) -> str:
    """Fills a node's disk, waits until the node exits, and restarts it with space again."""
    full = operator.pick_node()
    operator.cluster.fill_disk(full, room=20_000)
    assert operator.cluster.wait_for_exit(full) == EXIT_IO
    operator.cluster.start(full)
    return nodes([full])
