"""Carries calls to one host, and connects whenever a call needs it.

A call is in `_waiting` until a connection has room for it, and then in that connection's `Protocol`. Whenever it gets a
response or ends, it is put into `_changed`. The channel's job, `_run()`, reads the sockets and then tells the owners of
those calls. Writing needs no job: whoever adds a request also writes it, in `_advance()`.
"""

import math
import ssl
import weakref
from collections import deque
from threading import RLock

from lockd_client._grpc.calls import Cause, GrpcCall, Status, describe_fault
from lockd_client._grpc.connection import Connection
from lockd_client._grpc.dialer import Dialer
from lockd_client._grpc.protocol import Protocol
from lockd_client._grpc.resolver import Address, host_of
from lockd_client._grpc.tls import TlsSession
from lockd_client._runtime import greenlets, process
from lockd_client._runtime.poller import Job
from lockd_client._runtime.process import monotonic

CONNECT_TIMEOUTS_S = (2.0, 8.0, 16.0)
"""An attempt to connect is given up after the first of these times, and after the next one if handshakes time out.

On a path that silently drops large packets, the kernel's MTU probing stalls a new connection for about three seconds in
each direction. No call waits longer because of this: it tries other nodes while the handshake goes on.
"""

_CANCELLED = "the client closed the connection"


