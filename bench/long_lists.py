"""Reads all holders and waiters of one crowded lock through each interface, while another process renews its leases.

The cluster has three nodes. Each interface reads once, and the run fails if it misses anybody.
"""

import asyncio
import json
import multiprocessing
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from multiprocessing.connection import Connection
from typing import Any

import grpc
import httpx

from bench import figures, harness
from lockd_client import AsyncLockdClient, LockdClient
from lockd_client.proto import lockd_pb2 as pb
from lockd_client.proto.lockd_pb2_grpc import LockServiceStub
from tests.support.cluster import Cluster
from tests.support.eventually import eventually
from tests.support.ports import free_port

NAME = "reference"
LEASES, TTL_S = 100, 10.0
PER_MESSAGE = 100
Counts = tuple[int, ...]


def renew(endpoints: list[str], pipe: Connection) -> None:
    """Keeps some leases, and renews one more continuously. Each request gets the slowest renewal since the last one."""
    with LockdClient(endpoints=endpoints) as client, ExitStack() as stack:
        locks = [stack.enter_context(client.lock(f"leased/{n}", ttl=TTL_S)) for n in range(LEASES)]
        token, slowest = client.try_lock("timed", ttl=TTL_S).token, 0.0
        while True:
            began = time.monotonic()
            assert client.renew(token, TTL_S)
            slowest = max(slowest, time.monotonic() - began)
            if pipe.poll(0.01):
                if not pipe.recv():
                    return
                pipe.send((slowest, sum(not lock.owned for lock in locks)))
                slowest = 0.0


@contextmanager
def crowded(stub: Any, client: LockdClient, count: int) -> Iterator[None]:
    """Gives the lock `count` holders and as many waiters, which all have the same session."""
    with client.open_session(ttl=600) as session, ExitStack() as stack:

        def requests() -> Iterator[pb.StreamRequest]:
            for first in range(0, 2 * count, PER_MESSAGE):
                numbers = range(first, min(first + PER_MESSAGE, 2 * count))
                yield pb.StreamRequest(operations=[operation(n) for n in numbers])
                eventually(lambda sent=numbers.stop: has_entered(sent), every_s=0.01)  # type: ignore[misc]  # a default

        def operation(n: int) -> pb.Operation:
            mode, owner = pb.SHARED if n < count else pb.EXCLUSIVE, f"worker{n}@host"
            request = pb.RequestId(id=str(n).encode(), not_after_ms=2**40)
            fields: Any = {"name": NAME, "mode": mode, "owner": owner, "agent": str(n), "wait_ms": -1}
            return pb.Operation(id=n + 1, lock=pb.LockRequest(**fields, session_id=session.id, request=request))

        def has_entered(sent: int) -> bool:
            lock = client.get(NAME, limit=1)
            return lock.holders_count + lock.waiters_count >= sent

        stack.callback(stub.Stream(requests()).cancel)
        eventually(lambda: has_entered(2 * count), 300, every_s=0.5)
        yield


def readers(cluster: Cluster, stub: Any, client: LockdClient, http: httpx.Client) -> dict[str, Callable[[], Counts]]:
    """Returns a function for each interface, which counts the different holders and waiters that it gives."""

    def paged(read: Callable[[str], tuple[list[int], list[int], str]]) -> Counts:
        holders, waiters, after = set[int](), set[int](), ""
        while True:
            tokens, positions, after = read(after)
            holders.update(tokens)
            waiters.update(positions)
            if not after:
                return len(holders), len(waiters)

    def of_grpc(page: Any) -> tuple[list[int], list[int], str]:
        return [each.token for each in page.holders], [each.position for each in page.waiters], page.next

    def of_http(path: str, after: str, **query: str) -> tuple[list[int], list[int], str]:
        page = http.get(path, params={"limit": 1000, "after": after, **query}).raise_for_status().json()
        return [each["token"] for each in page["holders"]], [each["position"] for each in page["waiters"]], page["next"]

    def command(*arguments: str) -> Counts:
        line = [sys.executable, "-m", "lockd", *arguments, NAME, "-o", "json"]
        shown = json.loads(subprocess.check_output(line, env=cluster.client_environments(1)[0]))
        return len({each["token"] for each in shown["holders"]}), len({each["position"] for each in shown["waiters"]})

    async def asynchronously() -> Counts:
        async with AsyncLockdClient(endpoints=cluster.endpoints()) as other:
            lock = await other.get(NAME, limit=None)
        return len({each.token for each in lock.holders}), len({each.position for each in lock.waiters})

    listing: Any = {"prefix": NAME, "limit": 1000, "with_waiters": True}
    return {
        "gRPC Get": lambda: paged(lambda after: of_grpc(stub.Get(pb.GetRequest(name=NAME, limit=1000, after=after)))),
        "gRPC List": lambda: paged(lambda after: of_grpc(stub.List(pb.ListRequest(**listing, after=after)))),
        "HTTP Get": lambda: paged(lambda after: of_http(f"/v1/locks/{NAME}", after)),
        "HTTP List": lambda: paged(lambda after: of_http("/v1/locks", after, prefix=NAME, withWaiters="true")),
        "`holders()`": lambda: (len({each.token for each in client.holders(NAME)}),),
        "`list()` and `waiters()`": lambda: (len(list(client.list(NAME))), len(list(client.waiters(NAME)))),
        "`get()` with asyncio": lambda: asyncio.run(asynchronously()),
        "`lockd info`": lambda: command("info"),
        "`lockd list --waiters`": lambda: command("list", "--waiters"),
        "Ensembl's `GET /locks`": lambda: (len(http.get("/locks", params={"resource_uri": NAME}).json()),),
    }


def main() -> None:
    parser = harness.parser(__doc__)
    parser.add_argument("--count", type=harness.count, default=5000, help="the number of holders, and of waiters")
    options = parser.parse_args()
    with harness.workspace(options.folder) as folder, Cluster(folder) as cluster, ExitStack() as stack:
        ports = {id: free_port() for id in cluster.nodes}
        for id, node in cluster.nodes.items():
            node.options = ["--http", f"127.0.0.1:{ports[id]}"]
        cluster.start()
        leader = cluster.wait_until_healthy()
        client = stack.enter_context(cluster.client(leader))
        stub = LockServiceStub(stack.enter_context(grpc.insecure_channel(cluster.nodes[leader].endpoint)))
        http = stack.enter_context(httpx.Client(base_url=f"http://127.0.0.1:{ports[leader]}", timeout=60))
        stack.enter_context(crowded(stub, client, options.count))

        context = multiprocessing.get_context("spawn")
        pipe, theirs = context.Pipe()
        renewer = context.Process(target=renew, args=(cluster.endpoints(leader), theirs))
        renewer.start()
        theirs.close()
        stack.callback(renewer.join)
        stack.callback(pipe.send, False)

        def renewals() -> list[str]:
            pipe.send(True)
            slowest, lost = pipe.recv()
            return [f"{1000 * slowest:.0f}", str(lost)]

        renewals()
        time.sleep(TTL_S)
        rows = [["none, for 10 s", "", "", *renewals()]]
        for title, read in readers(cluster, stub, client, http).items():
            began = time.monotonic()
            counts = read()
            assert set(counts) == {options.count}, (title, counts)
            rows.append([title, f"{sum(counts):,}", f"{time.monotonic() - began:.2f}", *renewals()])
    print(figures.table(["interface", "rows", "seconds", "slowest renewal, ms", "leases lost"], rows))
    print(figures.load())


if __name__ == "__main__":
    main()
