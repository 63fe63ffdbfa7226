"""Measures the report, the timeline and the activity of 24 hours on a full history, and their effect on lock calls.

Each size runs on a real node with a made-up day in its store. The largest has so many holds that the node thins its
history and drops the oldest part, so it shows the most that a node can have. While one thread fetches a result over
HTTP, the main thread takes and releases locks at the same node. The exit code is 1 if a target is missed.
"""

import argparse
import statistics
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import httpx
import psutil

from bench import figures
from lockd_client import LockdClient
from tests.support.cluster import Cluster, free_port
from tests.support.eventually import eventually
from tests.support.night import CULPRIT, Night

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

PAUSE_S = 0.01  # between two locks
IDLE_CPU_SHARE = 0.1


class Result(NamedTuple):
    """The figures of one kind of call on one history."""

    spans: int
    seconds: float
    """The median time of a call."""
    cpu_seconds: float
    """The median CPU time of the node during a call, including that for the lock calls."""
    locks: list[float]
    """The times of the lock calls that were made meanwhile."""
    usual_lock: float
    """The median time of a lock call at the same node without a report."""


def _lock_once(client: LockdClient) -> float:
    time.sleep(PAUSE_S)
    began = time.perf_counter()
    answer = client.try_lock("bench/probe", ttl=60)
    seconds = time.perf_counter() - began
    client.unlock(answer.token)
    return seconds


def _timed_get(http: httpx.Client, path: str) -> float:
    began = time.perf_counter()
    http.get(path).raise_for_status()
    return time.perf_counter() - began


def _cpu_seconds(node: psutil.Process) -> float:
    times = node.cpu_times()
    return float(times.user + times.system)


def measure(folder: Path, night: Night, rounds: int) -> dict[str, Result]:
    """Starts a node with this history, and measures each kind of call."""
    port = free_port()
    with Cluster(folder, 1, options=["--http", f"127.0.0.1:{port}"]) as cluster:
        night.write(cluster.nodes[1].data, may_thin=True)
        cluster.start()
        eventually(lambda: cluster.nodes[1].log_events("serving"), 300)
        cluster.wait_until_healthy()
        node = psutil.Process(cluster.nodes[1].pid)
        eventually(lambda: node.cpu_percent(1) < 100 * IDLE_CPU_SHARE, 600)  # The node has finished thinning.
        with (
            cluster.client(timeout=60) as client,
            httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=120, trust_env=False) as http,
            ThreadPoolExecutor(1) as pool,
        ):
            report = client.report(limit=100)
            worst = max(report.holders, key=lambda holder: holder.worst_caused_wait)
            assert worst.owner == CULPRIT or not report.is_complete
            spans = report.totals.holds + report.totals.waits
            usual = statistics.median(_lock_once(client) for _ in range(20 * rounds))
            results = {}
            for title, path in PATHS.items():
                seconds, cpu, locks = [], [], [_lock_once(client)]
                for _ in range(rounds):
                    cpu_before, call = _cpu_seconds(node), pool.submit(_timed_get, http, path)
                    while not call.done():
                        locks.append(_lock_once(client))
                    seconds.append(call.result())
                    cpu.append(_cpu_seconds(node) - cpu_before)
                results[title] = Result(spans, statistics.median(seconds), statistics.median(cpu), locks, usual)
            return results


def _row(title: str, result: Result) -> list[str]:
    times = (result.usual_lock, statistics.median(result.locks), max(result.locks))
    return [
        title,
        f"{result.spans:,}",
        f"{result.seconds:.2f}",
        f"{result.cpu_seconds:.2f}",
        f"{1e6 * result.seconds / result.spans:.1f}",
        *(f"{1000 * seconds:.1f}" for seconds in times),
    ]


def _misses(title: str, results: list[Result]) -> list[str]:
    """Describes the targets that one kind of call has missed. `results` are in ascending order of size."""
    missed = []
    if (slowest := max(result.seconds for result in results)) >= CALL_MAX_S:
        missed.append(f"{title} took {slowest:.2f} s; the target is under {CALL_MAX_S:g} s")
    if (delay := max(max(result.locks) - result.usual_lock for result in results)) > DELAY_MAX_S:
        missed.append(f"{title} delayed a lock by {1000 * delay:.0f} ms; the target is {1000 * DELAY_MAX_S:g} ms")
    costs = [result.seconds / result.spans for result in results]
    if len(costs) > 1 and costs[-1] > GROWTH_MAX * costs[-2]:
        missed.append(f"{title} grew {costs[-1] / costs[-2]:.2f} times as fast as the history")
    return missed


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--holds", type=int, nargs="+", default=[25_000, 50_000, 100_000, 230_000])
    parser.add_argument("--names", type=int, default=2_500, help="the number of locks")
    parser.add_argument("--load", type=float, default=0.1, help="the share of the time for which a lock is held")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--no-targets", action="store_true", help="only print the figures")
    parser.add_argument("--folder", type=Path, help="where the nodes keep their data")
    arguments = parser.parse_args()
    print(f"before: {figures.load()}")
    by_size = []
    for holds in sorted(arguments.holds):
        with tempfile.TemporaryDirectory(dir=arguments.folder) as folder:
            machine = figures.machine(Path(folder))
            night = Night(holds, hours=24, names=arguments.names, load=arguments.load)
            by_size.append(measure(Path(folder), night, arguments.rounds))
    head = ["call", "holds and waits", "s", "node CPU s", "µs each", "lock ms, usual", "meanwhile, median", "longest"]
    print(figures.table(head, [_row(title, results[title]) for title in PATHS for results in by_size]))
    print(machine)
    if arguments.no_targets:
        return 0
    missed = [line for title in PATHS for line in _misses(title, [results[title] for results in by_size])]
    print("\n".join(f"missed: {line}" for line in missed) or "all targets are met")
    return int(bool(missed))


if __name__ == "__main__":
    sys.exit(main())
