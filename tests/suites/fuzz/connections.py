"""Opens connections that cost the client nothing and the node something: idle, half open, never read, never ended."""

import asyncio
import contextlib
import struct
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from functools import partial
from multiprocessing import get_context
from typing import Any

import grpc

from lockd_client.proto import lockd_pb2 as pb
from lockd_client.proto.lockd_pb2_grpc import LockServiceStub
from tests.suites.fuzz import frames
from tests.suites.fuzz.watching import ATTEMPT_S, ConnectedSentinel, Findings, Memory, Sentinel, Target
from tests.support.cluster import Cluster

IDLE = 10_000
CHANNELS = 2_000
SLOW = 40
BATCH = 50

RSS_MAX = 1024 * 1024 * 1024
"""The most memory that a node may use, however much its clients leave unread."""


@dataclass(frozen=True)
class Phase:
    name: str
    work: Callable[[Abuse], Any]
    peers: bool = False
    open_files_max: int = 0
    """The node's limit on open files, or 0 to inherit this process's limit."""
    sentinel: Callable[[Target, Findings], Sentinel] = Sentinel
    is_served: bool = True
    """Whether the sentinel must be served during the phase. Its lock must still be there afterwards in any case."""


class Abuse:
    def __init__(self, port: int, peer_port: int, seconds: float, scale: float) -> None:
        self.port, self.peer_port, self.seconds, self.scale = port, peer_port, seconds, scale
        self.told: list[str] = []

    def many(self, count: int) -> int:
        return max(1, int(count * self.scale))

    async def pause(self) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self.seconds):
                await asyncio.Event().wait()

    # -- phases

    async def nothing(self) -> None:
        """Does nothing, to provide a baseline for the other phases."""
        await self.pause()

    async def idle(self) -> None:
        await self._silent(self.port)

    async def idle_peers(self) -> None:
        await self._silent(self.peer_port)

    async def _silent(self, port: int) -> None:
        async with self._open(port, self.many(IDLE), b"") as writers:
            await self.pause()
            self.told.append(f"{sum(not writer.is_closing() for writer in writers)} of {len(writers)} still open")

    async def channels(self) -> None:
        """Opens channels, makes one call on each, and leaves them idle."""
        async with self._open(self.port, self.many(CHANNELS), frames.OPENING + frames.call(1)) as writers:
            await self.pause()
            self.told.append(f"{len(writers)} channels")

    async def few_descriptors(self) -> None:
        """Opens more connections than the node may open files, and writes so much that its store needs new files."""
        async with Target(f"127.0.0.1:{self.port}").aio_channel() as channel:
            lock: Any = channel.unary_unary("/lockd.v1.LockService/Lock")
            request = pb.LockRequest(name="fuzz/first", ttl_ms=2_000, metadata={"large": "x" * 4_000})
            await lock(request.SerializeToString())
            async with self._open(self.port, self.many(1_000), frames.OPENING) as writers:
                until, count = time.monotonic() + self.seconds, 0
                while time.monotonic() < until:
                    count += 1
                    request.name = f"fuzz/{count}"
                    await lock(request.SerializeToString(), timeout=10.0)
                still = sum(not writer.is_closing() for writer in writers)
                self.told.append(f"{still} of {len(writers)} still open, {count} locks")

    async def churn(self) -> None:
        """Opens connections and closes them in the middle of a call, as fast as the node takes up these calls."""
        async with Target(f"127.0.0.1:{self.port}").aio_channel() as channel:
            stub, request = LockServiceStub(channel), pb.IsLockedRequest(name="a")

            async def catch_up() -> None:
                with contextlib.suppress(grpc.RpcError):
                    await stub.IsLocked(request, timeout=ATTEMPT_S)

            await self._open_and_close(catch_up)

    async def flood(self) -> None:
        """Does the same as fast as gRPC reads the calls. Its queue fills up, because lockd takes them more slowly."""
        until, count = time.monotonic() + self.seconds, 0
        while time.monotonic() < until:
            count += sum(await asyncio.gather(*(_abandon_call(self.port) for _ in range(BATCH))))
        self.told.append(f"{count} connections")

    async def overload(self) -> None:
        """Does the same without waiting for anything, so that gRPC falls behind on all of its connections."""
        await self._open_and_close(lambda: asyncio.sleep(0))

    async def _open_and_close(self, between_batches: Callable[[], Awaitable[None]]) -> None:
        until, count = time.monotonic() + self.seconds, 0
        while time.monotonic() < until:
            async with self._open(self.port, BATCH, frames.OPENING + frames.call(1)) as writers:
                count += len(writers)
            await between_batches()
        self.told.append(f"{count} connections")

    async def unread_watches(self) -> None:
        await self._unread("/lockd.v1.LockService/Watch", pb.WatchRequest(), calls=20)

    async def unread_health(self) -> None:
        await self._unread("/grpc.health.v1.Health/Watch", pb.StatusRequest(), calls=20)

    async def unread_lists(self) -> None:
        await self._unread("/lockd.v1.LockService/List", pb.ListRequest(limit=1000), calls=25)

    async def _unread(self, path: str, request: Any, *, calls: int) -> None:
        """Makes calls with a window of no bytes: the node may send no answer."""
        body = request.SerializeToString()
        opening = _WITHOUT_WINDOW + b"".join(frames.call(1 + 2 * number, path, body) for number in range(calls))
        async with self._open(self.port, self.many(SLOW), opening) as writers:
            await self.pause()
            self.told.append(f"{len(writers)} connections with {calls} calls each")

    async def unread_streams(self) -> None:
        """Sends operations without end and reads no answer."""
        operations = pb.StreamRequest(
            operations=[
                pb.Operation(id=number, list=pb.ListRequest(limit=1000, consistency=pb.STALE)) for number in range(200)
            ]
        )
        await self._endless(operations, connections=SLOW, reads=False)

    async def endless_streams(self) -> None:
        """Sends operations without end, most of them beyond a limit, and reads the answers."""
        lock = pb.LockRequest(name="fuzz/held", wait_ms=-1)
        operations = pb.StreamRequest(operations=[pb.Operation(id=number, lock=lock) for number in range(15_000)])
        await self._endless(operations, connections=2, reads=True)

    async def _endless(self, message: pb.StreamRequest, *, connections: int, reads: bool) -> None:
        data, target = message.SerializeToString(), Target(f"127.0.0.1:{self.port}")
        sent = 0

        async def push() -> None:
            nonlocal sent
            async with target.aio_channel() as channel:
                call: Any = channel.stream_stream("/lockd.v1.LockService/Stream")()
                reading = asyncio.create_task(_drain(call)) if reads else None
                with contextlib.suppress(grpc.RpcError, asyncio.InvalidStateError):
                    while True:
                        await call.write(data)
                        sent += 1
                if reading:
                    reading.cancel()

        pushing = [asyncio.create_task(push()) for _ in range(self.many(connections))]
        await self.pause()
        for task in pushing:
            task.cancel()
        await asyncio.gather(*pushing, return_exceptions=True)
        self.told.append(f"{sent} messages of {len(message.operations)} operations on {len(pushing)} connections")

    @contextlib.asynccontextmanager
    async def _open(self, port: int, count: int, opening: bytes) -> AsyncIterator[list[asyncio.StreamWriter]]:
        writers: list[asyncio.StreamWriter] = []
        reading: list[asyncio.Task[None]] = []
        try:
            for _ in range(count):
                try:
                    reader, writer = await asyncio.wait_for(asyncio.open_connection("127.0.0.1", port), 10.0)
                except OSError, TimeoutError:
                    continue
                writers.append(writer)
                reading.append(asyncio.create_task(_read(reader, writer, answers=bool(opening))))
                writer.write(opening)
            yield writers
        finally:
            for task in reading:
                task.cancel()
            for writer in writers:
                writer.transport.abort()
            await asyncio.gather(*reading, return_exceptions=True)


