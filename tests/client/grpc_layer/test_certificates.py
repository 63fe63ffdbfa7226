"""Checks which certificates the gRPC layer accepts.

Names, chains, purposes and dates get the same verdicts as in grpcio's client. Algorithms are for OpenSSL to judge, and
these tests expect its security level 2, which is Python's default.
"""

import ssl
from contextlib import suppress
from typing import Any

import grpc
import pytest
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from lockd_client._config import files
from lockd_client._grpc import channel, resolver, tls
from lockd_client._grpc.calls import Cause
from tests.client.grpc_layer import frames
from tests.client.grpc_layer.certificates import HOST, IS_CA, SIGNS_CERTIFICATES, authority, issue, key_usage
from tests.client.grpc_layer.clients import GrpcioClient, LayerClient
from tests.client.grpc_layer.grpcio_server import GrpcioServer
from tests.client.grpc_layer.scripted_server import ScriptedServer

pytestmark = pytest.mark.slow_but_first

FOR_SERVERS = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH])
FOR_CLIENTS = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH])


def both(is_accepted):
    return {"layer": is_accepted, "grpcio": is_accepted}


@pytest.fixture
def secure_client(closed_later, monkeypatch):
    """Returns a function that creates a client. It connects to a loopback port, whichever host it expects there."""
    monkeypatch.setattr(channel, "host_of", lambda _, port: resolver.Host("127.0.0.1", port))

    def create(kind, port, anchor, host=HOST, identity=None):
        endpoint = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        if kind == "grpcio":
            own = () if identity is None else (identity.key_pem, identity.pem)
            credentials = grpc.ssl_channel_credentials(anchor.pem, *own)
            return closed_later(GrpcioClient(f"127.0.0.1:{port}", credentials, endpoint))
        context = tls.new_context(anchor.pem.decode())
        if identity is not None:
            files.load_chain(context, identity.pem, identity.key_pem, password="")
        return closed_later(LayerClient(endpoint, context))

    return create


@pytest.fixture
def grpcio_server(closed_later):
    def start(chain, client_ca=None):
        pair = (chain[0].key_pem, b"".join(each.pem for each in chain))
        credentials = grpc.ssl_server_credentials([pair], client_ca and client_ca.pem, client_ca is not None)
        return closed_later(GrpcioServer(credentials))

    return start


@pytest.fixture
def verdicts(secure_client, grpcio_server):
    """Returns a function that says which clients can call a grpcio server that presents a chain."""

    def call(anchor, *chain, host=HOST, client_ca=None, identity=None):
        port = grpcio_server(chain, client_ca).port
        clients = {kind: secure_client(kind, port, anchor, host, identity) for kind in ("layer", "grpcio")}
        return {kind: client.outcome(client.start()).code == "OK" for kind, client in clients.items()}

    return call


@pytest.fixture
def call_proxy(secure_client, closed_later):
    """Returns a function that calls a server that uses OpenSSL, as a proxy does, and returns the layer's status."""

    def call(anchor, *chain, version=ssl.TLSVersion.TLSv1_3, ciphers="DEFAULT", protocols=("h2",)):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.set_ciphers(f"{ciphers}:@SECLEVEL=0")
        context.maximum_version = version
        context.set_alpn_protocols(protocols)
        files.load_chain(context, b"".join(each.pem for each in chain), chain[0].key_pem, password="")

        server = closed_later(ScriptedServer())
        client = secure_client("layer", server.port, anchor)
        started = client.start()
        with suppress(OSError, EOFError):
            peer = server.accept(context).greet()
            peer.send(frames.response(peer.request()))
        return client.status(started)

    return call


