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
from lockd_client._core.links import Action, Ask, Close, HangUp, Open, Replace, Warn
from lockd_client._core.operation import Answer, Link, Operation
from lockd_client._core.retry import Failure
from lockd_client._rpc import channels, methods
from lockd_client._rpc.calls import Call
from lockd_client._rpc.channels import Channels, Way, grpc
from lockd_client._runtime import forks, greenlets
from lockd_client._runtime.forks import Forkable
from lockd_client._runtime.signals import put_off, refuse_inside
from lockd_client.clock import grpc_timeout, now, settle_lock
from lockd_client.errors import ClientClosed
from lockd_client.proto import lockd_pb2

GATHER_S = 0.0001  # a thread that was answered asks again within so much, if it does so at once
FEW = 3  # threads that ask at the same time
NAP_S = 1.0  # the longest sleep while there are leases: what a machine sleeps counts in deadlines, but not in timers

T = TypeVar("T")

_log = logging.getLogger("lockd_client")


class _Stream:
    """The gRPC stream of a link."""

    def __init__(self, link: Link, bell: Any) -> None:
        """bell: a lock, of the operating system's where gRPC's threads are."""
        self.link = link
        self.is_closed = False
        self.call: Any = None
        self.is_asleep = False  # the thread that writes, until there is something to be written
        self.bell = bell
        bell.acquire()

    def wake(self) -> None:
        """Under the mutex."""
        if self.is_asleep:
            self.is_asleep = False
            self.bell.release()


