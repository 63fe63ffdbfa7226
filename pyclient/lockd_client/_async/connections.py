"""Performs the engine's network actions with grpc.aio, on one event loop.

Each stream has one reader task and one writer task. The engine treats a stream whose task was cancelled as a broken
connection.
"""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import AbstractContextManager
from functools import partial
from typing import Any, TypeVar

from lockd_client._async.connect_queue import queue_of
from lockd_client._engine.engine import Engine
from lockd_client._engine.links import Action, CancelCall, Close, KeepOnly, Open, Replace, UnaryCall, Warn
from lockd_client._engine.operation import Link, LinkState
from lockd_client._rpc import channels, methods
from lockd_client._rpc.channels import Channels, PooledChannel, grpc
from lockd_client._rpc.credentials import Credentials
from lockd_client._rpc.retry import Failure
from lockd_client._runtime.background_log import BackgroundLog
from lockd_client.clock import grpc_timeout, now
from lockd_client.proto import lockd_pb2

T = TypeVar("T")


class _Stream:
    """The gRPC stream that implements one link, with its writer task."""

    def __init__(self, link: Link, pooled: PooledChannel) -> None:
        self.link = link
        self.pooled = pooled
        self.is_closed = False
        self.call: Any = None
        self.writer: asyncio.Task[None] | None = None
        self.writable: asyncio.Future[None] | None = None  # resolved when there is something to write

    def wake(self) -> None:
        if self.writable is not None and not self.writable.done():
            self.writable.set_result(None)

    def close(self) -> None:
        """Cancels the call and the writer task, which would otherwise wait forever if the call has no
        connection yet.
        """
        self.is_closed = True
        self.call.cancel()
        if self.writer is not None:
            self.writer.cancel()


