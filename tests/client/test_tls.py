"""Tests the client against a node that requires TLS and an access token."""

import asyncio
import re
import socket
import ssl
import threading
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from lockd_client import (
    AsyncLockdClient,
    InvalidArgument,
    LockdClient,
    LockdError,
    LockLost,
    OutcomeUnknown,
    Unauthenticated,
    Unavailable,
)
from lockd_client.proto import lockd_pb2
from tests.client.fake_node import Fail, FakeNode
from tests.client.grpc_layer import certificates
from tests.client.guard import Guard
from tests.client.secured import LONG_S, OTHER, TOKEN, UNAUTHENTICATED, replace, used
from tests.support.certificates import CertificateAuthority
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.ports import free_port


def arrived(node: FakeNode) -> set[str | None]:
    """Returns the operations that the node received on streams."""
    return {operation.WhichOneof("what") for message in node.messages for operation in message.operations}


# ---- what travels


def test_client_sends_the_access_token_with_every_rpc(node: FakeNode, authority: CertificateAuthority) -> None:
    node.state.events.append(lockd_pb2.Event(revision=1, token=7))
    with LockdClient(port=node.port, token=TOKEN, cacert=authority.ca) as client:
        assert client.try_lock("a", ttl=30)
        assert client.Lock("b")
        assert client.status(node.endpoint).node_id == 1
        assert next(client.watch(from_revision=1)).token == 7
    assert {token for _, token in node.guard.seen} == {TOKEN}
    assert {path.rpartition("/")[2] for path, _ in node.guard.seen} == {"Stream", "Lock", "Status", "Watch"}


def test_asyncio_client_sends_the_access_token_with_every_rpc(node: FakeNode, authority: CertificateAuthority) -> None:
    node.state.events.append(lockd_pb2.Event(revision=1, token=7))

    async def use() -> None:
        async with AsyncLockdClient(port=node.port, token=TOKEN, cacert=authority.ca) as client:
            assert await client.try_lock("a", ttl=30)
            assert await client.Lock("b")
            assert (await client.status(node.endpoint)).node_id == 1
            watch = client.watch(from_revision=1)
            assert (await anext(watch)).token == 7
            await watch.aclose()  # type: ignore[attr-defined]  # it is a generator

    asyncio.run(use())
    assert {token for _, token in node.guard.seen} == {TOKEN}
    assert {path.rpartition("/")[2] for path, _ in node.guard.seen} == {"Stream", "Lock", "Status", "Watch"}


def test_client_certificate_is_accepted(authority: CertificateAuthority) -> None:
    cert, key = authority.client("ann")
    with (
        FakeNode(guard=Guard(tls=authority.node(1), client_ca=authority.ca)) as node,
        LockdClient(port=node.port, cacert=authority.ca, cert=cert, key=key) as client,
    ):
        assert client.try_lock("a", ttl=30)


@pytest.mark.skipif(not socket.has_ipv6, reason="needs IPv6")
@pytest.mark.parametrize("endpoint", ["[::1]", "[0:0:0:0:0:0:0:1]", "[::0001]"])
def test_ipv6_address_matches_the_certificate_in_any_notation(authority: CertificateAuthority, endpoint: str) -> None:
    with (
        FakeNode(host="[::1]", guard=Guard(tls=authority.node(1, "::1"))) as node,
        LockdClient(endpoints=[f"{endpoint}:{node.port}"], cacert=authority.ca) as client,
    ):
        assert client.try_lock("a", ttl=30)


def test_client_without_cacert_connects_in_clear_text(monkeypatch: pytest.MonkeyPatch) -> None:
    with FakeNode(guard=Guard(tokens={TOKEN})) as node:
        monkeypatch.setenv("LOCKD_TOKEN", TOKEN)
        with LockdClient(port=node.port) as client:
            assert client.try_lock("a", ttl=30)


def test_client_reconnects_over_tls_to_a_node_that_was_down(authority: CertificateAuthority) -> None:
    port = free_port()
    with LockdClient(endpoints=[f"127.0.0.1:{port}"], cacert=authority.ca, token=TOKEN, timeout=LONG_S) as client:
        with pytest.raises(Unavailable):
            client.status(f"127.0.0.1:{port}")
        with FakeNode(port=port, guard=Guard(tokens={TOKEN}, tls=authority.node(1))):
            assert not client.is_locked("report")