@pytest.mark.parametrize(
    ("host", "name", "is_accepted"),
    [
        (HOST, f"DNS:{HOST}", True),
        (HOST, "DNS:other.lockd.test", False),
        (HOST, "DNS:NODE.Lockd.test", True),
        ("NODE.Lockd.test", f"DNS:{HOST}", True),
        (f"{HOST}.", f"DNS:{HOST}", True),
        (HOST, f"DNS:{HOST}.", True),
        ("my_node.lockd.test", "DNS:my_node.lockd.test", True),
        (HOST, "DNS:*.lockd.test", True),
        (HOST, "DNS:*.LOCKD.test", True),
        ("node.LOCKD.test", "DNS:*.lockd.test", True),
        (f"{HOST}.", "DNS:*.lockd.test", True),
        (HOST, "DNS:*.lockd.test.", True),
        ("my_node.lockd.test", "DNS:*.lockd.test", True),
        (f"a.{HOST}", "DNS:*.lockd.test", False),
        ("lockd.test", "DNS:*.lockd.test", False),
        ("lockd.test", "DNS:*.test", False),
        ("node", "DNS:*", False),
        (HOST, "DNS:n*.lockd.test", False),
        (HOST, "DNS:node.*.test", False),
        (HOST, "DNS:.lockd.test", False),
        (HOST, f"URI:https://{HOST}", False),
        ("127.0.0.1", "IP:127.0.0.1", True),
        ("127.0.0.1", "IP:127.0.0.2", False),
        ("127.0.0.1", "IP:::ffff:127.0.0.1", False),
        ("127.0.0.1", "DNS:127.0.0.1", True),
        ("127.0.0.1", "DNS:*.0.0.1", False),
        ("::1", "IP:::1", True),
        ("::1", "IP:::2", False),
        ("::1", "DNS:::1", True),
        ("fe80::1%lo", "IP:fe80::1", True),
    ],
)
def test_alternative_name_matches_the_same_hosts_as_in_grpcio(verdicts, host, name, is_accepted):
    ca = authority()
    assert verdicts(ca, issue(ca, names=(name,)), host=host) == both(is_accepted)


@pytest.mark.parametrize(
    ("host", "common_name", "names", "is_accepted"),
    [
        (HOST, HOST, (), True),
        (HOST, "*.lockd.test", (), True),
        (HOST, "other.lockd.test", (), False),
        ("127.0.0.1", "127.0.0.1", (), False),
        (HOST, HOST, ("DNS:other.lockd.test",), False),
        (HOST, HOST, ("IP:127.0.0.1",), False),
        (HOST, HOST, ("URI:spiffe://lockd.test/node",), False),
        (HOST, HOST, ("email:admin@lockd.test",), False),
        (HOST, HOST, ("RID:1.2.3.4",), False),
    ],
)
def test_common_name_counts_in_the_same_cases_as_in_grpcio(verdicts, host, common_name, names, is_accepted):
    ca = authority()
    assert verdicts(ca, issue(ca, names=names, common_name=common_name), host=host) == both(is_accepted)


@pytest.mark.parametrize(
    ("anchor", "chain", "is_accepted"),
    [
        ("root", "leaf intermediate", True),
        ("root", "leaf intermediate root", True),
        ("root", "leaf stranger intermediate", True),
        ("root", "leaf", False),
        ("intermediate", "leaf", True),
        ("intermediate", "leaf intermediate root", True),
        ("leaf", "leaf", True),
        ("stranger", "leaf intermediate root", False),
        ("self-signed", "self-signed", True),
        ("root", "self-signed", False),
    ],
)
def test_chain_must_lead_to_the_anchor_as_in_grpcio(verdicts, anchor, chain, is_accepted):
    known = {"root": authority(), "stranger": authority(), "self-signed": issue(None)}
    known["intermediate"] = authority(known["root"])
    known["leaf"] = issue(known["intermediate"])
    assert verdicts(known[anchor], *(known[name] for name in chain.split())) == both(is_accepted)


AUTHORITIES: dict[str, Any] = {  # Each has the verdicts for a root and for an intermediate CA.
    "no key usage": ({"extensions": (IS_CA,)}, True, True),
    "wrong key usage": ({"extensions": (IS_CA, key_usage("digital_signature"))}, False, False),
    "no basic constraints": ({"extensions": (SIGNS_CERTIFICATES,)}, True, False),
    "expired": ({"days": (-2, -1)}, False, False),
    "P-521": ({"key": "P-521"}, True, True),
    "Ed25519": ({"key": "Ed25519"}, True, True),
}


