"""Runs the client's flow control against `h2` as the server, which raises an error if a window is exceeded."""

import random

import pytest
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.settings import SettingCodes

from lockd_client._grpc import flow
from lockd_client._grpc import protocol as protocol_module
from lockd_client._grpc.calls import ConnectionFailed, GrpcCall, Status
from lockd_client._grpc.protocol import Protocol
from tests.client.grpc_layer import frames

STREAM_WINDOW, CONNECTION_WINDOW = 30_000, 140_000
SIZES = (0, 1, 100, 16_379, 16_380, 70_000)
DATA, HEADERS, WINDOW_UPDATE, PADDED = 0, 1, 8, 0x8


@pytest.fixture
def small_windows(monkeypatch):
    monkeypatch.setattr(flow, "STREAM_WINDOW", STREAM_WINDOW)
    monkeypatch.setattr(flow, "ACKNOWLEDGE_BYTES", STREAM_WINDOW // 4)
    monkeypatch.setattr(flow, "CONNECTION_WINDOW", CONNECTION_WINDOW)
    monkeypatch.setitem(protocol_module._SETTINGS, SettingCodes.INITIAL_WINDOW_SIZE, STREAM_WINDOW)


class Conversation:
    """A client and a server that echoes its requests. Each public method is a move that may come at any time."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.client = Protocol("node:2080", {}, is_secure=False)
        self.server = H2Connection(H2Configuration(client_side=False))
        self.server.initiate_connection()
        self.to_server, self.to_client = bytearray(), bytearray()
        self.sent, self.received = {}, {}  # the messages of each call
        self.echoes = {}  # the bytes that the server has yet to return, by stream
        self.complete = set()  # the streams whose requests have ended
        self.aborted = set()  # the streams that either side has given up
        self.last_stream_id = 2**31 - 1
        self.is_changing_settings = True
        self.moved = 0
        self.settle()

    def _split(self, wire):
        part = bytes(wire[: self.random.choice((1, 8, 10, self.random.randrange(1, 40_000), len(wire)))])
        del wire[: len(part)]
        self.moved += len(part)
        return part

    def _add_request(self, call, *, is_last):
        self.sent[call].append(self.random.randbytes(self.random.choice(SIZES)))
        call.add_request(self.sent[call][-1], is_last=is_last)

    def start_call(self):
        if self.client.has_room:
            call = GrpcCall("/test/Echo", (), is_unary=self.random.random() < 0.4)
            self.sent[call], self.received[call] = [], []
            self._add_request(call, is_last=call.is_unary)
            self.client.start(call, 0.0)

    def send_request(self):
        if calls := [call for call in self.client.calls.values() if not call.is_unary]:
            call = self.random.choice(calls)
            self._add_request(call, is_last=False)
            self.client.write(call)

    def read_responses(self):
        for call, received in self.received.items():
            if call.is_unary and call.status is None:
                continue
            received += call.responses
            call.responses.clear()
            self.client.acknowledge(call)

    def cancel_call(self):
        if self.client.calls:
            call = self.random.choice(list(self.client.calls.values()))
            self.aborted.add(call.stream_id)
            self.client.end(call, Status("CANCELLED"))

    def carry_to_client(self):
        self.to_client += self.server.data_to_send()
        self.client.receive(self._split(self.to_client))

    def carry_to_server(self):
        self.to_server += self.client.data_to_send(with_requests=self.random.random() < 0.8)
        for event in self.server.receive_data(self._split(self.to_server)):
            match event:
                case events.RequestReceived() if event.stream_id <= self.last_stream_id and self._is_open(event):
                    self.echoes[event.stream_id] = bytearray()
                    self.server.send_headers(event.stream_id, list(frames.GRPC_HEADERS.items()))
                case events.DataReceived() if event.stream_id in self.echoes:
                    self.echoes[event.stream_id] += event.data
                case events.StreamEnded():
                    self.complete.add(event.stream_id)
                case events.StreamReset():
                    self.echoes.pop(event.stream_id, None)
                case events.SettingsAcknowledged():
                    self.is_changing_settings = False

    def _is_open(self, event):
        return event.stream_id in self.server.streams and self.server.streams[event.stream_id].open

    def open_windows(self):
        increment = self.random.choice((1, 7, 5000, 100_000))
        if self.server.inbound_flow_control_window < 20_000:
            self.server.increment_flow_control_window(increment)
            self.moved += 1
        for id in self.echoes:
            if self.server.streams[id].inbound_flow_control_window < 20_000:
                self.server.increment_flow_control_window(increment, id)
                self.moved += 1

    def respond(self):
        for id, echo in list(self.echoes.items()):
            padding = self.random.choice((None, None, 0, 255))
            room = min(self.server.local_flow_control_window(id), self.server.max_outbound_frame_size)
            size = min(len(echo), room - (0 if padding is None else padding + 1), self.random.choice((3, 10**6, 10**6)))
            if size > 0:
                self.server.send_data(id, bytes(echo[:size]), pad_length=padding)
                del echo[:size]
                self.moved += 1
            if not echo and id in self.complete:
                self.server.send_headers(id, [("grpc-status", "0")], end_stream=True)
                del self.echoes[id]

    def change_settings(self):
        if not self.is_changing_settings:
            self.is_changing_settings = True
            window = self.random.choice((0, 1, 10, 5000, 200_000))
            size = self.random.choice((16_384, 16_385, 50_000))
            # h2 would refuse a larger frame that arrives together with the acknowledgement.
            self.server.max_inbound_frame_size = max(self.server.max_inbound_frame_size, size)
            self.server.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: window, SettingCodes.MAX_FRAME_SIZE: size})

    def reset_stream(self):
        if self.echoes:
            id = self.random.choice(list(self.echoes))
            del self.echoes[id]
            self.aborted.add(id)
            self.server.reset_stream(id, ErrorCodes.INTERNAL_ERROR)

    def go_away(self):
        self.last_stream_id = min(self.last_stream_id, self.server.highest_inbound_stream_id)
        self.to_client += self.server.data_to_send() + frames.goaway(self.last_stream_id)

    def settle(self):
        """Lets both sides work until nothing has moved for many turns."""
        idle = 0
        while idle < 20:
            before = self.moved
            for move in (self.carry_to_server, self.open_windows, self.respond, self.carry_to_client):
                move()
            self.read_responses()
            idle = 0 if self.moved > before else idle + 1


@pytest.mark.slow
@pytest.mark.usefixtures("small_windows")
@pytest.mark.parametrize("seeds", [range(40), pytest.param(range(40, 2000), marks=pytest.mark.long("more seeds"))])
def test_every_message_arrives_and_no_window_is_exceeded(seeds):
    for seed in seeds:
        talk = Conversation(seed)
        weights = {
            talk.carry_to_server: 30,
            talk.carry_to_client: 30,
            talk.respond: 20,
            talk.open_windows: 10,
            talk.send_request: 6,
            talk.read_responses: 4,
            talk.start_call: 4,
            talk.change_settings: 4,
            talk.cancel_call: 1,
            talk.reset_stream: 1,
            talk.go_away: 0.2,
        }
        for move in talk.random.choices(list(weights), list(weights.values()), k=300):
            move()
        talk.settle()
        for call, sent in talk.sent.items():
            received = talk.received[call]
            assert received == sent[: len(received)], seed
            if call.stream_id not in talk.aborted and call.stream_id <= talk.last_stream_id:
                assert len(received) == len(sent), f"seed {seed} stalls"
                assert (call.status and call.status.code) == ("OK" if call.is_unary else None), seed


def watching():
    """Returns a protocol with a watch on stream 1, whose headers have arrived, and a call on stream 3."""
    protocol = Protocol("node:2080", {}, is_secure=False)
    protocol.receive(frames.settings())
    calls = [GrpcCall("/test/Watch", ()), GrpcCall("/test/Unary", (), is_unary=True)]
    for call in calls:
        call.add_request(b"", is_last=True)
        protocol.start(call, 0.0)
    protocol.data_to_send(with_requests=True)
    protocol.receive(frames.headers(1))
    return protocol, calls[0]


@pytest.mark.usefixtures("small_windows")
def test_server_may_fill_a_window_but_not_exceed_it_with_padding():
    protocol, watch = watching()
    protocol.receive(frames.message(1, bytes(STREAM_WINDOW - 5)))
    assert len(watch.responses) == 1
    with pytest.raises(ConnectionFailed, match="exceeded a stream's window"):
        protocol.receive(frames.raw(DATA, PADDED, 1, b"\0"))


def update(stream_id, increment):
    return frames.raw(WINDOW_UPDATE, 0, stream_id, increment.to_bytes(4))


VIOLATIONS = {
    "data on the connection": frames.raw(DATA, 0, 0, b"x"),
    "data on a later stream": frames.data(5, b"x"),
    "data on a stream of the server": frames.data(2, b"x"),
    "data before headers": frames.data(3, b"x"),
    "data within headers": frames.raw(HEADERS, 0, 3) + frames.data(1, b"x"),
    "too much padding": frames.raw(DATA, PADDED, 1, b"\2\0"),
    "padding without its length": frames.raw(DATA, PADDED, 1),
    "update by nothing": update(1, 0),
    "short update": frames.raw(WINDOW_UPDATE, 0, 0, b"\1"),
    "update of a later stream": update(5, 1),
    "huge window of a stream": update(1, 2**31 - 1),
    "huge window of the connection": update(0, 2**31 - 1),
}


@pytest.mark.parametrize("name", VIOLATIONS)
def test_server_that_breaks_a_rule_of_data_or_windows_is_refused(name):
    protocol, _ = watching()
    with pytest.raises(ConnectionFailed, match="the server violated HTTP/2"):
        protocol.receive(VIOLATIONS[name])


@pytest.mark.usefixtures("small_windows")
def test_data_for_a_closed_stream_is_dropped_and_its_share_of_the_connection_window_is_returned():
    protocol, watch = watching()
    protocol.end(watch, Status("CANCELLED"))
    protocol.data_to_send(with_requests=True)
    protocol.receive(update(1, 1) + frames.message(1, bytes(19_995)) * 4)
    assert not watch.responses
    assert protocol.data_to_send(with_requests=True) == update(0, 80_000)


def test_update_for_a_closed_stream_does_not_widen_the_connection_window():
    protocol, watch = watching()
    protocol.end(watch, Status("CANCELLED"))
    before = protocol._flow._may_send
    protocol.receive(update(1, 1000))
    assert protocol._flow._may_send == before


def test_reserved_bits_of_a_stream_id_and_an_update_are_ignored():
    protocol, watch = watching()
    protocol.receive(update(0, 2**31 + 1) + frames.raw(DATA, 0, 2**31 + 1, frames.prefixed(b"event")))
    assert list(watch.responses) == [b"event"]


@pytest.mark.long("moves 5 GiB")
def test_one_stream_carries_more_than_4_gib():
    protocol, watch = watching()
    frame = frames.message(1, bytes(protocol_module.FRAME_BYTES_MAX - 5))
    windows = {0: flow.CONNECTION_WINDOW, 1: flow.STREAM_WINDOW}
    for _ in range(5 * 2**30 // protocol_module.FRAME_BYTES_MAX):
        windows = {id: size - protocol_module.FRAME_BYTES_MAX for id, size in windows.items()}
        assert min(windows.values()) >= 0
        protocol.receive(frame)
        watch.responses.pop()
        protocol.acknowledge(watch)
        updates = protocol.data_to_send(with_requests=True)
        for start in range(0, len(updates), 13):
            windows[int.from_bytes(updates[start + 5 : start + 9])] += int.from_bytes(updates[start + 9 : start + 13])
        assert max(windows.values()) < 2**31
