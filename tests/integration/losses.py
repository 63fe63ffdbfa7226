"""Scenarios that check that a holder which cannot renew never claims to own a lock that another client may have.

`make losses` repeats them many times: `python -m tests.integration.losses --runs 100`. Each run is one holder with its
own client, and AT_ONCE of them run together.

To cut the network, the scenario creates two network namespaces: one for itself and the cluster, and one for the
holders. While the link is down, packets are dropped silently.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from lockd_client import LockdClient
from tests.integration.checks import spread
from tests.integration.holder import Holders, Loss
from tests.support.cluster import ROOT, Cluster, running
from tests.support.eventually import TIMEOUT_S, eventually

TTL_S = 3.0
AT_ONCE = 5
RUNS_OF_A_SCENARIO = 5

HERE, THERE = "10.77.0.1", "10.77.0.2"
LINK_HERE, LINK_THERE = "lockd-here", "lockd-there"
OWN_NETWORK = ("unshare", "--net") if os.geteuid() == 0 else ("unshare", "--net", "--map-root-user")


class Successors:
    """The clients that wait for the holders' locks. `granted` has the time at which each lock was granted, by name."""

    def __init__(self, client: LockdClient, names: list[str]) -> None:
        self.granted: dict[str, float] = {}
        self._locks = {name: client.lock(name, ttl=30, owner="successor") for name in names}
        self._threads = [threading.Thread(target=self._take, args=(name,), daemon=True) for name in names]
        self._may_leave = threading.Event()
        for thread in self._threads:
            thread.start()
        eventually(lambda: len(list(client.waiters())) == len(names))

    def _take(self, name: str) -> None:
        with self._locks[name]:
            self.granted[name] = time.monotonic()
            self._may_leave.wait()

    def wait_for_grants(self) -> None:
        """Waits until every one of the locks has been granted."""
        eventually(lambda: len(self.granted) == len(self._locks))

    def leave(self) -> None:
        self._may_leave.set()
        for thread in self._threads:
            thread.join(TIMEOUT_S)


def losses(
    cluster: Cluster, holders: Holders, runs: int, isolate: Callable[[Successors], None]
) -> Iterator[tuple[Loss, float]]:
    """Yields, for each run, what its holder observed and when the next client was granted the lock.

    `isolate` must keep the holders from renewing until the waiting clients have the locks.
    """
    with cluster.client() as client:
        for first in range(0, runs, AT_ONCE):
            names = [f"run/{number}" for number in range(first, min(first + AT_ONCE, runs))]
            holders.take(cluster.nodes[1].endpoint, names, TTL_S)
            successors = Successors(client, names)
            isolate(successors)
            seen = holders.losses()
            successors.leave()
            for name in names:
                yield seen[name], successors.granted[name]


# ---- the scenarios


def paused_holders(folder: Path, runs: int) -> str:
    def isolate(successors: Successors) -> None:
        holders.pause()
        successors.wait_for_grants()
        holders.resume()

    with running(folder, 1) as cluster, Holders() as holders:
        for loss, granted in losses(cluster, holders, runs, isolate):
            assert loss.owned < granted <= loss.not_owned, f"granted to the next at {granted}: {loss}"
    return f"{runs} of {runs} paused past the ttl of {TTL_S:g} s never owned the lock again after they woke"


def cut_off_holders(folder: Path, runs: int) -> str:
    """Cuts the holders off from the cluster. This process must have a network namespace of its own."""
    ahead = []

    def isolate(successors: Successors) -> None:
        _ip("link", "set", LINK_HERE, "down")
        successors.wait_for_grants()
        _ip("link", "set", LINK_HERE, "up")

    _ip("link", "set", "lo", "up")
    _ip("link", "add", LINK_HERE, "type", "veth", "peer", "name", LINK_THERE)
    _ip("address", "add", f"{HERE}/24", "dev", LINK_HERE)
    with Holders(OWN_NETWORK) as holders:
        holders.run("true")  # Once this returns, the process has its namespace.
        _ip("link", "set", LINK_THERE, "netns", str(holders.pid))
        holders.run("ip", "address", "add", f"{THERE}/24", "dev", LINK_THERE)
        holders.run("ip", "link", "set", LINK_THERE, "up")
        _ip("link", "set", LINK_HERE, "up")
        with running(folder, 1, host=HERE, settings={"insecure": True}) as cluster:
            for loss, granted in losses(cluster, holders, runs, isolate):
                assert loss.owned < granted, f"granted to the next at {granted}: {loss}"
                assert max(loss.notified, loss.not_owned) < granted, f"granted to the next at {granted}: {loss}"
                ahead.append(granted - max(loss.notified, loss.not_owned))
    return f"{runs} of {runs} without a network knew of their loss before the next had the lock: {spread(ahead)} before"


def _ip(*arguments: str) -> None:
    subprocess.run(["ip", *arguments], check=True)


def holders_that_are_paused_past_their_lease(folder: Path) -> str:
    """A holder that is paused until its lease has expired never reports that it owns the lock again."""
    return paused_holders(folder, RUNS_OF_A_SCENARIO)


def holders_without_a_network(folder: Path) -> str:
    """A holder that is cut off from the cluster learns of its loss before the next client gets the lock."""
    return _in_a_network_of_its_own(folder, RUNS_OF_A_SCENARIO)


def _in_a_network_of_its_own(folder: Path, runs: int) -> str:
    program = [sys.executable, "-m", "tests.integration.losses", "--runs", str(runs), "--cut-off-in", str(folder)]
    done = subprocess.run([*OWN_NETWORK, *program], capture_output=True, text=True, cwd=ROOT)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=100)
    parser.add_argument("--cut-off-in", type=Path, help=argparse.SUPPRESS)  # This is used inside the namespace.
    arguments = parser.parse_args()
    os.environ["GRPC_VERBOSITY"] = "NONE"
    if arguments.cut_off_in:
        print(cut_off_holders(arguments.cut_off_in, arguments.runs))  # noqa: T201  # This is the program's output.
        return 0
    with tempfile.TemporaryDirectory(prefix="lockd-losses-") as scratch:
        for figures in (
            paused_holders(Path(scratch) / "paused", arguments.runs),
            _in_a_network_of_its_own(Path(scratch) / "cut-off", arguments.runs),
        ):
            print(figures)  # noqa: T201  # This is the program's output.
    return 0


if __name__ == "__main__":
    sys.exit(main())
