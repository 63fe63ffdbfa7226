"""Measures the cost of an idle HTTP port and of tree locks, and compares this checkout of lockd with others.

Each row has its own client and three-node cluster, on loopback. The clusters are called in short alternating rounds,
so background load affects them equally: ratios are comparable between runs, but times are not.
"""

import argparse
import contextlib
import os
import random
import signal
import sys
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import psutil

from bench.figures import Series, load, machine, milliseconds, table
from bench.pipeline import Pipeline
from lockd_client.proto import lockd_pb2 as pb
from tests.support.cluster import ROOT, Cluster
from tests.support.json_process import JsonProcess
from tests.support.ports import free_port

WARM_UP = 50

ON, OFF, TREES = "HTTP on, nobody asks", "HTTP off", "100 tree locks elsewhere"


@dataclass(eq=False)
class Row:
    """The results for one cluster: the latency of each pair, and the nodes' CPU time per pair in each round."""

    times: Series
    cpu: Series

    @classmethod
    def new(cls, title: str) -> "Row":
        return cls(Series(title), Series(title))

    def measure(self, cluster: Cluster, pairs: Callable[[], list[float]]) -> None:
        before = cpu_s(cluster)
        times = pairs()
        self.times.rounds.append(times)
        self.cpu.rounds.append([(cpu_s(cluster) - before) / len(times)])

    def cells(self, base: "Row") -> list[str]:
        return [
            milliseconds(self.times.median),
            f"{self.times.ratio_to(base.times):.3f}",
            milliseconds(self.cpu.median),
            f"{self.cpu.ratio_to(base.cpu):.3f}",
        ]


def cpu_s(cluster: Cluster) -> float:
    """Returns the CPU seconds that all nodes have used since they started."""
    return sum(sum(psutil.Process(node.pid).cpu_times()[:2]) for node in cluster.nodes.values())


class WithHttp(Cluster):
    def command(self, id: int) -> list[str]:
        return [*super().command(id), "--http", f"127.0.0.1:{free_port()}"]


def of_checkout(folder: Path) -> Callable[[int], list[str]]:
    """Returns a wrapper for `Cluster(under=...)` that runs the code in this folder with the current dependencies."""
    return lambda _: ["env", "-C", str(folder), f"PYTHONPATH={folder}:{folder / 'pyclient'}"]


def hold_trees(cluster: Cluster) -> None:
    """Takes 100 tree locks without a TTL. Their prefixes have 20 different lengths, each of which costs a look-up."""
    prefixes = [f"{number:02}{'/' * (number % 20)}" for number in range(100)]
    with Pipeline(cluster.nodes[cluster.wait_until_healthy()].endpoint) as pipeline:
        results = pipeline.run(
            pb.Operation(lock=pb.LockRequest(name=name, mode=pb.EXCLUSIVE_TREE)) for name in prefixes
        )
    assert all(result.lock.acquired for result in results)


def caller(checkout: Path, cluster: Cluster) -> JsonProcess:
    """Starts a process that calls the cluster with the client of this checkout."""
    environment = os.environ | {"PYTHONPATH": str(checkout / "pyclient")}
    return JsonProcess([sys.executable, "-m", "bench.pairs", *cluster.endpoints()], environment=environment)


def measured(folder: Path, checkouts: list[Path], rounds: int, tasks: int, calls: int) -> dict[str, dict[str, Row]]:
    """Runs the benchmark, and returns the results by kind of client and then by cluster."""
    clusters = {ON: WithHttp(folder / "on"), OFF: Cluster(folder / "off"), TREES: Cluster(folder / "trees")}
    for number, checkout in enumerate(checkouts):
        clusters[str(checkout)] = Cluster(folder / f"other{number}", under=of_checkout(checkout.resolve()))
    with contextlib.ExitStack() as stack:
        for cluster in clusters.values():
            stack.enter_context(cluster).start()
            cluster.wait_until_healthy()
        hold_trees(clusters[TREES])
        found = {kind: {row: Row.new(row) for row in clusters} for kind in ("one thread", f"{tasks} tasks")}
        code = {ON: ROOT, OFF: ROOT, TREES: ROOT} | {str(checkout): checkout.resolve() for checkout in checkouts}
        callers = {row: stack.enter_context(caller(code[row], cluster)) for row, cluster in clusters.items()}
        for process in callers.values():
            process.call("in_one_thread", calls=WARM_UP)
        for _ in range(rounds):
            for row in random.sample(list(clusters), len(clusters)):
                cluster = clusters[row]
                endpoint = cluster.nodes[cluster.wait_until_healthy()].endpoint
                found["one thread"][row].measure(cluster, partial(callers[row].call, "in_one_thread", calls=calls))
                in_tasks = partial(callers[row].call, "in_tasks", endpoint=endpoint, tasks=tasks, calls=calls)
                found[f"{tasks} tasks"][row].measure(cluster, in_tasks)
        return found


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0] if __doc__ else None)
    parser.add_argument("--rounds", type=int, default=30, help="default: 30")
    parser.add_argument("--calls", type=int, default=40, help="Lock and Unlock pairs per round; default: 40")
    parser.add_argument("--tasks", type=int, default=16, help="concurrent tasks of the asyncio client; default: 16")
    parser.add_argument("--checkout", type=Path, action="append", default=[], help="another checkout to compare with")
    parser.add_argument("--folder", type=Path, help="where to put the nodes' data; default: the temporary folder")
    arguments = parser.parse_args()
    if min(arguments.rounds, arguments.tasks, arguments.calls) < 1:
        parser.error("rounds, tasks and calls are at least 1")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))  # Clean up as after Ctrl-C.
    before = load()
    with tempfile.TemporaryDirectory(prefix="lockd-bench-", dir=arguments.folder) as scratch:
        folder = Path(scratch)
        print(f"{machine(folder)}\n{arguments.rounds} rounds of {arguments.calls}; before: {before}\n", flush=True)
        found = measured(folder, arguments.checkout, arguments.rounds, arguments.tasks, arguments.calls)
    head = ["Lock and Unlock", "ms a pair", f"× {OFF}", "CPU of the nodes, ms a pair", f"× {OFF}"]
    rows = [[f"{kind}: {title}", *row.cells(all[OFF])] for kind, all in found.items() for title, row in all.items()]
    print(table(head, rows))
    print(f"\nafter: {load()}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
