"""Measures how much a greedy caller slows another one down.

It starts three nodes that require access tokens, on free loopback ports. A modest caller repeatedly takes and releases
a lock on the leader, while a greedy caller in another process floods the same node. Rounds with and without the greedy
caller alternate, so background load affects both equally: ratios are comparable between runs, but times are not.
"""

import argparse
import asyncio
import contextlib
import hashlib
import itertools
import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import grpc

from bench import harness
from bench.figures import Series, milliseconds, table
from lockd_client import LockdClient
from lockd_client.proto import lockd_pb2 as pb
from lockd_client.proto import lockd_pb2_grpc
from tests.support.cluster import Cluster
from tests.support.eventually import eventually

MODEST, GREEDY = "modest-" + "m" * 40, "greedy-" + "g" * 40
CALL_S = 30.0
WAITS_S = 120.0
"""How long the greedy caller may take to reach its limit on waiting requests."""
OPERATIONS = 2_000
"""The number of operations in each message of a stream."""

Request = Any


def settings() -> dict[str, object]:
    tokens = [
        {"name": secret.partition("-")[0], "role": "lock", "sha256": hashlib.sha256(secret.encode()).hexdigest()}
        for secret in (MODEST, GREEDY)
    ]
    return {"auth": {"tokens": tokens}}


# -- the greedy caller, in its own process


def streams_of_locks() -> Iterator[pb.StreamRequest]:
    """Yields an endless series of stream messages that are full of Lock requests."""
    for first in itertools.count(1, OPERATIONS):
        yield pb.StreamRequest(
            operations=[
                pb.Operation(id=id, lock=pb.LockRequest(name=f"greedy/{id % 50}", ttl_ms=5_000))
                for id in range(first, first + OPERATIONS)
            ]
        )


def streams_of_waits() -> Iterator[pb.StreamRequest]:
    """Yields stream messages full of Lock requests that all wait for one lock."""
    for message in streams_of_locks():
        for operation in message.operations:
            operation.lock.name, operation.lock.wait_ms = "greedy/one", -1
        yield message


def streams_of_lists() -> Iterator[pb.StreamRequest]:
    """Yields stream messages full of requests to list all locks."""
    for first in itertools.count(1, OPERATIONS):
        operations = [pb.Operation(id=id, list=pb.ListRequest(limit=1000)) for id in range(first, first + OPERATIONS)]
        yield pb.StreamRequest(operations=operations)


STREAMS = {
    "Lock on streams": streams_of_locks,
    "waits on streams": streams_of_waits,
    "List on streams": streams_of_lists,
}
UNARY = "Lock, unary"
REFUSED = "waits, all refused"
"""In this case the greedy caller has reached its limit on waiting requests, so each further one is refused."""
SIXTEEN = "16 calls at once"
"""A control case that shows how ordinary load on the cluster affects the modest caller."""
COMPUTES = "computes, calls nobody"
"""A control case that shows how a process that only occupies a core affects the modest caller."""
KINDS = (*STREAMS, REFUSED, UNARY, SIXTEEN, COMPUTES)


async def be_greedy(kind: str, endpoint: str) -> None:
    """Floods a node with the given kind of requests until the process is killed."""
    metadata = (("authorization", f"Bearer {GREEDY}"),)
    async with grpc.aio.insecure_channel(endpoint) as channel:
        stub = lockd_pb2_grpc.LockServiceStub(channel)
        print("begins", flush=True)
        if kind == COMPUTES:
            while True:
                pass
        if kind in (UNARY, SIXTEEN):
            await asyncio.gather(
                *(_call_forever(stub, metadata, number) for number in range(500 if kind == UNARY else 16))
            )
        of = "waits on streams" if kind == REFUSED else kind
        await asyncio.gather(*(_stream_forever(stub, metadata, STREAMS[of]()) for _ in range(4)))


