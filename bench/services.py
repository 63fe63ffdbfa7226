"""Adapts lockd, etcd and Redis to one interface for the benchmarks."""

import asyncio
import os
import subprocess
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from itertools import batched, cycle, islice
from pathlib import Path
from types import TracebackType
from typing import Any, Protocol, Self

import grpc
import redis.asyncio
from redis.asyncio.lock import Lock as RedisLock

from bench.etcd import Etcd, EtcdClient, blocking_etcd_client
from bench.workers import Hold, Worker, running_workers
from lockd_client import AsyncLockdClient, LockdClient, LockLost
from lockd_client.aio_locks import AsyncLock, AsyncSession
from lockd_client.proto import lockd_pb2, lockd_pb2_grpc
from tests.suites.redis_clients.nodes import RedisCluster
from tests.support.cluster import Cluster
from tests.support.eventually import eventually
from tests.support.ports import free_port, is_free

TTL_S = 60.0
CALL_S = 30.0
NOT_WAITING = ", not waiting"
BATCH_SIZE = 32  # This many clients are opened or closed at a time.


class Locker(Protocol):
    """A client that takes one lock at a time."""

    async def acquire(self, name: str) -> object:
        """Takes the lock, and waits as long as necessary."""

    async def release(self) -> object: ...


class Service(ABC):
    title: str
    is_blocking = False
    """Whether the service's clients are Workers, which have a process each, instead of Lockers."""

    @abstractmethod
    def lockers(self, count: int) -> Any:
        """Returns an asynchronous context manager that yields `count` clients."""

    @abstractmethod
    def pids(self) -> Mapping[str, int]:
        """Returns the process IDs of the service's servers, by role."""

    def placements(self) -> Sequence[Service]:
        """Returns this service once for each way of placing its clients on its nodes. The fastest one is reported."""
        return [self]


def _lock_options(*, waits: bool) -> dict[str, Any]:
    """Returns no option for a release that waits, so that the clients of earlier releases can be measured too."""
    return {} if waits else {"wait_for_release": False}


class LockdLocker:
    def __init__(self, client: AsyncLockdClient, session: AsyncSession, *, waits: bool) -> None:
        self._client, self._session, self._options = client, session, _lock_options(waits=waits)
        self._lock: AsyncLock

    async def acquire(self, name: str) -> None:
        self._lock = self._client.lock(name, session=self._session, **self._options)
        await self._lock.acquire()

    async def release(self) -> None:
        await self._lock.release()


class Lockd(Service):
    """A lockd cluster as a benchmarked service.

    With `is_shared` all tasks share one client; otherwise each has its own. `waits` is their `wait_for_release`.
    """

    def __init__(self, cluster: Cluster, *, is_shared: bool, waits: bool = True) -> None:
        self.title = "lockd, one client for all tasks" if is_shared else "lockd, a client each"
        self.title += "" if waits else NOT_WAITING
        self._cluster, self._is_shared, self._waits = cluster, is_shared, waits

    def client(self, leader: int | None = None) -> AsyncLockdClient:
        """Returns a client that connects to the leader first, which it would otherwise move to by itself."""
        leader = leader or self._cluster.wait_for_leader()
        credentials = self._cluster.secured.credentials() if "tls" in self._cluster.settings else {}
        endpoints = self._cluster.endpoints(leader, *self._cluster.others(leader))
        return AsyncLockdClient(endpoints=endpoints, timeout=CALL_S, **credentials)

    @asynccontextmanager
    async def lockers(self, count: int) -> AsyncIterator[list[LockdLocker]]:
        leader = self._cluster.wait_for_leader()
        clients = [self.client(leader) for _ in range(1 if self._is_shared else count)]
        sessions = await in_batches([client.open_session(TTL_S) for client in clients])
        own = list(zip(clients, sessions, strict=True))
        yield [LockdLocker(*own[number % len(own)], waits=self._waits) for number in range(count)]
        await in_batches([session.close() for session in sessions])
        await in_batches([client.close() for client in clients])

    @asynccontextmanager
    async def holding(self, name: str, ttl_s: int) -> AsyncIterator[Callable[[], Awaitable[bool]]]:
        """Holds and renews a lock, and yields a function that checks whether it is still held."""

        async def is_held() -> bool:
            return lock.owned and bool((await client.get(name)).holders)

        with suppress(LockLost):
            async with self.client() as client, client.lock(name, ttl=ttl_s) as lock:
                yield is_held

    def pids(self) -> Mapping[str, int]:
        leader = self._cluster.wait_for_leader()
        roles = {id: "leader" if id == leader else f"follower {id}" for id in self._cluster.nodes}
        return {roles[id]: node.pid for id, node in self._cluster.nodes.items()}


