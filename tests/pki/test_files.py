"""Tests which certificate files are accepted, the errors for the others, and the detection of changes."""

import base64
import codecs
import os
import random
import re
import warnings
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.utils import CryptographyDeprecationWarning

from lockd.pki.checks import CertificateError
from lockd.pki.files import FileWatcher, Material, read
from lockd.pki.x509 import make_ca, make_node
from lockd.raft.transport.tls import contexts
from tests.pki import forge
from tests.pki.forge import CLIENT, SERVER, Forged
from tests.support.certificates import CertificateAuthority


@dataclass
class Files:
    """Manages a node's CA, certificate and key files in one directory."""

    folder: Path

    @property
    def paths(self) -> tuple[Path, Path, Path]:
        return self.folder / "ca.crt", self.folder / "node.crt", self.folder / "node.key"

    def write(self, ca: bytes, cert: bytes, key: bytes) -> Files:
        for path, content in zip(self.paths, (ca, cert, key), strict=True):
            path.write_bytes(content)
        self.paths[2].chmod(0o600)
        return self

    def of(self, ca: Forged, node: Forged) -> Files:
        return self.write(ca.cert, node.cert, node.key)

    def read(self, host: str = "127.0.0.1", id: int = 1, **how: Any) -> Material:
        return read(*self.paths, id, host, **how)

    def refusal(self, host: str = "127.0.0.1", id: int = 1) -> str:
        with pytest.raises(CertificateError) as raised:
            self.read(host, id)
        assert str(self.folder) in str(raised.value)
        return str(raised.value)


@pytest.fixture
def files(tmp_path: Path) -> Files:
    return Files(tmp_path)


def test_certificates_issued_by_lockd_load_without_warnings(tmp_path: Path) -> None:
    authority = CertificateAuthority(tmp_path)
    cert, key = authority.node(1, days=100)
    found = read(authority.ca, cert, key, 1, "127.0.0.1")
    assert (found.ca, found.cert, found.key) == (authority.ca.read_bytes(), cert.read_bytes(), key.read_bytes())
    assert timedelta(days=99) < found.expires - datetime.now(UTC) <= timedelta(days=100)
    assert (len(bytes.fromhex(found.fingerprint)), found.warnings) == (32, ())
    assert "PRIVATE" not in repr(found)


# ---- what will do


ROOT = forge.authority()


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("names", "uses", "host"),
    [
        (("127.0.0.1",), (SERVER, CLIENT), "127.0.0.1"),
        (("db1.example",), (SERVER, CLIENT), "DB1.example"),
        (("urn:lockd:node:1", "*.example"), None, "db1.example"),
        (("urn:lockd:node:1", "urn:other", "::1"), (SERVER, CLIENT), "0:0:0:0:0:0:0:1"),
        (("fe80::1",), None, "fe80::1%eth0"),
        (("urn:lockd:node:1", "db1"), None, "0.0.0.0"),
    ],
)
def test_certificates_from_third_party_cas_are_accepted(files: Files, names, uses, host: str) -> None:
    assert files.of(ROOT, forge.node(ROOT, names, uses=uses)).read(host)


def test_node_certificate_chain_expires_no_later_than_its_intermediate_ca(files: Files) -> None:
    between = forge.authority("between", ROOT, days=(-1, 20))
    node = forge.node(between)
    found = files.write(ROOT.cert, node.cert + between.cert, node.key).read()
    assert found.expires == between.certificate.not_valid_after_utc, "the first of the chain to expire"
    assert 'node.crt: the intermediate certificate "between" expires on ' in found.warnings[0]


def test_bundle_of_expired_and_new_cas_is_accepted(files: Files) -> None:
    expired, new = forge.authority("old", days=(-9, -1)), forge.authority("new")
    node = forge.node(new)
    assert files.write(expired.cert + ROOT.cert + new.cert, node.cert, node.key).read()


