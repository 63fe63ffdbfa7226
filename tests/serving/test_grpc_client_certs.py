"""Tests that a gRPC connection is closed once its client certificate is not trusted, and that others stay open."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any

import grpc
import pytest

from lockd.pki.files import CertStatus, client_cert_status
from lockd.pki.x509 import Pair, make_ca, make_client, make_node
from lockd.serving.errors import Reason, Refused
from lockd.serving.grpc.client_certs import DRAIN_S, ClientCertTracker
from lockd.serving.grpc.sockets import Peer, connected, peer_of
from lockd.serving.grpc.tls import ServerTls
from tests.support.eventually import TIMEOUT_S, async_eventually

OLD, NEW = make_ca("old"), make_ca("new")
NODE = make_node(OLD, 1, ["127.0.0.1"])


class Server:
    """Runs a server that requires client certificates. Ask returns the peer's address, and Watch never ends."""

    def __init__(self, ca: bytes) -> None:
        self.tls = ServerTls(NODE.cert, NODE.key, ca, requires_client_certs=True)
        self.server = grpc.aio.server()
        methods: dict[str, Any] = {
            "Ask": grpc.unary_unary_rpc_method_handler(self._ask),
            "Watch": grpc.unary_stream_rpc_method_handler(self._watch),
        }
        self.server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("test", methods),))
        self.port = self.tls.client_certs.port = self.server.add_secure_port("127.0.0.1:0", self.tls.credentials)

    async def _ask(self, _: bytes, context: Any) -> bytes:
        self.tls.client_certs.check(context.peer(), context.auth_context()["x509_pem_cert"][0])
        return str(context.peer()).encode()

    async def _watch(self, _: bytes, context: Any) -> None:
        await context.write(b"begun")
        await asyncio.Event().wait()

    @asynccontextmanager
    async def guest(self, certificate: Pair) -> AsyncIterator[Guest]:
        credentials = grpc.ssl_channel_credentials(OLD.cert, certificate.key, certificate.cert)
        options = [("grpc.use_local_subchannel_pool", 1)]
        async with grpc.aio.secure_channel(f"127.0.0.1:{self.port}", credentials, options) as channel:
            guest = Guest(channel)
            guest.place = await guest.ask()
            yield guest


class Guest:
    """Represents a client with one connection, on which it also keeps a watch open."""

    def __init__(self, channel: Any) -> None:
        self.ask: Any = lambda: channel.unary_unary("/test/Ask")(b"", wait_for_ready=True, timeout=TIMEOUT_S)
        self.place = b""
        self.watch: Any = channel.unary_stream("/test/Watch")(b"")


@asynccontextmanager
async def serving(ca: bytes) -> AsyncIterator[Server]:
    server = Server(ca)
    await server.server.start()
    try:
        yield server
    finally:
        await server.server.stop(None)


async def test_connections_from_a_removed_ca_close_after_the_grace_period(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = SimpleNamespace(monotonic=lambda: 0.0, time=time.time)
    monkeypatch.setattr("lockd.serving.grpc.client_certs.time", clock)

    async with (
        serving(OLD.cert + NEW.cert) as server,
        server.guest(make_client(OLD, "old")) as old,
        server.guest(make_client(NEW, "new")) as new,
    ):
        for guest in (old, new):
            assert await guest.watch.read() == b"begun"
        server.tls.renew(NODE.cert, NODE.key, NEW.cert)
        clock.monotonic = lambda: DRAIN_S - 0.001
        server.tls.client_certs.sweep()
        assert await old.ask() == old.place, "the connection stays open during the grace period"

        clock.monotonic = lambda: DRAIN_S
        server.tls.client_certs.sweep()
        await async_eventually(old.watch.done)
        assert await old.watch.code() is grpc.StatusCode.UNAVAILABLE
        assert await new.ask() == new.place
        assert not new.watch.done()


async def test_renewing_the_node_certificate_keeps_connections_open(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lockd.serving.grpc.client_certs.DRAIN_S", 0.0)

    async with serving(OLD.cert) as server, server.guest(make_client(OLD, "ann")) as ann:
        server.tls.renew(NODE.cert, NODE.key, OLD.cert)
        server.tls.client_certs.sweep()
        assert await ann.ask() == ann.place
        assert connected(server.port) == {peer_of(ann.place.decode())}


async def test_an_expired_certificate_is_refused_and_its_connection_ends() -> None:
    async with serving(OLD.cert) as server, server.guest(make_client(OLD, "ann")) as ann:
        assert await ann.watch.read() == b"begun"
        guests = server.tls.client_certs
        guests._statuses = {b"": CertStatus(time.time() - 60, True)}
        with pytest.raises(Refused, match="has expired: reconnect") as refused:
            guests.check(ann.place.decode(), b"")
        assert refused.value.reason is Reason.RECONNECT
        guests.sweep()
        assert await asyncio.wait_for(ann.watch.code(), TIMEOUT_S) is grpc.StatusCode.UNAVAILABLE


def test_client_cert_status_reports_trust_and_expiry() -> None:
    soon = make_ca("soon", days=10)
    short, long = make_client(OLD, "a", days=5), make_client(soon, "b", days=5)
    for ca, certificate, days, is_issued in (
        (OLD.cert + soon.cert, short, 5, True),
        (soon.cert, long, 5, True),
        (soon.cert, short, 5, False),
    ):
        standing = client_cert_status(ca, certificate.cert)
        assert standing.is_issued is is_issued
        assert standing.expires == pytest.approx(time.time() + days * 24 * 3600, abs=600)
    damaged = client_cert_status(OLD.cert, short.cert.replace(b"M", b"N", 1))
    assert not damaged.is_issued
    assert damaged.expires > time.time()


@pytest.mark.parametrize(
    ("text", "peer"),
    [
        ("ipv4:10.0.0.1:40000", Peer("10.0.0.1", 40000)),
        ("ipv6:%5B::1%5D:40000", Peer("::1", 40000)),
        ("ipv6:[::ffff:10.0.0.1]:40000", Peer("10.0.0.1", 40000)),
        ("ipv6:%5Bfe80::1%25eth0%5D:40000", Peer("fe80::1", 40000)),
        ("unix:/run/lockd", None),
        ("", None),
    ],
)
def test_client_address_is_parsed_from_a_grpc_peer_string(text: str, peer: Peer | None) -> None:
    assert peer_of(text) == peer


def test_client_cert_tracker_forgets_closed_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lockd.serving.grpc.client_certs.CONNECTIONS_MAX", 4)
    guests = ClientCertTracker(OLD.cert)
    certificate = make_client(OLD, "ann").cert
    for port in range(1, 6):
        guests.check(f"ipv4:127.0.0.1:{port}", certificate)
    guests.sweep()
    assert not guests._certificates
    assert not guests._statuses
