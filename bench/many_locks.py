"""Measures the cost of very many held locks, and what happens when they all expire at once.

It starts two clusters of three nodes on free loopback ports. One holds the locks in sessions, and the other stays empty
for comparison. Finally the sessions expire, while another client that keeps locking and unlocking measures its latency,
and a third waits for the lock that expires last. The leader's longest pause is measured during each step.
"""

import gc
import itertools
import statistics
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Self

import psutil

from bench import harness
from bench.figures import Series, table
from bench.pipeline import Pipeline
from lockd_client import LockdClient, LockdError
from lockd_client._operator import backup
from lockd_client.proto import lockd_pb2 as pb
from tests.support.cluster import Cluster, running
from tests.support.eventually import eventually

PAGE = 1000
NAME = "many/{:03}/{:06}"
CALL_S = 15.0
QUIET_S = 5.0
"""How long the other client's calls are measured before anything expires."""

WITHIN_S = 600.0
PAUSE_S = 0.01
POLL_S = 0.1
MIB = 1024 * 1024


@dataclass
class Results:
    """The results of one run."""

    acquired_s: float = 0.0
    bytes_each: dict[int, float] = field(default_factory=dict)
    rss: dict[int, int] = field(default_factory=dict)
    startup_s: float = 0.0
    startup_empty_s: float = 0.0
    fetched_s: float = 0.0
    listed_s: float = 0.0
    longest_page_s: float = 0.0
    pairs: list[Series] = field(default_factory=list)
    expiry_s: float = 0.0
    waiter_late_s: float = 0.0
    """The time from the last lease's deadline until its lock was granted to a waiter, at most."""
    try_lock_s: float = 0.0
    pauses_s: dict[str, float] = field(default_factory=dict)
    """The leader's longest pause during each step."""
    deposed: list[str] = field(default_factory=list)
    """The steps during which leadership was lost."""
    gaps_before: list[float] = field(default_factory=list)
    gaps: list[float] = field(default_factory=list)
    busy_gaps: list[float] = field(default_factory=list)
    """The part of `gaps` without the second before and after the expiry, whose many quick calls lower the median."""
    failures: list[str] = field(default_factory=list)


class Sessions:
    """The sessions that hold the locks. A thread keeps them alive until `stop()` is called."""

    def __init__(self, pipeline: Pipeline, sessions: int, ttl_s: float) -> None:
        self._pipeline, self._mutex, self.ttl_s = pipeline, threading.Lock(), ttl_s
        asked = pb.OpenSessionRequest(ttl_ms=int(1000 * ttl_s), owner="bench")
        opened = pipeline.run(pb.Operation(open_session=asked) for _ in range(sessions))
        self.ids = [result.open_session.session_id for result in opened]
        self.last_names: list[str] = []
        """The locks of the last session, which expires after the others."""
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._keep_alive, daemon=True)
        self._thread.start()

    def acquire(self, locks: int) -> None:
        """Takes the locks in batches, so that the sessions can be renewed in between."""
        names = ((place, NAME.format(place % 1000, place)) for place in range(locks))
        while part := list(itertools.islice(names, PAGE)):
            with self._mutex:
                results = self._pipeline.run(
                    pb.Operation(
                        lock=pb.LockRequest(name=name, session_id=self.ids[place % len(self.ids)], owner="bench@host:1")
                    )
                    for place, name in part
                )
            assert all(result.lock.acquired for result in results)
        self.last_names = [
            NAME.format(place % 1000, place) for place in range(locks)[len(self.ids) - 1 :: len(self.ids)]
        ]

    def _keep_alive(self) -> None:
        while not self._stopping.wait(self.ttl_s / 3):
            self.renew(self.ids)

    def renew(self, ids: list[int]) -> None:
        with self._mutex:
            self._pipeline.run(pb.Operation(keep_alive=pb.KeepAliveRequest(session_id=id)) for id in ids)

    def stop(self) -> float:
        """Renews all sessions one last time, so that they all expire together.

        Returns a time that is just before the last session's deadline, because it counts from before the renewal.
        """
        self._stopping.set()
        self._thread.join()
        self.renew(self.ids[:-1])
        deadline = time.monotonic() + self.ttl_s
        self.renew(self.ids[-1:])
        return deadline


