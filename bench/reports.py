"""Measures the report, the timeline and the activity of 24 hours on a full history, and their effect on lock calls.

Each history is a made-up day in the store of a real node. The largest ones have so many holds that the node thins its
history and drops the oldest part, so they show the most that a node can have. While one thread fetches a result over
HTTP, the main thread takes and releases locks at the same node. Each round makes every call once at every node, so that
a change in the machine's speed affects all of them alike. The exit code is 1 if a target is missed.
"""

import argparse
import gc
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import product
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import httpx
import psutil

from bench import figures
from tests.support.cluster import Cluster
from tests.support.eventually import eventually
from tests.support.night import CULPRIT, Night
from tests.support.ports import free_port

PATHS = {
    "report": "/v1/report",
    "timeline by lock": "/v1/timeline",
    "timeline by owner": "/v1/timeline?groupBy=BY_OWNER",
    "activity": "/v1/activity",
}
CALL_MAX_S = 2.0
DELAY_MAX_S = 0.05
GROWTH_MAX = 1.25
"""The time for each span may be this many times that of the next smaller history, which allows for noise."""

PROBE = "bench/probe"
PAUSE_S = 0.01  # between two locks
IDLE_CPU_SHARE = 0.1
UNIQUE_NAMES = "a lock and an owner for each hold"


@dataclass
class Samples:
    """Collects the measurements of one kind of call on one history."""

    seconds: list[float] = field(default_factory=list)
    cpu_seconds: list[float] = field(default_factory=list)
    """The CPU time of the node during each call, including that for the lock calls."""
    locks: list[float] = field(default_factory=list)
    """The times of the lock calls that were made meanwhile."""


class Node:
    """Runs one node with a made-up history until `stack` is closed, and measures calls to it."""

    def __init__(self, stack: ExitStack, folder: Path, title: str, night: Night) -> None:
        port = free_port()
        cluster = stack.enter_context(Cluster(folder, 1, options=["--http", f"127.0.0.1:{port}"]))
        night.write(cluster.nodes[1].data, may_thin=True)
        cluster.start()
        eventually(lambda: cluster.nodes[1].log_events("serving"), 300)
        cluster.wait_until_healthy()
        self._process = psutil.Process(cluster.nodes[1].pid)
        eventually(lambda: self._process.cpu_percent(1) < 100 * IDLE_CPU_SHARE, 600)  # The node has finished thinning.
        self._client = stack.enter_context(cluster.client(timeout=60))
        self._http = stack.enter_context(
            httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=120, trust_env=False)
        )
        self._pool = stack.enter_context(ThreadPoolExecutor(1))
        self.title, self.spans = title, 0
        self.samples = {call: Samples() for call in PATHS}
        self.usual_locks: list[float] = []
        """The times of lock calls while the node has nothing else to do."""

    def measure_usual_locks(self) -> None:
        self.usual_locks += [self._lock_once() for _ in range(20)]

    def measure(self, call: str) -> None:
        """Makes one call, and takes locks until it returns."""
        samples, cpu_before = self.samples[call], self._cpu_seconds()
        response = self._pool.submit(self._timed_get, PATHS[call])
        samples.locks.append(self._lock_once())
        while not response.done():
            samples.locks.append(self._lock_once())
        samples.seconds.append(response.result())
        samples.cpu_seconds.append(self._cpu_seconds() - cpu_before)

    def check_report(self) -> None:
        """Checks that the report finds the culprit, and counts the holds and waits of the made-up day."""
        report = self._client.report(limit=100)
        assert not report.is_complete or max(report.holders, key=lambda each: each.worst_caused_wait).owner == CULPRIT
        probes = self._client.report(PROBE).totals.holds
        self.spans = report.totals.holds + report.totals.waits - probes

    def _lock_once(self) -> float:
        time.sleep(PAUSE_S)
        began = time.perf_counter()
        answer = self._client.try_lock(PROBE, ttl=60)
        seconds = time.perf_counter() - began
        self._client.unlock(answer.token)
        return seconds

    def _timed_get(self, path: str) -> float:
        began = time.perf_counter()
        self._http.get(path).raise_for_status()
        return time.perf_counter() - began

    def _cpu_seconds(self) -> float:
        times = self._process.cpu_times()
        return float(times.user + times.system)


