"""Where the asyncio client meets gRPC: channels, streams, tasks. It drives an engine (_core/engine.py).

Everything happens on the loop of the first call. One task reads and one writes each stream. Renewals, deadlines and
whatever nobody waits for are done by a timer of the loop: whoever cancels all tasks, as asyncio.run() does at its end,
does not stop it. To the engine a stream whose task was cancelled is a connection that broke. grpc.aio does not survive
forks: a child makes a client of its own.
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
from lockd_client._rpc.calls import Call, alone
from lockd_client._rpc.channels import Channels, PooledChannel, grpc
from lockd_client._runtime import greenlets
from lockd_client.clock import grpc_timeout, now
from lockd_client.errors import ClientClosed
from lockd_client.proto import lockd_pb2

SLEEP_MAX_S = (
    1.0  # the longest sleep while there are leases: what a machine sleeps counts in deadlines, but not in timers
)
SHUTDOWN_S = 1.0  # what is under way when the loop is about to be closed is given so long

T = TypeVar("T")

_log = logging.getLogger("lockd_client")


class _Stream:
    """The gRPC stream of a link."""

    def __init__(self, link: Link, pooled: PooledChannel) -> None:
        self.link = link
        self.pooled = pooled
        self.is_closed = False
        self.call: Any = None
        self.writer: asyncio.Task[None] | None = None
        self.writable: asyncio.Future[None] | None = None  # what the writer waits for

    def wake(self) -> None:
        if self.writable is not None and not self.writable.done():
            self.writable.set_result(None)

    def close(self) -> None:
        """Cancels the writer too. grpc.aio would let it wait for ever if the call has not found a connection yet."""
        self.is_closed = True
        self.call.cancel()
        if self.writer is not None:
            self.writer.cancel()


class AioTransport:
    """Does for one event loop what its engine asks for, and tells the engine what comes of it."""

    def __init__(self, endpoints: Sequence[str], credentials: Credentials, timeout: float) -> None:
        greenlets.check_asyncio_usable()
        self._credentials = credentials
        self._engine = Engine(endpoints, credentials, timeout=timeout, rng=random.random)
        self.loop: asyncio.AbstractEventLoop | None = None  # of its first call
        self._shutdown_generator: AsyncGenerator[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._wakes_at = math.inf
        self._fired: list[Callable[[], object]] = []
        self._channels = Channels(credentials, partial(channels.make, grpc.aio))
        self._streams: dict[Link, _Stream] = {}
        self._unary: dict[int, Any] = {}
        self._pending_calls: dict[object, Operation] = {}  # by who asked, until it is done with the answer
        self._tasks: set[asyncio.Task[Any]] = set()
        self._progress = asyncio.Event()  # told of every change while the client ends
        _OPEN.add(self)

    # ---- calls

    async def ask(self, call: Call[T]) -> T:
        """Raises LockdError. Cancelled, the call is given up in its own way (calls.Gone)."""
        return await self.run(alone(call))

    async def run(self, flow: Generator[Call[Any], Any, T]) -> T:
        """Makes the calls of a flow, one after the other."""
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
                        with self.inside():
                            engine.abandon(operation, now())
                        raise
                    result = operation.result
                    if not isinstance(result, Answer):
                        assert result is not None
                        raise result
                    answer = call.decode(result.message, result.sent)
                except BaseException as error:  # noqa: BLE001  # the flow gets it, and raises what it does not expect
                    call = flow.throw(error)
                else:
                    call = flow.send(answer)
        except StopIteration as stop:
            value: T = stop.value
            return value
        finally:
            self._pending_calls.pop(flow, None)

    def inside(self) -> AbstractContextManager[Engine]:
        """The engine. When the block ends, the actions that it asked for are done."""
        return self

    def __enter__(self) -> Engine:
        return self._engine

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None:
            self._process_actions()

    def _process_actions(self) -> None:
        """Call this after anything was done with the engine."""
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
        """Whether no task has an answer to take, and no callback is to run."""
        has_result = any(operation.result is not None for operation in self._pending_calls.values())
        return not (has_result or self._fired)

    def fire(self, callback: Callable[[], object]) -> None:
        self._fired.append(callback)
        self._wake(-math.inf)

    @contextmanager
    def channel_to(self, endpoint: str) -> Iterator[tuple[PooledChannel, int, Any]]:
        """For one call: a channel, the edition of the credentials that go with it, and gRPC's metadata with the token.
        Raises ClientClosed.
        """
        self._begin()
        if self._engine.is_closed:
            raise ClientClosed
        version = self._credentials.look()
        pooled = self._channels.acquire(endpoint)
        try:
            yield pooled, version, self._credentials.metadata
        finally:
            self._channels.release(pooled)

    def classify(self, pooled: PooledChannel, version: int, failure: Failure) -> Failure:
        """The failure of a call on this way, as seen in the light of the credentials that it was made with."""
        self._channels.record_failure(pooled, failure)
        return self._credentials.classify(failure, version)

    def responses(self, call: Any) -> AsyncIterator[Any]:
        """What a stream answers."""
        return aiter(call)

    async def linger(self, seconds: float) -> None:
        """Waits until nothing goes on in the background, at most for so many seconds."""
        engine = self._engine
        await self._wait_while(lambda: engine.has_background and engine.links.ready is not None, seconds)

    async def close(self) -> None:
        """Calls in flight end with ClientClosed. May be called twice."""
        await self._end()
        if self._shutdown_generator is not None:
            await self._shutdown_generator.aclose()

    def in_child(self) -> None:
        """After a fork: what the parent holds is lost here. The client goes on if the parent had not used it yet."""
        self._engine.reset_after_fork()
        self._engine.is_closed |= self.loop is not None

    # ---- inside

    def _begin(self) -> asyncio.AbstractEventLoop:
        loop = asyncio.get_running_loop()
        if self.loop is not loop:
            if self.loop is not None:
                raise RuntimeError("an AsyncLockdClient belongs to the event loop of its first call")
            self.loop = loop
            self._shutdown_generator = self._shutdown_hook()
            with suppress(StopIteration):  # it has begun, and waits
                self._shutdown_generator.__anext__().send(None)
        return loop

    async def _shutdown_hook(self) -> AsyncGenerator[None]:
        """A generator, since that is what asyncio.run() and its like end just before they close the loop. The client's
        tasks are to be over by then.
        """
        try:
            yield
        finally:
            self._shutdown_generator = None
            if not self._engine.is_closed:
                await asyncio.sleep(0)  # others that end now may have locks to release
                await self._wait_while(lambda: bool(self._engine.unfinished), SHUTDOWN_S)
                await self._end()
                if tasks := _grpc_tasks():
                    await asyncio.wait(tasks, timeout=SHUTDOWN_S)

    async def _wait_while(self, condition: Callable[[], bool], seconds: float) -> None:
        """Waits while this answers True, at most for so many seconds."""
        self._engine.is_ending = True
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while condition():
                    self._progress.clear()
                    await self._progress.wait()

    async def _end(self) -> None:
        with self.inside() as engine:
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
        """Has _tend() run at this moment, if not before."""
        if moment >= self._wakes_at or self.loop is None or self.loop.is_closed():
            return
        if self._engine.is_closed and not self._fired:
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
            with self.inside() as engine:
                engine.due(now())

    def _run_callbacks(self) -> None:
        fired, self._fired = self._fired, []
        for callback in fired:
            try:
                callback()
            except Exception as error:  # noqa: BLE001  # a user's; it must not end the renewals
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
            pass  # the reader learns why

    def _written(self, stream: _Stream, writer: asyncio.Task[None]) -> None:
        if writer.cancelled():
            stream.call.cancel()

    async def _read(self, stream: _Stream) -> Failure:
        """Reads the stream to its end. Returns why it ended."""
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
        with self.inside() as engine:
            engine.broken(stream.link, failure, now())

    # ---- unary calls

    async def _ask(self, ask: UnaryCall) -> Any:
        """Makes a unary call. Returns its answer, or a Failure."""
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
        with self.inside() as engine:
            engine.returned(ask.key, cancelled if task.cancelled() else task.result(), now())


def _notify(answered: "asyncio.Future[None]", _operation: Operation) -> None:
    if not answered.done():
        answered.set_result(None)


def _grpc_tasks() -> list[asyncio.Task[Any]]:
    """One for each stream, which ends a moment after the stream was cancelled. grpc.aio gives no other way to them than
    their names.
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
