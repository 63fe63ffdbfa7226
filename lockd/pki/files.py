"""The files of a node's certificates: read and checked as one, and watched for changes.

What goes wrong often has a check of its own here, whose message says what to do. What is left is found by OpenSSL, in
a handshake of the node with itself: a certificate that the node's peers would refuse is refused before it is used.
"""

import shlex
import ssl
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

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

_TURNS = 4
"""Of each end; a handshake needs two."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Material:
    """Files that fit together, in PEM. fingerprint: SHA-256 of the node's certificate, in hexadecimal digits.

    expires: when the first certificate of the chain does; ending: which one, and how to replace it.
    warnings: to be said whenever it is taken into use.
    """

    ca: bytes
    cert: bytes
    key: bytes = field(repr=False)
    expires: datetime
    ending: tuple[str, str]
    fingerprint: str
    warnings: tuple[str, ...] = ()

    def reminder(self, now: datetime) -> str:
        """That it expires soon, and what to do; empty where it does not."""
        left = self.expires - now
        if left >= EXPIRES_SOON:
            return ""
        what, how = self.ending
        days = f"in {left.days} days" if left.days > 0 else "within a day" if left.days == 0 else "and is not valid now"
        return f"{what} expires on {self.expires:%Y-%m-%d}, {days}. {how}"


def read(
    ca: Path, cert: Path, key: Path, id: int, host: str, *, now: datetime | None = None, cluster: str = "FILE"
) -> Material:
    """For node `id`, which the cluster's file has at `host`. now: by default the system's time. cluster: the path of
    that file, for what people are told to type.

    Raises CertificateError where a file cannot be read, or they are not what a node needs. What is returned is what
    was checked: no file is read twice.
    """
    now = datetime.now(UTC) if now is None else now
    pem_ca, pem_cert, (pem_key, warnings) = _content(ca, CA), _content(cert, CERT), _private_content(key)
    authorities, certificates = _certificates(pem_ca, ca, CA), _certificates(pem_cert, cert, CERT)
    own = certificates[0]
    _check_fit(own, cert, pem_key, key)
    chain = checks.chain(own, certificates[1:], authorities, cert=str(cert), ca=str(ca))
    ending = checks.check_validity(chain, now, cert=str(cert), ca=str(ca))
    checks.check_uses(own, str(cert))
    checks.check_names(own, id, host, str(cert))
    _shake_hands_alone(pem_ca, pem_cert, pem_key, cert)
    material = Material(
        ca=pem_ca,
        cert=pem_cert,
        key=pem_key,
        expires=ending.at,
        ending=(f"{ending.field}: {ending.what}", _how_to_replace(ending, id, cluster)),
        fingerprint=own.fingerprint(hashes.SHA256()).hex(),
        warnings=warnings,
    )
    reminder = material.reminder(now)
    return replace(material, warnings=(*warnings, reminder)) if reminder else material


def _how_to_replace(ending: checks.Ending, id: int, cluster: str) -> str:
    if ending.field == CA:
        return (
            "All certificates that it issued end with it. To make the next one: lockd certs init next. "
            'docs/security.md says under "Renewing" how nodes and clients go over to it'
        )
    if ending.place:
        return "Whoever issued it has to issue another"
    return f"To replace it while the node runs: lockd certs node --cluster {shlex.quote(cluster)} --id {id} --renew"


def standing(ca: bytes, certificate: bytes) -> tuple[datetime, bool]:
    """When somebody's certificate expires, or the authority that issued it if that is sooner; and whether one of those
    in ca has issued it. Both in PEM. OpenSSL believed it, and may read what cannot be read here: it is taken as valid.
    """
    try:
        own = x509.load_pem_x509_certificate(certificate)
        issuers = [each for each in x509.load_pem_x509_certificates(ca) if checks.has_issued(each, own)]
        last = max((each.not_valid_after_utc for each in issuers), default=own.not_valid_after_utc)
        return min(own.not_valid_after_utc, last), bool(issuers)
    except _UNREADABLE:
        return datetime.max.replace(tzinfo=UTC), False


class Watched:
    """Whether files have changed since they were last asked about. It costs a stat of each.

    A file is followed through symbolic links, so that it has changed when a link on its way leads elsewhere.
    """

    def __init__(self, paths: Iterable[Path]) -> None:
        self._paths = tuple(paths)
        self._seen: tuple[object, ...] | None = None

    def changed(self) -> bool:
        """True the first time. Read the files after asking: what changes while they are read is seen next time."""
        found = tuple(map(_state, self._paths))
        changed, self._seen = found != self._seen, found
        return changed


def _state(path: Path) -> object:
    """Another one after each change of the content or of who may read it, also while it cannot be read."""
    try:
        found = path.stat()
    except OSError as error:
        return error.errno
    return found.st_dev, found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns


# ---- one file


def _content(path: Path, field: str) -> bytes:
    try:
        return _pem(path.read_bytes(), "CERTIFICATE", path, field)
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
        found = x509.load_pem_x509_certificates(pem)
        _ = (
            [(each.subject, each.issuer, each.extensions) for each in found],
            found[0].public_key(),
        )  # decoded when asked
    except _UNREADABLE as error:
        what = "a certificate that is damaged" if b"-----BEGIN CERTIFICATE-----" in pem else "no certificate in PEM"
        raise CertificateError(field, f"{path} holds {what}") from error
    return found


def _check_fit(own: x509.Certificate, cert: Path, pem_key: bytes, key: Path) -> None:
    try:
        found = load_pem_private_key(pem_key, None)
    except TypeError as error:
        raise CertificateError(
            KEY, f"{key} is encrypted; a node needs it without a passphrase: openssl pkey -in {key} -out FILE"
        ) from error
    except (ValueError, UnsupportedAlgorithm) as error:
        raise CertificateError(KEY, f"{key} holds no private key in PEM") from error
    if not isinstance(found, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey):
        raise CertificateError(KEY, f"{key} is neither an EC nor an RSA key, and gRPC takes no other")
    if own.public_key() != found.public_key():
        raise CertificateError(
            KEY, f"{key} does not fit the certificate in {cert}; the node's own certificate is the first one there"
        )


# ---- OpenSSL's own view


def _shake_hands_alone(pem_ca: bytes, pem_cert: bytes, pem_key: bytes, cert: Path) -> None:
    """TLS between the node and itself, in memory. Each end asks for the other's certificate."""
    try:
        ends = [_end(side, pem_ca, pem_cert, pem_key) for side in (ssl.PROTOCOL_TLS_SERVER, ssl.PROTOCOL_TLS_CLIENT)]
        to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
        server = ends[0].wrap_bio(to_server, to_client, server_side=True)
        client = ends[1].wrap_bio(to_client, to_server)
        for end in (client, server) * _TURNS:
            with suppress(ssl.SSLWantReadError):
                end.do_handshake()
    except ssl.SSLCertVerificationError as error:
        raise CertificateError(CERT, f"{cert} would be refused by peers and clients: {error.verify_message}") from error
    except ssl.SSLError as error:
        raise CertificateError(CERT, f"{cert} cannot be used: {error.reason or error}") from error
    except (OSError, ValueError) as error:
        raise CertificateError(CERT, f"{cert} cannot be used: {error}") from error


def _end(side: int, ca: bytes, cert: bytes, key: bytes) -> ssl.SSLContext:
    context = ssl.SSLContext(side)
    context.check_hostname = False  # the names are checked with messages of their own
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(cadata=ca.decode())
    load_chain(context, cert, key, password="")  # never asks for one on a terminal
    return context
