"""Checks that a misbehaving server causes an error, and never a hang, endless reconnects or a growing buffer."""

import socket
from contextlib import suppress

import pytest
from hyperframe.frame import HeadersFrame, PingFrame, WindowUpdateFrame

from lockd_client._grpc import connection
from lockd_client._grpc.calls import Cause
from lockd_client._grpc.channel import CONNECT_TIMEOUTS_S
from lockd_client._grpc.flow import STREAM_WINDOW, WRITE_BYTES
from tests.client.grpc_layer import frames

WINDOW_MAX = 2**31 - 1


def flood(client, call, peer, data):
    """Sends the same bytes until the client gives up, and returns the call's status."""
    with suppress(ConnectionError):
        while not client.has_ended(call):
            peer.send(data)
    return client.status(call)


def shrink_buffers(client, peer):
    client.channel._current._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    peer.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)


def test_server_that_never_speaks_fails_the_call_as_not_sent(client, server, clock):
    call = client.start()
    server.accept().socket.recv(1)
    clock.advance(CONNECT_TIMEOUTS_S[0])
    status = client.status(call)
    assert (status.code, status.sent, status.cause) == ("UNAVAILABLE", False, Cause.SILENT)


def test_server_that_never_reads_blocks_no_caller_and_is_given_up(client, server, clock):
    call = client.start(request=None, is_unary=False)
    peer = server.accept().greet(initial_window_size=WINDOW_MAX)
    peer.send(WindowUpdateFrame(0, WINDOW_MAX - 65_535).serialize())
    peer.next(HeadersFrame)
    peer.sync()
    shrink_buffers(client, peer)
    with client.mutex:
        client.channel.send(call, bytes(8_000_000))
    for _ in range(5):
        peer.send(PingFrame(0).serialize())  # Each frame makes the client try to write again.
        clock.advance(0)
    assert not call.is_writable
    assert len(client.channel._current._outgoing) < 3 * WRITE_BYTES
    clock.advance(connection.PING_AFTER_S)
    clock.advance(connection.PING_TIMEOUT_S)
    assert client.status(call).details == "the server did not answer a ping"


@pytest.mark.slow
def test_flood_of_pings_whose_replies_are_not_read_fails_the_connection(client, server, monkeypatch):
    monkeypatch.setattr(connection, "BACKLOG_BYTES_MAX", 10_000)
    call = client.start()
    peer = server.accept().greet()
    peer.request()
    shrink_buffers(client, peer)
    status = flood(client, call, peer, PingFrame(0).serialize() * 1000)
    assert status.details == "the server does not read from the connection"


@pytest.mark.parametrize("size", [0, 16_000])
def test_endless_header_block_fails_the_connection(client, server, size):
    call = client.start()
    peer = server.accept().greet()
    peer.send(HeadersFrame(peer.request()).serialize())
    status = flood(client, call, peer, frames.raw(9, 0, 1, bytes(size)))
    assert status.details.startswith("the server violated HTTP/2")


def test_endless_messages_that_nobody_reads_fail_the_connection_at_the_end_of_the_window(client, server):
    call = client.start(is_unary=False)
    peer = server.accept().greet()
    peer.send(frames.headers(peer.request()))
    assert flood(client, call, peer, frames.message(1, bytes(100_000))).code == "UNAVAILABLE"
    assert sum(map(len, call.responses)) <= STREAM_WINDOW


def test_server_that_allows_no_streams_and_closes_fails_the_call_without_a_reconnect(client, server):
    call = client.start()
    peer = server.accept().greet(max_concurrent_streams=0)
    peer.sync()
    peer.close()
    status = client.status(call)
    assert (status.code, status.sent) == ("UNAVAILABLE", False)
    assert not server.has_new_connection


def test_server_that_allows_no_streams_and_stays_silent_fails_the_call(client, server, clock):
    call = client.start()
    server.accept().greet(max_concurrent_streams=0).sync()
    clock.advance(connection.PING_AFTER_S)
    assert not client.status(call).sent


def test_call_starts_once_a_server_that_allowed_no_streams_raises_its_limit(client, server):
    client.start()
    peer = server.accept().greet(max_concurrent_streams=0)
    peer.sync()
    peer.send(frames.settings(max_concurrent_streams=1))
    assert peer.request() == 1


def test_goaway_right_after_the_settings_fails_the_call_without_a_reconnect(client, server):
    call = client.start()
    peer = server.accept()
    peer.send(frames.settings(), frames.goaway(0))
    status = client.status(call)
    assert (status.code, status.sent, status.cause) == ("UNAVAILABLE", False, Cause.CLOSED)
    assert not server.has_new_connection
    peer.wait_until_closed()


def test_server_that_refuses_every_call_with_goaway_gets_only_two_connections(client, server):
    call = client.start()
    for _ in range(2):
        peer = server.accept().greet()
        peer.request()
        peer.send(frames.goaway(0))
    assert not client.status(call).sent
    assert not server.has_new_connection
