"""Checks when a call is repeated, whether it counts as sent, and that calls do not disturb each other."""

import errno
import socket
import threading
from unittest import mock

import pytest
from h2.errors import ErrorCodes
from h2.settings import SettingCodes
from hyperframe.frame import DataFrame, HeadersFrame, PingFrame, RstStreamFrame, WindowUpdateFrame

from lockd_client._grpc import flow, protocol
from lockd_client._grpc.calls import Cause
from lockd_client._grpc.connection import PING_AFTER_S, PING_TIMEOUT_S
from lockd_client._runtime import greenlets
from tests.client.grpc_layer import frames
from tests.client.grpc_layer.clients import LayerClient, Outcome
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.ports import free_port

REFUSED = ErrorCodes.REFUSED_STREAM


@pytest.fixture
def small_windows(monkeypatch):
    """Gives each stream a window of 100 kB, and the connection one of 200 kB."""
    monkeypatch.setattr(flow, "STREAM_WINDOW", 100_000)
    monkeypatch.setitem(protocol._SETTINGS, SettingCodes.INITIAL_WINDOW_SIZE, 100_000)
    monkeypatch.setattr(flow, "CONNECTION_WINDOW", 200_000)


def ending(client, call):
    status = client.status(call)
    return status.code, status.sent


def test_goaway_lets_earlier_calls_finish_and_moves_the_others_to_a_new_connection(client, server):
    kept, moved = client.start(), client.start(request=b"moved")
    old = server.accept().greet()
    assert [old.request(), old.request()] == [1, 3]
    old.send(frames.goaway(1))
    new = server.accept().greet()
    assert new.next(DataFrame).data == frames.prefixed(b"moved")
    new.send(frames.response(1, b"new"))
    old.send(frames.response(1, b"old"))
    assert client.outcome(kept) == Outcome("OK", b"old")
    assert client.outcome(moved) == Outcome("OK", b"new")
    old.wait_until_closed()


def test_no_call_starts_on_a_connection_after_its_goaway(client, server):
    client.start()
    old = server.accept().greet()
    old.request()
    old.send(frames.goaway(2**31 - 1))
    old.sync()
    client.start()
    assert old.sync() == []
    assert server.accept().greet().request() == 1


def test_refused_call_is_repeated_only_once_and_counts_as_not_sent(client, server):
    call = client.start()
    peer = server.accept().greet()
    for _ in range(2):
        peer.send(frames.reset(peer.request(), REFUSED))
    assert ending(client, call) == ("UNAVAILABLE", False)
    assert peer.sync() == []


def test_refused_stream_is_repeated_with_all_its_requests(client, server):
    call = client.start(request=None, is_unary=False)
    peer = server.accept().greet()
    peer.next(HeadersFrame)
    for request in (b"one", b"two"):
        with client.mutex:
            client.channel.send(call, request)
        peer.next(DataFrame)
    peer.send(frames.reset(1, REFUSED))
    assert peer.next(DataFrame).data == frames.prefixed(b"one") + frames.prefixed(b"two")


def test_stream_keeps_no_requests_once_the_server_has_responded(client, server):
    call = client.start(request=None, is_unary=False)
    peer = server.accept().greet()
    peer.send(frames.headers(peer.next(HeadersFrame).stream_id))
    peer.sync()
    with client.mutex:
        client.channel.send(call, b"one")
        assert call.outgoing == b""


@pytest.mark.parametrize("refusal", [frames.reset(1, REFUSED), frames.goaway(0)], ids=["RST_STREAM", "GOAWAY"])
def test_call_that_is_refused_after_its_headers_counts_as_sent_and_is_not_repeated(client, server, refusal):
    call = client.start()
    peer = server.accept().greet()
    peer.send(frames.headers(peer.request()), refusal)
    assert ending(client, call) == ("UNAVAILABLE", True)


@pytest.mark.parametrize("last_words", [b"", frames.goaway(1)], ids=["at once", "after GOAWAY"])
def test_call_counts_as_sent_if_its_connection_closes(client, server, last_words):
    call = client.start()
    peer = server.accept().greet()
    peer.request()
    peer.send(last_words)
    peer.close()
    assert ending(client, call) == ("UNAVAILABLE", True)
    assert not server.has_new_connection


def test_repeated_call_counts_as_sent_if_its_second_attempt_is_cut_off(client, server):
    call = client.start()
    peer = server.accept().greet()
    peer.send(frames.reset(peer.request(), REFUSED))
    peer.request()
    peer.close()
    assert ending(client, call) == ("UNAVAILABLE", True)


def test_call_to_a_closed_port_counts_as_not_sent(closed_later):
    client = closed_later(LayerClient(f"127.0.0.1:{free_port()}"))
    status = client.status(client.start())
    assert (status.code, status.sent, status.cause) == ("UNAVAILABLE", False, Cause.REFUSED)


@pytest.mark.parametrize("code", ["DEADLINE_EXCEEDED", "CANCELLED"])
def test_call_that_the_client_ends_counts_as_sent_only_if_it_had_a_stream(client, server, clock, code):
    sent, waiting = client.start(timeout=1), client.start(timeout=1)
    peer = server.accept().greet(max_concurrent_streams=1)
    peer.request()
    if code == "CANCELLED":
        client.cancel(waiting)
        client.cancel(sent)
    else:
        clock.advance(1)
    assert ending(client, sent) == (code, True)
    assert ending(client, waiting) == (code, False)
    assert [type(frame) for frame in peer.sync()] == [RstStreamFrame]


