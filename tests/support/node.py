"""Runs the daemon's node in the test's event loop, with an in-memory store and real ports on loopback.

Tests call the node through raw gRPC stubs, and can inspect its parts directly. For nodes in processes of their own, see
`cluster.py`.
"""

import asyncio
import socket
from collections.abc import AsyncIterator, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress
from typing import Any

import grpc
import httpx

from lockd.config import Auth, Compaction, Config, Limits, NodeAddress, RedisSettings, Timing
from lockd.daemon.node import Node as DaemonNode
from lockd.persistence.memory import MemorySnapshots, MemoryStore
from lockd_client.proto import lockapi_pb2_grpc, lockd_pb2_grpc
from lockd_client.proto import lockd_pb2 as pb
from tests.support.eventually import TIMEOUT_S, async_eventually

HOST = "127.0.0.1"
POLL_S = 0.002


class Refusal(Exception):
    """A gRPC error as the client receives it: status code, message and trailing metadata."""

    def __init__(self, error: grpc.aio.AioRpcError) -> None:
        self.code, self.message = error.code(), error.details() or ""
        self.trailers = dict(error.trailing_metadata() or ())
        super().__init__(f"{self.code.name} {self.reason}: {self.message}")

    @property
    def reason(self) -> str:
        return str(self.trailers.get("lockd-reason", ""))


class Node:
    """Wraps a running daemon node with gRPC stubs that call it, and with shortcuts to its parts.

    Methods such as `lock` and `unlock` take the fields of the request as keyword arguments.
    """

    def __init__(self, daemon: DaemonNode) -> None:
        self.daemon, self.replica, self.port = daemon, daemon.replica, daemon.port
        services = daemon.services
        self.admission, self.authority = services.admission, services.admission.policy
        self.feed, self.streams, self.watches = services.watch_hub, services.streams, services.watches
        shared = services.http_context
        self.services, self.authentication, self.refusals = shared.services, shared.authentication, shared.refusals
        self.room, self.unsent = shared.limits, shared.limits.send_buffers
        self.channel = self.connect()
        self.locks = lockd_pb2_grpc.LockServiceStub(self.channel)
        self.cluster = lockd_pb2_grpc.ClusterServiceStub(self.channel)
        self.lockapi = lockapi_pb2_grpc.LockingStub(self.channel)

    def connect(self) -> grpc.aio.Channel:
        """Opens a channel with a TCP connection of its own."""
        return grpc.aio.insecure_channel(f"{HOST}:{self.port}", options=[("grpc.use_local_subchannel_pool", 1)])

    async def call(self, method: str, *, deadline_s: float | None = None, **fields: Any) -> Any:
        """Makes a unary call of LockService, and raises Refusal if it fails."""
        request = getattr(pb, f"{method}Request")(**fields)
        try:
            return await getattr(self.locks, method)(request, timeout=deadline_s)
        except grpc.aio.AioRpcError as error:
            raise Refusal(error) from error

    async def lock(self, name: str = "", **fields: Any) -> Any:
        return await self.call("Lock", name=name, **fields)

    async def unlock(self, **fields: Any) -> Any:
        return await self.call("Unlock", **fields)

    async def get(self, name: str) -> Any:
        return await self.call("Get", name=name)

    async def open_session(self, ttl_ms: int = 120_000) -> int:
        session: int = (await self.call("OpenSession", ttl_ms=ttl_ms)).session_id
        return session

    async def waiters(self, name: str, count: int) -> Any:
        """Waits until the lock has exactly `count` waiters, and returns its state."""

        async def has_waiters() -> Any:
            found = await self.get(name)
            return found if found.waiters_count == count else None

        return await async_eventually(has_waiters)

    def stream(self, *operations: pb.Operation) -> StreamClient:
        talk = StreamClient(self.locks.Stream())
        talk.first = operations
        return talk

    def watch(self, prefix: str = "", from_revision: int = 0) -> StreamClient:
        return StreamClient(self.locks.Watch(pb.WatchRequest(prefix=prefix, from_revision=from_revision)))


