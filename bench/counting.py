"""Counts the work that three nodes and an asyncio client do for a pair. bench/budget.py runs this in a new process.

The nodes and the client are the real ones, with LevelDB, but they share one event loop in virtual time. Socket
pairs replace the client's TCP connections, and models replace the nodes' gRPC server and the peer transport.
"""

import asyncio
import contextvars
import json
import random
import socket
import sys
import tempfile
from collections import Counter, defaultdict
from collections.abc import Callable, Coroutine, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from types import CodeType, FrameType, SimpleNamespace
from typing import Any, NamedTuple
from unittest.mock import patch

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.settings import SettingCodes

from bench.virtual_time import VirtualLoop
from lockd.config import Compaction, Config, Limits, NodeAddress, Timing
from lockd.daemon.node import Node
from lockd.machine.constants import VERSION
from lockd.persistence.memory import MemorySnapshots
from lockd.persistence.open_store import open_store
from lockd.serving.grpc.rpc import generic_handler
from lockd_client import AsyncLockdClient
from lockd_client.proto import lockd_pb2 as pb

HOP_S = 0.0005
"""A message takes this long. A pair then takes about as long as on loopback, and includes as much periodic work."""

WARM_UP_PAIRS, PAIRS = 8, 64
"""Each task takes this many pairs. The counted ones make 128 log entries, of which the nodes store the state once."""

BACKLOG_PAIRS, ACCEPT_S = 1_000, 0.00025
"""A backlog has the single calls of this many pairs. gRPC hands them to the node one at a time, at this interval."""

SETTLE_S = 3.0
SESSION_TTL_S = 60.0
CLIENT = "client"
COUNTED_PACKAGES = ("lockd", "pysyncobj", "h2.", "hpack.", "hyperframe.")
"""Only calls of these packages count, because the standard library and the other dependencies vary by version."""

WINDOW_BYTES = 1 << 30
PREFIX_BYTES = 5

ADDRESSES = tuple(NodeAddress(id=id, host="127.0.0.1", port=id, http_port=0, peer_port=0) for id in (1, 2, 3))
"""Nothing listens on these addresses or connects to them. They only name the nodes."""


class Shape(NamedTuple):
    """Describes how the tasks of one client take their locks."""

    tasks: int
    in_session: bool = False
    options: Mapping[str, Any] = {}
    nodes: int = 3
    is_backlog: bool = False
    """Whether the pairs are single calls that are all queued in gRPC at the start, instead of the client's."""


SHAPES = {
    "one caller": Shape(1),
    "a batch": Shape(32),
    "a batch in a session": Shape(32, in_session=True),
    "one caller that does not wait": Shape(1, options={"wait_for_release": False}),
    "queued single calls": Shape(0, is_backlog=True),
    "queued single calls on one node": Shape(0, nodes=1, is_backlog=True),
}

_process = contextvars.ContextVar("process", default=CLIENT)
"""The simulated process that is running. Tasks and callbacks inherit it, but the client's start with no context."""


def context_of(process: str) -> contextvars.Context:
    context = contextvars.Context()
    context.run(_process.set, process)
    return context


class Tally:
    """Counts calls and other events for each simulated process."""

    def __init__(self) -> None:
        self.events: defaultdict[str, Counter[str]] = defaultdict(Counter)
        self._calls: Counter[tuple[str, str, CodeType]] = Counter()
        self._is_counting = False

    def note(self, event: str) -> None:
        if self._is_counting:
            self.events[_process.get()][event] += 1

    def start(self) -> None:
        self._is_counting = True
        sys.settrace(self._trace)

    def stop(self) -> None:
        sys.settrace(None)
        self._is_counting = False

    def _trace(self, frame: FrameType, _event: str, _argument: object) -> None:
        """Counts a generator or coroutine only when it starts, because Python's versions resume them differently."""
        if frame.f_trace_lines:
            frame.f_trace_lines = False  # This marks the frame as counted.
            self._calls[_process.get(), frame.f_globals.get("__name__", ""), frame.f_code] += 1

    def functions(self, process: str) -> Counter[str]:
        """Returns how often a process has called each function, including generated ones such as `__init__`."""
        found = Counter[str]()
        for (caller, module, code), calls in self._calls.items():
            is_counted = module.startswith(COUNTED_PACKAGES) or code.co_filename == "<string>"
            if caller == process and is_counted:
                found[f"{module.rpartition('.')[2]}: {code.co_qualname}"] += calls
        return found