async def _call_forever(stub: Any, metadata: Any, number: int) -> None:
    for count in itertools.count():
        with contextlib.suppress(grpc.aio.AioRpcError):
            await stub.Lock(pb.LockRequest(name=f"greedy/{number}/{count % 9}", ttl_ms=5_000), metadata=metadata)


async def _stream_forever(stub: Any, metadata: Any, messages: Iterator[pb.StreamRequest]) -> None:
    async def requests() -> AsyncIterator[pb.StreamRequest]:
        for message in messages:
            yield message

    async for _ in stub.Stream(requests(), metadata=metadata):
        pass


@contextlib.contextmanager
def greedy(kind: str, endpoint: str) -> Iterator[None]:
    command = [sys.executable, "-m", "bench.greedy", "--greedy", kind, endpoint]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
        assert process.stdout is not None
        process.stdout.readline()
        try:
            yield
        finally:
            process.send_signal(signal.SIGKILL)


# -- the modest caller


def pairs(client: LockdClient, count: int) -> list[float]:
    """Takes and releases `count` locks, and returns the seconds that each pair of calls took."""
    seconds = []
    for number in range(count):
        began = time.perf_counter()
        answer = client.try_lock(f"modest/{number}", ttl=30)
        assert answer.acquired, answer
        assert client.unlock(answer.token).released
        seconds.append(time.perf_counter() - began)
    return seconds


def refused_waits(client: LockdClient, endpoint: str) -> int:
    """Returns how many waiting requests the node has refused so far, for all callers."""
    refused = client.status(endpoint).refused
    return sum(refused.get(limit, 0) for limit in ("waits_per_caller_max", "waiters_per_name_max"))


def is_refused_waits(client: LockdClient, endpoint: str, before: int) -> bool:
    return refused_waits(client, endpoint) > before


def measure(kinds: list[str], rounds: int, calls: int, folder: Path) -> str:
    with Cluster(folder, 3, settings=settings()) as cluster:
        cluster._asking.close()
        cluster._asking = LockdClient(endpoints=cluster.endpoints(), token=MODEST, timeout=1.0)
        cluster.start()
        endpoint = cluster.nodes[cluster.wait_for_leader()].endpoint
        with LockdClient(endpoints=[endpoint], token=MODEST, timeout=CALL_S) as client:
            pairs(client, calls)
            found = {kind: (Series("alone"), Series(kind)) for kind in kinds}
            for kind, _ in itertools.product(kinds, range(rounds)):
                alone, beside = found[kind]
                alone.rounds.append(pairs(client, calls))
                before = refused_waits(client, endpoint)
                with greedy(kind, endpoint):
                    pairs(client, calls // 4 + 1)
                    if kind == REFUSED:
                        eventually(partial(is_refused_waits, client, endpoint, before), WAITS_S)
                    beside.rounds.append(pairs(client, calls))
            refused = dict(client.status(endpoint).refused)
    rows = []
    for kind, (alone, beside) in found.items():
        both = (alone.median, beside.median, alone.percentile(0.99), beside.percentile(0.99), beside.all[-1])
        rows.append([kind, *map(milliseconds, both), f"{beside.ratio_to(alone):.2f}"])
    head = [
        "the greedy caller sends",
        "median alone, ms",
        "median beside it",
        "p99 alone",
        "p99 beside it",
        "most beside it",
        "ratio of medians",
    ]
    return f"{table(head, rows)}\n\nrefused calls of the greedy caller: {refused}"


def main() -> None:
    parser = harness.parser(__doc__)
    parser.add_argument("--rounds", type=harness.count, default=4)
    parser.add_argument(
        "--calls", type=harness.count, default=100, help="locks that the modest caller takes in a round"
    )
    parser.add_argument("--kind", choices=KINDS, action="append", help="what the greedy caller sends; default: each")
    parser.add_argument("--greedy", nargs=2, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.greedy:
        asyncio.run(be_greedy(*options.greedy))
        return
    with harness.workspace(options.folder) as folder:
        print(measure(options.kind or list(KINDS), options.rounds, options.calls, folder))


if __name__ == "__main__":
    main()