class Bystander:
    """A second client that locks and unlocks continuously in a thread, and records the time of each reply in
    `answers`.
    """

    def __init__(self, endpoints: list[str]) -> None:
        self._client = LockdClient(endpoints=endpoints, timeout=CALL_S)
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._call, daemon=True)
        self.answers: list[float] = []
        self.failures: list[str] = []

    def __enter__(self) -> Self:
        pair(self._client, "other")
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._stopping.set()
        self._thread.join()
        self._client.close()

    def _call(self) -> None:
        while not self._stopping.is_set():
            try:
                answer = self._client.try_lock("other", ttl=CALL_S)
                self.answers.append(time.monotonic())
                released = self._client.unlock(answer.token).released
                self.answers.append(time.monotonic())
                if not released:
                    self.failures.append(f"token {answer.token} was not held when it was released")
            except LockdError as error:
                self.failures.append(repr(error))

    def gaps(self, since: float, until: float) -> list[float]:
        inside = [at for at in self.answers if since <= at <= until]
        return [after - before for before, after in itertools.pairwise([since, *inside])]


def pair(client: LockdClient, name: str) -> float:
    """Locks and unlocks once. Returns the seconds that both took."""
    began = time.perf_counter()
    assert client.unlock(client.try_lock(name, ttl=CALL_S).token).released
    return time.perf_counter() - began


def longest_pause(endpoint: str, over: threading.Event) -> float:
    """Polls a node's status, which needs no log entry, until `over` is set. Returns the slowest response time."""
    longest = 0.0
    with LockdClient(endpoints=[endpoint], timeout=CALL_S) as client:
        client.status(endpoint)
        while not over.wait(PAUSE_S):
            began = time.perf_counter()
            client.status(endpoint)
            longest = max(longest, time.perf_counter() - began)
    return longest


@contextmanager
def watched(cluster: Cluster, results: Results, step: str) -> Iterator[None]:
    """Records the leader's longest pause during a step, and whether it lost leadership."""
    endpoint, over = cluster.nodes[cluster.wait_for_leader()].endpoint, threading.Event()
    with cluster.client(timeout=CALL_S) as client, ThreadPoolExecutor(1, "pauses") as pool:
        term = client.status(endpoint).term
        pause = pool.submit(longest_pause, endpoint, over)
        try:
            yield
        finally:
            over.set()
        results.pauses_s[step] = pause.result()
        if client.status(endpoint).term != term:
            results.deposed.append(step)


def back_up(cluster: Cluster) -> None:
    """Reads a backup from the leader, to see how long that pauses it. bench/backups.py times the backup itself."""
    with cluster.client(cluster.wait_for_leader(), timeout=CALL_S) as client:
        assert sum(len(part.data) for part in backup(client))


def set_quota(cluster: Cluster, locks: int) -> None:
    """Sets a quota that has to count every lock, and removes it again."""
    with cluster.client(timeout=CALL_S) as client:
        counted = client.set_quota(prefix="many/", holds=locks).holds
        assert counted is not None
        assert counted.used == locks, counted
        client.remove_quota(prefix="many/")


def resident(cluster: Cluster) -> dict[int, int]:
    """Returns the resident memory of each node, in bytes."""
    return {id: psutil.Process(node.pid).memory_info().rss for id, node in cluster.nodes.items()}


def start_up(cluster: Cluster, keep: int, *, has_disk: bool = True) -> float:
    """Kills and restarts a follower other than `keep`, and returns the seconds until it has caught up.

    If `has_disk` is false, its data directory is emptied first, so that it has to fetch a snapshot.
    """
    leader = cluster.wait_for_leader()
    follower = next(id for id in cluster.others(leader) if id != keep)
    cluster.kill(follower)
    status = cluster.status(leader)
    assert status is not None
    if not has_disk:
        cluster.empty_data_directory(follower)
    began = time.monotonic()
    cluster.start(follower)

    def holds_all() -> bool:
        own = cluster.status(follower)
        return own is not None and own.applied_index >= status.commit_index

    eventually(holds_all, WITHIN_S)
    took = time.monotonic() - began
    cluster.wait_until_healthy()
    return took