@contextmanager
def blocking_lockd_client(endpoints: Sequence[str]) -> Iterator[Hold]:
    """Opens a blocking client whose settings and locks have their defaults."""
    with LockdClient(endpoints=endpoints) as client:
        yield client.lock


class BlockingLockd(Service):
    """A lockd cluster whose callers are processes, with a blocking client each."""

    title = "lockd, a process each"
    is_blocking = True

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    @asynccontextmanager
    async def lockers(self, count: int) -> AsyncIterator[list[Worker]]:
        leader = self._cluster.wait_for_leader()
        endpoints = self._cluster.endpoints(leader, *self._cluster.others(leader))
        with running_workers([partial(blocking_lockd_client, endpoints)] * count) as workers:
            yield workers

    def pids(self) -> Mapping[str, int]:
        return Lockd(self._cluster, is_shared=False).pids()


def lockd_services(cluster: Cluster) -> tuple[Service, Service, Service]:
    """Returns a cluster as three services: with an asyncio client for each task, a shared one, and blocking ones."""
    return Lockd(cluster, is_shared=False), Lockd(cluster, is_shared=True), BlockingLockd(cluster)


class SingleCallLocker:
    """Takes locks with one unary gRPC call for each request, on a connection of its own."""

    def __init__(self, endpoint: str, clock_ms: int) -> None:
        self.channel = grpc.aio.insecure_channel(endpoint, options=[("grpc.use_local_subchannel_pool", 1)])
        self._stub: Any = lockd_pb2_grpc.LockServiceStub(self.channel)
        self._client, self._not_after_ms = os.urandom(16), clock_ms + 240_000
        self._sequence = self._token = 0

    def _request_id(self) -> lockd_pb2.RequestId:
        self._sequence += 1
        return lockd_pb2.RequestId(
            client=self._client, sequence=self._sequence, answered_below=self._sequence, not_after_ms=self._not_after_ms
        )

    async def acquire(self, name: str) -> None:
        request = lockd_pb2.LockRequest(name=name, ttl_ms=int(1000 * TTL_S), wait_ms=-1, request=self._request_id())
        self._token = (await self._stub.Lock(request, timeout=CALL_S)).token

    async def release(self) -> None:
        await self._stub.Unlock(lockd_pb2.UnlockRequest(token=self._token, request=self._request_id()), timeout=CALL_S)


class LockdSingleCalls(Service):
    title = "lockd, single calls"

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    @asynccontextmanager
    async def lockers(self, count: int) -> AsyncIterator[list[SingleCallLocker]]:
        leader = self._cluster.wait_for_leader()
        clock_ms = self._cluster.statuses()[leader].clock_ms
        lockers = [SingleCallLocker(self._cluster.nodes[leader].endpoint, clock_ms) for _ in range(count)]
        yield lockers
        await in_batches([locker.channel.close(None) for locker in lockers])

    def pids(self) -> Mapping[str, int]:
        return Lockd(self._cluster, is_shared=False).pids()


class _EtcdBase(Service):
    """An etcd cluster as a benchmarked service. Its clients spread over all nodes, unless `only_leader` is set."""

    def __init__(self, etcd: Etcd, *, only_leader: bool = False) -> None:
        self._etcd, self._only_leader = etcd, only_leader

    def placements(self) -> Sequence[Service]:
        return [type(self)(self._etcd, only_leader=only_leader) for only_leader in (True, False)]

    def _endpoints(self) -> list[str]:
        return self._etcd.endpoints(eventually(self._etcd.leader)) if self._only_leader else self._etcd.endpoints()

    def pids(self) -> Mapping[str, int]:
        leader = self._etcd.leader()
        return {"leader" if name == leader else name: process.pid for name, process in self._etcd.processes.items()}