def test_cas_with_the_same_name_need_key_identifiers(files: Files) -> None:
    """lockd's CAs are distinguished by their key identifiers. Without those, OpenSSL picks the first."""
    old, new = make_ca("one"), make_ca("one")
    node = make_node(new, 1, ["127.0.0.1"])
    assert files.write(old.cert + new.cert, node.cert, node.key).read()
    plain = forge.authority("root")
    forged = forge.node(plain)
    said = files.write(ROOT.cert + plain.cert, forged.cert, forged.key).refusal()
    assert said.endswith("would be refused by peers and clients: certificate signature failure")


@pytest.mark.slow
def test_expiring_certificate_causes_a_warning(files: Files) -> None:
    files.of(ROOT, forge.node(ROOT, days=(-1, 40)))
    (warning,) = files.read().warnings  # the authority has 30 days
    assert "tls.ca: " in warning
    assert "in 29 days. All certificates that it issued expire with it." in warning
    lasting = forge.authority(days=(-1, 100))
    files.of(lasting, forge.node(lasting, days=(-1, 40)))
    assert files.read().warnings == ()
    (warning,) = files.read(now=datetime.now(UTC) + timedelta(days=39.5), cluster="my nodes.yml").warnings
    assert "node.crt expires on " in warning
    assert ", within a day. " in warning
    assert warning.endswith("lockd certs node --cluster 'my nodes.yml' --id 1 --renew")


def test_group_writable_key_causes_a_warning(files: Files) -> None:
    lasting = forge.authority(days=(-1, 100))
    files.of(lasting, forge.node(lasting, days=(-1, 40))).paths[2].chmod(0o660)
    (warning,) = files.read().warnings
    assert warning.startswith("tls.key: ")
    assert warning.endswith("node.key is accessible to its group (mode 0660)")


# ---- what will not


@pytest.mark.parametrize(("place", "field"), [(0, "tls.ca"), (1, "tls.cert"), (2, "tls.key")])
def test_error_for_an_unreadable_tls_file_names_the_setting_and_path(files: Files, place: int, field: str) -> None:
    path = files.of(ROOT, forge.node(ROOT)).paths[place]
    path.unlink()
    assert files.refusal() == f"{field}: {path}: No such file or directory"
    path.mkdir(mode=0o700)
    assert files.refusal() == f"{field}: {path}: Is a directory"


@pytest.mark.parametrize("content", [b"", b"nothing of the kind", b"\xff\x00"])
@pytest.mark.parametrize(
    ("place", "message"),
    [
        (0, "tls.ca: {} contains no PEM certificate"),
        (1, "tls.cert: {} contains no PEM certificate"),
        (2, "tls.key: {} contains no PEM private key"),
    ],
)
def test_file_without_pem_content_is_refused(files: Files, content: bytes, place: int, message: str) -> None:
    path = files.of(ROOT, forge.node(ROOT)).paths[place]
    path.write_bytes(content)
    assert files.refusal() == message.format(path)


@pytest.mark.slow
def test_truncated_certificate_or_key_is_refused(files: Files) -> None:
    node = forge.node(ROOT)
    for place, pem in ((1, node.cert), (2, node.key)):
        begin = pem.index(b"\n")
        for cut in range(0, len(pem) - 2, 7):
            files.of(ROOT, node).paths[place].write_bytes(pem[:cut])
            assert (" is cut off: " if cut >= begin else " contains no PEM ") in files.refusal()


def saved_by_others(clean: bytes) -> dict[str, bytes]:
    """Returns variants of a PEM file as people, editors and Windows tools save it."""
    text = clean.decode()
    return {
        "a byte-order mark": codecs.BOM_UTF8 + clean,
        "UTF-16": text.encode("utf-16"),
        "line ends of Windows": clean.replace(b"\n", b"\r\n"),
        "line ends of old Macs": clean.replace(b"\n", b"\r"),
        "no line end at the end": clean.strip(),
        "blanks around the lines": text.replace("\n", " \n  ").encode(),
        "comments in latin-1": "# Zürich\n".encode("latin-1") + clean + b"issued by ops\n",
    }