class Transport(Forkable):
    """Does what its engine asks for, and tells the engine what comes of it. Thread-safe."""

    def __init__(self, endpoints: Sequence[str], credentials: Credentials, timeout: float) -> None:
        greenlets.prepare_grpc()
        settle_lock()
        self._credentials = credentials
        self._engine = Engine(endpoints, credentials, timeout=timeout, chance=random.random)
        self._inherited: list[object] = []  # kept: to let go of a parent's channel here would disturb the parent's
        self._begin()
        forks.begin(self)
        _OPEN.add(self)

    def _begin(self) -> None:
        self._threads = greenlets.threads()
        self._mutex = self._threads.RLock()  # it knows who has it: see refuse_inside()
        self._changed = self._threads.Condition(self._mutex)
        self._caller = greenlets.caller()
        self._gate = greenlets.gates()
        self._background: threading.Thread | None = None
        self._wakes_at = math.inf
        self._todo: list[Callable[[], object]] = []  # what is to be done with gRPC, outside the mutex
        self._fired: list[Callable[[], object]] = []
        self._channels = Channels(self._credentials, self._make_channel)
        self._streams: dict[Link, _Stream] = {}
        self._unary: dict[int, Any] = {}  # calls in flight; None where one is about to begin
        self._asking: dict[object, Operation] = {}  # by who asked, until it is done with the answer
        self._is_calling = False  # back, in the background thread
        self._was_used = False  # since the last fork
        self._busy = 0  # how many threads are inside gRPC, or call it

    def start_over(self) -> None:
        self._engine.start_over()
        self._inherited.append((self._channels, self._streams, self._unary))
        self._begin()

    # ---- calls

    def ask(self, call: Call[T]) -> T:
        """Raises LockdError. Interrupted, the call is given up in its own way (calls.Gone)."""
        with put_off:
            try:
                return self._ask_and_wait(call, call)
            finally:
                self._asking.pop(call, None)

    def _ask_and_wait(self, call: Call[T], who: object) -> T:
        """Under put_off."""
        answered = self._gate()
        answered.acquire()
        operation: Operation | None = None
        refuse_inside(self._mutex)
        try:
            with self._mutex:
                operation = self._asking[who] = self._engine.submit(call, lambda _: answered.release(), now())
                todo = self._take_todo()
            if todo:
                self._do(todo)
            put_off.acquire(answered)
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
        with put_off:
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
                self._asking.pop(flow, None)

    def inside(self) -> AbstractContextManager[Engine]:
        """The engine, for one thread at a time. Do not wait in the block. At its end the engine's actions are done."""
        return self

    def __enter__(self) -> Engine:
        refuse_inside(self._mutex)
        put_off.__enter__()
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
            put_off.__exit__()

    @property
    def is_idle(self) -> bool:
        """Whether no thread has still to take an answer or to run a callback. Ask in a block of inside()."""
        is_told = any(operation.result is not None for operation in list(self._asking.values()))
        return not (is_told or self._fired or self._is_calling)

    def fire(self, callback: Callable[[], object]) -> None:
        """Has the background thread call `callback`. Call this in a block of inside()."""
        self._fired.append(callback)
        self._wake()

    @contextmanager
    def way(self, endpoint: str) -> Iterator[tuple[Way, int, Any]]:
        """For one call: a channel, the edition of the credentials that go with it, and gRPC's metadata with the token.
        Waits while the process forks. Raises ClientClosed.
        """
        refuse_inside(self._mutex)
        with self._mutex:
            self._changed.wait_for(lambda: not self._engine.is_paused)
            if self._engine.is_closed:
                raise ClientClosed
            edition = self._credentials.look()
            way = self._channels.take(endpoint)
            metadata = self._credentials.metadata
        try:
            yield way, edition, metadata
        finally:
            self._channels.left(way)

    def judged(self, way: Way, edition: int, failure: Failure) -> Failure:
        """The failure of a call on this way, as seen in the light of the credentials that it was made with."""
        with self._mutex:
            self._channels.heed(way, failure)
            return self._credentials.judged(failure, edition)

    def responses(self, call: Any) -> Iterator[Any]:
        """What a stream answers. A fork waits while it is read."""
        while True:
            with self._mutex:
                self._busy += 1
            try:
                response = greenlets.aside(partial(next, call, None))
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
        self._tidy()
        todo, self._todo = self._todo, []
        self._busy += bool(todo)
        return todo

    def _tidy(self) -> None:
        """Call this after anything was done with the engine."""
        engine = self._engine
        if engine.links.actions:
            self._sort(engine.take_actions())
        if self._channels.has_changed:
            self._todo += [channel.close for channel in self._channels.take_idle()]
        if engine.alarm < self._wakes_at:
            self._wake()
        if engine.is_paused or engine.is_ending:
            self._changed.notify_all()

    def _sort(self, actions: list[Action]) -> None:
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
                case Ask():
                    self._unary[action.key] = None
                    self._todo.append(partial(self._ask, action))
                case HangUp(key):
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
            self._look_after()
        finally:
            self._wakes_at = math.inf  # whoever wants it woken begins another

    def _look_after(self) -> None:
        while True:
            with self._mutex:
                self._is_calling = False
                self._sleep()
                if self._engine.is_closed and not self._fired:
                    return
                self._engine.due(now())
                todo = self._take_todo()
                fired, self._fired = self._fired, []
                self._is_calling = bool(fired)
            if todo:
                self._do(todo)
            for callback in fired:
                self._caller(callback)

    def _sleep(self) -> None:
        engine = self._engine
        while not (self._fired or self._todo or engine.is_closed):
            self._wakes_at = engine.alarm
            left = engine.alarm - now()
            if left <= 0:
                break
            longest = NAP_S if engine.leases else threading.TIMEOUT_MAX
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
            way, metadata = self._channels.take(link.endpoint), self._credentials.metadata
            self._was_used = True
            self._busy += 1  # until the stream has ended
        try:
            call = way.channel.stream_stream(
                methods.STREAM.path,
                request_serializer=lockd_pb2.StreamRequest.SerializeToString,
                response_deserializer=self._reader(link, way),
            )(self._requests(stream), metadata=metadata)
            self._threads.Thread(target=self._read, args=(link, way, call), name="lockd-stream", daemon=True).start()
        except (ValueError, RuntimeError) as error:
            self._ended(link, way, channels.not_begun(way.endpoint, error))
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
                stream.bell.acquire()
                if len(self._asking) > FEW:
                    self._gather(stream)
            else:
                yield request

    def _gather(self, stream: _Stream) -> None:
        """Threads that were answered together ask again one after the other. What they want then goes in one message,
        which costs the nodes much less. Few threads do not wait for each other.
        """
        asking = [operation for operation in list(self._asking.values()) if not operation.is_parked]
        found = 0
        while len(asking) > FEW and found < len(stream.link.outbox) < OPERATIONS_MAX:
            found = len(stream.link.outbox)
            stream.bell.acquire(timeout=GATHER_S)  # nobody rings while this thread is awake

    def _reader(self, link: Link, way: Way) -> Callable[[bytes], lockd_pb2.StreamResponse]:
        def read(data: bytes) -> lockd_pb2.StreamResponse:
            """Run by gRPC's thread, which holds a lock of the call's."""
            response = lockd_pb2.StreamResponse.FromString(data)
            with self._mutex:
                way.was_heard = True
                self._engine.received(link, response, now())
                self._tidy()
                if self._todo:
                    self._wake()  # nothing of gRPC may be called here
            return response

        return read

    def _read(self, link: Link, way: Way, call: Any) -> None:
        failure = channels.ended(link.endpoint)
        try:
            for _ in call:
                pass
        except grpc.RpcError as error:
            failure = channels.failure_of(link.endpoint, error, way.pem)
        self._ended(link, way, failure)

    def _ended(self, link: Link, way: Way, failure: Failure) -> None:
        self._channels.left(way)
        with self.inside() as engine:
            self._channels.heed(way, failure)
            engine.broken(link, failure, now())
        self._leave()

    def _ask(self, ask: Ask) -> None:
        def ended(future: Any) -> None:
            """Run by gRPC's thread."""
            try:
                result = future.result()
            except grpc.RpcError as error:
                result = channels.failure_of(ask.endpoint, error, way.pem)
            except grpc.FutureCancelledError:
                result = channels.closed(ask.endpoint, sent=True)
            self._returned(ask.key, way, result)

        with self._mutex:
            way, metadata = self._channels.take(ask.endpoint), self._credentials.metadata
            self._was_used = True
            self._busy += 1  # until the call has ended
        try:
            future = way.channel.unary_unary(
                ask.method.path,
                request_serializer=ask.method.request.SerializeToString,
                response_deserializer=ask.method.answer.FromString,
            ).future(
                ask.message, timeout=grpc_timeout(ask.timeout), metadata=channels.for_cluster(metadata, ask.cluster_id)
            )
        except (ValueError, RuntimeError) as error:
            self._returned(ask.key, way, channels.not_begun(way.endpoint, error))
            return
        with self._mutex:
            is_wanted = ask.key in self._unary
            if is_wanted:
                self._unary[ask.key] = future
        if not is_wanted:
            future.cancel()
        future.add_done_callback(ended)

    def _returned(self, key: int, way: Way, result: Any) -> None:
        self._channels.left(way)
        with self._mutex:
            if isinstance(result, Failure):
                self._channels.heed(way, result)
            else:
                way.was_heard = True
            self._busy -= 1
            self._unary.pop(key, None)
            self._engine.returned(key, result, now())
            self._tidy()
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
