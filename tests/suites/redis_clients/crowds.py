"""Puts crowds of pollers and of connections on the Redis port, and checks what they cost the cluster."""

import asyncio
import contextlib
import resource
import socket
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from functools import partial
from pathlib import Path

import psutil
import redis
import redis.asyncio

from tests.suites.redis_clients.nodes import HOST, RedisCluster, running_with_redis
from tests.support.eventually import TIMEOUT_S, eventually, sleep_in_real_time
from tests.support.load import Load, Workload
from tests.support.tally import Tally

POLL_S = 0.1
"""The interval at which redis-py polls."""

LEADERS_ENTRY_S = 0.4
"""A leader may append an entry of its own at this interval."""

SHORT_TTL_S = 2.0
OTHER_FILES_MAX = 10
BYTES_PER_CONNECTION_MAX = 64 * 1024


def _polling(cluster: RedisCluster, name: str, count: int) -> Load:
    """Returns pollers of a held lock, spread over the nodes. They make one attempt in each round."""

    async def poll(connection: redis.asyncio.Redis, _: Tally) -> None:
        assert not await connection.lock(name, timeout=30).acquire(blocking=False), "a poller got the lock"

    @contextlib.asynccontextmanager
    async def pollers():
        ports = [*cluster.redis_ports.values()]
        connections = [
            redis.asyncio.Redis(host=HOST, port=ports[number % len(ports)], socket_timeout=TIMEOUT_S)
            for number in range(count)
        ]
        try:
            yield Workload({f"poller {number}": partial(poll, each) for number, each in enumerate(connections)})
        finally:
            await asyncio.gather(*(each.aclose() for each in connections))

    return Load(pollers(), interval_s=POLL_S)


def _log_length(cluster: RedisCluster) -> int:
    return max(status.commit_index for status in eventually(cluster.statuses).values())


def polls_write_nothing(cluster: RedisCluster, count: int, seconds: float) -> str:
    """Polls a lock that never expires, so that the log has little other reason to grow."""
    with redis.Redis(HOST, cluster.redis_ports[1]) as connection, connection.lock("polled"):
        began, before = time.monotonic(), _log_length(cluster)
        with _polling(cluster, "polled", count) as load:
            load.wait_for_progress()
            sleep_in_real_time(seconds)
        written = _log_length(cluster) - before
        own_max = 3 + (time.monotonic() - began) / LEADERS_ENTRY_S
    assert load.failures == [], load.failures[:5]
    assert written <= own_max, f"{load.rounds.total()} polls wrote {written} log entries"
    return f"{count} pollers made {load.rounds.total()} polls, while the log grew by {written} entries"


def polls_cost_no_lease(cluster: RedisCluster, count: int, seconds: float) -> str:
    """Polls a lock beside holders with the shortest TTL: a lockd client and a Redis client on each node."""
    with contextlib.ExitStack() as stack:
        native = [
            stack.enter_context(stack.enter_context(cluster.client(id)).lock(f"native/{id}", ttl=SHORT_TTL_S))
            for id in cluster.nodes
        ]
        connections = [stack.enter_context(redis.Redis(HOST, port)) for port in cluster.redis_ports.values()]
        stack.enter_context(connections[0].lock("wanted", timeout=3600))
        extended = [
            stack.enter_context(each.lock(f"extended/{number}", timeout=SHORT_TTL_S, thread_local=False))
            for number, each in enumerate(connections)
        ]
        extenders = {lock.name: lambda _, lock=lock: lock.reacquire() for lock in extended}
        began = time.monotonic()
        with Load(extenders, interval_s=SHORT_TTL_S / 3) as extending, _polling(cluster, "wanted", count) as load:
            sleep_in_real_time(seconds)
        assert load.failures + extending.failures == [], (load.failures + extending.failures)[:5]
        assert all(lock.owned for lock in native)
    rate = load.rounds.total() / (time.monotonic() - began)
    return f"{count} pollers made {rate:.0f} polls a second, and none of {2 * len(native)} leases of 2 s was lost"


def _ask(connection: socket.socket, *words: str) -> bytes:
    """Sends a command whose reply is one line, and returns that line, or nothing if the connection was closed."""
    arguments = "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
    try:
        connection.sendall(f"*{len(words)}\r\n{arguments}".encode())
        return connection.recv(4096)
    except ConnectionError:
        return b""


@contextlib.contextmanager
def _enough_files() -> Iterator[None]:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(hard, 10_000)), hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def connections(folder: Path, count: int, *, limits: Mapping[str, int] | None = None, files_max: int = 0) -> str:
    """Opens connections to one node, and takes a lock on each. Without a lower limit, all of them must be served.

    With `connections_max` in `limits`, or a limit on open files, the node must keep to it and go on working.
    """
    under = ["prlimit", f"--nofile={files_max}:{files_max}"] if files_max else []
    open_max = min(count, (limits or {}).get("connections_max", count), files_max or count)
    settings = {"limits": limits or {}}
    with _enough_files(), running_with_redis(folder, 1, settings=settings, under=lambda _: under) as cluster:
        node, address = psutil.Process(cluster.nodes[1].pid), (HOST, cluster.redis_ports[1])
        bytes_before, files_before = node.memory_info().rss, node.num_fds()
        with contextlib.ExitStack() as stack:
            held = stack.enter_context(stack.enter_context(cluster.client(timeout=TIMEOUT_S)).lock("held", ttl=600))
            replies: Counter[bytes] = Counter()
            for number in range(count):
                connection = stack.enter_context(socket.create_connection(address, TIMEOUT_S))
                replies[_ask(connection, "SET", f"crowd/{number}", "value", "NX", "PX", "600000")] += 1
            served = replies.pop(b"+OK\r\n", 0)
            grown, files = node.memory_info().rss - bytes_before, node.num_fds()
            with cluster.client(timeout=TIMEOUT_S) as client, client.lock("meanwhile", ttl=600):
                assert held.owned
        assert served >= (1 if files_max else open_max), f"{served} served, and {replies}"
        assert files <= files_before + open_max + OTHER_FILES_MAX, f"the node had {files} open files"
        assert all(reply[:1] in (b"", b"-") for reply in replies), replies
        assert grown <= BYTES_PER_CONNECTION_MAX * served + 16 * 2**20, f"memory grew by {grown} bytes"
        eventually(lambda: node.num_fds() <= files_before + OTHER_FILES_MAX)
        with socket.create_connection(address, TIMEOUT_S) as connection:
            assert _ask(connection, "PING") == b"+PONG\r\n"
        assert cluster.stop(1) == [0]
    return f"{served} of {count} connections served, with {files} open files and {grown / 2**20:.0f} MiB more memory"
