"""Measures how often one lock changes hands when it is offered more requests than it can serve.

Three nodes are 60 ms apart, and all calls go through a follower. A few callers with request IDs first take turns, which
shows the lock's capacity. Requests then arrive at multiples of that rate, whether or not earlier ones were answered.
Each waits for two seconds, and releases the lock as soon as it gets it. Only grants that reach their caller count.

The gRPC callers limit their waits with `wait_ms`, or else only with the deadline of the call. The Python client starts
at the follower too, but moves to the leader once it is busy.

With --long-deadline, it instead compares that deadline with one of --wait seconds, for gRPC callers with request IDs at
the highest load. gRPC rounds long timeouts up, so a node can grant the lock to callers that have already left.
"""

import argparse
import asyncio
import contextlib
import os
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from pathlib import Path

import grpc
import uvloop

from bench import harness
from bench.delays import HOST, slow_network
from bench.figures import table, with_range
from bench.pipeline import NOT_AFTER_MS
from lockd_client import AsyncLockdClient
from lockd_client.proto import lockd_pb2 as pb
from lockd_client.proto import lockd_pb2_grpc
from tests.compatibility.released import as_released
from tests.support.cluster import Cluster

LOADS = (1, 3, 10)
TTL_S = 15
TURN_TAKERS = 4
WITH_IDS = "gRPC with ids"
UNTIL_DEADLINE = "gRPC with ids, until a deadline"

DEADLINE_MAX_S = 120
"""With a longer deadline, the queue would outgrow a node's default limit of 10,000 waiters."""

type Attempt = Callable[[str], Awaitable[bool]]
"""Waits for the named lock and releases it. It returns whether it got the lock."""


class Callers:
    """Makes each kind of call to one node."""

    def __init__(self, channel: grpc.aio.Channel, client: AsyncLockdClient) -> None:
        self._locks = lockd_pb2_grpc.LockServiceStub(channel)
        self._client = client
        self._clock_ms = 0

    def kinds(self, wait_s: float) -> dict[str, Attempt]:
        return {
            WITH_IDS: partial(self._grpc, wait_s, has_id=True, has_deadline=False),
            "gRPC without ids": partial(self._grpc, wait_s, has_id=False, has_deadline=False),
            UNTIL_DEADLINE: partial(self._grpc, wait_s, has_id=True, has_deadline=True),
            "gRPC without ids, until a deadline": partial(self._grpc, wait_s, has_id=False, has_deadline=True),
            "Python client": partial(self._python, wait_s),
        }

    async def read_clock(self) -> None:
        """Fetches the cluster clock, which new request IDs need."""
        self._clock_ms = (await self._locks.IsLocked(pb.IsLockedRequest(name="clock"))).clock_ms

    async def _grpc(self, wait_s: float, name: str, *, has_id: bool, has_deadline: bool) -> bool:
        request = pb.LockRequest(
            name=name,
            ttl_ms=1000 * TTL_S,
            wait_ms=-1 if has_deadline else round(1000 * wait_s),
            request=pb.RequestId(id=os.urandom(16), not_after_ms=self._clock_ms + NOT_AFTER_MS) if has_id else None,
        )
        began = time.monotonic()
        try:
            response: pb.LockResponse = await self._locks.Lock(request, timeout=wait_s if has_deadline else None)
        except grpc.aio.AioRpcError as error:
            if has_deadline and error.code() in (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.UNKNOWN):
                return False
            if has_deadline and error.code() is grpc.StatusCode.CANCELLED and time.monotonic() - began > 0.95 * wait_s:
                return False  # gRPC in the node has noticed the deadline first, and has reset the stream.
            raise
        if response.acquired:
            await self._locks.Unlock(pb.UnlockRequest(token=response.token))
        return response.acquired

    async def _python(self, wait_s: float, name: str) -> bool:
        lock = self._client.lock(name, ttl=TTL_S)
        if not await lock.acquire(timeout=wait_s):
            return False
        await lock.release()
        return True


async def capacity(attempt: Attempt, seconds: float) -> float:
    """Returns the grants per second of a lock that always has a short queue."""
    began = time.monotonic()

    async def take_turns() -> int:
        grants = 0
        while time.monotonic() < began + seconds:
            grants += await attempt("capacity")
        return grants

    return sum(await asyncio.gather(*(take_turns() for _ in range(TURN_TAKERS)))) / (time.monotonic() - began)