class EtcdService(_EtcdBase):
    """An etcd cluster whose callers are asyncio tasks, with a client each."""

    title = "etcd, 3 nodes"

    @asynccontextmanager
    async def lockers(self, count: int) -> AsyncIterator[list[EtcdClient]]:
        endpoints = self._endpoints()
        clients = [EtcdClient(endpoints[number % len(endpoints)]) for number in range(count)]
        await in_batches([client.open() for client in clients])
        yield clients
        await in_batches([client.close() for client in clients])

    @asynccontextmanager
    async def holding(self, name: str, ttl_s: int) -> AsyncIterator[Callable[[], Awaitable[bool]]]:
        """Holds and renews a lock, and yields a function that checks whether it is still held."""

        async def is_held() -> bool:
            return await client.count(name, page=1) > 0

        client = EtcdClient(self._endpoints()[0])
        await client.open(ttl_s)
        await client.acquire(name)
        renewals = asyncio.create_task(client.keep_alive(ttl_s / 3))
        yield is_held
        renewals.cancel()
        with suppress(grpc.RpcError):  # The lease may have expired.
            await client.close()


class BlockingEtcd(_EtcdBase):
    """An etcd cluster whose callers are processes, with a blocking client each."""

    title = "etcd, a process each"
    is_blocking = True

    @asynccontextmanager
    async def lockers(self, count: int) -> AsyncIterator[list[Worker]]:
        endpoints = islice(cycle(self._endpoints()), count)
        with running_workers([partial(blocking_etcd_client, endpoint) for endpoint in endpoints]) as workers:
            yield workers


class RedisLocker:
    """Takes locks with redis-py's Lock, on a connection of its own."""

    def __init__(self, port: int) -> None:
        self.connection = redis.asyncio.Redis(port=port, single_connection_client=True)
        self._lock: RedisLock

    async def acquire(self, name: str) -> None:
        self._lock = RedisLock(self.connection, name, timeout=TTL_S, thread_local=False)
        await self._lock.acquire()

    async def release(self) -> None:
        await self._lock.release()


@asynccontextmanager
async def redis_lockers(count: int, ports: Sequence[int]) -> AsyncIterator[list[RedisLocker]]:
    lockers = [RedisLocker(ports[number % len(ports)]) for number in range(count)]
    await in_batches([locker.connection.initialize() for locker in lockers])
    yield lockers
    await in_batches([locker.connection.aclose() for locker in lockers])


class LockdRedisPort(Service):
    """The Redis port of a lockd cluster. Its clients spread over all nodes.

    The followers get the first clients. Otherwise the rate of a single client would depend on who won the election.
    """

    title = "lockd's Redis port"

    def __init__(self, cluster: RedisCluster) -> None:
        self._cluster = cluster

    def lockers(self, count: int) -> Any:
        leader = self._cluster.wait_for_leader()
        ids = [*self._cluster.others(leader), leader]
        return redis_lockers(count, [self._cluster.redis_ports[id] for id in ids])

    def pids(self) -> Mapping[str, int]:
        return Lockd(self._cluster, is_shared=False).pids()


class Redis(Service):
    """A single Redis server that syncs every write to disk."""

    title = "Redis, 1 node, appendfsync always"

    def __init__(self, folder: Path) -> None:
        self._folder, self._port = folder, free_port()

    def __enter__(self) -> Self:
        self._folder.mkdir(parents=True)
        options = ["--port", str(self._port), "--bind", "127.0.0.1", "--dir", str(self._folder), "--save", ""]
        with (self._folder / "redis.log").open("ab") as log:
            self._process = subprocess.Popen(
                ["redis-server", *options, "--appendonly", "yes", "--appendfsync", "always"],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,  # Ctrl-C in the terminal must reach only this program.
            )
        eventually(lambda: not is_free(self._port), CALL_S)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._process.kill()
        self._process.wait()

    def lockers(self, count: int) -> Any:
        return redis_lockers(count, [self._port])

    def pids(self) -> Mapping[str, int]:
        return {"redis": self._process.pid}


async def in_batches(work: list[Any]) -> list[Any]:
    """Awaits the coroutines in batches, so that a server never gets hundreds of new connections at once."""
    found = []
    for batch in batched(work, BATCH_SIZE, strict=False):
        found += await asyncio.gather(*batch)
    return found
