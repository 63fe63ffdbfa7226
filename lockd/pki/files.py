"""Reads and checks a node's CA, certificate and key files together, and watches them for changes.

Common mistakes have their own checks, whose messages say what to do. The rest are found by a TLS handshake of the node
with itself, so a certificate that peers would reject is rejected before it is used.
"""

import math
import shlex
import ssl
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from lockd.pki import checks
from lockd.pki.checks import CertificateError
from lockd.private_files import NotPrivate, load_chain, read_private
from lockd_client._config import files

CA, CERT, KEY = "tls.ca", "tls.cert", "tls.key"

EXPIRES_SOON = timedelta(days=30)

_UNREADABLE = (
    ValueError,
    UnsupportedAlgorithm,
    x509.DuplicateExtension,
    x509.InvalidVersion,
    x509.UnsupportedGeneralNameType,
)

_HANDSHAKE_STEPS = 4
"""The self-test lets each side advance its handshake this many times. Two would be enough."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Material:
    """Contains a node's CA certificates, certificate and private key in PEM, after they have been checked together."""

    ca: bytes
    cert: bytes
    key: bytes = field(repr=False)
    expires: datetime
    """The time at which the first certificate in the chain expires."""
    expiry_advice: tuple[str, str]
    """Two phrases for the expiry warning: which certificate expires first, and how to replace it."""
    fingerprint: str
    """The SHA-256 hash of the node's certificate, in hexadecimal."""
    warnings: tuple[str, ...] = ()
    """The warnings to log whenever these files are put into use."""

    def reminder(self, now: datetime) -> str:
        """Returns a warning with renewal instructions if the chain expires soon, and an empty string otherwise."""
        left = self.expires - now
        if left >= EXPIRES_SOON:
            return ""
        what, how = self.expiry_advice
        if left.days > 0:
            days = f"in {left.days} days"
        elif left.days == 0:
            days = "within a day"
        else:
            days = "and is not valid now"
        return f"{what} expires on {self.expires:%Y-%m-%d}, {days}. {how}"


def read(
    ca: Path, cert: Path, key: Path, id: int, host: str, *, now: datetime | None = None, cluster: str = "FILE"
) -> Material:
    """Reads and checks the TLS files of node `id`, whose host in cluster.yml is `host`.

    `cluster` is the path of that file, for use in suggested commands. `now` defaults to the current time. Each file is
    read only once, so the result is exactly what was checked. Raises CertificateError if a file is unreadable or
    unsuitable.
    """
    now = datetime.now(UTC) if now is None else now
    pem_ca = _content(ca, CA)
    pem_cert = _content(cert, CERT)
    pem_key, warnings = _private_content(key)
    cas, certificates = _certificates(pem_ca, ca, CA), _certificates(pem_cert, cert, CERT)
    own = certificates[0]
    _check_key_matches(own, cert, pem_key, key)
    chain = checks.chain(own, certificates[1:], cas, cert=str(cert), ca=str(ca))
    expiry = checks.check_validity(chain, now, cert=str(cert), ca=str(ca))
    checks.check_uses(own, str(cert))
    checks.check_names(own, id, host, str(cert))
    _test_handshake(pem_ca, pem_cert, pem_key, cert)
    material = Material(
        ca=pem_ca,
        cert=pem_cert,
        key=pem_key,
        expires=expiry.at,
        expiry_advice=(f"{expiry.field}: {expiry.what}", _how_to_replace(expiry, id, cluster)),
        fingerprint=own.fingerprint(hashes.SHA256()).hex(),
        warnings=warnings,
    )
    reminder = material.reminder(now)
    return replace(material, warnings=(*warnings, reminder)) if reminder else material


def _how_to_replace(expiry: checks.Expiry, id: int, cluster: str) -> str:
    if expiry.field == CA:
        return (
            "All certificates that it issued expire with it. To create a new CA, run: lockd certs init next. "
            "See docs/operations/security.md for how to move nodes and clients to it"
        )
    if expiry.position:
        return "Ask its issuer for a new one"
    return f"To replace it while the node runs: lockd certs node --cluster {shlex.quote(cluster)} --id {id} --renew"


class CertStatus(NamedTuple):
    """Contains the result of checking a client certificate. It ignores intermediate ones, because gRPC hides them."""

    expires: float
    """The Unix time at which the certificate, or the CA that issued it, expires."""
    is_issued: bool
    """True if a trusted CA issued the certificate directly."""


def client_cert_status(ca: bytes, certificate: bytes) -> CertStatus:
    """Returns when a client certificate or its CA expires, and whether a CA in `ca` issued it. Both are in PEM.

    OpenSSL has already accepted the certificate. If it cannot be parsed here, it is treated as never expiring.
    """
    try:
        own = x509.load_pem_x509_certificate(certificate)
        issuers = [each for each in x509.load_pem_x509_certificates(ca) if checks.has_issued(each, own)]
        last = max((each.not_valid_after_utc for each in issuers), default=own.not_valid_after_utc)
        return CertStatus(min(own.not_valid_after_utc, last).timestamp(), bool(issuers))
    except _UNREADABLE:
        return CertStatus(math.inf, is_issued=False)


