"""Measures reports on a busy night, their effect on lock calls, and the size of the history on disk.

The night is played in simulated time through the state machine, the recorder, pruning and LevelDB. A real node then
serves a copy of that store. A second night has the same incidents and a tenth of the routine holds. Each round makes
every call once at every node, so that a change in the machine's speed affects all of them alike. The exit code is 1 if
a target is missed.
"""

import argparse
import asyncio
import gc
import shutil
import statistics
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field
from itertools import product
from pathlib import Path
from typing import NamedTuple

import httpx
import psutil

from bench import figures, harness
from lockd.config.values import HistoryLimits
from lockd.machine import commands as c
from lockd.persistence.open_store import open_store
from tests.machine.driver import lock, request, unlock
from tests.support.cluster import Cluster
from tests.support.night import CULPRIT, CULPRIT_HELD_MS, CULPRIT_LOCK, HOUR_MS, QUEUED_BEHIND
from tests.support.ports import free_port
from tests.support.recording import Recording

PATHS = {
    "report": "/v1/report?",
    "timeline by lock": "/v1/timeline?",
    "timeline by owner": "/v1/timeline?groupBy=BY_OWNER&",
    "activity": "/v1/activity?",
}
SLOWDOWN_MAX = 1.5
"""Ten times the routine holds may make the report this many times slower."""

BASELINE_HOLDS = 200_000
CONTENDED_NAMES = 2_500
HOLDS_PER_ENTRY = 30
HELD_MS = 100
ENTRIES_PER_WRITE = 20
SIZE_SAMPLES = 12
PAUSE_S = 0.01  # between two locks


