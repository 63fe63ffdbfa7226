"""Compares the latency of lockd and etcd with real networks and disks, and writes the tables into docs/performance.md.

Each service has three nodes on loopback. Proxies delay the traffic between the nodes, and strace delays their syncs.
Clients start at the leader, and reach it without delay. Each locks and unlocks a name of its own about twice a second,
so CPU time matters little. The two services take turns. The first three parts have a second row, in which lockd's
clients do not wait for their releases. etcd's clients always wait for both calls.

zones        a round trip of 2 ms, and syncs of 4 ms
hard-disks   syncs of 20 ms
regions      a round trip of 60 ms, and syncs of 4 ms
slow-leader  a round trip of 2 ms; during the run, the leader's syncs slow down to 200 ms
"""

import argparse
import asyncio
import contextlib
import math
import random
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import grpc
import uvloop

from bench import harness
from bench.compare import MANUAL
from bench.delays import HOST, slow_network, slow_syncs, with_slow_syncs
from bench.etcd import Etcd
from bench.figures import caption, table, with_range, write_block
from bench.services import NOT_WAITING, EtcdService, Lockd, Locker
from lockd_client import LockdError
from tests.support.cluster import Cluster

PAUSE_MAX_S = 1.0
SLOW_SYNC_MS = 200
HELD_TTL_S = 10
RECOVERED_RATIO = 2
"""A service has recovered once its latency stays within this multiple of the healthy latency."""


@dataclass(frozen=True)
class Deployment:
    """The time that is added to each round trip between two nodes, and to each sync."""

    round_trip_ms: int
    sync_ms: int


STEADY = {"zones": Deployment(2, 4), "hard-disks": Deployment(0, 20), "regions": Deployment(60, 4)}
BEFORE_SLOWDOWN = Deployment(2, 0)
PARTS = (*STEADY, "slow-leader")
BLOCKS = ("bench/deployments.py", "bench/deployments.py --part slow-leader")
"""The comments that mark the two tables in the manual."""


@dataclass
class Sample:
    """The results of one measurement. `pairs` has the second in which each pair ended, and its latency in ms."""

    seconds: int
    pairs: list[tuple[int, float]] = field(default_factory=list)
    failures: int = 0

    def median_ms(self, since: float = 0, until: float = math.inf) -> float:
        """Returns the median latency of the pairs that ended in this period, or infinity if none did."""
        return statistics.median([ms for second, ms in self.pairs if since <= second < until] or [math.inf])

    def recovery_s(self, limit_ms: float) -> float:
        """Returns the time after which each second's median is within the limit, or infinity if the last one is not."""
        slow = [second + 1 for second in range(self.seconds) if self.median_ms(second, second + 1) > limit_ms]
        return math.inf if self.seconds in slow else max(slow, default=0)


@dataclass(frozen=True)
class Slowdown:
    """The results before and after a leader's disk turned slow."""

    before: Sample
    after: Sample
    lost_lock: bool


@contextlib.contextmanager
def deployed(parent: Path, deployment: Deployment) -> Iterator[tuple[Lockd, EtcdService, Lockd]]:
    """Starts both clusters with the delays of a deployment. Yields lockd, etcd, and lockd without waiting releases."""
    folder, wrapper = Path(tempfile.mkdtemp(dir=parent)), with_slow_syncs(deployment.sync_ms)
    cluster, etcd = Cluster(folder / "lockd", under=lambda _: wrapper), Etcd(folder / "etcd", under=wrapper)
    peer_ports = [*(node.peer_port for node in cluster.nodes.values()), *(port for _, port in etcd.ports.values())]
    with slow_network(peer_ports, deployment.round_trip_ms) as behind, cluster:
        etcd.behind_proxy = behind
        for node in cluster.nodes.values():
            node.options += ["--peer-listen", f"{HOST}:{behind[node.peer_port]}"]
        cluster.start()
        with etcd:
            cluster.wait_until_healthy()
            waiting, not_waiting = (Lockd(cluster, is_shared=False, waits=waits) for waits in (True, False))
            yield waiting, EtcdService(etcd, only_leader=True), not_waiting


async def sample(lockers: Sequence[Locker], seconds: int) -> Sample:
    """Lets each client lock and unlock at random intervals."""
    result, began = Sample(seconds), time.monotonic()

    async def work(locker: Locker, name: str) -> None:
        while time.monotonic() + (pause := random.uniform(0, PAUSE_MAX_S)) < began + seconds:
            await asyncio.sleep(pause)
            asked = time.monotonic()
            try:
                await locker.acquire(name)
                await locker.release()
            except LockdError, grpc.RpcError:
                result.failures += 1
            else:
                ended = time.monotonic()
                result.pairs.append((int(ended - began), 1000 * (ended - asked)))

    await asyncio.gather(*(work(locker, f"own/{number}") for number, locker in enumerate(lockers)))
    return result