@pytest.mark.slow_but_first
@pytest.mark.parametrize("way", saved_by_others(b""))
def test_pem_files_saved_by_other_editors_load_identically(files: Files, way: str) -> None:
    node = forge.node(ROOT)
    clean = files.of(ROOT, node).read()
    saved = [saved_by_others(content)[way] for content in (ROOT.cert, node.cert, node.key)]
    found = files.write(*saved).read()
    assert found == clean
    assert contexts(found.ca, found.cert, found.key)


def test_concatenated_pem_files_are_accepted(files: Files) -> None:
    node, other = forge.node(ROOT), forge.authority("other")
    clean = files.of(ROOT, node).read()
    both = node.cert.strip() + node.key  # without a line end between the two
    assert files.write(ROOT.cert, both, both).read() == clean
    assert files.write(codecs.BOM_UTF8 + other.cert + codecs.BOM_UTF8 + ROOT.cert, node.cert, node.key).read()


@pytest.mark.parametrize("half", [b"-----BEGIN CERTIFICATE-----\n", ROOT.cert[:300]], ids=["header", "half"])
def test_truncated_trailing_certificate_is_refused(files: Files, half: bytes) -> None:
    node = forge.node(ROOT)
    for place, name in enumerate(("ca.crt", "node.crt", "node.key")):
        path = files.of(ROOT, node).paths[place]
        path.write_bytes(path.read_bytes() + half)
        assert files.refusal().endswith(f"{name} is cut off: a block has no -----END CERTIFICATE-----")


def test_der_certificate_is_refused_with_advice_to_convert(files: Files) -> None:
    node = forge.node(ROOT)
    der = node.certificate.public_bytes(Encoding.DER)
    assert "node.crt is binary (DER): convert it to PEM" in files.write(ROOT.cert, der, node.key).refusal()


def test_damaged_certificate_is_refused(files: Files) -> None:
    damaged = b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
    assert files.write(ROOT.cert, damaged, forge.node(ROOT).key).refusal().endswith("a damaged certificate")


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_loading_randomly_corrupted_certificate_files_raises_only_certificate_error(tmp_path: Path, seed: int) -> None:
    """Parts of a certificate are decoded late, some of them by OpenSSL; no damage may come out as another error."""
    rng = random.Random(seed)
    authority = CertificateAuthority(tmp_path)
    paths = (authority.ca, *authority.node(1))
    whole = [path.read_bytes() for path in paths]
    refused = 0
    for _ in range(150):
        place = rng.randrange(3)
        begin, body, end = re.fullmatch(rb"(-+BEGIN.*?-+\n)(.*)(-+END.*)", whole[place], re.DOTALL).groups()  # type: ignore[union-attr]
        der = bytearray(base64.b64decode(body))
        for _ in range(rng.randint(1, 4)):
            der[rng.randrange(len(der))] = rng.randrange(256)
        paths[place].write_bytes(begin + base64.encodebytes(der) + end)
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", CryptographyDeprecationWarning)  # of serial numbers below zero
            try:
                read(*paths, 1, "127.0.0.1")
            except CertificateError:
                refused += 1
        paths[place].write_bytes(whole[place])
    assert refused > 100


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (b"\xa0\x03\x02\x01\x02", b"\xa0\x03\x02\x01\x7c"),  # its version
        (b"\x06\x03\x55\x1d\x25", b"\x06\x03\x55\x1d\x11"),  # the extension for its uses: names again
        (b"\x0c\x04root", b"\x0c\x04\xff\xffot"),  # its issuer
    ],
)
def test_certificate_with_damaged_field_is_refused(files: Files, old: bytes, new: bytes) -> None:
    node = forge.node(ROOT)
    der = node.certificate.public_bytes(Encoding.DER)
    assert old in der
    damaged = (
        b"-----BEGIN CERTIFICATE-----\n" + base64.encodebytes(der.replace(old, new)) + b"-----END CERTIFICATE-----\n"
    )
    assert files.write(ROOT.cert, damaged, node.key).refusal().endswith("node.crt contains a damaged certificate")