class Night(NamedTuple):
    """Describes a night. Each routine hold has a lock of its own. The notable ones are pairs of holder and waiter."""

    routine: int
    notable: int
    hours: int
    limits: float
    """The history's size limits, as a fraction of the defaults."""

    def stored_in(self, folder: Path) -> Path:
        """Returns a data directory with this night, which it creates unless an earlier run has done so."""
        data = folder / "-".join(map(str, self))
        sizes = data / "sizes.md"
        if not sizes.exists():
            shutil.rmtree(data, ignore_errors=True)
            data.mkdir(mode=0o700, parents=True)
            head = ["hours", "holds", "routine MiB", "notable MiB", "MiB on disk"]
            sizes.write_text(figures.table(head, asyncio.run(self._play(data / "store"))))
        print(f"{self}\n{sizes.read_text()}\n", flush=True)
        return data

    async def _play(self, path: Path) -> list[list[str]]:
        """Records the night, and returns the size of the history at regular intervals."""
        length_ms, defaults = self.hours * HOUR_MS, HistoryLimits()
        entries = SIZE_SAMPLES * max(self.hours, (self.routine + self.notable) // HOLDS_PER_ENTRY // SIZE_SAMPLES)
        retention = HistoryLimits(
            notable_bytes=int(self.limits * defaults.notable_bytes),
            routine_bytes=int(self.limits * defaults.routine_bytes),
        )
        sizes = []
        with closing(open_store(path, node_id=1)) as store:
            recording = Recording(store, int(1000 * time.time()) - length_ms, retention)
            waiters = [lock(CULPRIT_LOCK, owner=f"load@worker{n}", wait_ms=-1) for n in range(QUEUED_BEHIND)]
            culprit = recording.entry(1, lock(CULPRIT_LOCK, owner=CULPRIT), *waiters)
            for index in range(entries):
                now_ms = max(recording.state.scalars.clock_ms, length_ms * index // entries)
                held = recording.entry(now_ms, *self._requests(index, entries, now_ms))
                if now_ms >= CULPRIT_HELD_MS:
                    held, culprit = held + culprit, []
                while held:
                    now_ms += HELD_MS
                    held = recording.entry(now_ms, *(unlock(token, req=_request(now_ms)) for token in held))
                is_sample = (index + 1) % (entries // SIZE_SAMPLES) == 0
                if is_sample or index % ENTRIES_PER_WRITE == 0:
                    await recording.save()
                if is_sample:
                    sizes.append(_sizes(recording, path))
        return sizes

    def _requests(self, index: int, entries: int, now_ms: int) -> list[c.Acquire]:
        def share(total: int) -> range:
            return range(total * index // entries, total * (index + 1) // entries)

        requests = [(f"shop/order/{n}", f"shop@web{n % 8}:2210", "") for n in share(self.routine)]
        for n, turn in product(share(self.notable // 2), (0, 1)):
            owner = f"export@worker{(n + turn) % 20}:3100"
            requests.append((f"export/customer-{n % CONTENDED_NAMES}", owner, "customer export"))
        return [lock(name, owner=owner, reason=why, wait_ms=-1, req=_request(now_ms)) for name, owner, why in requests]


def _request(now_ms: int) -> c.Request:
    """Returns a request ID that the state machine soon forgets."""
    return request(not_after_ms=now_ms + 1000)


def _sizes(recording: Recording, path: Path) -> list[str]:
    scalars, summary, on_disk = recording.state.scalars, recording.history.summary, 0
    for file in path.rglob("*"):
        with suppress(FileNotFoundError):  # LevelDB compacts in the background.
            on_disk += file.stat().st_size
    sizes = (f"{size / 2**20:.1f}" for size in (summary.routine_bytes, summary.notable_bytes, on_disk))
    return [f"{scalars.clock_ms / HOUR_MS:.1f}", f"{scalars.last_token:,}", *sizes]


class Baseline(Cluster):
    """Runs a node of another checkout, with a night that the same checkout has written."""

    def prepare(self, checkout: Path) -> None:
        self._python = str(checkout.resolve() / ".venv/bin/python")
        arguments = [str(self.nodes[1].data), "--holds", str(BASELINE_HOLDS)]
        subprocess.run([self._python, "-B", "-m", "tests.support.night", *arguments], cwd=checkout, check=True)

    def command(self, id: int) -> list[str]:
        return [self._python, "-B", "-P", *super().command(id)[1:]]  # Without -P, it would import this checkout.


@dataclass
class Samples:
    """Collects the measurements of one kind of call on one history."""

    seconds: list[float] = field(default_factory=list)
    cpu_seconds: list[float] = field(default_factory=list)
    """The CPU time of the node during each call, including that for the lock calls."""
    locks: list[float] = field(default_factory=list)
    """The times of the lock calls that were made meanwhile."""


class Node:
    """Runs one node until `stack` is closed, and measures calls to it."""

    def __init__(self, stack: ExitStack, title: str, cluster: Cluster, period_ms: int) -> None:
        self._period_ms = period_ms
        address = f"127.0.0.1:{free_port()}"
        cluster.nodes[1].options = ["--http", address]
        stack.enter_context(cluster).start()
        cluster.wait_until_healthy()
        self._process = psutil.Process(cluster.nodes[1].pid)
        self._client = stack.enter_context(cluster.client(timeout=60))
        self._http = stack.enter_context(httpx.Client(base_url=f"http://{address}", timeout=120, trust_env=False))
        self._pool = stack.enter_context(ThreadPoolExecutor(1))
        self.title, self.samples = title, {call: Samples() for call in PATHS}
        self.report = self._get("report").json()

    def measure(self, call: str) -> None:
        """Makes one call, and takes locks until it returns."""
        samples, cpu_before = self.samples[call], self._cpu_seconds()
        response = self._pool.submit(self._get, call)
        samples.locks.append(self._lock_once())
        while not response.done():
            samples.locks.append(self._lock_once())
        samples.seconds.append(response.result().elapsed.total_seconds())
        samples.cpu_seconds.append(self._cpu_seconds() - cpu_before)

    def row(self, call: str) -> list[str]:
        samples = self.samples[call]
        locks = (f"{1000 * each:.0f}" for each in (statistics.median(samples.locks), max(samples.locks)))
        return [call, self.title, _spread(samples.seconds), _spread(samples.cpu_seconds), *locks]

    def _lock_once(self) -> float:
        time.sleep(PAUSE_S)
        began = time.perf_counter()
        answer = self._client.try_lock("bench/probe", ttl=60)
        seconds = time.perf_counter() - began
        self._client.unlock(answer.token)
        return seconds

    def _get(self, call: str) -> httpx.Response:
        return self._http.get(f"{PATHS[call]}durationMs={self._period_ms}").raise_for_status()

    def _cpu_seconds(self) -> float:
        times = self._process.cpu_times()
        return float(times.user + times.system)


def _spread(values: list[float]) -> str:
    return f"{statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})"


def _meets(node: Node, other: Node, ratio_max: float) -> bool:
    """Prints how the times of two nodes' reports compare in each round, and returns whether they meet the target."""
    ours, theirs = node.samples["report"], other.samples["report"]
    wall = [one / two for one, two in zip(ours.seconds, theirs.seconds, strict=True)]
    cpu = [one / max(two, 0.01) for one, two in zip(ours.cpu_seconds, theirs.cpu_seconds, strict=True)]
    print(f"report, {node.title} / {other.title}: {_spread(wall)}, CPU {_spread(cpu)}; target {ratio_max:g}")
    return statistics.median(wall) <= ratio_max


def _arguments() -> argparse.Namespace:
    parser = harness.parser(__doc__)
    parser.add_argument("--holds", type=harness.count, default=3_000_000)
    parser.add_argument("--notable", type=float, default=0.03, help="the share of the holds that are notable")
    parser.add_argument("--hours", type=harness.count, default=8)
    parser.add_argument("--limits", type=float, default=1.0, help="scales the history's default size limits")
    parser.add_argument("--baseline", type=Path, help="a checkout of release 0.7, with its .venv, to compare with")
    parser.add_argument("--rounds", type=int, default=5, help="0 measures only the size on disk")
    parser.add_argument("--no-targets", action="store_true", help="only print the figures")
    parser.add_argument("--nights", type=Path, help="keeps the nights here, for later runs on the same day")
    return parser.parse_args()


def main() -> int:
    options = _arguments()
    notable = int(options.holds * options.notable)
    busy = Night(options.holds - notable, notable, options.hours, options.limits)
    with harness.workspace(options.folder) as folder, ExitStack() as stack:
        nodes = []
        period_ms = (options.hours + 16) * HOUR_MS
        for title, night in (("busy", busy), ("quiet", busy._replace(routine=busy.routine // 10))):
            data = night.stored_in(options.nights or folder)
            if not options.rounds:
                return 0
            cluster = Cluster(folder / title, 1)
            shutil.copytree(data, cluster.nodes[1].data)
            nodes.append(Node(stack, title, cluster, period_ms))
        if options.baseline:
            baseline = Baseline(folder / "baseline", 1)
            baseline.prepare(options.baseline)
            nodes.append(Node(stack, "baseline", baseline, period_ms))
        gc.freeze()  # A full collection in this process would look like a slow lock call.
        for _, call, node in product(range(options.rounds), PATHS, nodes):
            node.measure(call)
    head = ["call", "night", "s", "node CPU s", "lock ms meanwhile, median", "longest"]
    print(figures.table(head, [node.row(call) for call, node in product(PATHS, nodes)]))
    for node in nodes:
        totals, first = node.report["totals"], node.report["holders"][0]["owner"]
        print(f"{node.title}: {int(totals['holds']):,} holds, {int(totals['waits']):,} waits, first row {first}")
    met = [_meets(nodes[0], other, most) for other, most in zip(nodes[1:], (SLOWDOWN_MAX, 1), strict=False)]
    met.append(nodes[0].report["holders"][0]["owner"] == CULPRIT)
    if options.no_targets:
        return 0
    print("all targets are met" if all(met) else "a target is missed")
    return int(not all(met))


if __name__ == "__main__":
    sys.exit(main())
