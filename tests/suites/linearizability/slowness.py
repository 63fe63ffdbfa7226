"""Makes disks or links slow all at once, and lets them recover as suddenly. The clients must be served meanwhile."""

from contextlib import AbstractContextManager

from bench.delays import slow_syncs
from tests.suites.faults.control import Operator, nodes
from tests.suites.linearizability.workload import Workload
from tests.support.eventually import sleep_in_real_time

DELAYS_S = (0.3, 1.0, 1.0, 2.0)
"""What is added to each sync or round trip. The default election timeouts range from 0.4 to 1 second."""
SLOW_S = (4.0, 10.0)
"""A fault lasts for a time in this range, and then until the clients have been served."""
KILL_CHANCE, KILL_DELAY_MAX_S = 0.5, 1.0
"""The chance that the leader is killed meanwhile, and the longest delay at which that happens."""


def slow_disks(operator: Operator, workload: Workload) -> str:
    """Delays the syncs of all nodes, of the followers, or of the leader."""
    cluster, delay_s = operator.cluster, operator.rng.choice(DELAYS_S)
    leader = cluster.wait_for_leader()
    ids = operator.rng.choice([[*cluster.nodes], [*cluster.nodes], cluster.others(leader), [leader]])
    fault = slow_syncs([cluster.nodes[id].pid for id in ids], round(1000 * delay_s))
    return f"{nodes(ids)}, {_endure(operator, workload, fault, delay_s, may_kill=len(ids) > 1)}"


def slow_links(operator: Operator, workload: Workload) -> str:
    """Delays the packets between all nodes, or between the leader and one follower."""
    cluster, delay_s = operator.cluster, operator.rng.choice(DELAYS_S)
    leader = cluster.wait_for_leader()
    pair = [leader, operator.rng.choice(cluster.others(leader))]
    ids = operator.rng.choice([[*cluster.nodes], [*cluster.nodes], [*cluster.nodes], pair])
    fault = operator.network.delaying(operator.hosts(*ids), delay_s)
    return f"between {nodes(ids)}, {_endure(operator, workload, fault, delay_s, may_kill=True)}"


SLOW_FAULTS = {"slow-disks": slow_disks, "slow-links": slow_links}


def _endure(
    operator: Operator, workload: Workload, fault: AbstractContextManager[None], delay_s: float, *, may_kill: bool
) -> str:
    cluster, rng = operator.cluster, operator.rng
    leader = cluster.wait_for_leader()  # A node that waits for its disk cannot be asked.
    kills = may_kill and delay_s <= KILL_DELAY_MAX_S and rng.random() < KILL_CHANCE
    with workload.slowed_by(delay_s), fault:
        sleep_in_real_time(rng.uniform(*SLOW_S))
        if kills:
            cluster.kill(leader)
            sleep_in_real_time(rng.uniform(*SLOW_S))
            cluster.start(leader)  # Some clients know only this node.
        operator.wait_for_clients()
    return f"by {delay_s:g} s, with node {leader} as the leader{', which was killed' if kills else ''}"