class FileWatcher:
    """Detects changes to a set of files, at the cost of one stat() per file.

    Symbolic links are followed, so a file also counts as changed when a link on its path is redirected.
    """

    def __init__(self, paths: Iterable[Path]) -> None:
        self._paths = tuple(paths)
        self._seen: tuple[object, ...] | None = None

    def changed(self) -> bool:
        """Returns whether a file has changed since the last call. The first call returns True.

        Read the files after this call, so that a change made while they are being read is detected next time.
        """
        signatures = tuple(map(_file_signature, self._paths))
        changed, self._seen = signatures != self._seen, signatures
        return changed


def _file_signature(path: Path) -> object:
    """Returns a value that changes whenever the file's content or permissions do, or the errno if stat() fails."""
    try:
        stats = path.stat()
    except OSError as error:
        return error.errno
    return stats.st_dev, stats.st_ino, stats.st_size, stats.st_mtime_ns, stats.st_ctime_ns


# ---- reading one file


def _content(path: Path, field: str) -> bytes:
    try:
        return _pem(files.read(path), "CERTIFICATE", path, field)
    except OSError as error:
        raise CertificateError(field, f"{path}: {error.strerror}") from error


def _private_content(path: Path) -> tuple[bytes, tuple[str, ...]]:
    try:
        content, warnings = read_private(path)
    except NotPrivate as error:
        raise CertificateError(KEY, str(error)) from error
    except OSError as error:
        raise CertificateError(KEY, f"{path}: {error.strerror}") from error
    return _pem(content, "PRIVATE KEY", path, KEY), tuple(f"{KEY}: {warning}" for warning in warnings)


def _pem(content: bytes, kind: str, path: Path, field: str) -> bytes:
    try:
        return files.pem(content, kind)
    except files.BadFile as error:
        raise CertificateError(field, f"{path} {error}") from error


def _certificates(pem: bytes, path: Path, field: str) -> list[x509.Certificate]:
    try:
        certificates = x509.load_pem_x509_certificates(pem)
        # These fields are parsed lazily, so access them now to detect damage.
        _ = [(each.subject, each.issuer, each.extensions) for each in certificates], certificates[0].public_key()
    except _UNREADABLE as error:
        what = "a damaged certificate" if b"-----BEGIN CERTIFICATE-----" in pem else "no PEM certificate"
        raise CertificateError(field, f"{path} contains {what}") from error
    return certificates


def _check_key_matches(own: x509.Certificate, cert: Path, pem_key: bytes, key: Path) -> None:
    try:
        private_key = load_pem_private_key(pem_key, None)
    except TypeError as error:
        raise CertificateError(
            KEY, f"{key} is encrypted; a node needs it without a passphrase: openssl pkey -in {key} -out FILE"
        ) from error
    except (ValueError, UnsupportedAlgorithm) as error:
        raise CertificateError(KEY, f"{key} contains no PEM private key") from error
    if not isinstance(private_key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey):
        raise CertificateError(KEY, f"{key} is neither an EC nor an RSA key, and gRPC supports no other type")
    if own.public_key() != private_key.public_key():
        raise CertificateError(
            KEY, f"{key} does not match the certificate in {cert}; the node's certificate must be first in that file"
        )


# ---- the self-test with OpenSSL


def _test_handshake(pem_ca: bytes, pem_cert: bytes, pem_key: bytes, cert: Path) -> None:
    """Runs a mutual TLS handshake of the node with itself, in memory. Raises CertificateError if it fails."""
    try:
        contexts = [
            _context(side, pem_ca, pem_cert, pem_key) for side in (ssl.PROTOCOL_TLS_SERVER, ssl.PROTOCOL_TLS_CLIENT)
        ]
        to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
        server = contexts[0].wrap_bio(to_server, to_client, server_side=True)
        client = contexts[1].wrap_bio(to_client, to_server)
        for end in (client, server) * _HANDSHAKE_STEPS:
            with suppress(ssl.SSLWantReadError):
                end.do_handshake()
    except ssl.SSLCertVerificationError as error:
        raise CertificateError(CERT, f"{cert} would be refused by peers and clients: {error.verify_message}") from error
    except ssl.SSLError as error:
        raise CertificateError(CERT, f"{cert} cannot be used: {error.reason or error}") from error
    except (OSError, ValueError) as error:
        raise CertificateError(CERT, f"{cert} cannot be used: {error}") from error


def _context(side: int, ca: bytes, cert: bytes, key: bytes) -> ssl.SSLContext:
    context = ssl.SSLContext(side)
    context.check_hostname = False  # check_names() does this, with better messages.
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(cadata=ca.decode())
    load_chain(context, cert, key, password="")  # An empty password prevents a prompt on the terminal.
    return context
