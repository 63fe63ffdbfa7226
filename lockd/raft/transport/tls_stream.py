"""Adds TLS between a peer's TCP connection and the protocol that runs over it.

asyncio and uvloop each have such a layer, but both discard a server's handshake errors and never send the alert to the
other end. This layer works on both event loops, tells the other end why it was refused, and limits how much an
unauthenticated peer may send.
"""

import asyncio
import ssl
from typing import Any, Final, cast

from lockd.raft.errors import LinkError
from lockd.raft.transport.tls import Security, UntrustedCertificateError, explain_ssl_error, names_in

READ_BYTES: Final = 16 * 1024  # the maximum payload of a TLS record

# The TLS alert "handshake failure". It tells a dialler that is waiting for a plaintext Challenge that TLS is required.
_ALERT: Final = bytes.fromhex("15 03 03 00 02 02 28")


class TlsStream(asyncio.Protocol, asyncio.Transport):
    """Encrypts a connection, acting as the protocol of the TCP transport and as the transport of the upper protocol.

    The upper protocol gets connection_made() before the handshake, and its writes are buffered until that completes. A
    failure reaches it as connection_lost() with a LinkError. A FIN ends the connection without a TLS close_notify. That
    is safe because frames carry their lengths and a snapshot ends with an empty chunk.
    """

    _below: asyncio.Transport

    def __init__(self, above: asyncio.Protocol, security: Security, *, server: bool, host: str, bytes_max: int) -> None:
        super().__init__()
        self.bytes_max: int | None = bytes_max
        """The maximum number of bytes to accept, including the handshake, or None for no limit."""
        self.received = 0
        """The number of bytes received so far, before decryption."""
        self._above = above
        self._names = security.names
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        context = security.server if server else security.client
        name = host if context.check_hostname else None
        self._tls: ssl.SSLObject | None = context.wrap_bio(
            self._incoming, self._outgoing, server_side=server, server_hostname=name
        )
        self._is_established = False
        self._pending_writes: list[bytes] = []
        self._failure: LinkError | None = None
        self._closing = False

    def has_certificate_of(self, node: int) -> bool:
        """Returns whether the other end's certificate belongs to this node ID. It is False before the handshake."""
        try:
            certificate = self._tls.getpeercert() if self._tls and self._is_established else None
            return bool(certificate) and self._names(node, *names_in(cast(dict[str, Any], certificate)))
        except ValueError:  # a name in the certificate is not valid text
            return False

    # --- called by the TCP transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._below = cast(asyncio.Transport, transport)
        self._above.connection_made(self)
        self._advance()

    def data_received(self, data: bytes) -> None:
        self.received += len(data)
        if self._closing:
            return
        if self.bytes_max is not None and self.received > self.bytes_max:
            self._fail(LinkError(f"more than {self.bytes_max} bytes before authentication"))
            return
        self._incoming.write(data)
        self._advance()

    def eof_received(self) -> None:
        if not self._closing:
            self._above.eof_received()
        self._below.close()

    def connection_lost(self, exc: Exception | None) -> None:
        self._closing = True
        self._tls = None
        self._pending_writes.clear()
        self._above.connection_lost(self._failure or exc)
        self._above = asyncio.Protocol()  # This breaks the reference cycle with the upper protocol.

    def pause_writing(self) -> None:
        self._above.pause_writing()

    def resume_writing(self) -> None:
        self._above.resume_writing()

    # --- called by the upper protocol

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self._closing or self._tls is None:
            return
        if not self._is_established:
            self._pending_writes.append(bytes(data))
            return
        self._tls.write(data)
        self._flush()

    def write_eof(self) -> None:
        self._below.write_eof()

    def close(self) -> None:
        self._closing = True
        self._below.close()

    def abort(self) -> None:
        self._closing = True
        self._below.abort()

    def is_closing(self) -> bool:
        return self._closing or self._below.is_closing()

    def refuse_plaintext(self) -> None:
        """Sends a TLS alert and closes, which tells a dialler without TLS that this port requires it."""
        self._below.write(_ALERT)
        self.close()

    def get_write_buffer_size(self) -> int:
        return self._below.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._below.get_extra_info(name, default)

    def pause_reading(self) -> None:
        self._below.pause_reading()

    def resume_reading(self) -> None:
        self._below.resume_reading()

    # ---

    def _advance(self) -> None:
        """Continues the handshake, and passes all data that can be decrypted to the upper protocol."""
        try:
            if not self._is_established:
                self._handshake()
            while self._tls is not None and not self._closing:
                data = self._tls.read(READ_BYTES)
                if not data:  # the peer sent close_notify
                    self.eof_received()
                    return
                self._above.data_received(data)
        except ssl.SSLWantReadError:
            self._flush()
        except ssl.SSLError as error:
            self._fail(explain_ssl_error(error))

    def _handshake(self) -> None:
        if self._tls is None:
            return
        self._tls.do_handshake()
        self._is_established = True
        for data in self._pending_writes:
            self._tls.write(data)
        self._pending_writes.clear()
        self._flush()

    def _flush(self) -> None:
        if not self._closing and self._outgoing.pending:
            self._below.write(self._outgoing.read())

    def _fail(self, failure: LinkError) -> None:
        self._failure = self._failure or failure
        self._flush()  # sends the alert to the other end
        if self.bytes_max is None:
            self.abort()  # a graceful close could wait a long time for unsent data
        else:
            self.close()  # the handshake timeout limits how long this takes


def mark_authenticated(transport: asyncio.BaseTransport) -> None:
    """Lifts the limit on received bytes, once the other end has authenticated."""
    if isinstance(transport, TlsStream):
        transport.bytes_max = None


def has_certificate_of(transport: asyncio.BaseTransport, node: int) -> bool:
    """Returns whether the other end's certificate belongs to this node ID. Without TLS it is always True."""
    return not isinstance(transport, TlsStream) or transport.has_certificate_of(node)


def require_certificate_of(transport: asyncio.BaseTransport, node: int) -> None:
    """Raises UntrustedCertificateError unless the other end's certificate belongs to this node ID."""
    if not has_certificate_of(transport, node):
        raise UntrustedCertificateError(f"its certificate does not name node {node}")
