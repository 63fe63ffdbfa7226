"""Simulates the Python client's gRPC channels and its poller, over the simulated network.

Each call has a TCP connection of its own. Its messages arrive once and in order, so a lost or late one holds up those
behind it, and a partition makes the connection silent without closing it. What a client has written can still reach the
node after the client has given up on the call.
"""

import asyncio
import math
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any

from lockd.serving.errors import Reason, Refused
from lockd.serving.grpc.status_codes import CLUSTER_HEADER, CODES, REASON_TRAILER
from lockd_client._grpc import calls
from lockd_client._grpc.calls import Cause, Status
from lockd_client._rpc import methods
from lockd_client.proto import lockd_pb2
from tests.suites.simulation.network import Network
from tests.suites.simulation.node import SimNode
from tests.suites.simulation.world import Process, World

RETRANSMIT_S, RETRANSMIT_MAX_S = 0.2, 1.6
KEEPALIVE_S = 10.0
"""gRPC's pings take this long to notice that a host has disappeared."""
RESETS_PER_LOSS = 0.1
"""The network breaks a connection this often for each message that it loses."""
UNARY_TIMEOUT_S = 2.5
REQUESTS = {each.path: each.request for each in vars(methods).values() if isinstance(each, methods.Method)}


class Pipe:
    """Carries the messages of one direction of a connection."""

    def __init__(self, world: World, network: Network, source: str, target: str) -> None:
        self._world, self._network, self._source, self._target = world, network, source, target
        self._queue: deque[tuple[float, Callable[[], object]]] = deque()

    def send(self, deliver: Callable[..., object], *args: object, not_before: float = 0.0) -> None:
        self._queue.append((max(self._world.now, not_before) + self._network.delay(), partial(deliver, *args)))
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
    """A gRPC call from the current process to a node. It passes its results to the client's own `call`."""

    def __init__(self, world: World, network: Network, node: SimNode, mutex: Any, call: calls.GrpcCall) -> None:
        self._mutex = mutex
        self._call = call
        self._world, self._network, self.node = world, network, node
        self.client = world.current
        self._id = f"{self.client.name}:{network.next_connection()}"
        self._up = Pipe(world, network, self.client.name, node.name)
        self._down = Pipe(world, network, node.name, self.client.name)
        self._server: Process | None = None  # the process that has accepted the connection
        self._requests: asyncio.Queue[Any] = asyncio.Queue()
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

    def write(self, message: bytes) -> None:
        """Sends a message. If the client has paused itself in this step, the message leaves when it wakes."""
        self._up.send(self._receive, lockd_pb2.StreamRequest.FromString(message), not_before=self.client.paused_until)

    def cancel(self) -> None:
        if self._network.calls.pop(self, False) is None:
            self._call.status = Status("CANCELLED", "the client closed the connection")
            self._up.send(self._hang_up)

    def _deliver(self, response: Status | bytes) -> None:
        call = self._call
        if call.status is not None:
            return
        if isinstance(response, Status):
            call.status = response
        else:
            call.responses.append(response)
            call.status = Status("OK") if call.is_unary else None
        if call.status is not None:
            self._network.calls.pop(self, None)
        if call.on_change is not None:
            with self._mutex:
                call.on_change()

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
            self._respond(Status("UNAVAILABLE", "Connection refused", {}, False, Cause.REFUSED))

    def _receive(self, request: Any) -> None:
        if self._server is None or self._is_reset():
            return
        if self._server.alive:
            self._server.call(self._requests.put_nowait, request)
        elif self.node.process.alive:  # The restarted host does not know the connection.
            self._fail("Connection reset by peer")

    def _reply(self, response: Any) -> None:
        if isinstance(response, Refused):
            trailers = {REASON_TRAILER.encode(): response.reason.name.encode()}
            response = Status(CODES[response.reason].name, str(response), trailers)
        if self._server is not None and not self._is_reset():
            self._respond(response)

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
        self._respond(Status("UNAVAILABLE", details))

    def _respond(self, response: Any) -> None:
        sent = response if isinstance(response, Status) else response.SerializeToString()
        self._down.send(self.client.call, self._deliver, sent)


class Channel:
    """Takes the place of the client's channel to one node."""

    has_responded = False  # Each call has its own connection, so there is none to replace.
    slow_handshakes = 0

    def __init__(self, world: World, network: Network, address: str, mutex: object) -> None:
        node = next(node for node in network.nodes.values() if node.address == address)
        self.mutex = mutex
        self._new_call = partial(Call, world, network, node, mutex)
        self._calls: dict[calls.GrpcCall, Call] = {}

    def start(self, call: calls.GrpcCall) -> None:
        """Starts a call. It has no deadline, because the engine does the timing when a test has the clock."""
        simulated = self._calls[call] = self._new_call(call)
        if call.is_unary:
            request = REQUESTS[call.path].FromString(bytes(call.outgoing[5:]))
            simulated.start_unary(call.path.rpartition("/")[2], request, dict(call.metadata).get(CLUSTER_HEADER, ""))
        else:
            simulated.start_stream()

    def send(self, call: calls.GrpcCall, message: bytes) -> None:
        self._calls[call].write(message)

    def take(self, call: calls.GrpcCall) -> bytes:
        return call.responses.popleft()

    def cancel(self, call: calls.GrpcCall) -> None:
        self._calls.pop(call).cancel()

    def drain_connection_of(self, _call: calls.GrpcCall) -> None:
        pass

    def disconnect(self) -> None:
        pass

    def close(self) -> None:
        for call in list(self._calls):
            self.cancel(call)


class Job:
    """Takes the place of a job of the poller. It runs on the loop of the process that created it."""

    def __init__(self, world: World, mutex: Any, function: Callable[[], object]) -> None:
        self.due = math.inf
        self._loop = world.current.loop
        self._mutex = mutex
        self._function = function

    def run_at(self, moment: float) -> None:
        if moment < self.due:
            self.due = moment
            self._loop.call_at(max(moment, self._loop.time()), self._on_timer, moment)

    def run_soon(self) -> None:
        self._loop.call_soon(self._run)

    def cancel(self) -> None:
        self.due = math.inf

    def _on_timer(self, moment: float) -> None:
        if moment == self.due:
            self.due = math.inf
            self._run()

    def _run(self) -> None:
        with self._mutex:
            self._function()