async def _drain(call: Any) -> None:
    with contextlib.suppress(grpc.RpcError):
        while await call.read() is not grpc.aio.EOF:
            pass


async def _abandon_call(port: int) -> bool:
    """Starts a call on a new connection, and closes it once gRPC has read it. Returns whether it got that far."""
    with contextlib.suppress(OSError, asyncio.IncompleteReadError):
        async with asyncio.timeout(10.0):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            try:
                writer.write(frames.OPENING + frames.call(1))
                while (await _read_frame(reader))[:2] != (frames.SETTINGS, 1):
                    pass
                return True
            finally:
                writer.transport.abort()
    return False


async def _read_frame(reader: asyncio.StreamReader) -> tuple[int, int, bytes]:
    """Returns the kind, the flags and the payload of the next frame."""
    head = await reader.readexactly(9)
    return head[3], head[4], await reader.readexactly(int.from_bytes(head[:3], "big"))


async def _read(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, answers: bool) -> None:
    """Reads frames and acknowledges settings and pings, but never opens a window: the node may send no data."""
    with contextlib.suppress(ConnectionError, asyncio.IncompleteReadError):
        while True:
            kind, flags, payload = await _read_frame(reader)
            if answers and kind in (frames.SETTINGS, frames.PING) and not flags & 1:
                writer.write(frames.frame(kind, 1, 0, payload if kind == frames.PING else b""))
    writer.close()


