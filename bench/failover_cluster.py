"""Runs one cluster of failovers.py, and measures it on request. Its process imports the client of that checkout."""

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path

from bench.checkouts import of_checkout
from bench.delays import HANG_MS, slow_syncs
from bench.gaps import gap_during, killed
from bench.pipeline import Pipeline
from lockd_client.proto import lockd_pb2 as pb
from tests.suites.faults.cluster import plain_cluster
from tests.suites.faults.network import Network, both_ways
from tests.support.eventually import eventually
from tests.support.json_process import serve

CHILD = "from lockd_client import LockdClient; from bench.failover_cluster import main; main()"
"""The client is imported first, because older ones set defaults that gRPC reads when it is imported."""

TTL_MIN_S = 2.0
SAMPLE_SHARE, SPARE_FACTOR = 1 / 10, 1.3
"""A sample of this share shows how long all locks will take to acquire. They get this multiple of that time."""
EXPIRY_WITHIN_S = 600.0


class _Requests:
    def __init__(self, checkout: Path, folder: Path) -> None:
        self._network = Network(nodes=3, clients=0)
        self._cluster = plain_cluster(folder, self._network, of_checkout(checkout))
        self._taking_s = 0.0
        """The time in which all locks of `expire()` can probably be acquired."""

    def start(self) -> None:
        self._cluster.start()
        self._cluster.wait_until_healthy()

    def stop(self) -> None:
        self._cluster.kill(*self._cluster.nodes)

    def fail_over(self, fault: str) -> float:
        """Returns the seconds of one failover, once the cluster is quiet again."""
        faults: dict[str, Callable[[int], AbstractContextManager[None]]] = {
            "killed": partial(killed, self._cluster),
            "frozen": self._cluster.paused,
            "cut-off": self._cut_off,
            "hung-disk": self._with_hung_disk,
        }
        seconds = gap_during(self._cluster, faults[fault])
        self._cluster.wait_until_healthy()
        self._cluster.wait_until_caught_up()
        return seconds

    def _cut_off(self, id: int) -> AbstractContextManager[None]:
        hosts = self._network.nodes
        return self._network.dropping(*both_ways([hosts[id]], [hosts[other] for other in self._cluster.others(id)]))

    @contextmanager
    def _with_hung_disk(self, id: int) -> Iterator[None]:
        """Restarts the node afterwards, because it would otherwise begin the next round with a slow disk in mind."""
        with slow_syncs([self._cluster.nodes[id].pid], HANG_MS):
            yield
        self._cluster.kill(id)
        self._cluster.start(id)

    def expire(self, leases: int) -> float:
        """Takes locks whose leases all end together, and returns the seconds from then until the last has expired.

        Nobody makes a call meanwhile, because its log entry would expire leases too.
        """
        sample = max(1, round(SAMPLE_SHARE * leases))
        if not self._taking_s:
            self._taking_s = self._take_and_expire(sample, within_s=0)[0] * leases / sample
        while True:
            within_s = SPARE_FACTOR * self._taking_s
            self._taking_s, expiry_s = self._take_and_expire(leases, within_s)
            if self._taking_s <= within_s:  # Otherwise the last leases have ended later than the others.
                return expiry_s

    def _take_and_expire(self, leases: int, within_s: float) -> tuple[float, float]:
        """Returns the seconds that it took to acquire the locks, and those from their deadline until none was left."""
        leader = self._cluster.wait_until_healthy()
        with Pipeline(self._cluster.nodes[leader].endpoint) as pipeline:
            began = time.monotonic()
            deadline = began + within_s + TTL_MIN_S
            _take(pipeline, leases, deadline)
            taking_s = time.monotonic() - began
        time.sleep(max(0, deadline - time.monotonic()))
        eventually(lambda: (status := self._cluster.status(leader)) and not status.held_locks, EXPIRY_WITHIN_S)
        expiry_s = time.monotonic() - deadline
        self._cluster.wait_until_caught_up()
        return taking_s, expiry_s


def _take(pipeline: Pipeline, count: int, deadline: float) -> None:
    """Takes locks with a lease each, which ends at the deadline unless the shortest TTL reaches beyond it."""

    def request(number: int) -> pb.Operation:
        ttl_ms = round(1000 * max(TTL_MIN_S, deadline - time.monotonic()))
        return pb.Operation(lock=pb.LockRequest(name=f"expiring/{number:06}", ttl_ms=ttl_ms, owner="bench@host:1"))

    results = pipeline.run(map(request, range(count)))
    assert all(result.lock.acquired for result in results)


def main() -> None:
    checkout, folder = sys.argv[1:]
    serve(_Requests(Path(checkout), Path(folder)))
