"""Ends each run with two situations that random faults produce too rarely, or for too short a time."""

from tests.cli.command import run
from tests.suites.faults.control import Operator
from tests.suites.faults.network import both_ways
from tests.suites.linearizability.client import PAUSE_MAX_S
from tests.suites.linearizability.history import Holder
from tests.suites.linearizability.workload import TTL_S, Workload
from tests.support.cluster import Cluster
from tests.support.eventually import TIMEOUT_S, eventually, sleep_in_real_time

EXPIRY_POLL_S = 0.25
EXPIRY_POLLS = 14
"""These polls span the TTL, the half second by which an expiry may be late, and a second for further elections."""

LONG_ELECTION_TIMEOUT_MS = 10_000


def let_last_leases_expire(cluster: Cluster, workload: Workload) -> list[Holder]:
    """Has each writer abandon a lease, kills the leader, and returns the holds that the next one does not end in time.

    The limit is a number of answered calls, because the cluster's clock stops without a leader. It advances between
    any two calls that one leader answers, so a slow machine only needs fewer of them.
    """
    for writer in workload.writers:
        writer.lock({writer.name: "EXCLUSIVE"}, TTL_S)
    cluster.kill(cluster.wait_for_leader())
    client = workload.writers[-1]
    for _ in range(EXPIRY_POLLS):
        if not client.list_all():
            break
        sleep_in_real_time(EXPIRY_POLL_S)
    return client.list_all()


def read_from_replaced_leader(operator: Operator, workload: Workload) -> None:
    """Sends reads to a leader that is cut off, after its successor has granted a lock.

    Such a leader normally steps down at about the time that it is replaced. So this restarts the node that is down with
    a long election timeout, and makes it the leader.
    """
    cluster = operator.cluster
    (leader,) = (id for id, node in cluster.nodes.items() if not node.is_running)
    others = cluster.others(leader)
    cluster.settings["election_timeout_max_ms"] = LONG_ELECTION_TIMEOUT_MS
    cluster.write_file(cluster.file)
    cluster.start(leader)
    cluster.wait_until_healthy()
    transfer = ("transfer", "--to", str(leader), "--cluster", str(cluster.file))
    eventually(lambda: run(None, *transfer).exit_code == 0)  # A transfer is given up if the machine stalls.

    readers = workload.add_clients_of(leader)
    writer, _ = workload.add_clients_of(others[0])
    for client in (*readers, writer):
        client.list_all()  # It connects, and learns the cluster's time.
    with operator.network.dropping(*both_ways(operator.hosts(leader), operator.hosts(*others))):
        writer.lock({writer.name: "EXCLUSIVE"}, ttl_s=0)
        reads = [workload.pool.submit(reader.list_all) for reader in readers]
        sleep_in_real_time(4 * PAUSE_MAX_S)  # A correct node cannot answer until the partition ends.
    for read in reads:
        read.result(TIMEOUT_S)
