"""Feeds the protocol valid, cut and malformed bytes, without any I/O."""

from itertools import pairwise

import pytest
from hypothesis import example, given, seed
from hypothesis import strategies as st

from lockd_client._grpc import protocol as protocol_module
from lockd_client._grpc.calls import CODES, Cause, ConnectionFailed, GrpcCall, Status
from lockd_client._grpc.protocol import Protocol
from tests.client.grpc_layer import frames

DATA, HEADERS, PRIORITY, SETTINGS, PUSH_PROMISE, PING, WINDOW_UPDATE, CONTINUATION, ALTSVC = 0, 1, 2, 4, 5, 6, 8, 9, 10
END_STREAM, END_HEADERS, PADDED, HAS_PRIORITY = 0x1, 0x4, 0x8, 0x20
GRPC_BLOCK = frames.header_block(frames.GRPC_HEADERS)


def started():
    """Returns a protocol with a unary call on stream 1, a watch on stream 3, and a stream of requests on stream 5."""
    protocol = Protocol("node:2080", {}, is_secure=False)
    protocol.receive(frames.settings())
    calls = [GrpcCall("/test/Unary", (), is_unary=True), GrpcCall("/test/Watch", ()), GrpcCall("/test/Chat", ())]
    for call, size in zip(calls, (5, 5, 70_000), strict=True):  # The last request does not fit into the window.
        call.add_request(bytes(size), is_last=call is not calls[-1])
        protocol.start(call, 0.0)
    protocol.data_to_send(with_requests=True)
    return protocol, calls


def outcome(*parts):
    """Returns the cause of the connection's failure, if any, and each call's responses and status."""
    protocol, calls = started()
    cause = None
    try:
        for part in parts:
            protocol.receive(part)
            protocol.data_to_send(with_requests=True)
    except ConnectionFailed as error:
        cause = error.cause
    protocol.close(Status("UNAVAILABLE", "closed"))
    protocol.data_to_send(with_requests=True)
    return cause, [(list(call.responses), call.status) for call in calls]


def cut(data, positions):
    ends = sorted(position % (len(data) + 1) for position in positions)
    return [data[start:end] for start, end in pairwise([0, *ends, len(data)])]


positions = st.lists(st.integers(0, 2000), max_size=8)


@st.composite
def conversations(draw):
    """Draws the valid responses to the three calls as interleaved frames, and what each call should get."""
    queues, expected = [], []
    for stream_id in (1, 3, 5):
        fewest, most = (1, 1) if stream_id == 1 else (0, 4)
        messages = draw(st.lists(st.binary(max_size=20), min_size=fewest, max_size=most))
        code = draw(st.sampled_from(list(CODES)))
        first, rest = cut(GRPC_BLOCK, [draw(st.integers(0, 50))])
        queue = [frames.raw(HEADERS, 0, stream_id, first) + frames.raw(CONTINUATION, END_HEADERS, stream_id, rest)]
        for part in cut(b"".join(map(frames.prefixed, messages)), draw(positions)):
            queue.append(frames.raw(DATA, PADDED, stream_id, b"\2" + part + b"\0\0"))
        queues.append([*queue, frames.trailers(stream_id, code, "caf%C3%A9")])
        expected.append((messages, CODES[code], "café"))
    window = frames.raw(WINDOW_UPDATE, 0, 0, (1000).to_bytes(4, "big"))
    queues.append([frames.raw(PING, 0, 0, bytes(8)), frames.goaway(5), window, frames.settings(max_frame_size=20_000)])
    turns = draw(st.permutations([index for index, queue in enumerate(queues) for _ in queue]))
    return [queues[index].pop(0) for index in turns], expected


bodies = st.one_of(
    st.binary(max_size=12),
    st.sampled_from([0, 1, 7, 2**31 - 1, 2**32 - 1]).map(lambda number: number.to_bytes(4, "big")),
    st.tuples(st.integers(0, 9), st.integers(0, 2**32 - 1)).map(
        lambda pair: (pair[0] << 32 | pair[1]).to_bytes(6, "big")
    ),
    st.tuples(
        st.sampled_from([b"", bytes(1), bytes(4), bytes(5)]),
        st.dictionaries(
            st.sampled_from([":status", ":method", "content-type", "content-length", "grpc-status", "cookie", ""]),
            st.sampled_from(["", "0", "-1", "100", "200", "503", "é", "application/grpc"]),
            max_size=3,
        ),
    ).map(lambda pair: pair[0] + frames.header_block(pair[1])),
)
flags = st.sampled_from(
    [0, END_STREAM, END_HEADERS, END_HEADERS | END_STREAM, PADDED, END_HEADERS | HAS_PRIORITY, 0xFF]
)
any_frames = st.builds(frames.raw, st.just(HEADERS) | st.integers(0, 11), flags, st.integers(0, 7), bodies)


@pytest.mark.slow
@seed(1)
@given(conversations(), positions)
def test_valid_responses_arrive_intact_wherever_they_are_cut(conversation, positions):
    parts, expected = conversation
    cause, results = outcome(*cut(b"".join(parts), positions))
    assert cause is None
    assert [(messages, status.code, status.details) for messages, status in results] == expected


@pytest.mark.slow
def test_response_has_the_same_outcome_when_it_is_cut_at_each_byte():
    data = frames.headers(3) + frames.message(3, b"event") + frames.goaway(3) + frames.response(1) + frames.reset(3, 2)
    expected = outcome(data)
    assert [status.code for _, status in expected[1]] == ["OK", "INTERNAL", "UNAVAILABLE"]
    assert outcome(*cut(data, range(len(data)))) == expected
    for position in range(len(data)):
        assert outcome(*cut(data, [position])) == expected