class PeerLink:
    """Carries one node's frames to its peers."""

    def __init__(self, cluster: Cluster, me: int, *_: object, **__: object) -> None:
        self._cluster, self._me = cluster, me

    def send(self, peer: int, data: bytes) -> None:
        self._cluster.send(f"node {peer}", self._cluster.nodes[peer].replica.on_frame, self._me, 1, data)


class Call:
    """Stands for a node's end of a gRPC call, and runs the node's handler for it. `respond` gets the responses."""

    def __init__(
        self, cluster: Cluster, node: int, path: str, metadata: Any, respond: Callable[[bytes], object]
    ) -> None:
        self._cluster = cluster
        self._node = f"node {node}"
        self._respond = respond
        self._handler = cluster.handler(node, path)
        self.is_unary = not self._handler.request_streaming
        self._requests: asyncio.Queue[bytes] = asyncio.Queue()
        self._context = SimpleNamespace(
            peer=lambda: "ipv4:127.0.0.1:1",
            invocation_metadata=lambda: metadata,
            auth_context=dict,
            time_remaining=lambda: None,
            set_trailing_metadata=lambda _: None,
            read=self._read_request,
            write=self._write_response,
        )
        self._task = cluster.start(self._node, self._serve())

    async def _serve(self) -> None:
        if not self.is_unary:
            await self._handler.stream_stream(None, self._context)
        else:
            await self._write_response(await self._handler.unary_unary(await self._read_request(), self._context))
            await asyncio.sleep(HOP_S)  # As in gRPC, the task ends once the response has been sent.

    async def _read_request(self) -> Any:
        return self._handler.request_deserializer(await self._requests.get())

    async def _write_response(self, data: bytes) -> None:
        self._cluster.send(CLIENT, self._respond, data)

    def write(self, request: bytes) -> None:
        self._cluster.send(self._node, self._requests.put_nowait, request)

    def cancel(self) -> None:
        self._task.cancel()


class Server:
    """Stands for a node's gRPC server on one connection. Its own use of h2 counts for nobody.

    Like a node, it updates the windows of the stream and of the connection with each response.
    """

    def __init__(self, cluster: Cluster, node: int, sock: socket.socket) -> None:
        self._call = partial(Call, cluster, node)
        self._socket = sock
        self._calls: dict[int, Call] = {}
        self._incoming = defaultdict[int, bytearray](bytearray)
        self._uncounted = context_of("gRPC").run
        self._h2 = H2Connection(H2Configuration(client_side=False, header_encoding="ascii"))
        self._h2.initiate_connection()
        self._h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: WINDOW_BYTES})
        self._h2.increment_flow_control_window(WINDOW_BYTES)
        asyncio.get_running_loop().add_reader(sock, self._read)

    def _read(self) -> None:
        data = self._socket.recv(1 << 20)
        if not data:
            asyncio.get_running_loop().remove_reader(self._socket)
            return
        for event in self._uncounted(self._h2.receive_data, data):
            self._on_event(event)
        self._uncounted(self._flush)

    def _on_event(self, event: Any) -> None:
        match event:
            case events.RequestReceived():
                self._start(event.stream_id, event.headers)
            case events.DataReceived():
                self._on_data(event.stream_id, event.data)
            case events.StreamReset() if event.stream_id in self._calls:
                self._calls.pop(event.stream_id).cancel()

    def _start(self, stream: int, headers: Any) -> None:
        metadata = [(name, value) for name, value in headers if name.startswith("lockd-")]

        def respond(response: bytes) -> None:
            self._uncounted(self._respond, stream, response)

        self._calls[stream] = self._call(dict(headers)[":path"], metadata, respond)
        self._uncounted(self._h2.send_headers, stream, [(":status", "200"), ("content-type", "application/grpc")])

    def _on_data(self, stream: int, data: bytes) -> None:
        incoming = self._incoming[stream]
        incoming += data
        while len(incoming) >= (end := PREFIX_BYTES + int.from_bytes(incoming[:PREFIX_BYTES])):
            self._calls[stream].write(bytes(incoming[PREFIX_BYTES:end]))
            del incoming[:end]

    def _respond(self, stream: int, response: bytes) -> None:
        if call := self._calls.get(stream):
            self._h2.increment_flow_control_window(1)
            self._h2.increment_flow_control_window(1, stream)
            self._h2.send_data(stream, len(response).to_bytes(PREFIX_BYTES) + response)
            if call.is_unary:
                self._h2.send_headers(stream, [("grpc-status", "0")], end_stream=True)
            self._flush()

    def _flush(self) -> None:
        with suppress(BrokenPipeError):  # The client has closed the connection.
            self._socket.sendall(self._h2.data_to_send())


