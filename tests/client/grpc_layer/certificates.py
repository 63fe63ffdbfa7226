"""Creates certificates with properties that lockd's own CA would never give them."""

import functools
import ipaddress
import ssl
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import count
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import dsa, ec, ed25519, padding, rsa
from cryptography.x509.oid import NameOID

HOST = "node.lockd.test"

_RSA_SIGNATURE = bytes.fromhex("06092a864886f70d0101")  # The next byte of this object identifier names the hash.
_WEAK_HASHES = {"MD5": (b"\x04", hashes.MD5()), "SHA-1": (b"\x05", hashes.SHA1())}
_CURVES: dict[str, Any] = {"P-192": ec.SECP192R1, "P-256": ec.SECP256R1, "P-384": ec.SECP384R1, "P-521": ec.SECP521R1}
_serials = count(1)


@dataclass
class Identity:
    """A certificate in PEM, with its subject and its key."""

    pem: bytes
    subject: x509.Name
    key: Any

    @property
    def key_pem(self) -> bytes:
        encoding, form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
        return bytes(self.key.private_bytes(encoding, form, serialization.NoEncryption()))


def new_key(kind: str) -> Any:
    if kind == "DSA":
        return dsa.generate_private_key(1024)
    if kind.startswith("RSA"):
        return _rsa_key(int(kind.removeprefix("RSA ")))
    return ed25519.Ed25519PrivateKey.generate() if kind == "Ed25519" else ec.generate_private_key(_CURVES[kind]())


@functools.cache
def _rsa_key(bits: int) -> Any:
    if bits >= 1024:
        return rsa.generate_private_key(65537, bits)
    primes = (number for number in count((3 << bits // 2 - 2) + 1, 2) if pow(2, number - 1, number) == 1)
    p, q = next(primes), next(primes)  # The library refuses to generate so small a key.
    d = pow(65537, -1, (p - 1) * (q - 1))
    public = rsa.RSAPublicNumbers(65537, p * q)
    return rsa.RSAPrivateNumbers(p, q, d, d % (p - 1), d % (q - 1), pow(q, -1, p), public).private_key()


def key_usage(*allowed: str) -> x509.KeyUsage:
    names = "digital_signature content_commitment key_encipherment data_encipherment key_agreement key_cert_sign"
    return x509.KeyUsage(**{name: name in allowed for name in f"{names} crl_sign encipher_only decipher_only".split()})


IS_CA = x509.BasicConstraints(ca=True, path_length=None)
SIGNS_CERTIFICATES = key_usage("key_cert_sign")


def authority(issuer: Identity | None = None, *, extensions=(IS_CA, SIGNS_CERTIFICATES), **options: Any) -> Identity:
    return issue(issuer, names=(), common_name=f"CA {next(_serials)}", extensions=extensions, **options)


def issue(
    issuer: Identity | None,
    *,
    names: tuple[str, ...] = (f"DNS:{HOST}",),
    common_name: str = "node",
    key: str = "P-256",
    days: tuple[int, int] = (-1, 1),
    extensions: tuple[x509.ExtensionType, ...] = (),
    weak_hash: str = "",
) -> Identity:
    """Returns a certificate, which is self-signed if it has no issuer. A `weak_hash` needs an RSA signer."""
    private_key = new_key(key)
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])
    signer = issuer or Identity(b"", subject, private_key)
    start, end = (datetime.now(UTC) + timedelta(days=day) for day in days)
    builder = x509.CertificateBuilder(signer.subject, subject, private_key.public_key(), next(_serials), start, end)
    if names:
        builder = builder.add_extension(x509.SubjectAlternativeName(map(_general_name, names)), critical=False)
    for extension in extensions:
        builder = builder.add_extension(extension, critical=False)
    signed = builder.sign(signer.key, None if isinstance(signer.key, ed25519.Ed25519PrivateKey) else hashes.SHA256())
    der = signed.public_bytes(serialization.Encoding.DER)
    if weak_hash:  # The library refuses to sign a certificate with these.
        suffix, algorithm = _WEAK_HASHES[weak_hash]
        old, new = _RSA_SIGNATURE + b"\x0b", _RSA_SIGNATURE + suffix
        signature = signer.key.sign(signed.tbs_certificate_bytes.replace(old, new), padding.PKCS1v15(), algorithm)
        der = der.replace(old, new).replace(signed.signature, signature)
    return Identity(ssl.DER_cert_to_PEM_cert(der).encode(), subject, private_key)


def _general_name(text: str) -> x509.GeneralName:
    kind, _, value = text.partition(":")
    if kind == "IP":
        return x509.IPAddress(ipaddress.ip_address(value))
    if kind == "RID":
        return x509.RegisteredID(x509.ObjectIdentifier(value))
    if kind == "URI":
        return x509.UniformResourceIdentifier(value)
    return x509.RFC822Name(value) if kind == "email" else x509.DNSName(value)
