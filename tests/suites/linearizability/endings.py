"""Ends each run with two situations that random faults produce too rarely, or for too short a time."""

from concurrent.futures import Future
from typing import Any

from tests.cli.command import run
from tests.suites.faults.control import Operator
from tests.suites.faults.network import both_ways
from tests.suites.linearizability.client import PAUSE_MAX_S
from tests.suites.linearizability.history import Holder
from tests.suites.linearizability.turns import LEASES, TRIES, TTL_S
from tests.suites.linearizability.workload import Workload
from tests.support.cluster import Cluster
from tests.support.eventually import TIMEOUT_S, eventually, sleep_in_real_time

EXPIRY_POLL_S = 0.25
EXPIRY_POLLS = 14
"""These polls span the TTL, the half second by which an expiry may be late, and a second for further elections."""

LONG_ELECTION_TIMEOUT_MS = 10_000
LONG_TTL_S = 600.0


def let_last_leases_expire(cluster: Cluster, workload: Workload) -> list[Holder]:
    """Abandons leases and a session, kills the leader, and returns the holds that the next one does not end in time.

    The limit is a number of answered calls, because the cluster's clock stops without a leader. It advances between
    any two calls that one leader answers, so a slow machine only needs fewer of them.
    """
    for writer in workload.writers:
        writer.lock({TRIES + writer.name: "EXCLUSIVE"}, TTL_S)
    holder = workload.stub_client(TRIES)
    holder.list_all()  # It learns the cluster's time.
    if session := holder.open_session(TTL_S):
        holder.lock({TRIES + holder.name: "EXCLUSIVE"}, 0, session=session)
    cluster.kill(cluster.wait_for_leader())
    client = workload.writers[-1]
    for _ in range(EXPIRY_POLLS):
        if not client.list_all():
            break
        sleep_in_real_time(EXPIRY_POLL_S)
    return client.list_all()


def call_replaced_leader(operator: Operator, workload: Workload) -> None:
    """Sends reads and renewals to a leader that is cut off, after its successor has ended a hold and a session.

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

    writer = workload.stub_client(LEASES, others[0])
    stubs = [workload.stub_client(LEASES, leader) for _ in range(3)]
    streams = [workload.library_client(LEASES, leader) for _ in range(2)]
    for client in (writer, *stubs, *streams):
        client.list_all()  # It connects, and learns the cluster's time.
    token = eventually(lambda: writer.lock({LEASES + writer.name: "EXCLUSIVE"}, LONG_TTL_S))
    session = writer.open_session(LONG_TTL_S)
    with operator.network.dropping(*both_ways(operator.hosts(leader), operator.hosts(*others))):
        writer.unlock(token)
        writer.close_session(session)
        calls: list[Future[Any]] = [workload.pool.submit(stubs[2].keep_alive, session, LONG_TTL_S)]
        for reader, renewer in (stubs[:2], streams):
            calls.append(workload.pool.submit(reader.list_all))
            calls.append(workload.pool.submit(renewer.renew, token, LONG_TTL_S))
        sleep_in_real_time(4 * PAUSE_MAX_S)  # A correct node cannot answer until the partition ends.
    for call in calls:
        call.result(TIMEOUT_S)