class ClientSocket(socket.socket):
    """Stands for a TCP socket of the client. It is one end of a socket pair, whose other end is a Server."""

    def __init__(self, cluster: Cluster, *_: object) -> None:
        ours, theirs = socket.socketpair()
        super().__init__(fileno=ours.detach())
        self._cluster = cluster
        self._theirs = theirs

    def setsockopt(self, *_: object) -> None:
        pass

    def connect_ex(self, address: Any) -> int:
        _host, node = address
        Server(self._cluster, node, self._theirs)
        return 0


class Cluster:
    """Runs the nodes of a cluster without their listeners."""

    def __init__(self, stack: ExitStack, folder: Path, size: int) -> None:
        self._addresses = ADDRESSES[:size]
        self.tally, self.nodes = Tally(), dict[int, Node]()
        self._loop, self._tasks = asyncio.get_running_loop(), list[asyncio.Task[Any]]()
        self._contexts = {name: context_of(name) for name in (CLIENT, *(f"node {me.id}" for me in ADDRESSES))}
        for me in self._addresses:
            self.nodes[me.id] = self._node(
                me, stack.enter_context(closing(open_store(folder / str(me.id), node_id=me.id)))
            )
        self._handlers = {
            (id, service.full_name): generic_handler(service, parts, node.services.grpc_context)
            for id, node in self.nodes.items()
            for service, parts in node.services.http_context.services.items()
        }
        for id, node in self.nodes.items():
            self.start(f"node {id}", node.replica.run())
            for peer in sorted(self.nodes.keys() - {id}):
                self.send(f"node {id}", node.replica.link_up, peer)

    def _node(self, me: NodeAddress, store: Any) -> Node:
        config = Config(
            me=me,
            nodes=self._addresses,
            listen_host=me.host,
            listen_port=0,
            http=None,
            data_dir=None,
            persistence="leveldb",
            insecure=True,
            timing=Timing(),
            compaction=Compaction(),
            limits=Limits(state_bytes_max=2**30),
        )
        write = store.write

        async def counted_write(batch: Mapping[bytes, bytes | None]) -> None:
            self.tally.note("syncs")
            await write(batch)

        store.write = counted_write
        with (
            patch("lockd.daemon.node.TcpLink", partial(PeerLink, self)),
            patch("random.Random", partial(random.Random, me.id)),
        ):
            return Node(config, store, MemorySnapshots(), ThreadPoolExecutor(1), lambda: config)

    def start(self, process: str, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        self._tasks.append(self._loop.create_task(work, context=self._contexts[process].copy()))
        return self._tasks[-1]

    def send(self, process: str, deliver: Callable[..., object], *arguments: object) -> None:
        """Counts a message for its sender, and later delivers it in the receiving process."""
        self.tally.note("messages")
        self._loop.call_later(HOP_S, deliver, *arguments, context=self._contexts[process])

    def handler(self, node: int, path: str) -> Any:
        """Looks up the handler of a new call, as gRPC does."""
        details: Any = SimpleNamespace(method=path)
        return self._handlers[node, path.split("/")[1]].service(details)

    async def leader(self) -> int:
        """Waits until the cluster has settled, and returns its leader."""
        await asyncio.sleep(SETTLE_S)
        assert all(node.replica.state.scalars.version == VERSION for node in self.nodes.values())
        return next(id for id, node in self.nodes.items() if node.replica.is_leader)


async def take_pairs(cluster: Cluster, leader: int, shape: Shape) -> int:
    """Takes the pairs of a shape while the tally counts, and returns the number of log entries that they made."""
    endpoints = [each.endpoint for each in sorted(ADDRESSES, key=lambda each: each.id != leader)]
    client, options = AsyncLockdClient(endpoints=endpoints), dict(shape.options)
    if shape.in_session:
        options["session"] = await client.open_session(SESSION_TTL_S)

    async def work(task: int, pairs: int) -> None:
        for number in range(pairs):
            async with client.lock(f"own/{task}/{number % 8}", **options):
                pass

    await asyncio.gather(*(work(task, WARM_UP_PAIRS) for task in range(shape.tasks)))
    first = last_index(cluster.nodes[leader])
    cluster.tally.start()
    await asyncio.gather(*(work(task, PAIRS) for task in range(shape.tasks)))
    cluster.tally.stop()
    entries = last_index(cluster.nodes[leader]) - first
    await client.close()  # Otherwise the process would wait for the last release when it exits.
    return entries


def last_index(node: Node) -> int:
    """Returns the index of a node's last log entry."""
    return node.services.cluster.shared_status().last_log_index


async def work_off_backlog(cluster: Cluster, leader: int) -> int:
    """Hands the leader a backlog of single calls while the tally counts, and returns the number of log entries."""
    locks = [("Lock", pb.LockRequest(name=f"own/{number}", ttl_ms=60_000)) for number in range(BACKLOG_PAIRS)]
    unlocks = [("Unlock", pb.UnlockRequest(token=token)) for token in range(1, BACKLOG_PAIRS + 1)]
    replica = cluster.nodes[leader].replica
    first = last_index(cluster.nodes[leader])
    answers = []

    async def send(call: Call, request: bytes) -> None:
        call.write(request)

    cluster.tally.start()
    for method, request in (*locks, *unlocks):
        answer: asyncio.Future[bytes] = asyncio.Future()
        answers.append(answer)
        call = Call(cluster, leader, f"/lockd.v1.LockService/{method}", (), answer.set_result)
        cluster.start(CLIENT, send(call, request.SerializeToString()))
        await asyncio.sleep(ACCEPT_S)
    await asyncio.gather(*answers)
    cluster.tally.stop()
    assert (replica.state.scalars.last_token, replica.state.holds) == (BACKLOG_PAIRS, {})
    return last_index(cluster.nodes[leader]) - first


async def count(shape: Shape) -> dict[str, dict[str, float]]:
    """Returns the counts per pair as "totals", and the calls of each function as "functions"."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="lockd-bench-")))
        cluster = Cluster(stack, folder, shape.nodes)
        sockets = SimpleNamespace(socket=partial(ClientSocket, cluster))
        stack.enter_context(patch("lockd_client._grpc.connection._socket", sockets))
        leader = await cluster.leader()
        if shape.is_backlog:
            entries = await cluster.start(f"node {leader}", work_off_backlog(cluster, leader))
        else:
            entries = await cluster.start(CLIENT, take_pairs(cluster, leader, shape))
    totals = {"log entries": entries}
    functions: dict[str, float] = {}
    processes = {"leader": f"node {leader}"}
    if followers := cluster.nodes.keys() - {leader}:
        processes["follower"] = f"node {min(followers)}"
    if not shape.is_backlog:
        processes[CLIENT] = CLIENT
    for role, process in processes.items():
        calls = cluster.tally.functions(process)
        functions |= {f"{role}, {function}": number for function, number in calls.items()}
        totals[f"{role}'s calls"] = calls.total()
        totals |= {f"{role}'s {event}": number for event, number in sorted(cluster.tally.events[process].items())}
    pairs = BACKLOG_PAIRS if shape.is_backlog else shape.tasks * PAIRS
    parts = {"totals": totals, "functions": functions}
    return {title: {name: number / pairs for name, number in part.items()} for title, part in parts.items()}


def main() -> None:
    """Writes the counts of the shape in the first argument to the file in the second."""
    counts = VirtualLoop().run_until_complete(count(SHAPES[sys.argv[1]]))
    Path(sys.argv[2]).write_text(json.dumps(counts))
