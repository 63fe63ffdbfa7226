"""Connects the engine (`_core/engine.py`) to grpc.aio, for the asyncio client.

Everything runs on the event loop of the first call. Each stream has one reader task and one writer task. Renewals,
deadlines and background calls are driven by a loop timer, so they continue if all tasks are cancelled, as at the end of
`asyncio.run()`. The engine treats a stream whose task was cancelled as a broken connection. grpc.aio does not survive a
fork, so a child cannot use a client that its parent has used.
"""

import asyncio
import logging
import math
import os
import random
import weakref
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Generator, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from typing import Any, TypeVar

from lockd_client._config.credentials import Credentials
from lockd_client._core.engine import Engine
from lockd_client._core.links import Action, CancelCall, Close, Open, Replace, UnaryCall, Warn
from lockd_client._core.operation import Answer, Link, Operation
from lockd_client._core.retry import Failure
from lockd_client._rpc import channels, methods
from lockd_client._rpc.calls import Call, single_call
from lockd_client._rpc.channels import Channels, PooledChannel, grpc
from lockd_client._runtime import greenlets
from lockd_client.clock import grpc_timeout, now
from lockd_client.errors import ClientClosed
from lockd_client.proto import lockd_pb2

SLEEP_MAX_S = 1.0
"""The longest sleep while leases are held. Timers stop while the machine is suspended, but leases do not."""
SHUTDOWN_S = 1.0
"""The time that calls in progress get to finish when the event loop shuts down."""

T = TypeVar("T")

_log = logging.getLogger("lockd_client")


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


