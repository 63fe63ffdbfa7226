"""Measures how long no lock is granted after the leader has failed, for lockd, etcd and ZooKeeper."""

import contextlib
import itertools
import signal
import time
from collections.abc import Callable, Iterator
from functools import partial

import grpc
from kazoo.exceptions import KazooException  # type: ignore[import-untyped]  # kazoo ships no types

from bench.etcd import Etcd, blocking_etcd_client
from bench.figures import rounded_range, table
from bench.services import blocking_lockd_client
from bench.workers import Hold
from bench.zookeeper import ZooKeeper, kazoo_client
from lockd_client import LockdError
from tests.support.cluster import Cluster

AFTER_S = 0.5
ATTEMPT_S = 0.5  # After this timeout, the client tries etcd's next node.
SETTLED = 20  # This many locks are taken before the kill, and at least as many after it.
WITHIN_S = 30.0
FAULTS = {"leader killed": signal.SIGKILL, "leader frozen": signal.SIGSTOP}


def _take(hold: Hold, number: int) -> None:
    with hold(f"gap/{number}"):
        pass


def _gap(take: Callable[[int], None], kill: Callable[[], object]) -> float:
    """Takes locks continuously, kills the leader meanwhile, and returns the longest interval between two grants."""
    for number in range(SETTLED):
        take(number)
    kill()
    taken = [time.monotonic()]
    end = taken[0] + AFTER_S
    for number in itertools.count(SETTLED):
        if len(taken) > SETTLED and taken[-1] > end:
            break
        assert time.monotonic() < taken[-1] + WITHIN_S, "nobody got a lock after the leader had failed"
        with contextlib.suppress(LockdError, grpc.RpcError, KazooException):
            take(number)
            taken.append(time.monotonic())
    return max(after - before for before, after in itertools.pairwise(taken))


def gap_during(cluster: Cluster, fault: Callable[[int], contextlib.AbstractContextManager[None]]) -> float:
    """Measures one gap of lockd. `fault` breaks the node with the given ID during its block."""
    leader = cluster.wait_until_healthy()
    with (
        contextlib.ExitStack() as broken,
        blocking_lockd_client(cluster.endpoints(leader, *cluster.others(leader))) as hold,
    ):
        return _gap(partial(_take, hold), lambda: broken.enter_context(fault(leader)))


@contextlib.contextmanager
def killed(cluster: Cluster, id: int) -> Iterator[None]:
    """Kills a node without waiting for its end, and restarts it after the block."""
    cluster.nodes[id].send(signal.SIGKILL)
    yield
    cluster.wait_for_exit(id)
    cluster.start(id)


def gap_of_lockd(cluster: Cluster, fault: signal.Signals) -> float:
    """Measures one gap of lockd, and then brings the old leader back."""
    return gap_during(cluster, cluster.paused if fault is signal.SIGSTOP else partial(killed, cluster))


def _of_etcd(etcd: Etcd, fault: signal.Signals) -> float:
    """Measures one gap of etcd. If a node does not answer, the client moves to the next with a new lease and name.

    The client uses only the nodes that survive, which is etcd's best case.
    """
    leader = etcd.leader()
    followers = [name for name in etcd.processes if name != leader]
    endpoints = itertools.cycle(etcd.endpoints(*followers))
    clients = contextlib.ExitStack()
    hold: Hold | None = None

    def take(number: int) -> None:
        nonlocal hold
        try:
            if hold is None:
                hold = clients.enter_context(blocking_etcd_client(next(endpoints), ATTEMPT_S))
            _take(hold, number)
        except grpc.RpcError:
            hold = None
            raise

    process = etcd.processes[leader]
    with clients:
        gap = _gap(take, partial(process.send_signal, fault))
    if fault is signal.SIGSTOP:
        process.send_signal(signal.SIGCONT)
    else:
        process.wait()
        etcd.start(leader)
    etcd.wait_until_healthy()
    return gap


def _of_zookeeper(ensemble: ZooKeeper, fault: signal.Signals) -> float:
    """Measures one gap of ZooKeeper. Its client, too, uses only the nodes that survive."""
    leader = ensemble.wait_until_healthy()
    with kazoo_client(*(node.port for node in ensemble.nodes if node is not leader)) as hold:
        gap = _gap(partial(_take, hold), partial(leader.process.send_signal, fault))
    leader.kill()
    leader.start()
    ensemble.wait_until_healthy()
    return gap


def longest_gaps(cluster: Cluster, etcd: Etcd, ensemble: ZooKeeper, times: int) -> str:
    """Kills and freezes the leaders in turn. A frozen one's connections stay open, as when its host loses power."""
    services = partial(gap_of_lockd, cluster), partial(_of_etcd, etcd), partial(_of_zookeeper, ensemble)
    rows = []
    for title, fault in FAULTS.items():
        gaps = [[1000 * gap_of(fault) for gap_of in services] for _ in range(times)]
        rows.append([title, *map(rounded_range, zip(*gaps, strict=True))])
    return table([f"ms without a lock, {times} times each", "lockd", "etcd", "ZooKeeper"], rows)