def _nights(arguments: argparse.Namespace) -> Iterator[tuple[str, Night]]:
    """Yields a night of each size in ascending order, and then one of the largest size in which no name repeats."""
    for holds in sorted(arguments.holds):
        night = Night(holds, hours=24, names=arguments.names, load=arguments.load)
        night.share(arguments.shared)
        yield f"{arguments.names:,} locks", night
    night = Night(max(arguments.holds), hours=24, names=max(arguments.holds))
    night.number_owners()
    yield UNIQUE_NAMES, night


def _row(call: str, node: Node) -> list[str]:
    samples = node.samples[call]
    seconds = statistics.median(samples.seconds)
    locks = (statistics.median(node.usual_locks), statistics.median(samples.locks), max(samples.locks))
    return [
        call,
        f"{node.spans:,}",
        node.title,
        f"{seconds:.2f}",
        f"{max(samples.seconds):.2f}",
        f"{statistics.median(samples.cpu_seconds):.2f}",
        f"{1e6 * seconds / node.spans:.1f}",
        *(f"{1000 * each:.1f}" for each in locks),
    ]


def _misses(call: str, nodes: list[Node]) -> list[str]:
    """Describes the targets that one kind of call has missed. `nodes` are in the order of _nights()."""
    missed = []
    if (slowest := max(statistics.median(node.samples[call].seconds) for node in nodes)) >= CALL_MAX_S:
        missed.append(f"{call} took {slowest:.2f} s; the target is under {CALL_MAX_S:g} s")
    delay = max(max(node.samples[call].locks) - statistics.median(node.usual_locks) for node in nodes)
    if delay > DELAY_MAX_S:
        missed.append(f"{call} delayed a lock by {1000 * delay:.0f} ms; the target is {1000 * DELAY_MAX_S:g} ms")
    costs = [statistics.median(node.samples[call].seconds) / node.spans for node in nodes if node.title != UNIQUE_NAMES]
    if len(costs) > 1 and costs[-1] > GROWTH_MAX * costs[-2]:
        missed.append(f"{call} grew {costs[-1] / costs[-2]:.2f} times as fast as the history")
    return missed


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--holds", type=int, nargs="+", default=[25_000, 50_000, 100_000, 230_000])
    parser.add_argument("--names", type=int, default=2_500, help="the number of locks")
    parser.add_argument("--load", type=float, default=0.1, help="the share of the time for which a lock is held")
    parser.add_argument("--shared", type=float, default=0, help="the share of the requests that are for a shared lock")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--no-targets", action="store_true", help="only print the figures")
    parser.add_argument("--folder", type=Path, help="where the nodes keep their data")
    arguments = parser.parse_args()
    print(f"before: {figures.load()}")
    with tempfile.TemporaryDirectory(dir=arguments.folder) as folder, ExitStack() as stack:
        machine = figures.machine(Path(folder))
        nodes = [Node(stack, Path(folder, str(index)), *each) for index, each in enumerate(_nights(arguments))]
        gc.freeze()  # A full collection in this process would look like a slow lock call.
        for _ in range(arguments.rounds):
            for node in nodes:
                node.measure_usual_locks()
            for call, node in product(PATHS, nodes):
                node.measure(call)
        for node in nodes:
            node.check_report()
    head = ["call", "holds and waits", "history", "s, median", "longest", "node CPU s", "µs each"]
    head += ["lock ms, usual", "meanwhile, median", "longest"]
    print(figures.table(head, [_row(call, node) for call, node in product(PATHS, nodes)]))
    print(machine)
    if arguments.no_targets:
        return 0
    missed = [line for call in PATHS for line in _misses(call, nodes)]
    print("\n".join(f"missed: {line}" for line in missed) or "all targets are met")
    return int(bool(missed))


if __name__ == "__main__":
    sys.exit(main())
