"""Simulates the part of grpc.aio that the Python client uses, over the simulated network.

Each call has a TCP connection of its own. Its messages arrive once and in order, so a lost or late one holds up those
behind it, and a partition makes the connection silent without closing it. What a client has written can still reach the
node after the client has given up on the call.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Generator, Sequence
from functools import partial
from typing import Any

import grpc

from lockd.serving.errors import Reason, Refused
from lockd.serving.grpc.status_codes import CLUSTER_HEADER, CODES, REASON_TRAILER
from tests.suites.simulation.network import Network
from tests.suites.simulation.node import SimNode
from tests.suites.simulation.world import Process, World

RETRANSMIT_S, RETRANSMIT_MAX_S = 0.2, 1.6
KEEPALIVE_S = 10.0
"""gRPC's pings take this long to notice that a host has disappeared."""
RESETS_PER_LOSS = 0.1
"""The network breaks a connection this often for each message that it loses."""
UNARY_TIMEOUT_S = 2.5

Metadata = Sequence[tuple[str, str]] | None


class Pipe:
    """Carries the messages of one direction of a connection."""

    def __init__(self, world: World, network: Network, source: str, target: str) -> None:
        self._world, self._network, self._source, self._target = world, network, source, target
        self._queue: deque[tuple[float, Callable[[], object]]] = deque()

    def send(self, deliver: Callable[..., object], *args: object) -> None:
        self._queue.append((self._world.now + self._network.delay(), partial(deliver, *args)))
        if len(self._queue) == 1:
            self._schedule()

    def _schedule(self) -> None:
        self._world.later(self._queue[0][0] - self._world.now, self._arrive, RETRANSMIT_S)

    def _arrive(self, retransmit_s: float) -> None:
        if not self._network.passes(self._source, self._target):
            self._world.later(retransmit_s, self._arrive, min(2 * retransmit_s, RETRANSMIT_MAX_S))
            return
        _, deliver = self._queue.popleft()
        if self._queue:
            self._schedule()
        deliver()


class Call:
    """A gRPC call from the current process to a node. Await it if it is unary, or else use `read()` and `write()`."""

    def __init__(self, world: World, network: Network, node: SimNode) -> None:
        self._world, self._network, self.node = world, network, node
        self.client = world.current
        self._id = f"{self.client.name}:{network.next_connection()}"
        self._up = Pipe(world, network, self.client.name, node.name)
        self._down = Pipe(world, network, node.name, self.client.name)
        self._server: Process | None = None  # the process that has accepted the connection
        self._requests: asyncio.Queue[Any] = asyncio.Queue()
        self._responses: asyncio.Queue[Any] = asyncio.Queue()
        network.calls[self] = None

    # -- the client's end

    def start_stream(self) -> None:
        self._up.send(self._accept, partial(self.node.serve_stream, self._id, self._requests.get, self._reply))

    def start_unary(self, method: str, request: Any, cluster_id: str) -> None:
        def serve() -> None:
            if cluster_id in ("", self.node.replica.cluster_id):
                self.node.serve(self._id, method, request, UNARY_TIMEOUT_S, self._reply)
            else:
                self._reply(Refused(Reason.CLUSTER_MISMATCH))

        self._up.send(self._accept, serve)

    async def write(self, request: Any) -> None:
        self._up.send(self._receive, type(request).FromString(request.SerializeToString()))

    async def read(self) -> Any:
        response = await self._responses.get()
        if isinstance(response, BaseException):
            self._network.calls.pop(self, None)
            raise response
        return response

    def __await__(self) -> Generator[Any, None, Any]:
        response = yield from self.read().__await__()
        self._network.calls.pop(self, None)
        return response

    def cancel(self) -> None:
        if self._network.calls.pop(self, False) is None:
            self._responses.put_nowait(asyncio.CancelledError())
            self._up.send(self._hang_up)

    def client_died(self) -> None:
        """Tells the node that the client is gone, which it may take a while to notice."""
        del self._network.calls[self]
        self._world.later(self._world.rng.uniform(0.0, 3.0), self._up.send, self._hang_up)

    # -- the node's end

    def node_died(self) -> None:
        """Resets the connection, unless the whole host has disappeared, in which case it only times out."""
        if self._server is not None:
            self._world.later(self._world.rng.choice((0.0, 0.0, KEEPALIVE_S)), self._fail, "Socket closed")

    def _accept(self, serve: Callable[[], None]) -> None:
        if self.node.process.alive:
            self._server = self.node.process
            serve()
        else:
            self._fail("failed to connect to all addresses; last error: Connection refused")

    def _receive(self, request: Any) -> None:
        if self._server is None or self._is_reset():
            return
        if self._server.alive:
            self._server.call(self._requests.put_nowait, request)
        elif self.node.process.alive:  # The restarted host does not know the connection.
            self._fail("Connection reset by peer")

    def _reply(self, response: object) -> None:
        if isinstance(response, Refused):
            trailers = grpc.aio.Metadata((REASON_TRAILER, response.reason.name))
            response = grpc.aio.AioRpcError(CODES[response.reason], grpc.aio.Metadata(), trailers, str(response))
        if self._server is not None and not self._is_reset():
            self._down.send(self.client.call, self._responses.put_nowait, response)

    def _is_reset(self) -> bool:
        """Breaks the connection at random, as a proxy might, and returns whether it did."""
        if self._world.rng.random() >= RESETS_PER_LOSS * self._network.loss:
            return False
        self._hang_up()
        self._fail("Connection reset by peer")
        return True

    def _hang_up(self) -> None:
        server, self._server = self._server, None
        if server is not None and server.alive:
            server.call(self.node.hang_up, self._id)  # A paused node must first begin the call.

    def _fail(self, details: str) -> None:
        error = grpc.aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, grpc.aio.Metadata(), grpc.aio.Metadata(), details)
        self._down.send(self.client.call, self._responses.put_nowait, error)


class Channel:
    """Takes the place of a `grpc.aio.Channel` to one node."""

    def __init__(self, world: World, network: Network, address: str) -> None:
        node = next(node for node in network.nodes.values() if node.address == address)
        self._new_call = partial(Call, world, network, node)
        self._calls: list[Call] = []

    def stream_stream(self, _path: str, **_codecs: object) -> Callable[..., Call]:
        def start(metadata: Metadata) -> Call:
            self._calls.append(call := self._new_call())
            call.start_stream()
            return call

        return start

    def unary_unary(self, path: str, **_codecs: object) -> Callable[..., Call]:
        def start(request: Any, timeout: None, metadata: Metadata) -> Call:
            """Starts the call. It gets no timeout, because the engine does the timing when a test has the clock."""
            self._calls.append(call := self._new_call())
            call.start_unary(path.rpartition("/")[2], request, dict(metadata or ()).get(CLUSTER_HEADER, ""))
            return call

        return start

    async def close(self) -> None:
        for call in self._calls:
            call.cancel()
