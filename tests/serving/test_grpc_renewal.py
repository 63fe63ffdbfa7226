"""Tests that a running gRPC server takes up a renewed certificate."""

import grpc
import pytest

from lockd.pki.x509 import make_ca, make_client, make_node
from lockd.serving.grpc.tls import ServerTls
from tests.support.eventually import TIMEOUT_S


async def echo(request: bytes, _: object) -> bytes:
    return request


@pytest.mark.parametrize("requires_client_certs", [False, True])
async def test_client_that_trusts_only_the_new_ca_connects_after_a_renewal(requires_client_certs: bool) -> None:
    old_ca = make_ca("old")
    old = make_node(old_ca, 1, ["127.0.0.1"])
    tls = ServerTls(old.cert, old.key, old_ca.cert, requires_client_certs=requires_client_certs)
    service = grpc.method_handlers_generic_handler("test", {"Echo": grpc.unary_unary_rpc_method_handler(echo)})
    server = grpc.aio.server(handlers=[service])
    port = server.add_secure_port("127.0.0.1:0", tls.credentials)

    new_ca = make_ca("new")
    new = make_node(new_ca, 1, ["127.0.0.1"])
    client = make_client(new_ca, "ann")
    credentials = grpc.ssl_channel_credentials(new_ca.cert, client.key, client.cert)

    await server.start()
    try:
        tls.renew(new.cert, new.key, new_ca.cert)
        async with grpc.aio.secure_channel(f"127.0.0.1:{port}", credentials) as channel:
            call: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/test/Echo")
            assert await call(b"hello", timeout=TIMEOUT_S) == b"hello"
    finally:
        await server.stop(None)
