"""Measures how long a cluster has no leader after its leader is killed, and how long that delays a client.

It starts three nodes on free loopback ports. It then kills the leader with SIGKILL and restarts it several times, while
a client that knows all the nodes locks and unlocks.
"""

import argparse
import itertools
import signal
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Self

from bench.figures import load, machine, spread, table
from lockd_client import LockdClient
from tests.support.cluster import Cluster, running
from tests.support.eventually import eventually

POLL_S = 0.002
"""How often the surviving nodes are polled for a new leader, in seconds."""

SETTLED_GRANTS = 20
CALL_S = 15.0


class Caller:
    """A client that locks and unlocks continuously in a thread, and records the time of each grant in `grants`."""

    def __init__(self, endpoints: list[str]) -> None:
        self._endpoints = endpoints
        self._stopping = threading.Event()
        self._thread = ThreadPoolExecutor(1, "caller")
        self.grants: list[float] = []

    def __enter__(self) -> Self:
        self._calls = self._thread.submit(self._call)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._stopping.set()
        self._thread.shutdown()

    def _call(self) -> None:
        with LockdClient(endpoints=self._endpoints, timeout=CALL_S) as client:
            while not self._stopping.is_set():
                answer = client.try_lock(f"failover/{len(self.grants)}", ttl=30)
                self.grants.append(time.monotonic())
                client.unlock(answer.token)

    def wait_for_grants(self, more: int) -> None:
        """Waits for `more` further grants. If the client's thread has failed, raises its error."""
        goal = len(self.grants) + more

        def has_reached_goal() -> bool:
            if self._calls.done():
                self._calls.result()
            return len(self.grants) >= goal

        eventually(has_reached_goal, CALL_S)

    def longest_gap(self, since: float) -> float:
        """Returns the longest interval between two grants, starting from the last grant before `since`."""
        begin = max((number for number, at in enumerate(self.grants) if at <= since), default=0)
        return max(after - before for before, after in itertools.pairwise(self.grants[begin:]))


@dataclass
class Results:
    """The results of each kill in seconds: time to a new leader, time to a grant, and the longest gap between
    grants.
    """

    leader: list[float] = field(default_factory=list)
    grant: list[float] = field(default_factory=list)
    gap: list[float] = field(default_factory=list)


def first_grant(client: LockdClient, number: int, began: float) -> float:
    answer = client.try_lock(f"after-kill/{number}", ttl=30)
    assert answer.acquired
    return time.monotonic() - began


def one_kill(cluster: Cluster, caller: Caller, number: int, results: Results) -> None:
    leader = cluster.wait_until_healthy()
    others = cluster.others(leader)
    cluster.statuses(others)  # Connect now, so that the first poll is not slower.
    process = cluster.nodes[leader].process
    assert process is not None
    with cluster.client(*others, timeout=CALL_S) as client, ThreadPoolExecutor(1) as pool:
        client.is_locked("connected")
        caller.wait_for_grants(SETTLED_GRANTS)
        began = time.monotonic()
        process.send_signal(signal.SIGKILL)
        granted = pool.submit(first_grant, client, number, began)
        cluster.wait_for_leader(*others, every_s=POLL_S)
        results.leader.append(time.monotonic() - began)
        results.grant.append(granted.result())
    caller.wait_for_grants(SETTLED_GRANTS)
    results.gap.append(caller.longest_gap(began))
    cluster.wait_for_exit(leader)
    cluster.start(leader)


def measured(folder: Path, kills: int) -> Results:
    results = Results()
    with running(folder) as cluster, Caller(cluster.endpoints()) as caller:
        for number in range(kills):
            one_kill(cluster, caller, number, results)
    return results


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0] if __doc__ else None)
    parser.add_argument("--kills", type=int, default=10, help="default: 10")
    parser.add_argument("--folder", type=Path, help="where to put the nodes' data; default: the temporary folder")
    arguments = parser.parse_args()
    if arguments.kills < 1:
        parser.error("at least 1 kill")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))  # Clean up as after Ctrl-C.
    before = load()
    with tempfile.TemporaryDirectory(prefix="lockd-bench-", dir=arguments.folder) as scratch:
        folder = Path(scratch)
        print(f"{machine(folder)}\n{arguments.kills} kills of the leader; before: {before}\n", flush=True)
        results = measured(folder / "three", arguments.kills)
    rows = [
        ("another node reports that it is the leader", spread(results.leader)),
        ("a lock asked for at the kill is granted", spread(results.grant)),
        ("the longest gap between two grants of one client", spread(results.gap)),
    ]
    print(table(["milliseconds after the kill", "median", "minimum", "maximum"], rows))
    print(f"\nafter: {load()}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
