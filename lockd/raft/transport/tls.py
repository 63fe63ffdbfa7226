"""Builds the TLS contexts for peer connections, and turns TLS errors into readable messages. It does no network I/O."""

import ipaddress
import ssl
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from lockd.private_files import load_chain
from lockd.raft.errors import LinkError

NO_TLS: Final = "it does not speak TLS; is tls configured on every node?"
ONLY_TLS: Final = "it speaks TLS and this node does not; is tls configured on every node?"

type Names = Callable[[int, frozenset[str], frozenset[str]], bool]


@dataclass(frozen=True, kw_only=True)
class Security:
    """Contains a node's TLS contexts (see contexts()) and its rule for matching certificates to members.

    `names(node, uris, hosts)` returns whether a certificate with these subject alternative names belongs to that node.
    `hosts` are lower-case DNS names and normalised IP addresses.
    """

    server: ssl.SSLContext
    client: ssl.SSLContext
    names: Names


class UntrustedCertificateError(LinkError):
    """A peer's certificate is not trusted."""


def contexts(ca: bytes, cert: bytes, key: bytes) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """Returns the server and client contexts for mutual TLS 1.3.

    All arguments are PEM without comments. `ca` may hold several CA certificates, and `cert` may be followed by its
    chain. Raises ValueError with a message that names the invalid argument.
    """
    server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    server.num_tickets = 0  # a resumed session skips the certificate check, even if its CA was removed
    client.check_hostname = False  # both ends use Security.names instead
    for context in (server, client):
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.verify_mode = ssl.CERT_REQUIRED
        _load(context, ca, cert, key)
    return server, client


def _load(context: ssl.SSLContext, ca: bytes, cert: bytes, key: bytes) -> None:
    try:
        context.load_verify_locations(cadata=ca.decode())
    except (ssl.SSLError, ValueError) as error:
        raise ValueError("the CA file (ca) does not contain PEM certificates") from error
    if not context.cert_store_stats()["x509_ca"]:
        raise ValueError("the CA file (ca) contains no CA certificate")
    try:
        load_chain(context, cert, key, password=_no_password)
    except ssl.SSLError as error:
        if error.reason == "KEY_VALUES_MISMATCH":
            raise ValueError("the key does not match the certificate") from error
        raise ValueError("the certificate or its key is not in PEM") from error


def _no_password() -> str:
    raise ValueError("the key is encrypted; a node needs one without a password")


def names_in(certificate: Mapping[str, Any]) -> tuple[frozenset[str], frozenset[str]]:
    """Returns the URIs and the hosts among the subject alternative names of a getpeercert() result."""
    alternatives = certificate.get("subjectAltName", ())
    uris = frozenset(value for kind, value in alternatives if kind == "URI")
    domains = {value.lower() for kind, value in alternatives if kind == "DNS"}
    addresses = {str(ipaddress.ip_address(value.strip())) for kind, value in alternatives if kind == "IP Address"}
    return uris, frozenset(domains | addresses)


_NOT_TRUSTED: Final = "it does not trust this node's certificate"

_REASONS: Final = {
    "HTTPS_PROXY_REQUEST": NO_TLS,
    "HTTP_REQUEST": NO_TLS,
    "WRONG_VERSION_NUMBER": NO_TLS,
    "NO_PROTOCOLS_AVAILABLE": "it does not speak TLS 1.3",
    "TLSV1_ALERT_PROTOCOL_VERSION": "it does not speak TLS 1.3",
    "UNSUPPORTED_PROTOCOL": "it does not speak TLS 1.3",
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "it has no certificate",
    "SSLV3_ALERT_BAD_CERTIFICATE": _NOT_TRUSTED,
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": f"{_NOT_TRUSTED}: it has expired",
    "SSLV3_ALERT_CERTIFICATE_UNKNOWN": _NOT_TRUSTED,
    "SSLV3_ALERT_UNSUPPORTED_CERTIFICATE": f"{_NOT_TRUSTED}: it is not valid for this purpose",
    "TLSV13_ALERT_CERTIFICATE_REQUIRED": "it asks for a certificate and this node has none",
    "TLSV1_ALERT_UNKNOWN_CA": f"{_NOT_TRUSTED}: its CA is unknown there",
}

_UNKNOWN_CA: Final = (2, 18, 19, 20, 21)  # OpenSSL's codes: no issuer, self-signed, none of the chain known


def explain_ssl_error(error: ssl.SSLError) -> LinkError:
    """Converts an SSL error into a LinkError that says in plain words what is wrong with the other end."""
    if isinstance(error, ssl.SSLCertVerificationError):
        unknown = error.verify_code in _UNKNOWN_CA
        why = "its CA is unknown here" if unknown else error.verify_message
        return UntrustedCertificateError(f"its certificate is not trusted: {why}")
    reason = error.reason or str(error)  # Python has no name for a code that a newer OpenSSL has added.
    return LinkError(_REASONS.get(reason) or f"TLS failed: {reason.replace('_', ' ').lower()}")