@pytest.mark.slow
@seed(2)
@given(
    conversations(), st.lists(st.tuples(st.integers(0, 2000), st.integers(0, 255)), min_size=1, max_size=4), positions
)
def test_mutated_responses_end_in_the_same_failure_or_status_wherever_they_are_cut(conversation, changes, positions):
    data = bytearray(b"".join(conversation[0]))
    for position, value in changes:
        data[position % len(data)] = value
    assert outcome(*cut(bytes(data), positions)) == outcome(bytes(data))


@pytest.mark.slow
@seed(3)
@given(st.booleans(), st.lists(any_frames, max_size=6))
@example(True, [frames.raw(ALTSVC, 0, 1, bytes(4)), frames.raw(CONTINUATION, 0, 3)])
def test_arbitrary_frames_cause_only_a_failure_or_a_status(has_headers, parts):
    first = [frames.headers(1), frames.headers(5)] if has_headers else []
    _, results = outcome(*first, *parts)
    assert all(status.code in CODES.values() for _, status in results)


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", Cause.NOT_HTTP2),
        (frames.raw(PING, 0, 0, bytes(8)), Cause.NOT_HTTP2),
        (b"\x15\x03\x03\x00\x02\x02\x46", Cause.CLOSED),
        (frames.goaway(0), Cause.CLOSED),
    ],
    ids=["HTTP/1.1", "ping", "TLS alert", "GOAWAY"],
)
def test_greeting_other_than_settings_fails_with_its_cause(data, cause):
    with pytest.raises(ConnectionFailed) as raised:
        Protocol("node:2080", {}, is_secure=False).receive(data)
    assert raised.value.cause is cause


@pytest.mark.parametrize(
    "data",
    [
        (protocol_module.FRAME_BYTES_MAX + 1).to_bytes(3, "big") + frames.raw(DATA, 0, 1)[3:],
        frames.headers(2, {":method": "GET", ":scheme": "http", ":path": "/", ":authority": "client"}),
        frames.raw(PUSH_PROMISE, END_HEADERS, 1, (2).to_bytes(4, "big") + GRPC_BLOCK),
        frames.headers(1, {":status": "200", "padding": "x" * 70_000}),
        frames.goaway(0)[:2] + b"\4" + frames.goaway(0)[3:-4],
        frames.raw(7, 0, 1, bytes(8)),
    ],
    ids=["huge frame", "request", "push", "huge headers", "short GOAWAY", "GOAWAY on a stream"],
)
def test_violation_of_http2_fails_the_connection_and_leaves_the_calls_as_sent(data):
    cause, results = outcome(data)
    assert cause is Cause.NOT_HTTP2
    assert all(status.sent for _, status in results)


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (frames.data(1, b"\1" + frames.prefixed(b"zipped")[1:]), "INTERNAL"),
        (frames.data(1, (protocol_module.MESSAGE_BYTES_MAX + 1).to_bytes(5, "big")), "RESOURCE_EXHAUSTED"),
        (frames.message(1, b"one") + frames.message(1, b"two"), "INTERNAL"),
        (frames.data(1, frames.prefixed(b"hello")[:-1]) + frames.trailers(1), "INTERNAL"),
        (frames.trailers(1), "INTERNAL"),
        (frames.message(1, b"one") + frames.trailers(1, "fine"), "INTERNAL"),
    ],
    ids=["compressed", "too large", "two responses", "cut short", "no response", "status that is no number"],
)
def test_violation_of_grpc_ends_only_its_own_call(data, code):
    cause, results = outcome(frames.headers(1), data, frames.response(3))
    assert cause is None
    assert [status.code for _, status in results[:2]] == [code, "OK"]


def test_stream_that_ends_within_a_message_is_not_a_success():
    _, results = outcome(frames.headers(3), frames.message(3, b"one"), frames.data(3, b"\0\0"), frames.trailers(3))
    assert results[1][1].code == "INTERNAL"


def test_web_page_is_not_parsed_as_messages():
    _, results = outcome(frames.headers(1, {":status": "200", "content-type": "text/html"}), frames.data(1, b"<html>"))
    assert results[0][1] == Status("UNKNOWN", "the server responded with text/html, not gRPC")


def test_404_of_a_proxy_means_that_no_node_is_available():
    _, results = outcome(frames.headers(1, {":status": "404", "content-type": "text/plain"}))
    assert results[0][1] == Status("UNAVAILABLE", "the server responded with HTTP status 404")


def test_download_at_1_mbit_per_second_is_acknowledged_every_second():
    """A node pings a silent client, and closes the connection if the ping waits too long behind the data."""
    protocol, (_, download, _) = started()
    protocol.receive(frames.headers(3))
    for _ in range(5):
        protocol.receive(frames.message(3, bytes(125_000)))
        download.responses.clear()
        protocol.acknowledge(download)
        assert protocol.data_to_send(with_requests=False)[3:4] == bytes([WINDOW_UPDATE])


def test_connection_takes_no_call_after_its_last_stream_id(monkeypatch):
    monkeypatch.setattr(protocol_module, "STREAM_ID_MAX", 5)
    assert not started()[0].has_room


@pytest.mark.parametrize(
    ("seconds", "header"),
    [(-1, "1m"), (0.0011, "2m"), (2, "2000m"), (100_000.5, "100001S"), (6e8, "10000000M"), (1e300, "99999999H")],
)
def test_timeout_header_is_rounded_up_and_has_at_most_eight_digits(seconds, header):
    assert protocol_module._timeout_header(seconds) == header
