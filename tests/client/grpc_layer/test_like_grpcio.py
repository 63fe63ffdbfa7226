"""Checks that a call has the same outcome in the gRPC layer as in grpcio's client. Each test runs with both."""

import json
import threading
from typing import Any

import pytest
from h2.errors import ErrorCodes

from lockd_client._grpc.calls import CODES
from tests.client.grpc_layer import frames
from tests.client.grpc_layer.clients import Outcome
from tests.client.grpc_layer.grpcio_server import GrpcioServer
from tests.support.eventually import TIMEOUT_S, eventually

MIB = 1024 * 1024


@pytest.fixture(scope="module")
def shared_server():
    server = GrpcioServer(max_receive_message_length=8 * MIB)
    yield server
    server.close()


def call(client, *arguments, **options):
    return client.outcome(client.start(*arguments, **options))


@pytest.mark.parametrize("message", [b"", b"hello"])
def test_successful_call_returns_its_response(connect, shared_server, message):
    assert call(connect(shared_server), "Echo", message) == Outcome("OK", message)


@pytest.mark.parametrize("has_headers", [True, False], ids=["after headers", "trailers alone"])
def test_each_status_arrives_with_its_message_and_trailers(connect, shared_server, has_headers):
    client = connect(shared_server)
    details = "Zürich is 100% 🔒\n%41"
    for code in list(CODES.values())[1:]:
        request = json.dumps([code, details, has_headers]).encode()
        assert call(client, "Fail", request) == Outcome(code, None, details, "BECAUSE")


@pytest.mark.parametrize("details", ["", " leading space", "no such lock: ", "long" * 1000], ids=lambda text: text[:16])
def test_status_message_arrives_unchanged(connect, shared_server, details):
    request = json.dumps(["NOT_FOUND", details, False]).encode()
    assert call(connect(shared_server), "Fail", request) == Outcome("NOT_FOUND", None, details, "BECAUSE")


def test_unknown_method_is_unimplemented(connect, shared_server):
    assert call(connect(shared_server), "Missing").code == "UNIMPLEMENTED"


def test_call_without_a_response_exceeds_its_deadline(connect, closed_later, monkeypatch):
    monkeypatch.undo()  # The server's clock cannot be stopped.
    assert call(connect(closed_later(GrpcioServer())), "Hold", timeout=0.03).code == "DEADLINE_EXCEEDED"


def test_server_learns_the_deadline(connect, closed_later):
    server = closed_later(GrpcioServer())
    client = connect(server)
    held = client.start("Hold", timeout=3600)
    assert server.held.get(timeout=TIMEOUT_S).time_remaining() == pytest.approx(3600, abs=TIMEOUT_S)
    client.cancel(held)


def test_server_sees_a_cancellation(connect, closed_later):
    server = closed_later(GrpcioServer())
    client = connect(server)
    held = client.start("Hold")
    ended = threading.Event()
    assert server.held.get(timeout=TIMEOUT_S).add_callback(ended.set)
    client.cancel(held)
    assert client.outcome(held).code == "CANCELLED"
    assert ended.wait(TIMEOUT_S)


def test_call_in_flight_survives_a_graceful_stop(connect, closed_later):
    server = closed_later(GrpcioServer())
    client = connect(server)
    held = client.start("Hold")
    server.held.get(timeout=TIMEOUT_S)
    server.server.stop(10 * TIMEOUT_S)
    eventually(lambda: call(client).code == "UNAVAILABLE")
    server.released.set()
    assert client.outcome(held) == Outcome("OK", b"hello")


def test_call_in_flight_is_unavailable_after_an_abrupt_stop(connect, closed_later):
    server = closed_later(GrpcioServer())
    client = connect(server)
    held = client.start("Hold")
    server.held.get(timeout=TIMEOUT_S)
    server.server.stop(None)
    assert client.outcome(held).code == "UNAVAILABLE"


@pytest.mark.slow
def test_call_in_flight_outlives_the_maximum_age_of_its_connection(connect, closed_later):
    server = closed_later(GrpcioServer(max_connection_age_ms=100))
    client = connect(server)

    def held_call():
        """Starts a call again if a stall has let its connection age before it was used."""
        started = client.start("Hold")
        eventually(lambda: server.held.qsize() or client.has_ended(started))
        return started if server.held.qsize() else None

    held = eventually(held_call)
    first = server.held.get().peer().encode()
    eventually(lambda: call(client, "Peer").response not in (first, None))
    server.released.set()
    assert client.outcome(held) == Outcome("OK", b"hello")


@pytest.mark.slow
def test_response_may_have_16_mib_but_no_more(connect, shared_server):
    client = connect(shared_server)
    assert call(client, "Zeros", b"%d" % (16 * MIB)) == Outcome("OK", bytes(16 * MIB))
    assert call(client, "Zeros", b"%d" % (16 * MIB + 1)).code == "RESOURCE_EXHAUSTED"
    assert call(client).code == "OK"


