"""Measures the latency of one lock on an idle cluster, and compares it with that of gRPC and of the disk alone.

It starts a three-node cluster, a single node and a gRPC echo server on free loopback ports. They are called in short
alternating rounds, so background load affects them equally: ratios are comparable between runs, but times are not.
"""

import asyncio
import contextlib
import itertools
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import grpc

from bench import harness
from bench.figures import Series, milliseconds, table
from lockd.persistence.leveldb import WRITE_BUFFER_BYTES, plyvel
from lockd.persistence.open_store import open_store
from lockd_client import LockdClient
from lockd_client._rpc import methods
from lockd_client.proto import lockd_pb2
from tests.support.cluster import ROOT, Cluster, running

TTL_MS = 30_000
OWNER = "bench@host:12345"
NOT_AFTER_MS = 240_000
WARM_UP = 20
CALL_S = 10.0

BATCH = {b"h/progress": 16, b"l/" + bytes(8): 117, b"s/s": 11, b"s/h" + bytes(8): 83, b"s/l" + bytes(8): 12}
BATCH |= {b"s/r" + bytes(18): 62}
"""The keys and value sizes of a node's write for one lock: the log entry, and the previous entry's changes to the
state.
"""

_numbers = itertools.count(1)


class Stub:
    """Makes Lock and Unlock calls with plain gRPC, without lockd_client."""

    def __init__(self, endpoint: str) -> None:
        self._channel = grpc.insecure_channel(endpoint, options=[("grpc.use_local_subchannel_pool", 1)])
        self._lock = self._call(methods.LOCK)
        self._unlock = self._call(methods.UNLOCK)
        self._clock_ms = self._call(methods.STATUS)(lockd_pb2.StatusRequest(), timeout=CALL_S).clock_ms

    def _call(self, method: methods.Method[Any, Any]) -> Any:
        return self._channel.unary_unary(
            method.path,
            request_serializer=method.request.SerializeToString,
            response_deserializer=method.answer.FromString,
        )

    def pair(self) -> tuple[float, float]:
        """Locks and unlocks once. Returns the seconds of each."""
        lock = lockd_pb2.LockRequest(name=new_name(), ttl_ms=TTL_MS, owner=OWNER, request=self._request())
        began = time.perf_counter()
        answer = self._lock(lock, timeout=CALL_S)
        locked = time.perf_counter() - began
        assert answer.acquired, answer
        self._clock_ms = answer.clock_ms
        unlock = lockd_pb2.UnlockRequest(token=answer.token, request=self._request())
        began = time.perf_counter()
        released = self._unlock(unlock, timeout=CALL_S).released
        unlocked = time.perf_counter() - began
        assert released
        return locked, unlocked

    def _request(self) -> lockd_pb2.RequestId:
        return lockd_pb2.RequestId(id=os.urandom(16), not_after_ms=self._clock_ms + NOT_AFTER_MS)

    def close(self) -> None:
        self._channel.close()


class Library:
    """Makes Lock and Unlock calls with lockd_client."""

    def __init__(self, endpoint: str) -> None:
        self._client = LockdClient(endpoints=[endpoint], timeout=CALL_S)

    def pair(self) -> tuple[float, float]:
        """Locks and unlocks once. Returns the seconds of each."""
        name = new_name()
        began = time.perf_counter()
        answer = self._client.try_lock(name, ttl=TTL_MS / 1000, owner=OWNER)
        locked = time.perf_counter() - began
        assert answer.acquired, answer
        began = time.perf_counter()
        released = self._client.unlock(answer.token).released
        unlocked = time.perf_counter() - began
        assert released
        return locked, unlocked

    def close(self) -> None:
        self._client.close()


class Disk:
    """Makes synced writes as large as a node's write for one lock, with LevelDB alone and with lockd's store."""

    def __init__(self, folder: Path) -> None:
        self._db = plyvel.DB(str(folder / "leveldb"), create_if_missing=True, write_buffer_size=WRITE_BUFFER_BYTES)
        self._store = open_store(folder / "store", node_id=1)

    def leveldb(self) -> float:
        batch = new_batch()
        began = time.perf_counter()
        written = self._db.write_batch(sync=True)
        for key, value in batch.items():
            written.put(key, value)
        written.write()
        return time.perf_counter() - began

    def store(self, calls: int) -> list[float]:
        async def write_all() -> list[float]:
            return [await self._write() for _ in range(calls)]

        return asyncio.run(write_all())

    async def _write(self) -> float:
        batch = new_batch()
        began = time.perf_counter()
        await self._store.write(batch)
        return time.perf_counter() - began

    def close(self) -> None:
        self._store.close()
        self._db.close()


def new_name() -> str:
    return f"bench/{next(_numbers):012}"


def new_batch() -> dict[bytes, bytes]:
    number = next(_numbers).to_bytes(8, "big")
    return {key[:-8] + number if key.endswith(bytes(8)) else key: os.urandom(size) for key, size in BATCH.items()}


