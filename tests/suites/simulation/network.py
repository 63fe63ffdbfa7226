"""A simulated network: frames are lost, delayed, reordered and repeated, links cut one way or both."""

import asyncio
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from lockd.history.export import HISTORY_ID
from lockd.persistence.errors import StoreFailed
from lockd.proto import peers_pb2
from lockd.raft.errors import LinkError
from lockd.raft.ports import LinkEvents
from tests.suites.simulation.referee import Violation
from tests.suites.simulation.world import World

if TYPE_CHECKING:
    from tests.suites.simulation.channels import Call
    from tests.suites.simulation.node import SimNode


@dataclass
class Stalled:
    """A stalled connection.

    Its frames arrive after the first frame of the next connection between the same two nodes.
    """

    connection: int
    frames: list[bytes] = field(default_factory=list)


class Network:
    def __init__(self, world: World) -> None:
        self._world, self._rng = world, world.rng
        self.nodes: dict[int, SimNode] = {}
        self.cut: set[tuple[str, str]] = set()
        """Pairs (from, to) of process names between which nothing passes."""
        self.loss = 0.0
        self.repeats = 0.0
        self.lateness = 0.0
        """The share of messages that take up to late_s instead of about a millisecond."""
        self.late_s = 2.0
        self.late_kind = ""
        """The kind of peer message of which half are delayed, or an empty string for none."""
        self.distance_s = 0.0
        """The time that every message between two nodes takes in addition."""
        self.is_steady = False
        """Whether messages keep their order. Otherwise frames overtake others, which the nodes then drop."""
        self._arrivals: dict[tuple[str, str], float] = {}
        self.calls: dict[Call, None] = {}
        """The open gRPC calls of Python clients, oldest first."""
        self._connections = 0
        self._stalled: dict[tuple[int, int], Stalled] = {}

    @property
    def now(self) -> float:
        return self._world.now

    def passes(self, source: str, target: str) -> bool:
        return (source, target) not in self.cut and self._rng.random() >= self.loss

    def delay(self, *, is_late_kind: bool = False) -> float:
        if self._rng.random() < (0.5 if is_late_kind else self.lateness):
            return self._rng.uniform(0.003, self.late_s)
        return 0.0015 if self.is_steady else self._rng.uniform(0.0002, 0.003)

    def carry(self, source: str, target: str, deliver: Callable[[], object], data: bytes = b"") -> None:
        """Delivers a message once, twice or never."""
        is_late_kind = bool(self.late_kind and data) and kind_of(data) == self.late_kind
        for _ in range(2 if self._rng.random() < self.repeats else 1):
            if self.passes(source, target):
                arrival = self.now + self.delay(is_late_kind=is_late_kind) + (self.distance_s if data else 0.0)
                if self.is_steady:
                    arrival = self._arrivals[source, target] = max(arrival, self._arrivals.get((source, target), 0.0))
                self._world.at(arrival, None, deliver)

    def next_connection(self) -> int:
        self._connections += 1
        return self._connections

    # -- links between nodes

    def node_is_up(self, node: SimNode) -> None:
        for peer in self.nodes.values():
            if peer is not node:
                self._world.later(self._rng.uniform(0.001, 0.1), self._connect, node, peer)
                self._world.later(self._rng.uniform(0.001, 0.1), self._connect, peer, node)

    def node_is_dead(self, node: SimNode) -> None:
        for peer in self.nodes.values():
            if peer is not node and peer.process.alive:
                self._world.later(self._rng.uniform(0.001, 0.2), self._disconnect, peer, node)
        for call in [call for call in self.calls if call.node is node]:
            call.node_died()

    def _connect(self, node: SimNode, peer: SimNode) -> None:
        if node.process.alive and peer.process.alive and node.knows(peer) and peer.knows(node):
            node.link.connections[peer.id] = self.next_connection()
            node.process.call(node.replica.link_up, peer.id)

    def _disconnect(self, node: SimNode, peer: SimNode) -> None:
        if node.process.alive and not peer.process.alive and node.link.connections.pop(peer.id, 0):
            node.process.call(node.replica.link_down, peer.id)
            if (node.name, peer.name) not in self.cut:
                node.process.call(node.replica.link_refused, peer.id)

    def stall(self, source: SimNode, target: SimNode) -> None:
        """Holds back the frames of this connection until the next one from source has delivered a frame."""
        if connection := source.link.connections.get(target.id):
            self._stalled[source.id, target.id] = Stalled(connection)
            self._world.later(self._rng.uniform(0.1, 2.0), self._connect, source, target)

    def arrive(self, source: SimNode, target: SimNode, connection: int, data: bytes) -> None:
        if not target.knows(source):
            return
        stalled = self._stalled.get((source.id, target.id))
        if stalled and stalled.connection == connection:
            stalled.frames.append(data)
            return
        target.receive(source.id, connection, data)
        if stalled and target.process.alive:
            del self._stalled[source.id, target.id]
            for late in stalled.frames:
                target.receive(source.id, stalled.connection, late)


def kind_of(data: bytes) -> str:
    return peers_pb2.Envelope.FromString(data).WhichOneof("what") or ""


class SimLink:
    """A node's end of the network. It implements lockd.raft.ports.PeerLink."""

    def __init__(self, network: Network, node: SimNode) -> None:
        self._network, self._node = network, node
        self.connections: dict[int, int] = {}

    async def start(self, events: LinkEvents) -> None:
        raise AssertionError("the network connects simulated nodes")

    async def stop(self) -> None:
        pass

    def send(self, peer: int, data: bytes) -> None:
        connection = self.connections.get(peer)
        if connection is not None:
            network, node, target = self._network, self._node, self._network.nodes[peer]
            was_foreign = target.is_foreign

            def deliver() -> None:
                # A late frame may reach the node's next process, unlike with TCP, but not one of another cluster.
                if target.is_foreign == was_foreign:
                    network.arrive(node, target, connection, data)

            network.carry(node.name, target.name, deliver, data)

    async def fetch(self, peer: int, sha256: bytes, offset: int) -> AsyncIterator[bytes]:
        target = self._network.nodes[peer]
        process = target.process
        body = target.replica.open_snapshot(sha256, offset)
        if body is None:
            raise LinkError("no such snapshot")
        while True:
            await asyncio.sleep(self._network.delay())
            passes = self._network.passes(target.name, self._node.name)
            if not passes or not process.alive or process.paused_until > self._network.now:
                raise LinkError("the connection broke")
            if sha256 == HISTORY_ID and not target.replica.history.write_done.is_set():
                continue  # The export would wait for that event on this node's loop, and bind it to that.
            was_outvoted = target.replica.divergence.is_outvoted and sha256 != HISTORY_ID
            try:
                chunk = await anext(body, b"")
            except StoreFailed as error:
                # The read runs on this node's loop: if that was paused, the file may have been replaced since.
                raise LinkError("the connection broke") from error
            if not chunk:
                return
            if was_outvoted:
                raise Violation(f"the outvoted node {peer} sends its state to node {self._node.id}")
            yield chunk
