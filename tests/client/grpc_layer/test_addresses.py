"""Checks how a channel finds the addresses of a name, and chooses among them."""

import socket
import threading

import pytest

from lockd_client._grpc import resolver
from lockd_client._grpc.calls import Cause
from lockd_client._grpc.channel import CONNECT_TIMEOUTS_S
from lockd_client._grpc.dialer import ATTEMPT_DELAY_S, Dialer
from lockd_client._grpc.resolver import FRESH_S, host_of
from tests.client.grpc_layer import frames
from tests.client.grpc_layer.clients import LayerClient
from tests.client.grpc_layer.scripted_server import ScriptedServer
from tests.support.dns import fake_dns
from tests.support.ports import free_port

NAME = "node.lockd.test"


@pytest.fixture
def dns():
    with fake_dns({NAME: "127.0.0.1"}) as dns:
        yield dns


@pytest.fixture
def client(closed_later, server, dns):
    return closed_later(LayerClient(f"{NAME}:{server.port}"))


@pytest.fixture
def client_of(closed_later, monkeypatch):
    """Returns a function that creates a client for a name whose addresses are these loopback ports."""

    def create(*ports):
        found = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port)) for port in ports]
        monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)
        return closed_later(LayerClient(f"{NAME}:{ports[0]}"))

    return create


def serve(client, server, call):
    """Responds to a call on a new connection, and waits until the client has closed that connection."""
    peer = server.accept().greet()
    peer.send(frames.response(peer.request()), frames.goaway(1))
    assert client.outcome(call).code == "OK"
    peer.wait_until_closed()


def test_next_address_is_tried_at_once_if_the_first_refuses_the_connection(client_of, server):
    client = client_of(free_port(), server.port)
    serve(client, server, client.start())


def test_next_address_is_tried_at_once_if_the_first_does_not_speak_http2(client_of, server, closed_later):
    bad = closed_later(ScriptedServer())
    client = client_of(bad.port, server.port)
    call = client.start()
    bad.accept().send(b"HTTP/1.1 400 Bad Request\r\n\r\n")
    serve(client, server, call)


def test_silent_first_address_gets_only_a_head_start_and_is_then_closed(client_of, server, closed_later, clock):
    silent = closed_later(ScriptedServer())
    client = client_of(silent.port, server.port)
    call = client.start()
    loser = silent.accept()
    clock.advance(0)
    assert not server.has_new_connection
    clock.advance(ATTEMPT_DELAY_S)
    serve(client, server, call)
    loser.wait_until_closed()


def test_failure_of_all_addresses_is_described_by_the_one_that_was_reached(client_of, server):
    client = client_of(free_port(), server.port, free_port())
    call = client.start()
    server.accept().send(b"HTTP/1.1 400 Bad Request\r\n\r\n")
    assert client.status(call).cause is Cause.NOT_HTTP2


@pytest.mark.parametrize("name", ["app.localhost", "LocalHost."])
def test_localhost_name_means_loopback_if_the_resolver_does_not_know_it(name, server, closed_later, monkeypatch):
    def fail(*_, **__):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", fail)
    client = closed_later(LayerClient(f"{name}:{server.port}"))
    serve(client, server, client.start())


def test_lookup_works_with_a_stand_in_whose_parameters_have_other_names(client, server, monkeypatch):
    """HTTPretty installs such a function."""

    def getaddrinfo(host, port, family=None, socktype=None):
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port))]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    serve(client, server, client.start())


def test_address_families_take_turns():
    a, b, c, d = (socket.AF_INET6, "a"), (socket.AF_INET6, "b"), (socket.AF_INET6, "c"), (socket.AF_INET, "d")
    assert resolver._alternating([a, a, b, c, d]) == [a, d, b, c]


def test_slow_lookup_delays_neither_a_deadline_nor_another_channel(client, server, dns, closed_later, clock):
    dns.answering.clear()
    hasty, patient = client.start(timeout=1), client.start()
    other = closed_later(LayerClient(server.endpoint))
    serve(other, server, other.start())
    clock.advance(10 * CONNECT_TIMEOUTS_S[0])
    status = client.status(hasty)
    assert (status.code, status.sent) == ("DEADLINE_EXCEEDED", False)
    dns.answering.set()
    serve(client, server, patient)


def test_channels_share_one_lookup(server, dns, closed_later):
    dns.answering.clear()
    clients = [closed_later(LayerClient(f"{NAME}:{server.port}")) for _ in range(5)]
    for client in clients:
        client.start()
    dns.answering.set()
    for _ in clients:
        server.accept()
    assert dns.lookups == {NAME: 1}


def test_lookup_that_ends_at_once_is_noticed_without_a_timer(client, server, dns, monkeypatch):
    advance = Dialer.advance

    def advance_and_end_the_lookup(dialer, time):
        outcome = advance(dialer, time)
        dns.answering.set()
        for thread in threading.enumerate():
            if thread.name == "lockd-resolver":
                thread.join()
        return outcome

    monkeypatch.setattr(Dialer, "advance", advance_and_end_the_lookup)
    dns.answering.clear()
    serve(client, server, client.start())


def test_remembered_address_is_used_while_the_name_server_is_slow(client, server, dns, clock):
    serve(client, server, client.start())
    dns.answering.clear()
    clock.advance(FRESH_S)
    call = client.start()
    clock.advance(ATTEMPT_DELAY_S)
    serve(client, server, call)


def test_remembered_address_is_used_while_the_name_server_is_down(client, server, dns, clock):
    serve(client, server, client.start())
    dns.is_down = True
    clock.advance(FRESH_S)
    serve(client, server, client.start())
    assert dns.lookups == {NAME: 2}


def test_remembered_address_is_used_while_the_name_does_not_exist(client, server, dns, clock):
    """Kubernetes and Consul remove the name of a server that is briefly not ready."""
    serve(client, server, client.start())
    dns.records.clear()
    clock.advance(FRESH_S)
    serve(client, server, client.start())
    assert dns.lookups == {NAME: 2}


def test_call_fails_as_not_sent_if_the_name_has_never_existed(client, dns):
    dns.records.clear()
    status = client.status(client.start())
    assert status.details == f"DNS resolution failed for {NAME}: Name or service not known"
    assert (status.code, status.sent, status.cause) == ("UNAVAILABLE", False, Cause.UNRESOLVED)


def test_call_fails_as_not_sent_if_the_name_server_is_down_from_the_start(client, dns):
    dns.is_down = True
    status = client.status(client.start())
    assert status.details == f"DNS resolution failed for {NAME}: Temporary failure in name resolution"
    assert not status.sent


def test_lookup_fails_if_no_thread_can_be_started(dns, monkeypatch):
    def refuse(_):
        raise RuntimeError("can't start new thread")

    host, ends = host_of(NAME, 2080), []
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refuse)
        host.refresh(lambda: ends.append(host.error))
    assert ends == ["can't start new thread"]
    assert not host.is_resolving