class StreamClient:
    """The client's end of a Stream or Watch call. Leaving the `async with` block cancels the call."""

    def __init__(self, call: Any) -> None:
        self.call = call
        self.first: Iterable[pb.Operation] = ()
        self._results: list[pb.Result] = []
        self.leader_address = ""

    async def __aenter__(self) -> StreamClient:
        if self.first:
            await self.send(*self.first)
        return self

    async def __aexit__(self, *_: object) -> None:
        self.call.cancel()

    async def send(self, *operations: pb.Operation) -> None:
        await self.call.write(pb.StreamRequest(operations=operations))

    async def read(self) -> Any:
        """Returns the next message. Raises Refusal if the call ended with an error, or EOFError if it ended with OK."""
        try:
            message = await asyncio.wait_for(self.call.read(), TIMEOUT_S)
        except grpc.aio.AioRpcError as error:
            raise Refusal(error) from error
        if message is grpc.aio.EOF:
            raise EOFError
        return message

    async def result(self) -> pb.Result:
        """Returns the next result. One message may carry several."""
        while not self._results:
            message = await self.read()
            self._results += message.results
            self.leader_address = message.leader_address
        return self._results.pop(0)

    async def results(self, count: int) -> dict[int, pb.Result]:
        """Reads results until `count` operations have one, and returns the latest result for each operation ID."""
        found: dict[int, pb.Result] = {}
        while len(found) < count:
            result = await self.result()
            found[result.id] = result
        return found


@asynccontextmanager
async def running(
    *,
    leads: bool = True,
    auth: Auth | None = None,
    http_port: int | None = None,
    redis: RedisSettings | None = None,
    records: dict[bytes, bytes] | None = None,
    max_machine_version: int = 0,
    **limits: int,
) -> AsyncIterator[Node]:
    """Runs a node until the block ends. Further keyword arguments are fields of `Limits`.

    If `leads` is false, the node is one of two members and never reaches the other, so it has no leader.
    The node serves HTTP only if `http_port`
    is given; 0 selects a free port. `records` are the initial contents of its store. It serves Redis clients on a
    free port if `redis` is given.
    """
    http = None if http_port is None else (HOST, http_port)
    with socket.socket() as absent_peer, ThreadPoolExecutor(1) as worker:
        absent_peer.bind((HOST, 0))  # The port is reserved, but refuses connections.
        # The node advertises this client port, but listens on any free one.
        nodes = [NodeAddress(id=1, host=HOST, port=0 if http else 2080, http_port=0, peer_port=0)]
        if not leads:
            port = absent_peer.getsockname()[1]
            nodes.append(NodeAddress(id=2, host=HOST, port=port, http_port=0, peer_port=port))
        config = Config(
            me=nodes[0],
            nodes=tuple(nodes),
            listen_host=HOST,
            listen_port=0,
            http=http,
            redis_listen=(HOST, 0) if redis else None,
            redis=redis or RedisSettings(),
            data_dir=None,
            persistence="memory",
            insecure=True,
            timing=Timing(),
            compaction=Compaction(),
            limits=Limits(**limits),
            auth=auth,
            max_machine_version=max_machine_version,
        )
        daemon = DaemonNode(config, MemoryStore(records), MemorySnapshots(), worker, lambda: config)
        task = asyncio.ensure_future(daemon.run())

        def is_ready() -> bool:
            assert not task.done(), "the node stopped by itself"
            listens = daemon.port and (daemon.http_port or not http)
            replica = daemon.replica
            # A new leader gives the cluster its ID in a further entry, which a test must not race with.
            has_settled = replica.reaches_leader and bool(replica.cluster_id)
            return bool(listens and (has_settled or not leads))

        try:
            await async_eventually(is_ready, every_s=POLL_S)
            node = Node(daemon)
            async with node.channel:
                yield node
        finally:
            task.cancel()  # stop() would first wait up to three seconds for calls that no leader will answer.
            with suppress(asyncio.CancelledError):
                await task


@asynccontextmanager
async def running_with_http(**options: Any) -> AsyncIterator[tuple[DaemonNode, httpx.AsyncClient]]:
    """Runs a node as `running` does, and yields the daemon's node together with a client of its HTTP port."""
    async with running(http_port=0, **options) as node:
        base = f"http://{HOST}:{node.daemon.http_port}"
        # There is no TLS here. Without verify=False, httpx would spend 30 ms on loading CA certificates.
        async with httpx.AsyncClient(base_url=base, timeout=TIMEOUT_S, trust_env=False, verify=False) as client:
            yield node.daemon, client