def list_all(pipeline: Pipeline, locks: int) -> Iterator[float]:
    """Lists all locks, and yields the seconds of each page. Raises AssertionError if a lock is missing."""
    after, found = "", 0
    while True:
        began = time.perf_counter()
        (result,) = pipeline.run([pb.Operation(list=pb.ListRequest(prefix="many/", after=after, limit=PAGE))])
        yield time.perf_counter() - began
        found += len(result.list.holders)
        after = result.list.next
        if not after:
            assert found == locks, found
            return


def compare_latency(full: Cluster, empty: Cluster, rounds: int, calls: int) -> list[Series]:
    series = [Series("beside the held locks"), Series("on an empty cluster")]
    with full.client(timeout=CALL_S) as one, empty.client(timeout=CALL_S) as other:
        for _ in range(rounds):
            for client, found in zip((one, other), series, strict=True):
                pair(client, "pair")
                found.rounds.append([pair(client, f"pair/{number}") for number in range(calls)])
    return series


def take_last_locks(cluster: Cluster, names: list[str], deadline: float, results: Results) -> None:
    """Waits for the last of these locks, and then tries the one before it, for which nobody has waited."""
    with cluster.client(timeout=CALL_S) as client:
        with client.lock(names[-1], wait=WITHIN_S):
            results.waiter_late_s = time.monotonic() - deadline
        if results.waiter_late_s < 0:
            results.failures.append(f"{names[-1]} was granted before its lease's deadline")
        began, name = time.monotonic(), names[-2:][0]
        if not client.try_lock(name, ttl=CALL_S):
            results.failures.append(f"{name} was refused after its lease's deadline")
        results.try_lock_s = time.monotonic() - began


def expire(cluster: Cluster, sessions: Sessions, results: Results) -> None:
    held = len(sessions.ids)

    def alive() -> int:
        status = cluster.status(cluster.wait_for_leader())
        return held if status is None else status.sessions

    gc.collect()
    gc.disable()  # A pause of this process must not count as one of the cluster.
    with Bystander(cluster.endpoints()) as other, ThreadPoolExecutor(1, "waiter") as pool:
        began = time.monotonic()
        eventually(lambda: time.monotonic() >= began + QUIET_S, WITHIN_S)
        deadline = sessions.stop()
        stopped = time.monotonic()
        waiter = pool.submit(take_last_locks, cluster, sessions.last_names, deadline, results)
        results.gaps_before = other.gaps(began, stopped)
        eventually(lambda: time.monotonic() >= stopped + 0.9 * sessions.ttl_s, WITHIN_S)
        eventually(lambda: alive() < held, WITHIN_S)
        first = time.monotonic()
        waiter.result()
        eventually(lambda: alive() == 0, WITHIN_S, every_s=POLL_S)
        results.expiry_s = time.monotonic() - first
        over = time.monotonic() + 1.0
        eventually(lambda: time.monotonic() >= over, WITHIN_S)
    gc.enable()
    results.gaps = other.gaps(first - 1.0, over)
    results.busy_gaps = other.gaps(first, first + results.expiry_s) or results.gaps
    results.failures += other.failures