async def steady_rows(folder: Path, part: str, options: argparse.Namespace) -> list[list[str]]:
    """Measures one deployment, and returns its rows of the table, with and without waiting for releases."""
    deployment = STEADY[part]
    samples: list[list[Sample]] = [[], [], []]
    with deployed(folder, deployment) as services:
        for _ in range(options.rounds):
            for service, results in zip(services, samples, strict=True):
                async with service.lockers(options.clients) as lockers:
                    results.append(await sample(lockers, options.seconds))
    waiting, etcd, not_waiting = samples
    commit_ms = deployment.round_trip_ms + deployment.sync_ms
    return [
        steady_row(part, 2 * commit_ms, waiting, etcd),
        steady_row(part + NOT_WAITING, commit_ms, not_waiting, etcd),
    ]


def steady_row(title: str, lower_bound_ms: int, *samples: Sequence[Sample]) -> list[str]:
    """Formats one row, given the samples of lockd and of etcd."""
    lockd, etcd = ([each.median_ms() for each in results] for results in samples)
    return [
        title,
        str(lower_bound_ms),
        with_range(lockd),
        with_range(etcd),
        with_range([ours / theirs for ours, theirs in zip(lockd, etcd, strict=True)], digits=2),
        ", ".join(str(sum(each.failures for each in results)) for results in samples),
    ]


async def slow_down(service: Lockd | EtcdService, options: argparse.Namespace) -> Slowdown:
    """Slows down the leader's disk while the clients work, and while one more client holds a lock."""
    async with service.lockers(options.clients) as lockers, service.holding("held", HELD_TTL_S) as is_held:
        before = await sample(lockers, options.seconds)
        with slow_syncs([service.pids()["leader"]], SLOW_SYNC_MS):
            after = await sample(lockers, 3 * options.seconds)
            return Slowdown(before, after, lost_lock=not await is_held())


def slowdown_column(rounds: Sequence[Slowdown]) -> dict[str, str]:
    seconds = rounds[0].after.seconds
    recoveries = [each.after.recovery_s(RECOVERED_RATIO * each.before.median_ms()) for each in rounds]
    missed = recoveries.count(math.inf)
    return {
        "ms before": with_range([each.before.median_ms() for each in rounds]),
        f"ms after {2 * seconds // 3} s": with_range([each.after.median_ms(2 * seconds // 3) for each in rounds]),
        "seconds to recover": f"over {seconds} in {missed} of {len(rounds)} rounds"
        if missed
        else with_range(recoveries),
        "failed calls": str(sum(each.before.failures + each.after.failures for each in rounds)),
        "lost locks": str(sum(each.lost_lock for each in rounds)),
    }


async def slow_leader_table(folder: Path, options: argparse.Namespace) -> str:
    """Measures each round on new clusters, because lockd remembers which nodes were slow."""
    rounds = []
    for _ in range(options.rounds):
        with deployed(folder, BEFORE_SLOWDOWN) as services:
            rounds.append([await slow_down(service, options) for service in services[:2]])
    lockd, etcd = map(slowdown_column, zip(*rounds, strict=True))
    return table(["slow-leader", "lockd", "etcd"], [[title, lockd[title], etcd[title]] for title in lockd])


async def report(folder: Path, options: argparse.Namespace) -> None:
    parts = options.part or PARTS
    size = f"--rounds {options.rounds} --seconds {options.seconds} --clients {options.clients}"
    source = caption("deployments", size, folder)
    if rows := [row for part in parts if part in STEADY for row in await steady_rows(folder, part, options)]:
        text = table(["ms per pair", "lower bound", "lockd", "etcd", "ratio", "failed calls"], rows)
        print(text, "\n", flush=True)
        if set(parts) >= STEADY.keys():  # Fewer parts would remove rows from the page.
            write_block(options.page, BLOCKS[0], f"{text}\n\n{source}")
    if "slow-leader" in parts:
        text = await slow_leader_table(folder, options)
        print(text, "\n", flush=True)
        write_block(options.page, BLOCKS[1], f"{text}\n\n{source}")


def main() -> int:
    parser = harness.parser(__doc__)
    parser.add_argument("--part", choices=PARTS, action="append", help="may be given more than once; default: all")
    parser.add_argument("--rounds", type=harness.count, default=3, help="default: 3")
    parser.add_argument(
        "--seconds", type=harness.count, default=5, help="per measurement, tripled on a slow leader; default: 5"
    )
    parser.add_argument("--clients", type=harness.count, default=12, help="default: 12")
    parser.add_argument("--page", type=Path, default=MANUAL, help="write the tables here instead of in the manual")
    options = parser.parse_args()
    harness.require("etcd", "strace")
    with harness.workspace(options.folder) as folder:
        uvloop.run(report(folder, options))
    return 0


if __name__ == "__main__":
    sys.exit(main())
