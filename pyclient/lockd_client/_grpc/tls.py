"""Encrypts a connection, and verifies the server's certificate.

OpenSSL verifies the chain, and decides which algorithms are strong enough, with the defaults of this host's Python.
Only the names in the certificate are checked here, by gRPC's rules.

A session works on buffers rather than on the socket. So no data hides from the selector, and nothing is ever written
unasked, not even when a forked child discards its copy of a session.
"""

import ipaddress
import socket
import ssl
from dataclasses import dataclass, field
from typing import Any

from lockd_client._config import files
from lockd_client._grpc.calls import Cause, ConnectionFailed

RECORD_BYTES = 16 * 1024

# These are OpenSSL's X509_V_ERR_* codes, for which Python has no constants.
_CAUSES_BY_VERIFY_CODE = {9: Cause.NOT_YET_VALID, 10: Cause.EXPIRED}
_WEAKNESSES_BY_VERIFY_CODE = {66: "EE_KEY_TOO_SMALL", 67: "CA_KEY_TOO_SMALL", 68: "CA_MD_TOO_WEAK"}

_CAUSES_BY_REASON = {
    "WRONG_VERSION_NUMBER": Cause.NOT_TLS,
    "RECORD_LAYER_FAILURE": Cause.NOT_TLS,  # OpenSSL 3.2 and later can report this instead.
    "TLSV1_ALERT_NO_APPLICATION_PROTOCOL": Cause.NOT_HTTP2,
}


def new_context(cacert: str) -> ssl.SSLContext:
    """Returns a context that trusts only these certificates, which may also be those of intermediate CAs.

    `ssl.create_default_context()` is stricter, and would refuse a CA without key usage.
    truststore replaces `ssl.SSLContext` with a subclass that also trusts the system's CAs, and so breaks its setters.
    """
    standard: Any = next(kind for kind in ssl.SSLContext.__mro__ if kind.__module__ == "ssl")
    context: ssl.SSLContext = standard(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False  # See is_issued_for().
    standard.__base__.verify_flags.__set__(context, context.verify_flags | ssl.VERIFY_X509_PARTIAL_CHAIN)
    context.set_alpn_protocols(["h2"])
    context.load_verify_locations(cadata=cacert)
    return context


@dataclass(frozen=True, slots=True)
class Pem:
    """The contents of a client's TLS files, and a context that has loaded them. `key` is set if `cert` is."""

    context: ssl.SSLContext = field(repr=False, compare=False)
    cacert: bytes
    cert: bytes | None = None
    key: bytes | None = field(default=None, repr=False)

    def wrap(self, connection: socket.socket, host: str) -> ssl.SSLSocket:
        """Starts TLS on a blocking socket, for a caller that has no poller. Raises OSError or ConnectionFailed."""
        host = host.partition("%")[0]
        wrapped = self.context.wrap_socket(connection, server_hostname=host.rstrip("."))
        if not is_issued_for(wrapped.getpeercert() or {}, host):
            wrapped.close()
            raise ConnectionFailed(Cause.WRONG_NAME, f"{host} is not in the certificate")
        return wrapped

    def __reduce__(self) -> tuple[object, ...]:
        """Pickles the contents for the renewal process, which may be unable to read the files."""
        return _loaded, (self.cacert, self.cert, self.key)


def _loaded(cacert: bytes, cert: bytes | None, key: bytes | None) -> Pem:
    context = new_context(cacert.decode())
    if cert and key:
        files.load_chain(context, cert, key, password="")
    return Pem(context, cacert, cert, key)


class TlsSession:
    """The client's side of one TLS connection. Its methods raise ConnectionFailed."""

    def __init__(self, context: ssl.SSLContext, host: str) -> None:
        self.is_established = False
        self.has_ended = False
        self._host = host.partition("%")[0]  # An IPv6 zone means nothing to the server.
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._session = context.wrap_bio(self._incoming, self._outgoing, server_hostname=self._host.rstrip("."))
        self._shake_hands()

    def encrypt(self, data: bytes) -> bytes:
        """Returns the bytes for the server, which include those of the handshake."""
        if data:
            try:
                self._session.write(data)
            except ssl.SSLError as error:
                raise ConnectionFailed(Cause.CLOSED, _describe(error)) from None
        return self._outgoing.read()

    def decrypt(self, data: bytes) -> bytes:
        """Handles bytes from the server, and returns all the plain text that is complete."""
        self._incoming.write(data)
        if not self.is_established:
            self._shake_hands()
        parts = []
        try:
            while self.is_established and self._incoming.pending and not self.has_ended:
                parts.append(self._session.read(RECORD_BYTES))
                self.has_ended = not parts[-1]
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:  # With TLS 1.3, this is how a server rejects the client's certificate.
            raise ConnectionFailed(Cause.CLOSED, _describe(error)) from None
        return b"".join(parts)

    def _shake_hands(self) -> None:
        try:
            self._session.do_handshake()
        except ssl.SSLWantReadError:
            return
        except ssl.SSLCertVerificationError as error:
            cause = _CAUSES_BY_VERIFY_CODE.get(error.verify_code, Cause.UNTRUSTED)
            weakness = _WEAKNESSES_BY_VERIFY_CODE.get(error.verify_code)
            raise ConnectionFailed(cause, weakness or f"{error.reason}: {error.verify_message}") from None
        except ssl.SSLError as error:
            raise ConnectionFailed(_CAUSES_BY_REASON.get(error.reason, Cause.TLS_FAILED), _describe(error)) from None

        if not is_issued_for(self._session.getpeercert() or {}, self._host):
            raise ConnectionFailed(Cause.WRONG_NAME, f"{self._host} is not in the certificate")
        if self._session.selected_alpn_protocol() != "h2":
            raise ConnectionFailed(Cause.NOT_HTTP2, "the server does not offer HTTP/2")
        self.is_established = True


def is_issued_for(certificate: dict[str, Any], host: str) -> bool:
    """Returns whether a certificate names a host.

    Unlike OpenSSL, gRPC accepts an IP address that is listed as a DNS name, and an underscore under a wildcard. It uses
    the common name only if the certificate has no alternative name of any kind.
    """
    alternatives = certificate.get("subjectAltName", ())
    names = [name for kind, name in alternatives if kind == "DNS"]
    if address := _ip_address(host):
        return host in names or any(_ip_address(name) == address for kind, name in alternatives if kind == "IP Address")
    if not alternatives:
        names = [name for part in certificate.get("subject", ()) for kind, name in part if kind == "commonName"][:1]
    return any(_matches(name.lower().removesuffix("."), host.lower().removesuffix(".")) for name in names)


def _matches(pattern: str, host: str) -> bool:
    """Returns whether a name or wildcard matches a host. A wildcard stands for one label, and not in `*.com`."""
    domain = host.partition(".")[2]
    return pattern == host or (pattern == f"*.{domain}" and "." in domain)


def _ip_address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(text.strip())
    except ValueError:
        return None


def _describe(error: ssl.SSLError) -> str:
    return getattr(error, "reason", None) or str(error)
