"""Checks lockd under faults that only the kernel can produce: hosts that vanish, and paths that drop large packets.

Each scenario creates a network namespace, in which nftables drops packets on the loopback interface:

    python -m tests.integration.kernel_faults SCENARIO
"""

import asyncio
import importlib.util
import json
import os
import socket
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from unittest.mock import patch

import grpc
import psutil

from lockd.config import RedisSettings
from lockd.raft.errors import LinkError
from lockd.raft.transport import Security
from lockd.serving.http import acceptor
from lockd_client import AsyncLockdClient
from lockd_client.proto import lockd_pb2
from tests.client.fake_node import FakeNode
from tests.client.guard import Guard
from tests.raft.transport.wire import joined, links, security_of
from tests.support.certificates import CertificateAuthority
from tests.support.eventually import TIMEOUT_S, async_eventually
from tests.support.node import running
from tests.workflows.serving.service import serving

SINGLE_FILE_CLIENT = Path(__file__).parents[2] / "packaging" / "clients" / "python" / "lockd_http.py"
SERVER, VANISHING = "127.0.0.1", "127.0.0.2"
PATH_MTU = 1280
LARGE = 4 * PATH_MTU


def enter_network() -> None:
    """Moves this process into a new network, whose loopback interface behaves like Ethernet."""
    if user := os.geteuid():
        group = os.getegid()
        os.unshare(os.CLONE_NEWUSER)
        for name, content in (("uid_map", f"0 {user} 1"), ("setgroups", "deny"), ("gid_map", f"0 {group} 1")):
            Path("/proc/self", name).write_text(content)
    os.unshare(os.CLONE_NEWNET)
    subprocess.run(["ip", "link", "set", "lo", "mtu", "1500", "gso_max_segs", "1", "up"], check=True)
    subprocess.run(["nft", "table inet test { chain input { type filter hook input priority 0; }; }"], check=True)


def drop(*conditions: str) -> None:
    """Silently drops the packets that match any of these nftables conditions."""
    for condition in conditions:
        subprocess.run(["nft", f"add rule inet test input {condition} drop"], check=True)


def open_black_hole() -> None:
    """Drops large packets without an ICMP error, and switches on the kernel's remedy for that."""
    Path("/proc/sys/net/ipv4/tcp_mtu_probing").write_text("1")
    drop(f"meta length > {PATH_MTU}")


async def vanished_client() -> None:
    """Checks that the HTTP and Redis ports let go of a client's host, whether or not data is on its way there."""
    with (
        patch.multiple(acceptor, PROBE_AFTER_S=1, DEAD_AFTER_S=2.0),
        patch.multiple("lockd.redis_port.listener", PROBE_AFTER_S=1, DEAD_AFTER_S=2.0),
    ):
        async with running(http_port=0, redis=RedisSettings()) as node:
            redis = node.daemon.redis
            assert redis is not None
            await node.lock("a")
            with (
                socket.create_connection((SERVER, node.daemon.http_port), source_address=(VANISHING, 0)) as waiter,
                socket.create_connection((SERVER, redis.port), source_address=(VANISHING, 0)),
                socket.create_connection((SERVER, redis.port), source_address=(VANISHING, 0)) as asking,
                socket.create_connection((SERVER, redis.port)),
            ):
                body = json.dumps({"name": "a", "waitMs": -1})
                headers = f"Host: {SERVER}\r\nContent-Type: application/json\r\nContent-Length: {len(body)}"
                waiter.sendall(f"POST /v1/lock HTTP/1.1\r\n{headers}\r\n\r\n{body}".encode())
                await node.waiters("a", 1)
                await async_eventually(lambda: len(redis.connections) == 3)
                asking.sendall(b"PING\r\n")  # The reply is never acknowledged.
                drop(f"ip saddr {VANISHING}", f"ip daddr {VANISHING}")

                async def has_left_the_queue() -> Any:
                    return not (await node.get("a")).waiters

                await async_eventually(has_left_the_queue)
                await async_eventually(lambda: len(redis.connections) == 1)


async def vanished_client_of_a_service() -> None:
    """Checks that both ports of a workflow service close the connections of a client's host."""
    with patch.multiple(acceptor, PROBE_AFTER_S=1, DEAD_AFTER_S=2.0), tempfile.TemporaryDirectory() as folder:
        async with (
            serving(Path(folder)) as service,
            grpc.aio.insecure_channel(f"{SERVER}:{service.server.grpc_port}") as channel,
        ):
            ports = {service.server.grpc_port, service.server.http_port}

            def connected_ports() -> set[int]:
                return {each.laddr.port for each in psutil.Process().net_connections() if each.raddr} & ports

            await service.http.get("/healthz")
            watch_health: Any = channel.unary_stream("/grpc.health.v1.Health/Watch")
            watch = watch_health(b"")
            await watch.read()
            assert connected_ports() == ports
            drop(*(f"tcp {end} {port}" for end in ("sport", "dport") for port in ports))
            await async_eventually(lambda: not connected_ports())


