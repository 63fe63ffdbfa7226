"""Runs the part `endurance` of the capacity benchmark, which shows whether busy nodes grow with their age.

Three nodes with TLS and access tokens serve steady locks, reads of the history, and short connections that end in
every way (`tests/support/visits.py`). Each kind of traffic is paced, and slows down on a busy machine. It needs Linux.
"""

import argparse
import itertools
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

import httpx
import psutil

from bench.figures import load, table
from lockd_client import LockdClient
from tests.suites.redis_clients.nodes import HOST
from tests.support.eventually import TIMEOUT_S
from tests.support.metrics import Metrics
from tests.support.visits import CLIENT_VISITS, PEER_VISITS, AllPortsCluster, Visitor

VISITORS = 20
VISIT_INTERVAL_S = 10.0
LINGER_S = 3.0
"""A visit stays open for this long, so that some of them survive every collection of the young generations."""

REDIS_CONNECTIONS = 200
"""Each node has this many further Redis connections, of which the oldest is replaced at a steady rate."""
REDIS_INTERVAL_S = 0.6

PAIR_INTERVAL_S = 0.125
READ_INTERVAL_S = 20.0
SAMPLES = 8
MIB = 2**20

GAUGES = {
    "log entries": "lockd_raft_log_entries",
    "log, bytes": "lockd_raft_log_size_bytes",
    "state, bytes": "lockd_state_size_bytes",
    "request records": "lockd_request_records",
    "locks held": "lockd_locks_held",
    "sessions": "lockd_sessions",
    "waiters": "lockd_waiters",
    "streams and watches": "lockd_open_streams",
    "Redis connections": "lockd_redis_connections",
    "lock events so far": "lockd_lock_events_total",
    "entries applied so far": "lockd_raft_applied_index",
    "Raft term": "lockd_raft_term",
}

FILES = {
    "disk": "**/*",
    "of this, LevelDB's tables": "store/*.ldb",
    "its write-ahead log": "store/*.log",
    "its manifest": "store/MANIFEST-*",
    "its LOG files": "store/LOG*",
    "snapshots": "snapshots/*",
}

type Step = Callable[[], object]


class Traffic:
    """Repeats steps in threads, and counts them. A step that fails, as it may during an election, is only counted."""

    def __init__(self) -> None:
        self.done = Counter[str]()
        self.failures = Counter[str]()
        self.stopping = threading.Event()
        self._threads: list[threading.Thread] = []
        self._counting = threading.Lock()

    def repeat(self, kind: str, steps: Sequence[Step], interval_s: float, delay_s: float = 0.0) -> None:
        """Starts a thread that takes the steps in turn, at most one in each interval."""
        self.done.setdefault(kind, 0)
        thread = threading.Thread(target=self._run, args=(kind, steps, interval_s, delay_s), daemon=True)
        self._threads.append(thread)
        thread.start()

    def _run(self, kind: str, steps: Sequence[Step], interval_s: float, delay_s: float) -> None:
        due = time.monotonic() + delay_s
        for step in itertools.cycle(steps):
            if self.stopping.wait(due - time.monotonic()):
                return
            due = time.monotonic() + interval_s
            try:
                step()
            except Exception as error:  # noqa: BLE001  # It is reported with the results.
                with self._counting:
                    self.failures[f"{kind}: {' '.join(repr(error).split())[:160]}"] += 1
            else:
                with self._counting:
                    self.done[kind] += 1

    def stop(self) -> None:
        self.stopping.set()
        deadline = time.monotonic() + TIMEOUT_S
        for thread in self._threads:
            thread.join(deadline - time.monotonic())


def get(visitor: Visitor, path: str) -> str:
    assert visitor.tls is not None
    url = f"https://{HOST}:{visitor.ports['http']}{path}"
    headers = {"authorization": f"Bearer {visitor.secret}"}
    return (
        httpx.get(url, headers=headers, verify=visitor.tls, timeout=TIMEOUT_S, trust_env=False).raise_for_status().text
    )


def lock_and_release(client: LockdClient, name: str) -> None:
    with client.lock(name, ttl=60, wait=TIMEOUT_S):
        pass


@contextmanager
def redis_pool(visitor: Visitor) -> Iterator[Step]:
    """Yields a step that opens a Redis connection, and closes the oldest one if there are too many."""
    connections = deque([visitor.redis()])

    def replace_oldest() -> None:
        connections.append(visitor.redis())
        if len(connections) > REDIS_CONNECTIONS:
            connections.popleft().close()

    yield replace_oldest
    for connection in connections:
        connection.close()