_WITHOUT_WINDOW = frames.PREFACE + frames.frame(frames.SETTINGS, 0, 0, struct.pack(">HI", 4, 0))

PHASES = [
    Phase("nothing", Abuse.nothing),
    Phase("idle", Abuse.idle),
    Phase("idle peers", Abuse.idle_peers, peers=True),
    Phase("channels", Abuse.channels),
    Phase("few descriptors", Abuse.few_descriptors, open_files_max=256),
    Phase("churn", Abuse.churn),
    Phase("flood", Abuse.flood, sentinel=ConnectedSentinel),
    Phase("overload", Abuse.overload, sentinel=partial(Sentinel, patient=True), is_served=False),
    Phase("unread watches", Abuse.unread_watches),
    Phase("unread health", Abuse.unread_health),
    Phase("unread lists", Abuse.unread_lists),
    Phase("unread streams", Abuse.unread_streams),
    Phase("endless streams", Abuse.endless_streams),
]


def _abuse(phase: int, port: int, peer_port: int, seconds: float, scale: float) -> list[str]:
    abuse = Abuse(port, peer_port, seconds, scale)
    asyncio.run(PHASES[phase].work(abuse))
    return abuse.told


def fuzz_phase(phase: Phase, cluster: Cluster, findings: Findings, seconds: float, scale: float) -> str:
    """Runs one phase against node 1 of a running cluster, and returns a summary."""
    node = cluster.nodes[1]
    target = Target(node.endpoint)
    findings.note({"phase": phase.name})
    before = len(findings.found)
    sentinel = phase.sentinel(target, findings)
    memory = Memory(node.pid)
    try:
        # The connections are made in another process, so that they do not slow down the sentinel.
        load = sentinel.load() if phase.is_served else contextlib.nullcontext()
        with load, ProcessPoolExecutor(1, get_context("spawn")) as other:
            told = other.submit(_abuse, PHASES.index(phase), node.port, node.peer_port, seconds, scale).result()
    finally:
        memory.stop()
    if node.is_running:
        sentinel.check_held()
    sentinel.close()
    most = max(rss for _, rss in memory.samples)
    if most > RSS_MAX:
        findings.add(f"{phase.name}: {most >> 20} MiB of memory; the bound is {RSS_MAX >> 20}", {"phase": phase.name})
    p50, p99 = sentinel.percentiles()
    if len(findings.found) > before:
        told.append(f"{len(findings.found) - before} FINDINGS")
    again = f", {sentinel.retries} asked again" if sentinel.retries else ""
    return f"{phase.name} ({', '.join(told)}): p50 {p50:.1f} p99 {p99:.1f} ms{again}, {memory}"