class Channel:
    """The calls and connections to one `host:port`. Callers must hold `mutex`, unless a method says otherwise.

    No method blocks, or calls a call's `on_change`, except that `close()` does the latter. The poller runs the
    `on_change` callbacks with the mutex held, and they may use the channel.
    """

    def __init__(self, endpoint: str, mutex: RLock) -> None:
        self.mutex = mutex
        self.slow_handshakes = 0
        self._context: ssl.SSLContext | None = None
        self._current: Connection | None = None  # It takes the new calls.
        host, _, port = endpoint.rpartition(":")
        self._host = host.strip("[]")
        self._port = int(port)
        self._authority = f"[{self._host.partition('%')[0]}]:{port}" if "%" in host else endpoint
        self._job = Job(mutex, self._run)
        self._dialer: Dialer | None = None
        self._connections: list[Connection] = []  # including those that are being opened, or are draining
        self._waiting: dict[GrpcCall, None] = {}  # These calls need a connection, or room on it.
        self._calls: dict[GrpcCall, Protocol | None] = {}  # all of them, until their owners have heard of their ends
        self._changed: dict[GrpcCall, None] = {}
        self._dropped: deque[GrpcCall] = deque()
        self._next_deadline = math.inf
        self._is_wanted = True
        self._is_running = False
        _ALL.add(self)

    @property
    def has_responded(self) -> bool:
        """Whether there is a connection for new calls, and it has carried a response."""
        current = self._current
        return current is not None and current.protocol.has_responded and not current.protocol.is_draining

    def use_tls(self, context: ssl.SSLContext) -> None:
        """Makes new calls use TLS with these settings."""
        if context is not self._context:
            self._context = context
            self.reconnect()

    def start(self, call: GrpcCall) -> None:
        """Starts a call, with the requests that have been added to it."""
        self._calls[call] = None
        self._waiting[call] = None
        self._next_deadline = min(self._next_deadline, call.deadline)
        self._is_wanted = True
        self._advance()

    def send(self, call: GrpcCall, message: bytes) -> None:
        """Sends another request of a streaming call."""
        if call.status is None:
            call.add_request(message, is_last=False)
            if protocol := self._calls[call]:
                protocol.write(call)
                self._advance()

    def take(self, call: GrpcCall) -> bytes:
        """Removes and returns the oldest response of a call, which must have one."""
        response = call.responses.popleft()
        protocol = self._calls.get(call)
        if protocol is not None and protocol.acknowledge(call):
            self._advance()
        return response

    def cancel(self, call: GrpcCall) -> None:
        """Ends a call, and discards its unread responses."""
        call.responses.clear()
        if call.status is None:
            self._end(call, "CANCELLED", _CANCELLED)
            self._advance()

    def cancel_soon(self, call: GrpcCall) -> None:
        """Cancels a call. This needs no mutex, and is safe in any thread and at any moment, even in a finalizer."""
        # If a server declines a call, the job gives it a status, which `_repeat_refused_calls()` then resets to None.
        # Another thread can look in between. So without the mutex, only `_calls` shows whether a call is active.
        if call in self._calls:
            self._dropped.append(call)
            self._job.run_soon()

    def reconnect(self) -> None:
        """Makes new calls use a new connection. The present ones are closed when their calls have ended."""
        for connection in self._connections:
            connection.protocol.is_draining = True
        if self._dialer is not None:
            self._dialer.cancel()
            self._dialer = None
        self._advance()

    def drain_connection_of(self, call: GrpcCall) -> None:
        """Reconnects, unless the connection that carried a call has already been replaced."""
        if self._current is not None and call.connection is self._current:
            self.reconnect()

    def disconnect(self) -> None:
        """Closes the connections once all calls have ended, unless another call is started first."""
        self._is_wanted = False
        self._advance()

    def close(self) -> None:
        """Cancels all calls, and closes all connections."""
        for call in list(self._calls):
            call.responses.clear()
            if call.status is None:
                self._end(call, "CANCELLED", _CANCELLED)
        self._notify()
        self.disconnect()

    def reset_after_fork(self) -> None:
        """Forgets the parent's calls and connections in a forked child, without writing anything."""
        self._abandon(Status("CANCELLED", "the process was forked"), is_inherited=True)
        self._is_running = False
        self.mutex = greenlets.threads().RLock()  # An inherited watch needs it, and another thread may have held it.
        self._job.cancel()
        for collection in (self._calls, self._changed, self._dropped):
            collection.clear()

    def _abandon(self, status: Status, *, is_inherited: bool) -> None:
        """Ends all calls and connections without using the protocol, whose state cannot be trusted."""
        for call in self._calls:
            call.responses.clear()
            call.status = status
            self._changed[call] = None
        self._waiting.clear()

        for connection in self._connections:
            connection.abandon(is_inherited=is_inherited)
        self._connections.clear()
        self._current = None
        self._dialer = None

    def _run(self) -> None:
        """Reads from all connections, and tells the calls' owners.

        Deadlines are checked after the reading. If this process was paused, the responses may have arrived in time.
        """
        self._is_running = True
        try:
            time = monotonic()
            for connection in self._connections:
                connection.receive(time)
                if not connection.protocol.is_ready:
                    connection.send()
                if time >= connection.due and not connection.is_closed:
                    connection.on_timeout(time)

            self._repeat_refused_calls()
            while self._dropped:
                self.cancel(self._dropped.popleft())
            if time >= self._next_deadline:
                self._end_overdue_calls(time)

            self._advance()
            self._notify()
        except Exception as error:
            # The poller may have removed the job's timer, so the calls could otherwise outlast their deadlines.
            self._abandon(Status("INTERNAL", describe_fault(error), cause=Cause.FAULT), is_inherited=False)
            if self._changed:
                self._job.run_at(monotonic())
            raise
        finally:
            self._is_running = False

    def _advance(self) -> None:
        """Starts the calls that can start, writes what can be written, and sets the timer."""
        time = monotonic()
        if self._waiting or self._dialer is not None or not self._is_wanted:
            self._place_calls(time)

        due = math.inf
        for connection in self._connections:
            connection.send()
            if connection.is_closed:
                self._connections.remove(connection)
                self._advance()
                return
            due = min(due, connection.due)

        # The caller may be in the middle of an update, so only the job tells the owners. It does so at its end.
        if self._changed and not self._is_running:
            self._job.run_at(time)
        elif self._dialer is not None:
            self._job.run_at(min(due, self._dialer.due, self._next_deadline))
        elif self._connections:
            self._job.run_at(min(due, self._next_deadline))
        else:
            self._job.cancel()

    def _place_calls(self, time: float) -> None:
        """Starts the waiting calls on the current connection, and opens or gives up that connection as needed."""
        if self._current is not None and self._current.protocol.is_draining:
            self._current = None
        if self._current is None and self._dialer is None and self._waiting:
            host = host_of(self._host, self._port)
            self._dialer = Dialer(host, self._connect, time)
            # The lookup's thread can finish before `_advance()` has set the timer. The poller ignores `run_soon()`
            # while it has no socket and no timer, so it would miss that. The timer is therefore set first.
            self._job.run_at(self._dialer.due)
            host.refresh(self._job.run_soon)
        if self._dialer is not None and (outcome := self._dialer.advance(time)):
            self._dialer = None
            self._on_dialed(outcome)

        while self._waiting and self._current is not None and self._current.protocol.has_room:
            call = next(iter(self._waiting))
            del self._waiting[call]
            call.connection = self._current
            self._calls[call] = self._current.protocol
            self._current.protocol.start(call, time)

        if not (self._is_wanted or self._waiting):
            self._dialer = None
            for connection in self._connections:
                if not connection.protocol.calls:
                    connection.close()

    def _connect(self, address: Address) -> Connection:
        protocol = Protocol(self._authority, self._changed, is_secure=self._context is not None)
        tls = None if self._context is None else TlsSession(self._context, self._host)
        timeout = CONNECT_TIMEOUTS_S[min(self.slow_handshakes, len(CONNECT_TIMEOUTS_S) - 1)]
        connection = Connection(address, protocol, tls, self._job, timeout)
        self._connections.append(connection)
        return connection

    def _on_dialed(self, outcome: Connection | Status) -> None:
        if isinstance(outcome, Connection):
            self._current = outcome
            return
        self.slow_handshakes += outcome.cause is Cause.SILENT
        for call in self._waiting:
            call.status = outcome
            self._changed[call] = None
        self._waiting.clear()

    def _repeat_refused_calls(self) -> None:
        """Repeats, once, each call that a server has declined to process, as it does when it closes a connection."""
        for call in list(self._changed):
            if call.status is not None and call.status.was_refused and not call.was_refused:
                del self._changed[call]
                call.status = None
                call.written = 0
                call.was_refused = True
                self._calls[call] = None
                self._waiting[call] = None

    def _end_overdue_calls(self, time: float) -> None:
        for call in self._calls:
            if call.status is None and call.deadline <= time:
                self._end(call, "DEADLINE_EXCEEDED", "no answer in time")
        self._next_deadline = min((call.deadline for call in self._calls if call.status is None), default=math.inf)

    def _end(self, call: GrpcCall, code: str, details: str) -> None:
        if protocol := self._calls[call]:
            protocol.end(call, Status(code, details))
        else:
            del self._waiting[call]
            call.status = Status(code, details, sent=False)
            self._changed[call] = None

    def _notify(self) -> None:
        while self._changed:
            call = next(iter(self._changed))
            del self._changed[call]
            on_change = call.on_change
            if call.status is not None:
                self._calls.pop(call, None)
                call.on_change = None
            if on_change is not None:
                on_change()


_ALL: weakref.WeakSet[Channel] = weakref.WeakSet()
process.after_fork_for_each(_ALL, Channel.reset_after_fork)