def start(traffic: Traffic, cluster: AllPortsCluster, visitors: Sequence[Visitor], stack: ExitStack) -> None:
    client = stack.enter_context(cluster.client(timeout=TIMEOUT_S))
    traffic.repeat("pairs", [partial(lock_and_release, client, f"steady/{n}") for n in range(1000)], PAIR_INTERVAL_S)

    paths = "/v1/history?prefix=steady/", "/v1/locks", "/metrics"
    for visitor in visitors:
        traffic.repeat("reads", [partial(get, visitor, path) for path in paths], READ_INTERVAL_S)
        traffic.repeat("Redis logins", [stack.enter_context(redis_pool(visitor))], REDIS_INTERVAL_S)

    visits = [partial(visit, visitor) for visitor in visitors for visit in (CLIENT_VISITS | PEER_VISITS).values()]
    for number in range(VISITORS):
        first = number * len(visits) // VISITORS
        delay_s = number * VISIT_INTERVAL_S / VISITORS
        traffic.repeat("visits", visits[first:] + visits[:first], VISIT_INTERVAL_S, delay_s)
    stack.callback(traffic.stop)


def size(folder: Path, pattern: str) -> int:
    total = 0
    for file in folder.glob(pattern):
        with suppress(FileNotFoundError):  # LevelDB has just deleted it.
            total += file.stat().st_size
    return total


def measure(cluster: AllPortsCluster, id: int, visitor: Visitor) -> dict[str, str]:
    """Returns a column of figures about one node, by the titles of their rows."""
    node = cluster.nodes[id]
    process = psutil.Process(node.pid)
    memory = process.memory_info()
    samples = Metrics(get(visitor, "/metrics")).samples
    return {
        "memory, MiB": f"{(memory.rss - memory.shared) / MIB:.1f}",
        "mapped files, MiB": f"{memory.shared / MIB:.1f}",
        "descriptors": str(process.num_fds()),
        "of these, TCP sockets": str(len(process.net_connections("tcp"))),
        "threads": str(process.num_threads()),
        **{f"{title}, KiB": f"{size(node.data, pattern) / 1024:.0f}" for title, pattern in FILES.items()},
        **{title: f"{sum(samples[name].values()):.0f}" for title, name in GAUGES.items()},
        "CPU seconds so far": f"{sum(process.cpu_times()[:2]):.0f}",
        "errors logged so far": str(sum(line.get("level") == "error" for line in node.log_lines())),
    }


def endurance(folder: Path, options: argparse.Namespace) -> str:
    """Measures the nodes at even intervals, and returns a table for each. It prints its progress meanwhile."""
    minutes = [options.minutes * number / SAMPLES for number in range(1, SAMPLES + 1)]
    traffic = Traffic()
    with AllPortsCluster(folder / "lockd", tls="none") as cluster, ExitStack() as stack:
        cluster.start()
        cluster.wait_until_healthy()
        visitors = {id: Visitor(cluster, id, partial(traffic.stopping.wait, LINGER_S)) for id in cluster.nodes}
        start(traffic, cluster, list(visitors.values()), stack)

        began = time.monotonic()
        columns: dict[int, list[dict[str, str]]] = {id: [] for id in cluster.nodes}
        for minute in minutes:
            time.sleep(max(0.0, began + 60 * minute - time.monotonic()))
            for id, visitor in visitors.items():
                columns[id].append(measure(cluster, id, visitor))
            memory = ", ".join(each[-1]["memory, MiB"] for each in columns.values())
            done = ", ".join(f"{count} {kind}" for kind, count in traffic.done.items())
            print(f"{minute:g} min: {memory} MiB; {done}; {load()}", flush=True)

    head = [f"{minute:g} min" for minute in minutes]
    tables = [
        table([f"node {id}", *head], [[title, *(column[title] for column in own)] for title in own[0]])
        for id, own in columns.items()
    ]
    failures = [f"{count} times in {what}" for what, count in traffic.failures.most_common(10)]
    summary = f"The clients used {time.process_time():.0f} CPU seconds, and {traffic.failures.total()} steps failed."
    return "\n\n".join(["", *tables, summary, *failures])
