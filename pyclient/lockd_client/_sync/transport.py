"""Where the blocking client meets gRPC: channels, streams, threads. It drives an engine (engine.py).

Callers wait on a lock of their own. Requests leave by gRPC's thread, which takes all that has been queued meanwhile.
Answers are handed over by the thread in which gRPC reads them, while it parses them: a thread that iterates over them
would cost every answer one more switch. Nothing of gRPC may be called there, so what an answer brings about besides is
left to the background thread. That one does renewals, deadlines and whatever nobody waits for, and runs on_lost
callbacks.
"""

import atexit
import logging
import math
import random
import threading
import weakref
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Any, TypeVar

from lockd_client._config.credentials import Credentials, Pem
from lockd_client._core.engine import OPERATIONS_MAX, Engine
from lockd_client._core.links import Action, CancelCall, Close, Open, Replace, UnaryCall, Warn
from lockd_client._core.operation import Answer, Link, Operation
from lockd_client._core.retry import Failure
from lockd_client._rpc import channels, methods
from lockd_client._rpc.calls import Call
from lockd_client._rpc.channels import Channels, PooledChannel, grpc
from lockd_client._runtime import forks, greenlets
from lockd_client._runtime.forks import Forkable
from lockd_client._runtime.signals import check_not_reentered, defer_signals
from lockd_client.clock import ensure_native_lock, grpc_timeout, now
from lockd_client.errors import ClientClosed
from lockd_client.proto import lockd_pb2

BATCH_WAIT_S = 0.0001  # a thread that was answered asks again within so much, if it does so at once
BATCH_MIN_CALLERS = 3  # threads that ask at the same time
SLEEP_MAX_S = (
    1.0  # the longest sleep while there are leases: what a machine sleeps counts in deadlines, but not in timers
)

T = TypeVar("T")

_log = logging.getLogger("lockd_client")


class _Stream:
    """The gRPC stream of a link."""

    def __init__(self, link: Link, wakeup: Any) -> None:
        """bell: a lock, of the operating system's where gRPC's threads are."""
        self.link = link
        self.is_closed = False
        self.call: Any = None
        self.is_asleep = False  # the thread that writes, until there is something to be written
        self.wakeup = wakeup
        wakeup.acquire()

    def wake(self) -> None:
        """Under the mutex."""
        if self.is_asleep:
            self.is_asleep = False
            self.wakeup.release()