def single_file_client() -> Any:
    spec = importlib.util.spec_from_file_location("lockd_http", SINGLE_FILE_CLIENT)
    assert spec is not None
    assert spec.loader is not None
    module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


async def forgotten_connection() -> None:
    """Checks that the single-file client asks again if a firewall forgets the connection on which it waits."""
    lockd_http = single_file_client()
    lockd_http._KEEPALIVE_AFTER, lockd_http._KEEPALIVE_PROBES = 1, 1
    with patch.multiple(acceptor, PROBE_AFTER_S=1, DEAD_AFTER_S=2.0):
        async with running(http_port=0) as node:
            port, first = node.daemon.http_port, await node.lock("a")
            client = lockd_http.Client(f"{SERVER}:{port}", timeout=TIMEOUT_S)
            waiting = asyncio.create_task(asyncio.to_thread(client.acquire, "a", ttl=3600))

            def waiting_ports() -> set[int]:
                connections = psutil.Process().net_connections()
                return {each.laddr.port for each in connections if each.raddr and each.raddr.port == port}

            try:
                await node.waiters("a", 1)
                forgotten = waiting_ports()
                drop(*(f"tcp {end} {number}" for number in forgotten for end in ("sport", "dport")))
                await async_eventually(lambda: waiting_ports().isdisjoint(forgotten))
                await node.unlock(token=first.token)
                assert (await asyncio.wait_for(waiting, TIMEOUT_S)).token > first.token
            finally:
                client.close()


def large_certificate(authority: CertificateAuthority, node: int) -> tuple[Path, Path]:
    """Issues a certificate that does not fit into one packet."""
    return authority.node(node, SERVER, *(f"another-name-of-this-node-{number}.example" for number in range(40)))


async def peers_in_a_black_hole() -> None:
    """Checks that peers get large frames and snapshots through, with and without a handshake that stalls too."""

    async def snapshot(_sha256: bytes, _offset: int) -> AsyncIterator[bytes]:
        yield bytes(LARGE)

    async def exchange(securities: dict[int, Security]) -> None:
        async with links(2, security=securities.get, body=snapshot) as nodes:
            (sender, _), (receiver, received) = nodes[1], nodes[2]
            await joined(nodes)

            def has_arrived() -> bool:
                sender.send(2, bytes(LARGE))  # Like Raft, this repeats what a broken connection has lost.
                return received.has(1, 1)

            async def has_downloaded() -> Any:
                try:
                    return b"".join([chunk async for chunk in receiver.fetch(1, bytes(32), 0)]) == bytes(LARGE)
                except LinkError:
                    return False

            await asyncio.gather(async_eventually(has_arrived, every_s=0.5), async_eventually(has_downloaded))

    with tempfile.TemporaryDirectory() as folder:
        authority = CertificateAuthority(Path(folder))
        securities = {node: security_of(authority.ca, pair=large_certificate(authority, node)) for node in (1, 2)}
        open_black_hole()
        await asyncio.gather(exchange({}), exchange(securities))


async def clients_in_a_black_hole() -> None:
    """Checks that a client completes a large handshake, and sends a large request after a small handshake."""

    async def lock(node: FakeNode, **options: Any) -> None:
        async with AsyncLockdClient(port=node.port, timeout=TIMEOUT_S, **options) as client:
            metadata = {f"key-{number}": "x" * 200 for number in range(8)}
            assert (await client.try_lock("a", ttl=3600, metadata=metadata)).acquired
            assert node.calls(lockd_pb2.LockRequest)[0].ByteSize() > PATH_MTU

    with tempfile.TemporaryDirectory() as folder:
        authority = CertificateAuthority(Path(folder))
        with FakeNode() as plain, FakeNode(guard=Guard(tls=large_certificate(authority, 1))) as secure:
            open_black_hole()
            await asyncio.gather(lock(plain), lock(secure, cacert=authority.ca))


SCENARIOS = {
    scenario.__name__: scenario
    for scenario in (
        vanished_client,
        vanished_client_of_a_service,
        forgotten_connection,
        peers_in_a_black_hole,
        clients_in_a_black_hole,
    )
}

if __name__ == "__main__":
    enter_network()
    asyncio.run(SCENARIOS[sys.argv[1]]())
