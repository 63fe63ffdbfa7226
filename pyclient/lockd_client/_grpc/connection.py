"""Carries the protocol's bytes over one non-blocking socket, and notices when that connection is dead or unused."""

import _socket
import errno
import os
import socket
from contextlib import suppress
from typing import cast

from lockd_client._grpc.calls import Cause, ConnectionFailed, Status, cause_of_connect_error
from lockd_client._grpc.protocol import Protocol
from lockd_client._grpc.resolver import Address
from lockd_client._grpc.tls import TlsSession
from lockd_client._runtime.poller import NO_SIGPIPE, Job
from lockd_client._runtime.process import monotonic

PING_AFTER_S = 5.0
"""After this much silence, a connection is pinged if it has calls. Otherwise it is closed."""
PING_TIMEOUT_S = 5.0
READ_BYTES = 256 * 1024
BACKLOG_BYTES_MAX = 16 * 1024 * 1024
"""Only a server that sends pings or settings without reading the replies can cause a backlog as large as this."""

_IN_PROGRESS = (0, errno.EINPROGRESS, errno.EWOULDBLOCK, errno.EINTR)
_CLOSED_BY_CLIENT = Status("CANCELLED", "the client closed the connection")


class Connection:
    """One connection to one address. `job` runs whenever its socket is ready, and must then call `receive()`.

    The server gets `timeout` seconds for each step of the handshakes, so a delay of this process does not count against
    it. The constructor raises OSError if the attempt fails at once. All times are on the monotonic clock.
    """

    def __init__(self, address: Address, protocol: Protocol, tls: TlsSession | None, job: Job, timeout: float) -> None:
        self.protocol = protocol
        self.is_closed = False
        self.failure: tuple[Cause, str] | None = None
        self.due = monotonic() + timeout
        """The time by which `on_timeout()` must be called."""
        self._timeout = timeout
        self._tls = tls
        self._job = job
        self._outgoing = bytearray()
        self._is_connected = False
        self._is_blocked = True  # The job also runs when the socket becomes writable.
        self._is_pinged = False

        family, socket_address = address
        self._socket = cast("socket.socket", _socket.socket(family))  # PySocks and Mocket patch the module `socket`.
        try:
            self._socket.setblocking(False)
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if (code := self._socket.connect_ex(socket_address)) not in _IN_PROGRESS:
                raise OSError(code, os.strerror(code))
            job.watch(self._socket, is_writing=True)
        except OSError:
            self._socket.close()
            raise

    def receive(self, time: float) -> None:
        """Reads and handles what has arrived, but no more than READ_BYTES, so that other sockets get their turns."""
        try:
            if data := self._read():
                self.protocol.receive(data if self._tls is None else self._tls.decrypt(data))
                if self.protocol.is_ready:
                    self._is_pinged = False
                    self.due = time + PING_AFTER_S
            if self._tls is not None and self._tls.has_ended:
                raise ConnectionFailed(Cause.CLOSED, "the server closed the connection")
        except ConnectionFailed as error:
            self._fail(error.cause, str(error))

    def send(self) -> None:
        """Writes as much as the socket takes, and closes a draining connection after its last call."""
        if self.protocol.is_draining and not self.protocol.calls:  # A closed connection is draining, too.
            self.close()
            return
        try:
            while self._fill() and self._write() and self.protocol.writers:
                pass
        except ConnectionFailed as error:
            self._fail(error.cause, str(error))
            return
        if len(self._outgoing) > BACKLOG_BYTES_MAX:
            self._fail(Cause.SILENT, "the server does not read from the connection")
        elif self._is_blocked != bool(self._outgoing):
            self._is_blocked = bool(self._outgoing)
            self._job.watch(self._socket, is_writing=self._is_blocked)

    def on_timeout(self, time: float) -> None:
        """Ends a handshake that takes too long, pings a silent server, or gives up on one that ignores the ping."""
        if not self._is_connected:
            self._fail(Cause.UNREACHABLE, "Connection timed out")
        elif not self.protocol.is_ready:
            self._fail(Cause.SILENT, "the handshake timed out")
        elif not self.protocol.calls:
            self.close()
        elif self._is_pinged:
            self._fail(Cause.SILENT, "the server did not answer a ping")
        else:
            self.protocol.ping()
            self._is_pinged = True
            self.due = time + PING_TIMEOUT_S

    def close(self, status: Status = _CLOSED_BY_CLIENT) -> None:
        """Ends the calls with this status, and closes the socket without waiting for anything."""
        if self.is_closed:
            return
        self.is_closed = True
        self.protocol.close(status)
        with suppress(OSError, ConnectionFailed):
            if self.protocol.is_ready and self._fill():
                self._write()
            self._socket.shutdown(socket.SHUT_RDWR)  # A child that was forked without hooks may still have a copy.
        self.abandon(is_inherited=False)

    def abandon(self, *, is_inherited: bool) -> None:
        """Closes the socket without writing to it. In a forked child, that leaves the parent's connection as it is."""
        if not is_inherited and self._socket.fileno() >= 0:
            self._job.forget(self._socket)
        self.is_closed = True
        with suppress(OSError):
            self._socket.close()

    def _fail(self, cause: Cause, details: str) -> None:
        if not self.is_closed:
            self.failure = cause, details
            self.close(Status("UNAVAILABLE", details))

    def _read(self) -> bytes:
        """Returns the bytes that have arrived, if any."""
        if self.is_closed or not self._is_connected:
            return b""
        try:
            data = self._socket.recv(READ_BYTES)
        except BlockingIOError:
            return b""
        except OSError as error:
            raise ConnectionFailed(Cause.CLOSED, error.strerror or str(error)) from None
        if not data:
            raise ConnectionFailed(Cause.CLOSED, "the server closed the connection")
        return data

    def _fill(self) -> bool:
        """Adds the protocol's bytes to the backlog, and returns whether there is anything to write."""
        data = b""
        if self._tls is None or self._tls.is_established:
            data = self.protocol.data_to_send(with_requests=not self._outgoing)
        self._outgoing += data if self._tls is None else self._tls.encrypt(data)
        return bool(self._outgoing)

    def _write(self) -> bool:
        """Writes from the backlog, and returns whether the socket took all of it."""
        try:
            if not self._is_connected and (code := self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)):
                raise OSError(code, os.strerror(code))
            count = self._socket.send(self._outgoing, NO_SIGPIPE)
        except BlockingIOError:
            return False
        except OSError as error:
            if self._is_connected:
                self._outgoing.clear()  # The server's last responses may still be unread. Reading finds the end, too.
                with suppress(OSError):
                    self._socket.shutdown(socket.SHUT_WR)  # Nothing may follow the gap, even if the error passes.
            elif error.errno != errno.ENOTCONN:  # This means "not yet" on macOS and Windows.
                cause = (
                    Cause.CLOSED if error.errno in (errno.ECONNRESET, errno.EPIPE) else cause_of_connect_error(error)
                )
                raise ConnectionFailed(cause, error.strerror or str(error)) from None
            return False
        self._is_connected = True
        if not self.protocol.is_ready:
            self.due = monotonic() + self._timeout
        del self._outgoing[:count]
        return not self._outgoing
