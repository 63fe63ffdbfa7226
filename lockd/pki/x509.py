"""Generates a certificate authority (CA) and its certificates, for development, tests and small clusters."""

import ipaddress
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from lockd.pki.names import client_uri, node_uri

CLOCK_SKEW = timedelta(minutes=5)
"""Certificates are backdated by this much, because another host's clock may be behind."""

CA_DAYS, NODE_DAYS, CLIENT_DAYS = 3650, 825, 365
"""The default lifetimes of CA, node and client certificates, in days."""

_NEVER = datetime.max.replace(tzinfo=UTC)
_NODE_USES = (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH)  # nodes dial each other
_CLIENT_USES = (ExtendedKeyUsageOID.CLIENT_AUTH,)


@dataclass(frozen=True, slots=True)
class Pair:
    """Contains a certificate and its private key, in PEM."""

    cert: bytes
    key: bytes = field(repr=False)


def make_ca(name: str = "lockd CA", *, days: float = CA_DAYS) -> Pair:
    """Returns a new self-signed CA, which may issue certificates but not intermediate CAs."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = _subject(name)
    builder = (
        _builder(subject, subject, key.public_key(), days)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(signs_certificates=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )
    return _pair(builder.sign(key, hashes.SHA256()), key)


def make_node(ca: Pair, id: int, hosts: Sequence[str], *, days: float = NODE_DAYS) -> Pair:
    """Returns a server and client certificate for a node that is reached at these host names and addresses.

    The certificate expires no later than its CA. Raises CannotIssue if the CA is unusable.
    """
    names = [_host(host) for host in hosts]
    return _issue(ca, f"lockd node {id}", [*names, x509.UniformResourceIdentifier(node_uri(id))], _NODE_USES, days)


def make_client(ca: Pair, name: str, *, days: float = CLIENT_DAYS) -> Pair:
    """Returns a client certificate for this name, which expires no later than its CA. May raise CannotIssue."""
    return _issue(ca, name, [x509.UniformResourceIdentifier(client_uri(name))], _CLIENT_USES, days)


class CannotIssue(Exception):
    """A certificate cannot be issued, usually because the CA's files are unusable. The message says why."""


def _issue(
    ca: Pair, name: str, alternatives: Sequence[x509.GeneralName], uses: Sequence[x509.ObjectIdentifier], days: float
) -> Pair:
    issuer, issuer_key = _load_ca(ca)
    key = ec.generate_private_key(ec.SECP256R1())
    builder = (
        _builder(_subject(name), issuer.subject, key.public_key(), days, no_later_than=issuer.not_valid_after_utc)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(signs_certificates=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(uses), critical=False)
        .add_extension(x509.SubjectAlternativeName(alternatives), critical=False)
        .add_extension(_key_identifier(issuer), critical=False)
    )
    return _pair(builder.sign(issuer_key, hashes.SHA256()), key)


def _load_ca(ca: Pair) -> tuple[x509.Certificate, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey]:
    """Loads a CA's key and the certificate in its file that matches the key.

    Raises CannotIssue if they are unusable.
    """
    try:
        certificates = x509.load_pem_x509_certificates(ca.cert)
        key = load_pem_private_key(ca.key, None)
    except TypeError as error:
        raise CannotIssue("its key is encrypted") from error
    except (ValueError, UnsupportedAlgorithm, x509.InvalidVersion) as error:
        raise CannotIssue("its files are not a PEM certificate and private key") from error
    if not isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey):
        raise CannotIssue("its key is neither an EC nor an RSA key")
    issuer = next((certificate for certificate in certificates if certificate.public_key() == key.public_key()), None)
    if issuer is None:
        raise CannotIssue("its key does not match its certificate")
    if issuer.not_valid_after_utc <= datetime.now(UTC):
        raise CannotIssue(f"it expired at {issuer.not_valid_after_utc:%Y-%m-%d %H:%M UTC}")
    return issuer, key


def _key_identifier(issuer: x509.Certificate) -> x509.AuthorityKeyIdentifier:
    """Returns the authority key identifier for certificates from this issuer.

    It copies the issuer's own subject key identifier if there is one, because OpenSSL treats a different value as a
    different key.
    """
    try:
        own = issuer.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    except x509.ExtensionNotFound:
        key = issuer.public_key()
        assert isinstance(key, ec.EllipticCurvePublicKey | rsa.RSAPublicKey)
        return x509.AuthorityKeyIdentifier.from_issuer_public_key(key)
    return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(own)


def _builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: ec.EllipticCurvePublicKey,
    days: float,
    *,
    no_later_than: datetime = _NEVER,
) -> x509.CertificateBuilder:
    now = datetime.now(UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(min(now, now + timedelta(days=days)) - CLOCK_SKEW)  # Negative days give an expired one.
        .not_valid_after(min(now + timedelta(days=days), no_later_than))
    )


def _subject(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _host(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host.partition("%")[0]))  # Certificates have no IPv6 zones.
    except ValueError:
        return x509.DNSName(host)


def _key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )


def _pair(certificate: x509.Certificate, key: ec.EllipticCurvePrivateKey) -> Pair:
    return Pair(
        certificate.public_bytes(Encoding.PEM), key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    )