@pytest.mark.parametrize("kind", AUTHORITIES)
def test_root_ca_gets_the_same_verdict_as_in_grpcio(verdicts, kind):
    options, is_accepted, _ = AUTHORITIES[kind]
    root = authority(**options)
    assert verdicts(root, issue(root)) == both(is_accepted)


@pytest.mark.parametrize("kind", AUTHORITIES)
def test_intermediate_ca_gets_the_same_verdict_as_in_grpcio(verdicts, kind):
    options, _, is_accepted = AUTHORITIES[kind]
    root = authority(key="RSA 2048")
    intermediate = authority(root, **options)
    assert verdicts(root, issue(intermediate), intermediate) == both(is_accepted)


@pytest.mark.parametrize(
    "extensions",
    [(), (x509.BasicConstraints(ca=False, path_length=None),), (IS_CA, FOR_CLIENTS)],
    ids=["no extensions", "not a CA", "only for clients"],
)
def test_issuer_that_is_no_ca_for_servers_is_refused_even_as_the_anchor(verdicts, extensions):
    """grpcio accepts these as anchors. Python has no way to make OpenSSL skip its checks."""
    root = authority()
    issuer = authority(root, extensions=extensions)
    assert verdicts(root, issue(issuer), issuer) == both(False)
    anchor = authority(extensions=extensions)
    assert not verdicts(anchor, issue(anchor))["layer"]


LEAVES: dict[str, Any] = {
    "expired": ({"days": (-2, -1)}, False),
    "not yet valid": ({"days": (1, 2)}, False),
    "for servers": ({"extensions": (FOR_SERVERS,)}, True),
    "only for clients": ({"extensions": (FOR_CLIENTS,)}, False),
    "RSA 2048": ({"key": "RSA 2048"}, True),
    "P-256": ({"key": "P-256"}, True),
    "P-384": ({"key": "P-384"}, True),
}


@pytest.mark.parametrize("kind", LEAVES)
def test_server_certificate_gets_the_same_verdict_as_in_grpcio(verdicts, kind):
    options, is_accepted = LEAVES[kind]
    ca = authority(key="RSA 2048")
    assert verdicts(ca, issue(ca, **options)) == both(is_accepted)


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3], ids=lambda each: each.name)
@pytest.mark.parametrize("key", ["Ed25519", "P-256", "P-384", "P-521", "RSA 2048"])
def test_proxy_with_a_strong_key_is_accepted(call_proxy, key, version):
    ca = authority()
    assert call_proxy(ca, issue(ca, key=key), version=version).code == "OK"


@pytest.mark.parametrize(
    ("position", "options", "weakness"),
    [
        ("leaf", {"key": "RSA 1024"}, "EE_KEY_TOO_SMALL"),
        ("leaf", {"weak_hash": "SHA-1"}, "CA_MD_TOO_WEAK"),
        ("leaf", {"weak_hash": "MD5"}, "CA_MD_TOO_WEAK"),
        ("intermediate", {"key": "RSA 1024"}, "CA_KEY_TOO_SMALL"),
        ("intermediate", {"weak_hash": "SHA-1"}, "CA_MD_TOO_WEAK"),
        ("root", {"key": "RSA 512"}, "CA_KEY_TOO_SMALL"),
        ("root", {"key": "RSA 1024"}, "CA_KEY_TOO_SMALL"),
        ("root", {"key": "DSA"}, "CA_KEY_TOO_SMALL"),
        ("root", {"key": "P-192"}, "CA_KEY_TOO_SMALL"),
    ],
)
def test_chain_with_a_weak_key_or_signature_is_refused(call_proxy, position, options, weakness):
    chosen: Any = {name: {"key": "RSA 2048"} for name in ("root", "intermediate", "leaf")}
    chosen[position] |= options
    root = authority(**chosen["root"])
    intermediate = authority(root, **chosen["intermediate"])
    status = call_proxy(root, issue(intermediate, **chosen["leaf"]), intermediate)
    assert (status.cause, status.details, status.sent) == (Cause.UNTRUSTED, weakness, False)