class Echo:
    """Runs the echo server in a process of its own."""

    def __enter__(self) -> Self:
        path = os.pathsep.join([str(ROOT), str(ROOT / "pyclient")])
        self._process = subprocess.Popen(
            [sys.executable, "-m", "bench.echo_server"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            cwd=ROOT,
            env={**os.environ, "PYTHONPATH": path},
            start_new_session=True,  # Ctrl-C in the terminal must reach only this program.
        )
        assert self._process.stdout is not None
        self.endpoint = f"127.0.0.1:{self._process.stdout.readline().strip()}"
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._process.kill()
        self._process.communicate()


@dataclass
class Case:
    """A row of the table, with the client that makes its calls. `base` is the echo row for the same kind of client."""

    title: str
    client: Stub | Library
    base: str | None


@dataclass
class Rows:
    """Collects the measured times of each row, by its title."""

    series: dict[str, Series]
    against: dict[str, str]

    @classmethod
    def new(cls) -> Rows:
        return cls({}, {})

    def add(self, title: str, seconds: list[float], base: str | None = None) -> None:
        self.series.setdefault(title, Series(title)).rounds.append(seconds)
        if base is not None:
            self.against[title] = base

    def drop_last(self) -> None:
        for series in self.series.values():
            series.rounds.pop()


LEVELDB, STORE = "LevelDB, one synced write", "lockd's store, one write"


def in_one_round(cases: list[Case], disk: Disk, calls: int, rows: Rows, number: int) -> None:
    """Makes a few calls for each row. Each round begins with another row."""
    begin = number % len(cases)
    for each in cases[begin:] + cases[:begin]:
        pairs = [each.client.pair() for _ in range(calls)]
        for verb, position in (("Lock", 0), ("Unlock", 1)):
            base = f"{verb}: {each.base}" if each.base else None
            rows.add(f"{verb}: {each.title}", [pair[position] for pair in pairs], base)
    rows.add(LEVELDB, [disk.leveldb() for _ in range(calls)])
    rows.add(STORE, disk.store(calls))


def measured(folder: Path, rounds: int, calls: int) -> tuple[Rows, int]:
    """Returns the rows, and how many rounds were dropped because the leader changed in them."""
    with (
        running(folder / "three") as cluster,
        running(folder / "one", 1) as single,
        Echo() as echo,
        contextlib.closing(Disk(folder)) as disk,
        contextlib.ExitStack() as stack,
    ):

        def opened(make: Callable[[str], Stub | Library], endpoint: str) -> Stub | Library:
            return stack.enter_context(contextlib.closing(make(endpoint)))

        stubs = {id: opened(Stub, node.endpoint) for id, node in cluster.nodes.items()}
        libraries = {id: opened(Library, node.endpoint) for id, node in cluster.nodes.items()}
        alone, bare, bare_library = (
            opened(Stub, single.nodes[1].endpoint),
            opened(Stub, echo.endpoint),
            opened(Library, echo.endpoint),
        )

        def cases_for(leader: int) -> list[Case]:
            follower = cluster.others(leader)[0]
            return [
                Case("grpc.aio echo", bare, None),
                Case("leader of three", stubs[leader], "grpc.aio echo"),
                Case("a follower of three", stubs[follower], "grpc.aio echo"),
                Case("a single node", alone, "grpc.aio echo"),
                Case("grpc.aio echo, lockd_client", bare_library, None),
                Case("leader of three, lockd_client", libraries[leader], "grpc.aio echo, lockd_client"),
            ]

        return counted_rounds(cluster, cases_for, disk, rounds, calls)


def counted_rounds(
    cluster: Cluster, cases_for: Callable[[int], list[Case]], disk: Disk, rounds: int, calls: int
) -> tuple[Rows, int]:
    in_one_round(cases_for(cluster.wait_until_healthy()), disk, WARM_UP, Rows.new(), 0)
    rows, dropped = Rows.new(), 0
    while len(rows.series.get(LEVELDB, Series("")).rounds) < rounds:
        leader = cluster.wait_until_healthy()
        in_one_round(cases_for(leader), disk, calls, rows, dropped + len(rows.series.get(LEVELDB, Series("")).rounds))
        if cluster.wait_until_healthy() != leader:
            rows.drop_last()
            dropped += 1
            assert dropped <= rounds, "the cluster changes its leader all the time"
    return rows, dropped


def position(title: str) -> int:
    """Returns a row's sort key, which puts Lock rows first, then Unlock rows, then the rest."""
    verb, colon, _ = title.partition(":")
    return ("Lock", "Unlock").index(verb) if colon else 2


def lines(rows: Rows) -> Iterator[list[str]]:
    disk = rows.series[LEVELDB]
    for title, series in sorted(rows.series.items(), key=lambda item: position(item[0])):
        base = rows.against.get(title)
        yield [
            title,
            milliseconds(series.median),
            milliseconds(series.percentile(0.90)),
            milliseconds(series.percentile(0.99)),
            f"{series.ratio_to(rows.series[base]):.2f}" if base else "",
            f"{series.ratio_to(disk):.2f}" if series is not disk else "",
        ]


def main() -> int:
    parser = harness.parser(__doc__)
    parser.add_argument("--rounds", type=harness.count, default=20, help="default: 20")
    parser.add_argument("--calls", type=harness.count, default=50, help="Lock and Unlock pairs per round; default: 50")
    options = parser.parse_args()
    with harness.workspace(options.folder) as folder:
        rows, dropped = measured(folder, options.rounds, options.calls)
    head = ["milliseconds", "median", "p90", "p99", "× the echo", "× a LevelDB write"]
    print(table(head, lines(rows)))
    print(f"\n{options.rounds} rounds of {options.calls}; dropped because the leader changed: {dropped}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