class LoopConnections:
    """A client's grpc.aio channels and calls. Its methods must be called on `loop`.

    Results are reported to the engine that the context manager `locked_engine` yields. `on_activity` is called
    whenever the loop reads from a stream or is ready to write to one.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        locked_engine: AbstractContextManager[Engine],
        credentials: Credentials,
        on_activity: Callable[[], None],
    ) -> None:
        self.loop = loop
        self.channels = Channels(credentials, partial(channels.make, grpc.aio))
        self._locked_engine = locked_engine
        self._credentials = credentials
        self._on_activity = on_activity
        self._streams: dict[Link, _Stream] = {}
        self._connect_queue = queue_of(loop)
        self._unary: dict[int, Any] = {}
        self._tasks: set[asyncio.Task[Any]] = set()
        self._log = BackgroundLog()
        self._is_closed = False

    def perform(self, actions: list[Action], *, is_overloaded: bool = False) -> None:
        """Performs the engine's actions in order, and closes the channels that are no longer needed."""
        for action in actions:
            match action:
                case Link():
                    if action in self._streams:
                        self._streams[action].wake()
                case Open(link) if is_overloaded:
                    self._connect_queue.add(link, self._open)
                case Open(link):
                    self._open(link)
                case Close(link):
                    if stream := self._streams.pop(link, None):
                        stream.close()
                    self._connect_queue.discard(link)
                case Replace(endpoint):
                    self.channels.replace(endpoint)
                case KeepOnly(endpoint):
                    self.channels.keep_only(endpoint)
                case UnaryCall():
                    self._start(self._ask(action)).add_done_callback(partial(self._returned, action))
                case CancelCall():
                    call = self._unary.pop(action.key, None)
                    if call is not None:
                        call.cancel()
                case Warn(message):
                    self._log.warning(message)
        if self.channels.has_changed:
            for channel in self.channels.take_idle():
                self._start(channel.close())

    async def close(self) -> None:
        """Closes the channels, and waits for the tasks that used them."""
        self._is_closed = True
        for channel in self.channels.take_all():
            await channel.close()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _start(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = self.loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    # ---- streams

    def _open(self, link: Link) -> None:
        stream = self._streams[link] = _Stream(link, self.channels.acquire(link.endpoint))
        stream.call = stream.pooled.channel.stream_stream(
            methods.STREAM.path,
            request_serializer=lockd_pb2.StreamRequest.SerializeToString,
            response_deserializer=lockd_pb2.StreamResponse.FromString,
        )(metadata=self._credentials.metadata)
        stream.writer = self._start(self._write(stream))
        stream.writer.add_done_callback(partial(self._written, stream))
        self._start(self._read(stream)).add_done_callback(partial(self._ended, stream))

    async def _write(self, stream: _Stream) -> None:
        link = stream.link
        try:
            while not stream.is_closed:
                self._on_activity()
                request = None
                if link.outbox or link.wants_ping:
                    with self._locked_engine as engine:
                        request = engine.take_outbox(link, now())
                if request is None:
                    stream.writable = self.loop.create_future()
                    await stream.writable
                else:
                    await stream.call.write(request)
        except (grpc.RpcError, asyncio.InvalidStateError):
            pass  # the reader gets the cause

    def _written(self, stream: _Stream, writer: asyncio.Task[None]) -> None:
        stream.writer = None  # A reference cycle through its traceback would keep the connection open.
        if writer.cancelled():
            stream.call.cancel()

    async def _read(self, stream: _Stream) -> Failure:
        """Reads the stream until it ends, and returns the reason why it ended."""
        link = stream.link
        try:
            while (response := await stream.call.read()) is not grpc.aio.EOF:
                self._on_activity()
                stream.pooled.has_responded = True
                if link.state is LinkState.OPENING:
                    self._connect_queue.discard(link)
                with self._locked_engine as engine:
                    engine.received(link, response, now())
        except grpc.RpcError as error:
            return channels.restore_lost_status(channels.failure_of(link.endpoint, error, stream.pooled.pem))
        return channels.ended(link.endpoint)

    def _ended(self, stream: _Stream, reader: asyncio.Task[Failure]) -> None:
        failure = channels.closed(stream.link.endpoint) if reader.cancelled() else reader.result()
        self.channels.release(stream.pooled)
        self.channels.record_failure(stream.pooled, failure)
        with self._locked_engine as engine:
            engine.broken(stream.link, failure, now())

    # ---- unary calls

    async def _ask(self, ask: UnaryCall) -> Any:
        """Makes a unary call, and returns its response or a Failure."""
        if self._is_closed:
            return channels.closed(ask.endpoint)
        with self._locked_engine:
            self._credentials.reload()
        pooled = self.channels.acquire(ask.endpoint)
        try:
            call = self._unary[ask.key] = pooled.channel.unary_unary(
                ask.method.path,
                request_serializer=ask.method.request.SerializeToString,
                response_deserializer=ask.method.answer.FromString,
            )(
                ask.message,
                timeout=grpc_timeout(ask.timeout),
                metadata=channels.for_cluster(self._credentials.metadata, ask.cluster_id),
            )
            answer = await call
            pooled.has_responded = True
            return answer
        except grpc.RpcError as error:
            failure = channels.failure_of(ask.endpoint, error, pooled.pem)
            self.channels.record_failure(pooled, failure)
            return failure
        finally:
            self.channels.release(pooled)

    def _returned(self, ask: UnaryCall, task: asyncio.Task[Any]) -> None:
        self._unary.pop(ask.key, None)
        cancelled = channels.closed(ask.endpoint, sent=True)
        with self._locked_engine as engine:
            engine.returned(ask.key, cancelled if task.cancelled() else task.result(), now())


def grpc_tasks() -> list[asyncio.Task[Any]]:
    """Returns grpc.aio's internal tasks, which outlive their cancelled streams by a moment.

    grpc.aio does not expose them, so they are found by name.
    """
    return [task for task in asyncio.all_tasks() if "_AioCall." in getattr(task.get_coro(), "__qualname__", "")]
