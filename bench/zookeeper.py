"""Runs a three-node ZooKeeper ensemble from the operating system's package, whose callers use kazoo's Lock."""

import asyncio
import logging
import socket
import subprocess
import time
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from itertools import cycle, islice
from pathlib import Path

from kazoo.client import KazooClient  # type: ignore[import-untyped]  # kazoo ships no types

from bench.loops import own_names
from bench.services import CALL_S, Service
from bench.workers import Hold, Worker, running_workers
from tests.support.eventually import eventually
from tests.support.ports import free_port

JAR = Path("/usr/share/java/zookeeper.jar")
HOST = "127.0.0.1"
START_S = 120.0
WARM_UP_CALLERS = 4
WARM_UP_PAIRS = 10_000
"""The JVM compiles ZooKeeper's code only after a few thousand locks, and is markedly slower until then."""


class Node:
    """A server whose settings and data are in `folder`. Creating it starts it."""

    def __init__(self, folder: Path, port: int) -> None:
        self.folder, self.port = folder, port
        self.start()

    def start(self) -> None:
        with (self.folder / "log").open("ab") as log:
            self.process = subprocess.Popen(
                ["java", "-cp", JAR, "org.apache.zookeeper.server.quorum.QuorumPeerMain", self.folder / "zoo.cfg"],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                start_new_session=True,  # Ctrl-C in the terminal must reach only this program.
            )

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def mode(self) -> str:
        """Returns "leader" or "follower", or an empty string while the node does not serve."""
        try:
            with socket.create_connection((HOST, self.port), timeout=CALL_S) as connection:
                connection.sendall(b"srvr")
                report = connection.makefile().read()
        except OSError:
            return ""
        return report.partition("Mode: ")[2].partition("\n")[0]


@contextmanager
def kazoo_client(*ports: int) -> Iterator[Hold]:
    """Opens a client with kazoo's defaults."""
    logging.getLogger("kazoo").setLevel(logging.ERROR)  # It warns of each attempt to reconnect during a failover.
    client = KazooClient([f"{HOST}:{port}" for port in ports])
    client.start(CALL_S)
    try:
        yield lambda name: client.Lock(f"/{name}")
    finally:
        client.stop()
        client.close()


@dataclass(frozen=True)
class ZooKeeper(Service):
    """An ensemble whose callers are processes. They spread over all nodes, unless `only_leader` is set."""

    nodes: Sequence[Node]
    only_leader: bool = False

    title = "ZooKeeper, a process each"
    is_blocking = True

    def placements(self) -> Sequence[Service]:
        return [replace(self, only_leader=only_leader) for only_leader in (True, False)]

    @asynccontextmanager
    async def lockers(self, count: int) -> AsyncIterator[list[Worker]]:
        ports = [node.port for node in self.nodes if not self.only_leader or node.mode() == "leader"]
        with running_workers([partial(kazoo_client, port) for port in islice(cycle(ports), count)]) as workers:
            yield workers

    def pids(self) -> Mapping[str, int]:
        return {f"{node.mode()} {node.port}": node.process.pid for node in self.nodes}

    def wait_until_healthy(self) -> Node:
        """Waits until all nodes serve, and returns the leader."""

        def leader() -> list[Node]:
            modes = {node: node.mode() for node in self.nodes}
            is_healthy = sorted(modes.values()) == ["follower", "follower", "leader"]
            return [node for node, mode in modes.items() if is_healthy and mode == "leader"]

        return eventually(leader, START_S)[0]

    async def warm_up(self, pairs: int) -> None:
        """Takes and releases at least this many locks."""
        async with self.lockers(WARM_UP_CALLERS) as workers:
            while pairs > 0:
                end = time.monotonic() + 1
                taken = await asyncio.gather(
                    *(each.take(number, own_names, end) for number, each in enumerate(workers))
                )
                pairs -= sum(map(len, taken))


@contextmanager
def running_zookeeper(folder: Path) -> Iterator[ZooKeeper]:
    """Starts an ensemble with its data in `folder`, and the timing of ZooKeeper's sample configuration."""
    members = {id: f"server.{id}={HOST}:{free_port()}:{free_port()}" for id in (1, 2, 3)}
    common = ["tickTime=2000", "initLimit=10", "syncLimit=5", "maxClientCnxns=0", "admin.enableServer=false"]
    nodes = []
    with ExitStack() as stack:
        for id in members:
            data, port = folder / str(id), free_port()
            data.mkdir(parents=True)
            (data / "myid").write_text(str(id))
            own = [f"dataDir={data}", f"clientPort={port}", f"clientPortAddress={HOST}"]
            (data / "zoo.cfg").write_text("\n".join([*common, *own, *members.values()]))
            nodes.append(node := Node(data, port))
            stack.callback(node.kill)
        ensemble = ZooKeeper(nodes)
        ensemble.wait_until_healthy()
        yield ensemble