def test_error_lists_at_most_five_trusted_cas(files: Files) -> None:
    others = b"".join(forge.authority(f"other {number}").cert for number in range(7))
    node = forge.node(ROOT)
    said = files.write(others, node.cert, node.key).refusal()
    assert '"other 4" and 2 more. Intermediate' in said


@pytest.mark.parametrize("mode", [0o644, 0o604, 0o602])
def test_key_accessible_to_all_users_is_refused(files: Files, mode: int) -> None:
    path = files.of(ROOT, forge.node(ROOT)).paths[2]
    path.chmod(mode)
    assert files.refusal() == f"tls.key: {path} is accessible to all users (mode {mode:04o}); run: chmod 600 {path}"


def test_encrypted_key_is_refused(files: Files) -> None:
    node = forge.node(ROOT)
    assert "is encrypted" in files.write(ROOT.cert, node.cert, node.encrypted_key()).refusal()


def test_key_of_another_certificate_is_refused(files: Files) -> None:
    node = forge.node(ROOT)
    assert "does not match the certificate" in files.write(ROOT.cert, node.cert, forge.node(ROOT).key).refusal()
    said = files.write(ROOT.cert, ROOT.cert + node.cert, node.key).refusal()
    assert "the node's certificate must be first in that file" in said


def test_ed25519_key_is_refused(files: Files) -> None:
    assert "is neither an EC nor an RSA key" in files.of(ROOT, forge.node(ROOT, private=forge.ed25519_key())).refusal()


def test_certificate_from_untrusted_ca_is_refused(files: Files) -> None:
    said = files.of(forge.authority("other"), forge.node(ROOT)).refusal()
    assert 'its issuer is "root", and the trusted CAs are "other"' in said
    said = files.of(forge.authority("root"), forge.node(ROOT)).refusal()
    assert "the CA of that name has a different key" in said


def test_issuer_that_is_not_a_ca_is_refused(files: Files) -> None:
    no_authority = forge.authority(is_ca=False)
    assert "may not issue certificates" in files.of(no_authority, forge.node(no_authority)).refusal()


def test_missing_or_untrusted_intermediate_is_refused(files: Files) -> None:
    between = forge.authority("between", ROOT)
    node = forge.node(between)
    said = files.of(ROOT, node).refusal()
    assert 'its issuer is "between", and the trusted CAs are "root". Intermediate certificates go after' in said
    files.write(forge.authority("other").cert, node.cert + between.cert, node.key)
    assert 'the intermediate certificate "between" was not issued by a CA' in files.refusal()


def test_circular_certificate_chain_is_refused(files: Files) -> None:
    one = forge.authority("one", ROOT)
    two = forge.authority("two", one)
    one_again = forge.authority("one", two, private=one.private)
    node = forge.node(one)
    said = files.write(forge.authority("other").cert, node.cert + one_again.cert + two.cert, node.key).refusal()
    assert "was not issued by a CA" in said


def test_chain_exceeding_path_length_is_refused(files: Files) -> None:
    narrow = forge.authority("narrow", path_length=0)
    between = forge.authority("between", narrow)
    node = forge.node(between)
    said = files.write(narrow.cert, node.cert + between.cert, node.key).refusal()
    assert said.endswith("node.crt would be refused by peers and clients: path length constraint exceeded")


def test_expired_or_not_yet_valid_certificates_are_refused(files: Files) -> None:
    said = files.of(ROOT, forge.node(ROOT, days=(-9, -1))).refusal()
    assert "node.crt expired at 2" in said
    assert "`lockd certs node --renew`" in said
    assert "check this host's clock" in files.of(ROOT, forge.node(ROOT, days=(1, 9))).refusal()
    old = forge.authority("old", days=(-9, -1))
    assert 'ca.crt: the CA "old" expired at 2' in files.of(old, forge.node(old)).refusal()
    between = forge.authority("between", ROOT, days=(-9, -1))
    node = forge.node(between)
    files.write(ROOT.cert, node.cert + between.cert, node.key)
    assert 'node.crt: the intermediate certificate "between" expired at 2' in files.refusal()