class Transport(Forkable):
    """Does what its engine asks for, and tells the engine what comes of it. Thread-safe."""

    def __init__(self, endpoints: Sequence[str], credentials: Credentials, timeout: float) -> None:
        greenlets.prepare_grpc()
        ensure_native_lock()
        self._credentials = credentials
        self._engine = Engine(endpoints, credentials, timeout=timeout, rng=random.random)
        self._inherited: list[object] = []  # kept: to let go of a parent's channel here would disturb the parent's
        self._begin()
        forks.begin(self)
        _OPEN.add(self)

    def _begin(self) -> None:
        self._threads = greenlets.threads()
        self._mutex = self._threads.RLock()  # it knows who has it: see refuse_inside()
        self._changed = self._threads.Condition(self._mutex)
        self._run_callback = greenlets.callback_runner()
        self._new_lock = greenlets.lock_factory()
        self._background: threading.Thread | None = None
        self._wakes_at = math.inf
        self._todo: list[Callable[[], object]] = []  # what is to be done with gRPC, outside the mutex
        self._fired: list[Callable[[], object]] = []
        self._channels = Channels(self._credentials, self._make_channel)
        self._streams: dict[Link, _Stream] = {}
        self._unary: dict[int, Any] = {}  # calls in flight; None where one is about to begin
        self._pending_calls: dict[object, Operation] = {}  # by who asked, until it is done with the answer
        self._in_callback = False  # back, in the background thread
        self._was_used = False  # since the last fork
        self._busy = 0  # how many threads are inside gRPC, or call it

    def reset_after_fork(self) -> None:
        self._engine.reset_after_fork()
        self._inherited.append((self._channels, self._streams, self._unary))
        self._begin()

    # ---- calls

    def ask(self, call: Call[T]) -> T:
        """Raises LockdError. Interrupted, the call is given up in its own way (calls.Gone)."""
        with defer_signals:
            try:
                return self._ask_and_wait(call, call)
            finally:
                self._pending_calls.pop(call, None)

    def _ask_and_wait(self, call: Call[T], key: object) -> T:
        """Under put_off."""
        answered = self._new_lock()
        answered.acquire()
        operation: Operation | None = None
        check_not_reentered(self._mutex)
        try:
            with self._mutex:
                operation = self._pending_calls[key] = self._engine.submit(call, lambda _: answered.release(), now())
                todo = self._take_todo()
            if todo:
                self._do(todo)
            defer_signals.acquire(answered)
        except BaseException:
            if operation is not None:
                with self.inside() as engine:
                    engine.abandon(operation, now())
            raise
        result = operation.result
        if isinstance(result, Answer):
            return call.decode(result.message, result.sent)
        assert result is not None
        raise result

    def run(self, flow: Generator[Call[Any], Any, T]) -> T:
        """Makes the calls of a flow, one after the other. Interrupted while it waits for an answer."""
        with defer_signals:
            try:
                call = next(flow)
                while True:
                    try:
                        answer = self._ask_and_wait(call, flow)
                    except BaseException as error:  # noqa: BLE001  # the flow gets it, and raises what it does not expect
                        call = flow.throw(error)
                    else:
                        call = flow.send(answer)
            except StopIteration as stop:
                result: T = stop.value
                return result
            finally:
                self._pending_calls.pop(flow, None)

    def inside(self) -> AbstractContextManager[Engine]:
        """The engine, for one thread at a time. Do not wait in the block. At its end the engine's actions are done."""
        return self

    def __enter__(self) -> Engine:
        check_not_reentered(self._mutex)
        defer_signals.__enter__()
        self._mutex.acquire()
        return self._engine

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            try:
                todo = self._take_todo() if kind is None else []
            finally:
                self._mutex.release()
            if todo:
                self._do(todo)
        finally:
            defer_signals.__exit__()

    @property
    def is_idle(self) -> bool:
        """Whether no thread has still to take an answer or to run a callback. Ask in a block of inside()."""
        has_result = any(operation.result is not None for operation in list(self._pending_calls.values()))
        return not (has_result or self._fired or self._in_callback)

    def fire(self, callback: Callable[[], object]) -> None:
        """Has the background thread call `callback`. Call this in a block of inside()."""
        self._fired.append(callback)
        self._wake()

    @contextmanager
    def channel_to(self, endpoint: str) -> Iterator[tuple[PooledChannel, int, Any]]:
        """For one call: a channel, the edition of the credentials that go with it, and gRPC's metadata with the token.
        Waits while the process forks. Raises ClientClosed.
        """
        check_not_reentered(self._mutex)
        with self._mutex:
            self._changed.wait_for(lambda: not self._engine.is_paused)
            if self._engine.is_closed:
                raise ClientClosed
            version = self._credentials.look()
            pooled = self._channels.acquire(endpoint)
            metadata = self._credentials.metadata
        try:
            yield pooled, version, metadata
        finally:
            self._channels.release(pooled)

    def classify(self, pooled: PooledChannel, version: int, failure: Failure) -> Failure:
        """The failure of a call on this way, as seen in the light of the credentials that it was made with."""
        with self._mutex:
            self._channels.record_failure(pooled, failure)
            return self._credentials.classify(failure, version)

    def responses(self, call: Any) -> Iterator[Any]:
        """What a stream answers. A fork waits while it is read."""
        while True:
            with self._mutex:
                self._busy += 1
            try:
                response = greenlets.run_blocking(partial(next, call, None))
            finally:
                self._leave()
            if response is None:
                return
            yield response

    def linger(self, seconds: float) -> None:
        """Waits until nothing goes on in the background, at most for so many seconds."""
        with self._mutex:
            engine = self._engine
            engine.is_ending = True
            self._changed.wait_for(lambda: not engine.has_background or engine.links.ready is None, seconds)

    def close(self) -> None:
        """Calls in flight end with ClientClosed. May be called twice."""
        with self.inside() as engine:
            engine.close(now())
            self._changed.notify_all()
        self.close_channels()

    # ---- under the mutex

    def _take_todo(self) -> list[Callable[[], object]]:
        """Takes what is to be done with gRPC now."""
        self._process_actions()
        todo, self._todo = self._todo, []
        self._busy += bool(todo)
        return todo

    def _process_actions(self) -> None:
        """Call this after anything was done with the engine."""
        engine = self._engine
        if engine.links.actions:
            self._sort_actions(engine.take_actions())
        if self._channels.has_changed:
            self._todo += [channel.close for channel in self._channels.take_idle()]
        if engine.alarm < self._wakes_at:
            self._wake()
        if engine.is_paused or engine.is_ending:
            self._changed.notify_all()

    def _sort_actions(self, actions: list[Action]) -> None:
        """Does what needs no call into gRPC, and puts the rest into `_todo`."""
        for action in actions:
            match action:
                case Link():
                    if action in self._streams:
                        self._streams[action].wake()
                case Open(link):
                    self._streams[link] = _Stream(link, self._threads.Lock())
                    self._todo.append(partial(self._open, link))
                case Close(link):
                    stream = self._streams.pop(link)
                    stream.is_closed = True
                    stream.wake()
                    if stream.call is not None:
                        self._todo.append(stream.call.cancel)
                case Replace(endpoint):
                    self._channels.replace(endpoint)
                case UnaryCall():
                    self._unary[action.key] = None
                    self._todo.append(partial(self._ask, action))
                case CancelCall(key):
                    future = self._unary.pop(key, None)
                    if future is not None:
                        self._todo.append(future.cancel)
                case Warn(message):
                    self._todo.append(partial(_log.warning, "%s", message))

    def _wake(self) -> None:
        if not (self._background is not None and self._background.is_alive()) and not self._engine.is_closed:
            background = self._threads.Thread(target=self._run, name="lockd-client", daemon=True)
            background.start()
            self._background = background
        self._wakes_at = -math.inf
        self._changed.notify_all()

    def _make_channel(self, endpoint: str, pem: Pem | None) -> Any:
        channel = channels.make(grpc, endpoint, pem)
        forks.join(self, channel)
        return channel

    # ---- the background thread

    def _run(self) -> None:
        try:
            self._background_loop()
        finally:
            self._wakes_at = math.inf  # whoever wants it woken begins another

    def _background_loop(self) -> None:
        while True:
            with self._mutex:
                self._in_callback = False
                self._sleep()
                if self._engine.is_closed and not self._fired:
                    return
                self._engine.due(now())
                todo = self._take_todo()
                fired, self._fired = self._fired, []
                self._in_callback = bool(fired)
            if todo:
                self._do(todo)
            for callback in fired:
                self._run_callback(callback)

    def _sleep(self) -> None:
        engine = self._engine
        while not (self._fired or self._todo or engine.is_closed):
            self._wakes_at = engine.alarm
            left = engine.alarm - now()
            if left <= 0:
                break
            longest = SLEEP_MAX_S if engine.leases else threading.TIMEOUT_MAX
            self._changed.wait(min(left, longest))
        self._wakes_at = -math.inf

    # ---- with gRPC, outside the mutex

    def _do(self, todo: list[Callable[[], object]]) -> None:
        try:
            for do in todo:
                do()
        finally:
            self._leave()

    def _leave(self) -> None:
        with self._mutex:
            self._busy -= 1
            if self._engine.is_paused:
                self._changed.notify_all()

    def _open(self, link: Link) -> None:
        with self._mutex:
            stream = self._streams.get(link)
            if stream is None:
                return
            pooled, metadata = self._channels.acquire(link.endpoint), self._credentials.metadata
            self._was_used = True
            self._busy += 1  # until the stream has ended
        try:
            call = pooled.channel.stream_stream(
                methods.STREAM.path,
                request_serializer=lockd_pb2.StreamRequest.SerializeToString,
                response_deserializer=self._reader(link, pooled),
            )(self._requests(stream), metadata=metadata)
            self._threads.Thread(target=self._read, args=(link, pooled, call), name="lockd-stream", daemon=True).start()
        except (ValueError, RuntimeError) as error:
            self._ended(link, pooled, channels.failed_to_start(pooled.endpoint, error))
            return
        with self._mutex:
            stream.call = call
            is_closed = stream.is_closed
        if is_closed:
            call.cancel()

    def _requests(self, stream: _Stream) -> Iterator[lockd_pb2.StreamRequest]:
        """Run by gRPC's thread."""
        link = stream.link
        while True:
            with self._mutex:
                if stream.is_closed:
                    return
                request = self._engine.take_outbox(link, now()) if link.outbox or link.wants_ping else None
                stream.is_asleep = request is None
                if self._engine.alarm < self._wakes_at:
                    self._wake()
            if request is None:
                stream.wakeup.acquire()
                if len(self._pending_calls) > BATCH_MIN_CALLERS:
                    self._wait_for_batch(stream)
            else:
                yield request

    def _wait_for_batch(self, stream: _Stream) -> None:
        """Threads that were answered together ask again one after the other. What they want then goes in one message,
        which costs the nodes much less. Few threads do not wait for each other.
        """
        pending = [operation for operation in list(self._pending_calls.values()) if not operation.is_parked]
        found = 0
        while len(pending) > BATCH_MIN_CALLERS and found < len(stream.link.outbox) < OPERATIONS_MAX:
            found = len(stream.link.outbox)
            stream.wakeup.acquire(timeout=BATCH_WAIT_S)  # nobody rings while this thread is awake

    def _reader(self, link: Link, pooled: PooledChannel) -> Callable[[bytes], lockd_pb2.StreamResponse]:
        def read(data: bytes) -> lockd_pb2.StreamResponse:
            """Run by gRPC's thread, which holds a lock of the call's."""
            response = lockd_pb2.StreamResponse.FromString(data)
            with self._mutex:
                pooled.has_responded = True
                self._engine.received(link, response, now())
                self._process_actions()
                if self._todo:
                    self._wake()  # nothing of gRPC may be called here
            return response

        return read

    def _read(self, link: Link, pooled: PooledChannel, call: Any) -> None:
        failure = channels.ended(link.endpoint)
        try:
            for _ in call:
                pass
        except grpc.RpcError as error:
            failure = channels.failure_of(link.endpoint, error, pooled.pem)
        self._ended(link, pooled, failure)

    def _ended(self, link: Link, pooled: PooledChannel, failure: Failure) -> None:
        self._channels.release(pooled)
        with self.inside() as engine:
            self._channels.record_failure(pooled, failure)
            engine.broken(link, failure, now())
        self._leave()

    def _ask(self, ask: UnaryCall) -> None:
        def ended(future: Any) -> None:
            """Run by gRPC's thread."""
            try:
                result = future.result()
            except grpc.RpcError as error:
                result = channels.failure_of(ask.endpoint, error, pooled.pem)
            except grpc.FutureCancelledError:
                result = channels.closed(ask.endpoint, sent=True)
            self._returned(ask.key, pooled, result)

        with self._mutex:
            pooled, metadata = self._channels.acquire(ask.endpoint), self._credentials.metadata
            self._was_used = True
            self._busy += 1  # until the call has ended
        try:
            future = pooled.channel.unary_unary(
                ask.method.path,
                request_serializer=ask.method.request.SerializeToString,
                response_deserializer=ask.method.answer.FromString,
            ).future(
                ask.message, timeout=grpc_timeout(ask.timeout), metadata=channels.for_cluster(metadata, ask.cluster_id)
            )
        except (ValueError, RuntimeError) as error:
            self._returned(ask.key, pooled, channels.failed_to_start(pooled.endpoint, error))
            return
        with self._mutex:
            is_wanted = ask.key in self._unary
            if is_wanted:
                self._unary[ask.key] = future
        if not is_wanted:
            future.cancel()
        future.add_done_callback(ended)

    def _returned(self, key: int, pooled: PooledChannel, result: Any) -> None:
        self._channels.release(pooled)
        with self._mutex:
            if isinstance(result, Failure):
                self._channels.record_failure(pooled, result)
            else:
                pooled.has_responded = True
            self._busy -= 1
            self._unary.pop(key, None)
            self._engine.returned(key, result, now())
            self._process_actions()
            if self._todo:
                self._wake()  # nothing of gRPC may be called here

    def close_channels(self) -> None:
        with self._mutex:
            closing = self._channels.take_all()
        for channel in closing:
            channel.close()


_OPEN: weakref.WeakSet[Transport] = weakref.WeakSet()


@atexit.register
def _close_all() -> None:
    """Closes all clients, so that no thread is inside gRPC when the interpreter ends."""
    for transport in list(_OPEN):
        transport.close()