def measured(folder: Path, locks: int, sessions: int, rounds: int, calls: int, ttl_s: float) -> Results:
    results = Results()
    with running(folder / "full") as full, running(folder / "empty") as empty:
        through = full.wait_for_leader()
        endpoint = full.nodes[through].endpoint
        with Pipeline(endpoint) as pipeline, Pipeline(endpoint) as listing:
            before = resident(full)
            own = Sessions(pipeline, sessions, ttl_s)
            with watched(full, results, "they are taken"):
                began = time.monotonic()
                own.acquire(locks)
                results.acquired_s = time.monotonic() - began
            results.rss = resident(full)
            results.bytes_each = {id: (results.rss[id] - before[id]) / locks for id in before}
            with watched(full, results, "they are listed"):
                pages = list(list_all(listing, locks))
            results.listed_s, results.longest_page_s = sum(pages), max(pages)
            results.pairs = compare_latency(full, empty, rounds, calls)
            with watched(full, results, "a backup is taken"):
                back_up(full)
            with watched(full, results, "a quota is set"):
                set_quota(full, locks)
            results.startup_empty_s = start_up(empty, through)
            with watched(full, results, "a node starts from disk"):
                results.startup_s = start_up(full, through)
            with watched(full, results, "a node starts with an empty disk"):
                results.fetched_s = start_up(full, through, has_disk=False)
            with watched(full, results, "they expire"):
                expire(full, own, results)
    return results


def rows(results: Results, locks: int) -> Iterator[tuple[str, str]]:
    yield (
        "time to acquire them, with one client",
        f"{results.acquired_s:.1f} s, {locks / results.acquired_s:.0f} a second",
    )
    each = ", ".join(f"{size:.0f}" for size in results.bytes_each.values())
    yield "memory for each lock, by node", f"{each} bytes"
    yield "total memory, by node", ", ".join(f"{size / MIB:.0f} MiB" for size in results.rss.values())
    yield "restart of a node, until it has caught up", f"{results.startup_s:.2f} s"
    yield "restart of a node without locks", f"{results.startup_empty_s:.2f} s"
    yield "start of an empty node, which fetches a snapshot", f"{results.fetched_s:.2f} s"
    yield (
        f"List of all locks, {PAGE} a page",
        f"{results.listed_s:.2f} s, the longest page {1000 * results.longest_page_s:.0f} ms",
    )
    for one in results.pairs:
        yield f"Lock and Unlock {one.title}", f"{1000 * one.median:.2f} ms, {1 / one.median:.0f} pairs a second"
    yield "ratio of these, median of the rounds", f"{results.pairs[0].ratio_to(results.pairs[1]):.2f}"
    yield "time from the first expiry to the last", f"{results.expiry_s:.2f} s"
    yield "delay of a waiter for the last of them, after its deadline", f"{results.waiter_late_s:.2f} s"
    yield "latency of a try-lock for the one before it", f"{1000 * results.try_lock_s:.0f} ms"
    yield "another client's calls while they expire", f"{len(results.gaps)}, {len(results.failures)} failed"
    for title, gaps, typical in (
        ("before they expire", results.gaps_before, results.gaps_before),
        ("while they expire", results.gaps, results.busy_gaps),
    ):
        yield f"its longest latency, {title}", f"{1000 * max(gaps):.0f} ms"
        yield f"its median latency, {title}", f"{1000 * statistics.median(typical):.1f} ms"
    for step, pause_s in results.pauses_s.items():
        yield f"the leader's longest pause while {step}", f"{1000 * pause_s:.0f} ms"
    yield "leadership was lost", ", ".join(f"while {step}" for step in results.deposed) or "never"


def main() -> int:
    parser = harness.parser(__doc__)
    parser.add_argument("--locks", type=harness.count, default=100_000, help="default: 100000")
    parser.add_argument("--sessions", type=harness.count, default=1_000, help="default: 1000")
    parser.add_argument("--rounds", type=harness.count, default=20, help="default: 20")
    parser.add_argument("--calls", type=harness.count, default=50, help="pairs a round, default: 50")
    parser.add_argument("--ttl", type=harness.seconds, default=30, help="session TTL in seconds; default: 30")
    options = parser.parse_args()
    counts = (options.locks, options.sessions, options.rounds, options.calls)
    if options.sessions > options.locks:
        parser.error("--sessions must not exceed --locks")
    with harness.workspace(options.folder) as folder:
        print(f"{options.locks} locks in {options.sessions} sessions", flush=True)
        results = measured(folder, *counts, options.ttl)
    print(table(["", "measured"], rows(results, options.locks)))
    for failure in results.failures:
        print(f"failed: {failure}")
    return 1 if results.failures else 0


if __name__ == "__main__":
    sys.exit(main())