# ---- what does not fit together ends at once, in words


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes clients give up sooner on a server that closes their connections."""
    monkeypatch.setattr("lockd_client._rpc.channel_pool.GIVE_UP_AFTER_S", 0.2)


def failing(node: FakeNode, **credentials: Any) -> list[Unavailable]:
    """Makes calls with both clients, and returns their errors."""
    with LockdClient(port=node.port, timeout=LONG_S, **credentials) as client:
        with pytest.raises(Unavailable) as blocking:
            client.try_lock("a", ttl=30)
        with pytest.raises(Unavailable):
            client.status(node.endpoint)
        with pytest.raises(Unavailable) as cursor:
            next(client.watch())

    async def use() -> Unavailable:
        async with AsyncLockdClient(port=node.port, timeout=LONG_S, **credentials) as client:
            with pytest.raises(Unavailable) as refused:
                await client.try_lock("a", ttl=30)
            return refused.value

    assert node.seen == []
    return [blocking.value, cursor.value, asyncio.run(use())]


def test_certificate_from_an_untrusted_ca_is_rejected(node: FakeNode, tmp_path: Path) -> None:
    for error in failing(node, cacert=CertificateAuthority(tmp_path / "other").ca):
        assert "TLS handshake failed: its certificate was not issued by a trusted CA" in str(error)
        assert "nothing was changed" in str(error)


def test_expired_server_certificate_is_reported_as_expired(authority: CertificateAuthority) -> None:
    short = authority.node(2, days=1e-9)
    with FakeNode(guard=Guard(tls=short)) as node:
        for error in failing(node, cacert=authority.ca):
            assert "TLS handshake failed: its certificate has expired" in str(error)


def test_certificate_for_another_host_is_rejected(authority: CertificateAuthority) -> None:
    with FakeNode(guard=Guard(tls=authority.node(2, "db1.example.org"))) as node:
        for error in failing(node, cacert=authority.ca):
            assert "TLS handshake failed: its certificate is for another name or address" in str(error)


def issued_files(folder: Path, ca_key: str, **options: Any) -> tuple[Path, Path, Path]:
    """Writes a CA's certificate, and a certificate for 127.0.0.1 from that CA with its key. Returns their paths."""
    ca = certificates.authority(key=ca_key)
    own = certificates.issue(ca, names=("IP:127.0.0.1",), **options)
    cacert, cert, key = folder / "ca.crt", folder / "own.crt", folder / "own.key"
    cacert.write_bytes(ca.pem)
    cert.write_bytes(own.pem)
    key.write_bytes(own.key_pem)
    return cacert, cert, key


WEAK_KEY = ("RSA 2048", {"key": "RSA 1024"}, "has a key that is too weak .*: reissue it with a P-256 or RSA-3072 key")
WEAK_HASH = ("RSA 2048", {"weak_hash": "SHA-1"}, ".*signed with a hash that is too weak .*: reissue it with SHA-256")
WEAK_CA = ("RSA 1024", {"key": "P-256"}, "comes from a CA whose key is too weak .*: replace that CA")


@pytest.mark.parametrize(("ca_key", "options", "advice"), [WEAK_KEY, WEAK_HASH, WEAK_CA], ids=["key", "hash", "CA"])
def test_error_says_what_is_too_weak_in_the_certificate_of_a_server(
    tmp_path: Path, ca_key: str, options: dict[str, str], advice: str
) -> None:
    cacert, cert, key = issued_files(tmp_path, ca_key, **options)
    with FakeNode(guard=Guard(tls=(cert, key))) as node:
        for error in failing(node, cacert=cacert):
            assert re.search(f"{node.endpoint}.*TLS handshake failed: its certificate {advice}", str(error))


@pytest.mark.parametrize("has_memfd", [True, False])
@pytest.mark.parametrize(("ca_key", "options", "advice"), [WEAK_KEY, WEAK_HASH], ids=["key", "hash"])
def test_error_says_what_is_too_weak_in_the_certificate_of_the_client(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ca_key: str, options: dict[str, str], advice: str, has_memfd: bool
) -> None:
    if not has_memfd:
        monkeypatch.delattr("lockd_client._runtime.memory_files.create")
    cacert, cert, key = issued_files(tmp_path, ca_key, **options)
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_cert_chain(cert, key)
    except ssl.SSLError:
        with pytest.raises(InvalidArgument, match=f"the certificate in cert: {re.escape(str(cert))} {advice}"):
            LockdClient(cacert=cacert, cert=cert, key=key)
    else:  # OpenSSL 3.6 leaves the signature for the server to judge, and the client adds no rule of its own.
        assert "weak_hash" in options
        LockdClient(cacert=cacert, cert=cert, key=key).close()


def test_error_suggests_omitting_cacert_if_the_node_has_no_tls(authority: CertificateAuthority) -> None:
    with FakeNode() as node:
        for error in failing(node, cacert=authority.ca):
            assert "TLS handshake failed: the node does not use TLS on this port: omit cacert" in str(error)


@pytest.mark.slow
@pytest.mark.usefixtures("impatient")
def test_error_suggests_setting_cacert_if_the_node_requires_tls(node: FakeNode) -> None:
    for error in failing(node):
        assert "the node closed the connection immediately: if it requires TLS, set cacert" in str(error)
        assert "the node may be full: check connections_max" in str(error)