@pytest.mark.parametrize(("uses", "missing"), [((SERVER,), "clientAuth"), ((CLIENT,), "serverAuth")])
def test_certificate_missing_a_key_usage_is_refused(files: Files, uses, missing: str) -> None:
    assert f"does not allow {missing}" in files.of(ROOT, forge.node(ROOT, uses=uses)).refusal()


@pytest.mark.parametrize(
    ("names", "host", "message"),
    [
        ((), "db1", "its names are none; they must include urn:lockd:node:1 or db1"),
        (("db2",), "db1", "does not identify node 1: its names are db2; they must include urn:lockd:node:1 or db1"),
        (("urn:lockd:node:2", "db1"), "db1", "they must include urn:lockd:node:1"),
        (("urn:lockd:client:x", "db1"), "db1", "they must include urn:lockd:node:1"),
        (("urn:lockd:node:11", "db1"), "db1", "they must include urn:lockd:node:1"),
        (("urn:lockd:node:1", "db2"), "db1", "does not include the DNS name db1, at which clients reach node 1"),
        (("urn:lockd:node:1", "10.0.0.2"), "10.0.0.1", "does not include the IP address 10.0.0.1"),
        (("urn:lockd:node:1", "*.example"), "a.b.example", "does not include the DNS name a.b.example"),
        (("urn:lockd:node:1", "*"), "db1", "does not include the DNS name db1"),
        (("urn:lockd:node:1",), "0.0.0.0", "does not include the IP address 0.0.0.0"),
        (("urn:lockd:node:2", "db1"), "::", "they must include urn:lockd:node:1"),
    ],
)
def test_certificate_for_another_node_is_refused(files: Files, names: tuple[str, ...], host: str, message: str) -> None:
    assert message in files.of(ROOT, forge.node(ROOT, names)).refusal(host)


def test_dns_name_does_not_match_an_ip_address(files: Files) -> None:
    node = forge.node(ROOT, ("urn:lockd:node:1", "x127.0.0.1"))
    assert "does not include the IP address 127.0.0.1" in files.of(ROOT, node).refusal()


# ---- changes


def test_file_watcher_reports_a_change_on_first_check(files: Files) -> None:
    watched = FileWatcher(files.of(ROOT, forge.node(ROOT)).paths)
    assert [watched.changed() for _ in range(3)] == [True, False, False]


def put(path: Path, content: bytes) -> None:
    """Replaces a file with a new one that always has the same modification time."""
    other = path.with_name("other")
    other.write_bytes(content)
    os.utime(other, ns=(1, 1))
    os.replace(other, path)


CHANGES: list[tuple[str, Callable[[Path], object]]] = [
    ("written in place", lambda path: path.write_bytes(b"longer than before")),
    ("replaced", lambda path: put(path, b"x")),
    ("replaced by one of the same size and time", lambda path: put(path, b"y")),
    ("another mode", lambda path: path.chmod(0o640)),
    ("removed", lambda path: path.unlink()),
    ("there again", lambda path: path.write_bytes(b"back")),
]


def test_file_watcher_reports_each_change_once(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_bytes(b"content")
    watched = FileWatcher([tmp_path / "another", path])
    watched.changed()
    for what, change in CHANGES:
        change(path)
        assert watched.changed(), what
        assert not watched.changed(), what


def test_file_watcher_detects_a_retargeted_symlink(tmp_path: Path) -> None:
    """Kubernetes swaps secrets this way: node.key links to ..data/node.key, and ..data to a dated directory."""
    for day in ("monday", "tuesday"):
        (tmp_path / day).mkdir()
        (tmp_path / day / "node.key").write_bytes(b"the same")
        os.utime(tmp_path / day / "node.key", ns=(1, 1))
    (tmp_path / "..data").symlink_to("monday")
    (tmp_path / "node.key").symlink_to("..data/node.key")
    watched = FileWatcher([tmp_path / "node.key"])
    watched.changed()
    (tmp_path / "new").symlink_to("tuesday")
    os.replace(tmp_path / "new", tmp_path / "..data")
    assert watched.changed()
    assert not watched.changed()
