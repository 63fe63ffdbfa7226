"""Checks a node's certificate for common mistakes, each with an error message that says how to fix it."""

from collections.abc import Sequence
from datetime import datetime
from typing import NamedTuple

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from lockd.pki.names import CLIENT, NODE, canonical_host, identifies_node, is_ip, node_uri

CHAIN_MAX = 10
NAMES_MAX = 5


_TIME = "%Y-%m-%d %H:%M UTC"


class CertificateError(Exception):
    """A certificate or key cannot be used. The message names the field of cluster.yml, the file and the problem."""

    def __init__(self, field: str, what: str) -> None:
        super().__init__(f"{field}: {what}")
        self.field = field
        self.what = what


def chain(
    own: x509.Certificate,
    others: Sequence[x509.Certificate],
    cas: Sequence[x509.Certificate],
    *,
    cert: str,
    ca: str,
) -> list[x509.Certificate]:
    """Builds the chain from the node's certificate, through the intermediates in `others`, to a trusted CA.

    If several CAs match, the one that expires last is chosen, because the old CA stays in the file after a rotation.
    `cert` and `ca` are file names for messages. Raises CertificateError if there is no chain.
    """
    path = [own]
    while len(path) < CHAIN_MAX:
        issuers = [candidate for candidate in cas if has_issued(candidate, path[-1])]
        if issuers:
            return [*path, max(issuers, key=lambda candidate: candidate.not_valid_after_utc)]
        intermediate = next(
            (candidate for candidate in others if candidate not in path and has_issued(candidate, path[-1])), None
        )
        if intermediate is None:
            break
        path.append(intermediate)
    last = path[-1]
    what = f"{cert} " if last == own else f"{cert}: the intermediate certificate {_name(last.subject)} "
    if any(candidate.subject == last.issuer for candidate in cas):
        why = "the CA of that name has a different key, may not issue certificates, or uses an unsupported signature"
    else:
        more = len(cas) - NAMES_MAX
        why = f"the trusted CAs are {', '.join(_name(candidate.subject) for candidate in cas[:NAMES_MAX])}"
        why += f" and {more} more" if more > 0 else ""
    raise CertificateError(
        "tls.cert",
        f"{what}was not issued by a CA in {ca}: its issuer is {_name(last.issuer)}, and {why}. Intermediate "
        "certificates go after the node's own certificate in its file",
    )


def has_issued(issuer: x509.Certificate, issued: x509.Certificate) -> bool:
    """Returns whether `issuer` is a CA that signed `issued` directly."""
    try:
        issued.verify_directly_issued_by(issuer)
        constraints = _extension(issuer, x509.BasicConstraints)
    except ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm:
        return False
    return constraints is not None and constraints.ca


class Expiry(NamedTuple):
    """Identifies the certificate in a chain that expires first."""

    at: datetime
    position: int
    """The certificate's position in the chain, where 0 is the node's own certificate."""
    field: str
    what: str


def check_validity(chain: Sequence[x509.Certificate], now: datetime, *, cert: str, ca: str) -> Expiry:
    """Returns the certificate of the chain that expires first. In a tie the issuer wins, because it limits the others.

    Raises CertificateError if a certificate has expired or is not valid yet.
    """
    expiries = []
    for position, certificate in enumerate(chain):
        field, what = "tls.cert", cert
        if position == len(chain) - 1:
            field, what = "tls.ca", f"{ca}: the CA {_name(certificate.subject)}"
        elif position:
            what = f"{cert}: the intermediate certificate {_name(certificate.subject)}"
        if certificate.not_valid_after_utc <= now:
            renew = "; renew it" if position else "; renew it, with `lockd certs node --renew` if lockd created it"
            raise CertificateError(field, f"{what} expired at {certificate.not_valid_after_utc.strftime(_TIME)}{renew}")
        if certificate.not_valid_before_utc > now:
            raise CertificateError(
                field,
                f"{what} is valid only from {certificate.not_valid_before_utc.strftime(_TIME)}, but the time here is "
                f"{now.strftime(_TIME)}; check this host's clock",
            )
        expiries.append(Expiry(certificate.not_valid_after_utc, position, field, what))
    return min(reversed(expiries), key=lambda expiry: expiry.at)


def check_uses(own: x509.Certificate, cert: str) -> None:
    """Checks that a node certificate allows both server and client authentication, or raises CertificateError.

    A certificate without the extended key usage extension allows every use.
    """
    uses = _extension(own, x509.ExtendedKeyUsage)
    if uses is None or ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE in uses:
        return
    for use, name, why in (
        (ExtendedKeyUsageOID.SERVER_AUTH, "serverAuth", "a node requires it to serve clients and peers"),
        (ExtendedKeyUsageOID.CLIENT_AUTH, "clientAuth", "a node requires it to connect to its peers"),
    ):
        if use not in uses:
            raise CertificateError("tls.cert", f"{cert} does not allow {name} (extended key usage), and {why}")


def check_names(own: x509.Certificate, id: int, host: str, cert: str) -> None:
    """Checks that a certificate identifies this node and names the host that clients connect to.

    Raises CertificateError otherwise. Clients never connect to 0.0.0.0 or ::, so for those hosts any name in the
    certificate is accepted.
    """
    uris, names, addresses = subject_names(own)
    expected_host = canonical_host(host)
    if expected_host in ("0.0.0.0", "::"):  # noqa: S104  # compared, not bound
        expected_host = min(names | addresses, default=host)
    listed = ", ".join(sorted(uris | names | addresses)) or "none"
    if not identifies_node(id, expected_host, uris, names | addresses):
        ours = any(uri.startswith((NODE, CLIENT)) for uri in uris)
        needs = node_uri(id) if ours else f"{node_uri(id)} or {host}"
        raise CertificateError(
            "tls.cert", f"{cert} does not identify node {id}: its names are {listed}; they must include {needs}"
        )
    wildcard = f"*.{expected_host.partition('.')[2]}"
    if expected_host not in (addresses if is_ip(expected_host) else names) and (
        is_ip(expected_host) or wildcard not in names
    ):
        kind = "IP address" if is_ip(expected_host) else "DNS name"
        raise CertificateError(
            "tls.cert",
            f"{cert} does not include the {kind} {host}, at which clients reach node {id}; its names are {listed}",
        )


def subject_names(certificate: x509.Certificate) -> tuple[frozenset[str], frozenset[str], frozenset[str]]:
    """Returns the subject alternative names as three sets: URIs, lower-case DNS names and IP addresses."""
    names = _extension(certificate, x509.SubjectAlternativeName)
    if names is None:
        return frozenset(), frozenset(), frozenset()
    return (
        frozenset(names.get_values_for_type(x509.UniformResourceIdentifier)),
        frozenset(name.lower() for name in names.get_values_for_type(x509.DNSName)),
        frozenset(str(address) for address in names.get_values_for_type(x509.IPAddress)),
    )


def _extension[ExtensionT: x509.ExtensionType](
    certificate: x509.Certificate, kind: type[ExtensionT]
) -> ExtensionT | None:
    try:
        return certificate.extensions.get_extension_for_class(kind).value
    except x509.ExtensionNotFound:
        return None


def _name(name: x509.Name) -> str:
    common = [str(each.value) for each in name.get_attributes_for_oid(NameOID.COMMON_NAME)]
    return f'"{common[0] if common else name.rfc4514_string()}"'