def respond_late(client, clock, peer, data):
    """Lets a second pass while the client is stalled, and makes it find these bytes when it resumes."""
    with client.mutex:
        peer.send(data)
        eventually(lambda: has_unread_bytes(client))
        clock.time += 1
        client.channel._run()


def has_unread_bytes(client):
    try:
        return bool(client.channel._current._socket.recv(1, socket.MSG_PEEK))
    except BlockingIOError:
        return False


@pytest.mark.parametrize(
    ("data", "code"),
    [(frames.response(1), "OK"), (frames.reset(1, ErrorCodes.CANCEL), "DEADLINE_EXCEEDED")],
    ids=["response", "reset"],
)
def test_stalled_client_takes_a_response_after_the_deadline_but_takes_a_reset_for_a_timeout(
    client, server, clock, data, code
):
    call = client.start(timeout=1)
    peer = server.accept().greet()
    peer.request()
    respond_late(client, clock, peer, data)
    assert client.status(call).code == code


def test_call_that_is_dropped_as_the_server_refuses_it_is_not_repeated(client, server, clock, monkeypatch):
    call = client.start()
    peer = server.accept().greet()
    peer.request()
    refuse = protocol.Protocol._refuse

    def refuse_and_drop(*arguments):
        refuse(*arguments)
        client.channel.cancel_soon(call)  # Another thread can do this at any moment.

    monkeypatch.setattr(protocol.Protocol, "_refuse", refuse_and_drop)
    peer.send(frames.reset(1, REFUSED))
    assert ending(client, call) == ("CANCELLED", False)


def test_exception_in_one_listener_does_not_keep_the_others_waiting(client, server, monkeypatch):
    errors, told = list[object](), threading.Event()
    monkeypatch.setattr(greenlets, "report", errors.append)
    first, second = client.start(), client.start()
    first.on_change = lambda: 1 / 0
    second.on_change = told.set
    peer = server.accept().greet()
    peer.request()
    peer.request()
    peer.close()
    assert told.wait(TIMEOUT_S)
    assert [type(error) for error in errors] == [ZeroDivisionError]


def test_unread_watch_gets_no_more_window_and_does_not_hold_up_other_calls(small_windows, client, server):
    watch = client.start(is_unary=False)
    peer = server.accept().greet()
    peer.send(frames.headers(peer.request()), *[frames.message(1, bytes(9995))] * 10)
    assert all(frame.stream_id == 0 for frame in peer.sync())
    for _ in range(5):  # Together these need more than the connection's window.
        call = client.start()
        peer.send(frames.response(peer.request(), bytes(40_000)))
        assert client.outcome(call).code == "OK"
    assert len(watch.responses) == 10

    for _ in range(10):
        client.take(watch)
    updates = [frame for frame in peer.sync() if isinstance(frame, WindowUpdateFrame) and frame.stream_id == 1]
    assert [frame.window_increment for frame in updates] == [100_000]


def test_request_that_waits_for_its_window_does_not_hold_up_other_calls(client, server):
    large = client.start(request=bytes(2000))
    peer = server.accept().greet(initial_window_size=1000)
    assert len(peer.next(DataFrame).data) == 1000
    small = client.start()
    peer.send(frames.response(peer.request()))
    assert client.outcome(small).code == "OK"
    peer.send(WindowUpdateFrame(1, 5000).serialize())
    assert len(peer.next(DataFrame).data) == 1005
    assert large.is_writable


def test_silent_connection_is_pinged_and_kept_as_long_as_the_server_answers(client, server, clock):
    call = client.start()
    peer = server.accept().greet()
    peer.request()
    for _ in range(3):
        clock.advance(PING_AFTER_S)
        peer.send(PingFrame(0, peer.next(PingFrame).opaque_data, flags=["ACK"]).serialize())
        peer.sync()
    assert not client.has_ended(call)
    clock.advance(PING_AFTER_S)
    assert not client.has_ended(call)
    clock.advance(PING_TIMEOUT_S)
    assert ending(client, call) == ("UNAVAILABLE", True)


def test_unused_connection_is_closed_and_the_next_call_reconnects(client, server, clock):
    for _ in range(2):
        call = client.start()
        peer = server.accept().greet()
        peer.send(frames.response(peer.request()))
        assert client.outcome(call).code == "OK"
        clock.advance(PING_AFTER_S)
        peer.wait_until_closed()


def test_write_error_does_not_lose_unread_trailers(client, server):
    call = client.start(request=None, is_unary=False)
    peer = server.accept().greet()
    peer.next(HeadersFrame)
    with client.mutex:  # The poller cannot read meanwhile.
        peer.send(frames.headers(1), frames.trailers(1, 16, "bad token"))
        eventually(lambda: has_unread_bytes(client))
        client.channel._current._socket.shutdown(socket.SHUT_WR)
        client.channel.send(call, b"too late")
    assert client.outcome(call) == Outcome("UNAUTHENTICATED", None, "bad token")


def test_nothing_is_written_after_a_failed_write(client, server, monkeypatch):
    """A server could take the bytes after the gap for the rest of an earlier frame."""

    def fail(*_):
        raise OSError(errno.ENOBUFS, "No buffer space available")

    call = client.start(request=None, is_unary=False)
    peer = server.accept().greet()
    peer.next(HeadersFrame)
    connection = client.channel._current
    with client.mutex:
        with monkeypatch.context() as patch:
            patch.setattr(connection, "_socket", mock.Mock(wraps=connection._socket, send=fail))
            client.channel.send(call, b"lost")
        client.channel.send(call, b"next")
    with pytest.raises(EOFError):
        peer.next(DataFrame)