@pytest.mark.slow
@pytest.mark.usefixtures("impatient")
def test_missing_or_untrusted_client_certificate_is_reported(authority: CertificateAuthority, tmp_path: Path) -> None:
    cert, key = CertificateAuthority(tmp_path / "other").client("eve")
    with FakeNode(guard=Guard(tls=authority.node(1), client_ca=authority.ca)) as node:
        for error in failing(node, cacert=authority.ca):
            assert "TLS handshake failed: if the node requires a client certificate, set cert and key" in str(error)
        for error in failing(node, cacert=authority.ca, cert=cert, key=key):
            assert "TLS handshake failed: the node may not accept this client's certificate" in str(error)


def test_tls_client_skips_a_node_without_tls(node: FakeNode, authority: CertificateAuthority) -> None:
    with (
        FakeNode(1, state=node.state) as plain,
        LockdClient(endpoints=[plain.endpoint, node.endpoint], token=TOKEN, cacert=authority.ca) as client,
    ):
        assert client.try_lock("a", ttl=30)


# ---- a node that does not know the caller


def test_unknown_access_token_raises_unauthenticated_immediately(
    node: FakeNode, authority: CertificateAuthority
) -> None:
    with LockdClient(port=node.port, timeout=LONG_S, token=OTHER, cacert=authority.ca) as client:
        for call in (
            lambda: client.try_lock("a", ttl=30),
            lambda: client.Lock("a"),
            lambda: client.status(node.endpoint),
            lambda: next(client.watch()),
            lambda: client.lock("a").acquire(),
        ):
            with pytest.raises(Unauthenticated, match="Check the access token .*LOCKD_TOKEN") as refused:
                call()
            assert refused.value.reason == "UNAUTHENTICATED"
            assert OTHER not in "".join(traceback.format_exception(refused.value)) + repr(refused.value)
    assert node.seen == []


def test_revoked_token_raises_unauthenticated(
    node: FakeNode, authority: CertificateAuthority, token_file: Path
) -> None:
    with LockdClient(port=node.port, timeout=LONG_S, token_file=token_file, cacert=authority.ca) as client:
        assert client.try_lock("a", ttl=30)
        node.guard.tokens = set()
        node.break_streams(UNAUTHENTICATED, "UNAUTHENTICATED")
        with pytest.raises(Unauthenticated):
            client.is_locked("a")
        with pytest.raises(Unauthenticated):
            client.is_locked("a")


@pytest.mark.slow
def test_access_token_revocation_fails_pending_reads_and_leaves_write_outcomes_unknown(
    node: FakeNode, authority: CertificateAuthority
) -> None:
    """A read is reported as rejected, but a write may have taken effect."""
    with LockdClient(port=node.port, timeout=LONG_S, token=TOKEN, cacert=authority.ca) as client:
        client.status()
        node.before += [node.hang, node.hang]
        ends: list[Exception] = []

        def use(call: Callable[[], object]) -> None:
            try:
                call()
            except LockdError as error:
                ends.append(error)

        calls = [lambda: client.try_lock("a", ttl=30), lambda: client.is_locked("a")]
        threads = [threading.Thread(target=use, args=(call,)) for call in calls]
        for thread in threads:
            thread.start()
        eventually(lambda: arrived(node) == {"status", "lock", "is_locked"})
        node.guard.tokens = set()
        node.break_streams(UNAUTHENTICATED, "UNAUTHENTICATED")
        for thread in threads:
            thread.join()
        node.resume()
    assert {type(error) for error in ends} == {OutcomeUnknown, Unauthenticated}


def test_event_watch_survives_access_token_revocation_only_if_the_token_was_replaced(
    node: FakeNode, authority: CertificateAuthority, token_file: Path
) -> None:
    node.state.events.append(lockd_pb2.Event(revision=1, token=7))
    with LockdClient(port=node.port, timeout=LONG_S, token_file=token_file, cacert=authority.ca) as client:
        watch = client.watch(from_revision=1)
        assert next(watch).token == 7
        node.guard.tokens = {OTHER}
        replace(token_file, OTHER)
        node.state.events.append(lockd_pb2.Event(revision=2, token=8))
        node.after.append(Fail(UNAUTHENTICATED, "UNAUTHENTICATED"))
        assert next(watch).token == 8
        node.state.events.append(lockd_pb2.Event(revision=3, token=9))
        assert next(watch).token == 9
        assert used(node, OTHER, "Watch")
        node.guard.tokens = set()
        node.after.append(Fail(UNAUTHENTICATED, "UNAUTHENTICATED"))
        with pytest.raises(Unauthenticated):
            next(watch)


@pytest.mark.slow
def test_lock_is_lost_when_its_access_token_is_revoked(node: FakeNode, authority: CertificateAuthority) -> None:
    with LockdClient(port=node.port, timeout=LONG_S, token=TOKEN, cacert=authority.ca) as client:
        lock = client.lock("a", ttl=2)
        lock.acquire()
        node.guard.tokens = set()
        node.break_streams(UNAUTHENTICATED, "UNAUTHENTICATED")
        assert lock.lost.wait(TIMEOUT_S)
        with pytest.raises(LockLost):
            lock.check()