class AioTransport:
    """Performs the engine's network actions on one event loop, and reports the results back to the engine."""

    def __init__(self, endpoints: Sequence[str], credentials: Credentials, timeout: float) -> None:
        greenlets.check_asyncio_usable()
        self._credentials = credentials
        self._engine = Engine(endpoints, credentials, timeout=timeout, rng=random.random)
        self.loop: asyncio.AbstractEventLoop | None = None  # set by the first call
        self._shutdown_generator: AsyncGenerator[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._wakes_at = math.inf
        self._callbacks_due: list[Callable[[], object]] = []
        self._channels = Channels(credentials, partial(channels.make, grpc.aio))
        self._streams: dict[Link, _Stream] = {}
        self._unary: dict[int, Any] = {}
        self._pending_calls: dict[object, Operation] = {}  # by flow, until it has read the result
        self._tasks: set[asyncio.Task[Any]] = set()
        self._progress = asyncio.Event()  # set on every change during shutdown
        _OPEN.add(self)

    # ---- calls

    async def ask(self, call: Call[T]) -> T:
        """Makes one call and returns its result. If the task is cancelled, `call.on_abandon` decides what happens."""
        return await self.run(single_call(call))

    async def run(self, flow: Generator[Call[Any], Any, T]) -> T:
        """Makes the calls that a flow yields, in order, and returns the flow's result."""
        engine = self._engine
        try:
            call = next(flow)
            while True:
                try:
                    answered = self._begin().create_future()
                    operation = self._pending_calls[flow] = engine.submit(call, partial(_notify, answered), now())
                    self._process_actions()
                    try:
                        await answered
                    except BaseException:
                        with self.locked_engine():
                            engine.abandon(operation, now())
                        raise
                    result = operation.result
                    if not isinstance(result, Answer):
                        assert result is not None
                        raise result
                    answer = call.decode(result.message, result.sent)
                except BaseException as error:  # noqa: BLE001  # the flow handles or re-raises it
                    call = flow.throw(error)
                else:
                    call = flow.send(answer)
        except StopIteration as stop:
            value: T = stop.value
            return value
        finally:
            self._pending_calls.pop(flow, None)

    def locked_engine(self) -> AbstractContextManager[Engine]:
        """Returns a context manager that yields the engine, and performs the engine's actions on exit."""
        return self

    def __enter__(self) -> Engine:
        return self._engine

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None:
            self._process_actions()

    def _process_actions(self) -> None:
        """Performs the engine's pending actions and resets the timer. Call this after every use of the engine."""
        engine = self._engine
        if engine.links.actions:
            for action in engine.take_actions():
                self._do(action)
        if self._channels.has_changed:
            for channel in self._channels.take_idle():
                self._start(channel.close())
        if engine.alarm < self._wakes_at:
            self._wake(engine.alarm)
        if engine.is_ending:
            self._progress.set()

    @property
    def is_idle(self) -> bool:
        """Whether every result has been read by its task and no callback is pending."""
        has_result = any(operation.result is not None for operation in self._pending_calls.values())
        return not (has_result or self._callbacks_due)

    def schedule_callback(self, callback: Callable[[], object]) -> None:
        self._callbacks_due.append(callback)
        self._wake(-math.inf)

    @contextmanager
    def channel_to(self, endpoint: str) -> Iterator[tuple[PooledChannel, int, Any]]:
        """Lends a channel for one call, with the version of the credentials and the call's metadata.

        Raises ClientClosed if the client is closed.
        """
        self._begin()
        if self._engine.is_closed:
            raise ClientClosed
        version = self._credentials.reload()
        pooled = self._channels.acquire(endpoint)
        try:
            yield pooled, version, self._credentials.metadata
        finally:
            self._channels.release(pooled)

    def classify(self, pooled: PooledChannel, version: int, failure: Failure) -> Failure:
        """Records a failure on its channel, and makes it retryable if the call used outdated credentials."""
        self._channels.record_failure(pooled, failure)
        return self._credentials.classify(failure, version)

    def responses(self, call: Any) -> AsyncIterator[Any]:
        """Iterates over the responses of a streaming call."""
        return aiter(call)

    async def linger(self, seconds: float) -> None:
        """Waits up to `seconds` for background calls to finish."""
        engine = self._engine
        await self._wait_while(lambda: engine.has_background and engine.links.ready is not None, seconds)

    async def close(self) -> None:
        """Closes all connections, and fails calls in progress with ClientClosed. It is safe to call this twice."""
        await self._end()
        if self._shutdown_generator is not None:
            await self._shutdown_generator.aclose()

    def in_child(self) -> None:
        """Marks the parent's leases as lost in a forked child, and closes the client if the parent has used it."""
        self._engine.reset_after_fork()
        self._engine.is_closed |= self.loop is not None

    def _begin(self) -> asyncio.AbstractEventLoop:
        """Binds the transport to the running event loop on first use, and returns that loop."""
        loop = asyncio.get_running_loop()
        if self.loop is not loop:
            if self.loop is not None:
                raise RuntimeError("an AsyncLockdClient belongs to the event loop of its first call")
            self.loop = loop
            self._shutdown_generator = self._shutdown_hook()
            with suppress(StopIteration):  # runs the generator up to its yield
                self._shutdown_generator.__anext__().send(None)
        return loop

    async def _shutdown_hook(self) -> AsyncGenerator[None]:
        """Shuts the client down before the event loop closes.

        This is an asynchronous generator because `asyncio.run()` finalizes those just before it closes the loop.
        """
        try:
            yield
        finally:
            self._shutdown_generator = None
            if not self._engine.is_closed:
                await asyncio.sleep(0)  # other finalizers may have locks to release
                await self._wait_while(lambda: bool(self._engine.unfinished), SHUTDOWN_S)
                await self._end()
                if tasks := _grpc_tasks():
                    await asyncio.wait(tasks, timeout=SHUTDOWN_S)

    async def _wait_while(self, condition: Callable[[], bool], seconds: float) -> None:
        """Waits up to `seconds` for `condition` to become false."""
        self._engine.is_ending = True
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while condition():
                    self._progress.clear()
                    await self._progress.wait()

    async def _end(self) -> None:
        with self.locked_engine() as engine:
            engine.close(now())
        self._run_callbacks()
        if self._timer is not None:
            self._timer.cancel()
        for channel in self._channels.take_all():
            await channel.close()
        tasks = [task for task in self._tasks if task is not asyncio.current_task()]
        await asyncio.gather(*tasks, return_exceptions=True)

    def _start(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        assert self.loop is not None
        task = self.loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    # ---- in the background

    def _wake(self, moment: float) -> None:
        """Schedules `_on_timer()` for `moment`, unless it is already scheduled earlier."""
        if moment >= self._wakes_at or self.loop is None or self.loop.is_closed():
            return
        if self._engine.is_closed and not self._callbacks_due:
            return
        if self._timer is not None:
            self._timer.cancel()
        self._wakes_at = moment
        left = max(0.0, moment - now())
        self._timer = self.loop.call_later(min(left, SLEEP_MAX_S) if self._engine.leases else left, self._on_timer)

    def _on_timer(self) -> None:
        self._wakes_at = math.inf
        try:
            self._run_callbacks()
        finally:
            with self.locked_engine() as engine:
                engine.due(now())

    def _run_callbacks(self) -> None:
        callbacks, self._callbacks_due = self._callbacks_due, []
        for callback in callbacks:
            try:
                callback()
            except Exception as error:  # noqa: BLE001  # a user's callback must not stop the renewals
                _report(self.loop, error)

    def _do(self, action: Action) -> None:
        match action:
            case Link():
                if action in self._streams:
                    self._streams[action].wake()
            case Open(link):
                self._open(link)
            case Close(link):
                self._streams.pop(link).close()
            case Replace(endpoint):
                self._channels.replace(endpoint)
            case UnaryCall():
                self._start(self._ask(action)).add_done_callback(partial(self._returned, action))
            case CancelCall():
                call = self._unary.pop(action.key, None)
                if call is not None:
                    call.cancel()
            case Warn(message):
                _log.warning("%s", message)

    # ---- streams

    def _open(self, link: Link) -> None:
        stream = self._streams[link] = _Stream(link, self._channels.acquire(link.endpoint))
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
                request = self._engine.take_outbox(link, now()) if link.outbox or link.wants_ping else None
                if request is None:
                    stream.writable = asyncio.get_running_loop().create_future()
                    await stream.writable
                else:
                    self._wake(self._engine.alarm)
                    await stream.call.write(request)
        except (grpc.RpcError, asyncio.InvalidStateError):
            pass  # the reader gets the cause

    def _written(self, stream: _Stream, writer: asyncio.Task[None]) -> None:
        if writer.cancelled():
            stream.call.cancel()

    async def _read(self, stream: _Stream) -> Failure:
        """Reads the stream until it ends, and returns the reason why it ended."""
        link = stream.link
        try:
            while (response := await stream.call.read()) is not grpc.aio.EOF:
                stream.pooled.has_responded = True
                self._engine.received(link, response, now())
                self._process_actions()
        except grpc.RpcError as error:
            return channels.restore_lost_status(channels.failure_of(link.endpoint, error, stream.pooled.pem))
        return channels.ended(link.endpoint)

    def _ended(self, stream: _Stream, reader: asyncio.Task[Failure]) -> None:
        failure = channels.closed(stream.link.endpoint) if reader.cancelled() else reader.result()
        self._channels.release(stream.pooled)
        self._channels.record_failure(stream.pooled, failure)
        with self.locked_engine() as engine:
            engine.broken(stream.link, failure, now())

    # ---- unary calls

    async def _ask(self, ask: UnaryCall) -> Any:
        """Makes a unary call, and returns its response or a Failure."""
        try:
            with self.channel_to(ask.endpoint) as (pooled, _, metadata):
                call = self._unary[ask.key] = pooled.channel.unary_unary(
                    ask.method.path,
                    request_serializer=ask.method.request.SerializeToString,
                    response_deserializer=ask.method.answer.FromString,
                )(
                    ask.message,
                    timeout=grpc_timeout(ask.timeout),
                    metadata=channels.for_cluster(metadata, ask.cluster_id),
                )
                try:
                    answer = await call
                    pooled.has_responded = True
                    return answer
                except grpc.RpcError as error:
                    failure = channels.failure_of(ask.endpoint, error, pooled.pem)
                    self._channels.record_failure(pooled, failure)
                    return failure
        except ClientClosed:
            return channels.closed(ask.endpoint)

    def _returned(self, ask: UnaryCall, task: asyncio.Task[Any]) -> None:
        self._unary.pop(ask.key, None)
        cancelled = channels.closed(ask.endpoint, sent=True)
        with self.locked_engine() as engine:
            engine.returned(ask.key, cancelled if task.cancelled() else task.result(), now())


def _notify(answered: "asyncio.Future[None]", _operation: Operation) -> None:
    if not answered.done():
        answered.set_result(None)


def _grpc_tasks() -> list[asyncio.Task[Any]]:
    """Returns grpc.aio's internal tasks, which outlive their cancelled streams by a moment.

    grpc.aio does not expose them, so they are found by name.
    """
    return [task for task in asyncio.all_tasks() if "_AioCall." in getattr(task.get_coro(), "__qualname__", "")]


_OPEN: weakref.WeakSet[AioTransport] = weakref.WeakSet()


def _in_child() -> None:
    for transport in list(_OPEN):
        transport.in_child()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_in_child)


def _report(loop: asyncio.AbstractEventLoop | None, error: Exception) -> None:
    assert loop is not None
    loop.call_exception_handler({"message": "an on_lost callback failed", "exception": error})