def test_root_ca_may_sign_itself_with_sha_1(call_proxy):
    """A root is trusted because it is in `cacert`, so its own signature proves nothing."""
    root = authority(key="RSA 2048", weak_hash="SHA-1")
    assert call_proxy(root, issue(root)).code == "OK"


def test_security_level_and_ciphers_are_the_defaults_of_the_host():
    context, default = tls.new_context(authority().pem.decode()), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    assert context.security_level == default.security_level
    assert context.minimum_version == default.minimum_version
    assert context.get_ciphers() == default.get_ciphers()


def test_certificate_whose_key_may_not_sign_handshakes_is_refused(call_proxy):
    ca = authority()
    assert call_proxy(ca, issue(ca, extensions=(SIGNS_CERTIFICATES,))).cause is Cause.UNTRUSTED


@pytest.mark.parametrize(
    ("cipher", "code"),
    [
        ("ECDHE-RSA-AES128-GCM-SHA256", "OK"),
        ("ECDHE-RSA-CHACHA20-POLY1305", "OK"),
        ("AECDH-AES128-SHA", "UNAVAILABLE"),
        ("ECDHE-RSA-NULL-SHA", "UNAVAILABLE"),
    ],
)
def test_tls_1_2_cipher_must_authenticate_and_encrypt(call_proxy, cipher, code):
    ca = authority()
    assert call_proxy(ca, issue(ca, key="RSA 2048"), version=ssl.TLSVersion.TLSv1_2, ciphers=cipher).code == code


def test_server_that_does_not_offer_http2_is_refused(call_proxy):
    ca = authority()
    assert call_proxy(ca, issue(ca), protocols=("http/1.1",)).cause is Cause.NOT_HTTP2


CLIENTS: dict[str, Any] = {
    "P-256": ({}, True),
    "RSA 2048": ({"key": "RSA 2048"}, True),
    "expired": ({"days": (-2, -1)}, False),
    "only for servers": ({"extensions": (FOR_SERVERS,)}, False),
    "none": (None, False),
}


@pytest.mark.parametrize("kind", CLIENTS)
def test_client_certificate_works_in_the_same_cases_as_in_grpcio(verdicts, kind):
    options, is_accepted = CLIENTS[kind]
    ca = authority(key="RSA 2048")
    identity = None if options is None else issue(ca, **options)
    assert verdicts(ca, issue(ca), client_ca=ca, identity=identity) == both(is_accepted)


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ({"days": (-2, -1)}, Cause.EXPIRED),
        ({"days": (1, 2)}, Cause.NOT_YET_VALID),
        ({"names": ("DNS:other.lockd.test",)}, Cause.WRONG_NAME),
        ({"extensions": (FOR_CLIENTS,)}, Cause.UNTRUSTED),
    ],
)
def test_refused_certificate_has_a_cause_and_the_call_is_not_sent(secure_client, grpcio_server, options, cause):
    ca = authority()
    client = secure_client("layer", grpcio_server([issue(ca, **options)]).port, ca)
    status = client.status(client.start())
    assert (status.code, status.cause, status.sent) == ("UNAVAILABLE", cause, False)


def test_large_messages_cross_a_tls_connection_intact(secure_client, grpcio_server):
    ca = authority()
    client = secure_client("layer", grpcio_server([issue(ca)]).port, ca)
    request = bytes(range(251)) * 8000
    assert client.outcome(client.start(request=request)).response == request


def test_only_cacert_is_trusted_if_the_program_has_replaced_ssl_context(verdicts, monkeypatch):
    """`truststore.inject_into_ssl()` installs a subclass that adds the system's CAs to each connection."""
    own, system = authority(), authority()

    class TrustingContext(ssl.SSLContext):
        verify_flags: Any = 0

        def wrap_bio(self, *arguments, **options):
            self.load_verify_locations(cadata=system.pem.decode())
            return super().wrap_bio(*arguments, **options)

    monkeypatch.setattr(ssl, "SSLContext", TrustingContext)
    assert verdicts(own, issue(system)) == both(False)
    assert verdicts(own, issue(own)) == both(True)