async def grant_rate(attempt: Attempt, per_second: float, wait_s: float, seconds: float) -> float:
    """Returns the grants per second of a new lock, from the time when its first waiters have timed out."""
    name = f"busy/{os.urandom(4).hex()}"
    warm_up_s = 1.5 * wait_s
    counts_from = time.monotonic() + warm_up_s

    async def arrive(number: int) -> bool:
        await asyncio.sleep(number / per_second)
        return await attempt(name) and counts_from <= time.monotonic() < counts_from + seconds

    return sum(await asyncio.gather(*map(arrive, range(round(per_second * (warm_up_s + seconds)))))) / seconds


def ratio(rates: list[float], references: list[float]) -> str:
    ratios = [rate / reference for rate, reference in zip(rates, references, strict=True) if reference]
    return with_range(ratios, 2) if ratios else "-"


async def compare_loads(callers: Callers, served: float, options: argparse.Namespace) -> str:
    """Returns a table of the grants per second for each kind of caller at each load."""
    rates: defaultdict[tuple[str, int], list[float]] = defaultdict(list)
    kinds = callers.kinds(options.wait)
    for factor in LOADS * options.rounds:
        for kind, attempt in kinds.items():
            await callers.read_clock()
            rates[kind, factor].append(await grant_rate(attempt, factor * served, options.wait, options.seconds))
    rows = []
    for kind in kinds:
        heaviest = rates[kind, LOADS[-1]]
        ratios = ratio(heaviest, rates[kind, LOADS[0]]), ratio(heaviest, rates[WITH_IDS, LOADS[-1]])
        rows.append([kind, *(with_range(rates[kind, factor], 1) for factor in LOADS), *ratios])
    return table(["grants per second", *(f"at {factor}x" for factor in LOADS), "10x / 1x", "10x / first row"], rows)


async def compare_deadlines(callers: Callers, served: float, options: argparse.Namespace) -> str:
    """Returns a table of the grants per second with a short and a long deadline, at the highest load."""
    rates: dict[float, list[float]] = {options.wait: [], options.long_deadline: []}
    for wait_s in list(rates) * options.rounds:
        await callers.read_clock()
        attempt = callers.kinds(wait_s)[UNTIL_DEADLINE]
        rates[wait_s].append(await grant_rate(attempt, LOADS[-1] * served, wait_s, options.seconds))
    rows = [[f"{wait_s:g} s", with_range(each, 1), ratio(each, rates[options.wait])] for wait_s, each in rates.items()]
    return table(["deadline", f"grants per second at {LOADS[-1]}x", "ratio"], rows)


async def measure(cluster: Cluster, options: argparse.Namespace) -> None:
    leader = cluster.wait_until_healthy()
    endpoint = cluster.nodes[cluster.others(leader)[0]].endpoint
    async with grpc.aio.insecure_channel(endpoint) as channel, AsyncLockdClient(endpoints=[endpoint]) as client:
        callers = Callers(channel, client)
        await callers.read_clock()
        served = await capacity(callers.kinds(options.wait)[WITH_IDS], options.seconds)
        print(f"The lock can serve {served:.1f} requests per second.\n", flush=True)
        compare = compare_deadlines if options.long_deadline else compare_loads
        print(await compare(callers, served, options))
    if cluster.leader() != leader:
        print("\nThe leader has changed, so some of the calls may not have gone through a follower.")


@contextlib.contextmanager
def distant_cluster(folder: Path, options: argparse.Namespace) -> Iterator[Cluster]:
    cluster = Cluster(folder, under=lambda _: as_released(options.checkout.resolve()) if options.checkout else [])
    with slow_network([node.peer_port for node in cluster.nodes.values()], options.round_trip_ms) as behind, cluster:
        for node in cluster.nodes.values():
            node.options += ["--peer-listen", f"{HOST}:{behind[node.peer_port]}"]
        cluster.start()
        yield cluster


def main() -> None:
    parser = harness.parser(__doc__)
    parser.add_argument("--rounds", type=harness.count, default=3, help="how often each cell is measured")
    parser.add_argument("--seconds", type=harness.seconds, default=5, help="the length of one measurement")
    parser.add_argument("--wait", type=harness.seconds, default=2, help="how many seconds each request waits")
    parser.add_argument("--long-deadline", type=harness.seconds, help="compare a deadline of this length with --wait")
    parser.add_argument("--round-trip-ms", type=int, default=60, help="the round trip between two nodes")
    parser.add_argument("--checkout", type=Path, help="run the nodes of this checkout instead")
    options = parser.parse_args()
    if options.long_deadline and not options.wait < options.long_deadline <= DEADLINE_MAX_S:
        parser.error(f"--long-deadline must be longer than --wait, and at most {DEADLINE_MAX_S}")
    with harness.workspace(options.folder) as folder, distant_cluster(folder, options) as cluster:
        uvloop.run(measure(cluster, options))


if __name__ == "__main__":
    main()