@pytest.mark.slow
def test_request_may_be_larger_than_the_window_but_not_than_the_limit(connect, shared_server):
    client = connect(shared_server)
    request = bytes(range(251)) * 30_000
    assert call(client, "Echo", request) == Outcome("OK", request)
    assert call(client, "Echo", bytes(8 * MIB + 1)).code == "RESOURCE_EXHAUSTED"
    assert call(client).code == "OK"


def test_calls_beyond_the_stream_limit_wait_for_their_turn(connect, server):
    client = connect(server)
    calls = [client.start() for _ in range(3)]
    peer = server.accept().greet(max_concurrent_streams=1)
    for _ in calls:
        stream_id = peer.request()
        assert all(frame.stream_id in (0, stream_id) for frame in peer.sync())
        peer.send(frames.response(stream_id))
    assert [client.outcome(each).code for each in calls] == ["OK"] * 3


def test_more_calls_than_a_grpcio_server_allows_all_succeed(connect, closed_later):
    """With its overload protection, the server would refuse some calls of either client while it cleans up others."""
    options: dict[str, Any] = {"max_concurrent_streams": 2, "http.overload_protection": 0}
    server = closed_later(GrpcioServer(**options))
    client = connect(server)
    calls = [client.start("Hold", b"%d" % number) for number in range(8)]
    eventually(lambda: server.held.qsize() == 2)
    server.released.set()
    assert [client.outcome(each) for each in calls] == [Outcome("OK", b"%d" % number) for number in range(8)]


@pytest.fixture
def code_for(connect, server):
    """Returns a function that responds to a new call with the frames for its stream ID, and returns the call's code."""
    client = connect(server)
    peers = list[Any]()

    def respond(build):
        started = client.start()
        if not peers:
            peers.append(server.accept().greet())
        peers[0].send(build(peers[0].request()))
        return client.outcome(started).code

    return respond


@pytest.mark.parametrize("has_body", [True, False], ids=["with a body", "without a body"])
def test_plain_http_status_is_mapped_to_a_code(code_for, has_body):
    expected = {400: "INTERNAL", 401: "UNAUTHENTICATED", 403: "PERMISSION_DENIED"}
    expected |= dict.fromkeys((429, 502, 503, 504), "UNAVAILABLE")
    expected |= dict.fromkeys((204, 301, 405, 408, 413, 415, 500, 501), "UNKNOWN")

    def page(status):
        fields = {":status": str(status), "content-type": "text/html"}
        if has_body:
            return lambda stream: frames.headers(stream, fields) + frames.data(stream, b"<html></html>", is_last=True)
        return lambda stream: frames.headers(stream, fields, is_last=True)

    assert {status: code_for(page(status)) for status in expected} == expected


@pytest.mark.parametrize("has_headers", [True, False], ids=["after headers", "at once"])
def test_reset_stream_is_mapped_to_a_code(code_for, has_headers):
    expected = dict.fromkeys([*ErrorCodes, 999], "INTERNAL") | {
        ErrorCodes.REFUSED_STREAM: "UNAVAILABLE",
        ErrorCodes.CANCEL: "CANCELLED",
        ErrorCodes.ENHANCE_YOUR_CALM: "RESOURCE_EXHAUSTED",
        ErrorCodes.INADEQUATE_SECURITY: "PERMISSION_DENIED",
    }
    if not has_headers:
        del expected[ErrorCodes.REFUSED_STREAM]  # The layer repeats such a call.

    def reset(error_code):
        return lambda stream: (frames.headers(stream) if has_headers else b"") + frames.reset(stream, error_code)

    assert {error_code: code_for(reset(error_code)) for error_code in expected} == expected


MESSAGE = frames.headers(1) + frames.message(1, b"hello")
UNUSUAL_RESPONSES = {
    "no status": (MESSAGE + frames.headers(1, {"other": "1"}, is_last=True), "UNKNOWN"),
    "no trailers": (MESSAGE + frames.data(1, b"", is_last=True), "UNKNOWN"),
    "only headers": (frames.headers(1, is_last=True), "UNKNOWN"),
    "unknown status": (MESSAGE + frames.trailers(1, 99), "UNKNOWN"),
    "bad escape in the message": (MESSAGE + frames.trailers(1, 5, "%zz%"), "NOT_FOUND"),
    "error after a response": (MESSAGE + frames.trailers(1, 10), "ABORTED"),
    "status beside HTTP 503": (frames.headers(1, {":status": "503", "grpc-status": "5"}, is_last=True), "NOT_FOUND"),
    "no content type": (frames.headers(1, {":status": "200"}) + frames.message(1, b"") + frames.trailers(1), "OK"),
    "reset after the trailers": (frames.response(1) + frames.reset(1, ErrorCodes.NO_ERROR), "OK"),
    "unknown frame": (frames.raw(0x42, 0, 1, b"?") + frames.response(1), "OK"),
    "response after GOAWAY": (frames.goaway(1) + frames.response(1), "OK"),
}


@pytest.mark.parametrize("kind", UNUSUAL_RESPONSES)
def test_unusual_response_gets_a_code(code_for, kind):
    response, code = UNUSUAL_RESPONSES[kind]
    assert code_for(lambda _: response) == code
