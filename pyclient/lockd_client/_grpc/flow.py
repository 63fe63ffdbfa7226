"""Reads and writes the DATA and WINDOW_UPDATE frames of HTTP/2, and counts all of its windows (RFC 9113, section 6.9).

`h2` never sees a byte of data or an update, so no window is counted twice. docs/adr/0053 says why it is spared them.
"""

from struct import Struct

from lockd_client._grpc.calls import Cause, ConnectionFailed, GrpcCall

STREAM_WINDOW = 4 * 1024 * 1024
"""A server can send this many bytes to a call whose responses are not being read."""
ACKNOWLEDGE_BYTES = 64 * 1024
"""A call's window is refilled whenever this much has been read, which also shows the server that the client is alive.

A node pings a client that has been silent for ten seconds. On a slow link, that ping would time out behind the data.
"""
CONNECTION_WINDOW = 1 << 30
"""The connection's window is refilled whether or not responses are read, so that one call never holds up another."""
WRITE_BYTES = 256 * 1024
"""Each call writes at most this much at a time."""

FRAME_HEADER = Struct(">IBI")
"""A frame's length and type in one number, its flags, and its stream."""
DATA, WINDOW_UPDATE = 0x0, 0x8
END_STREAM, PADDED = 0x1, 0x8

_FIRST_WINDOW, _WINDOW_MAX, _FIRST_FRAME_BYTES_MAX = 65_535, (1 << 31) - 1, 16_384


class Violation(ConnectionFailed):
    """The server has broken a rule of HTTP/2."""

    def __init__(self, details: str) -> None:
        super().__init__(Cause.NOT_HTTP2, f"the server violated HTTP/2: {details}")


class Flow:
    """The windows of one connection and its calls. It appends the frames that it writes to `frames`.

    A call may send `initial_window` bytes plus its `credit`, so a change of that setting applies to all calls at once.
    """

    def __init__(self, frames: bytearray) -> None:
        self.initial_window = _FIRST_WINDOW
        self.frame_bytes_max = _FIRST_FRAME_BYTES_MAX
        self._frames = frames
        self._may_send = _FIRST_WINDOW
        self._may_receive = _FIRST_WINDOW

    def write(self, call: GrpcCall) -> bool:
        """Puts a call's requests into frames as far as the windows allow, and returns whether none are left."""
        requests, start = call.outgoing, call.written
        end = start + min(len(requests) - start, self.initial_window + call.credit, self._may_send, WRITE_BYTES)
        while call.written < end:
            size = min(end - call.written, self.frame_bytes_max)
            flags = END_STREAM if call.has_all_requests and call.written + size == len(requests) else 0
            self._frames += FRAME_HEADER.pack(size << 8 | DATA, flags, call.stream_id)
            self._frames += requests[call.written : call.written + size]
            call.written += size
            call.credit -= size
            self._may_send -= size
        if call.has_headers:
            del requests[: call.written]
            call.written = 0
        return call.written == len(requests)

    def on_window_update(self, call: GrpcCall | None, stream_id: int, payload: bytearray) -> None:
        """Widens a window. `call` is None for the connection's, and for a closed stream. Raises Violation."""
        increment = int.from_bytes(payload) & _WINDOW_MAX
        if len(payload) != 4 or not increment:
            raise Violation("a window update is malformed")
        if call is not None:
            call.credit += increment
            if self.initial_window + call.credit > _WINDOW_MAX:
                raise Violation("it made a stream's window too large")
        elif not stream_id:
            self._may_send += increment
            if self._may_send > _WINDOW_MAX:
                raise Violation("it made the connection's window too large")

    def on_data(self, call: GrpcCall | None, flags: int, payload: bytearray) -> bytearray:
        """Counts a DATA frame, and returns its data. `call` is None for a closed stream. Raises Violation."""
        self._may_receive -= len(payload)
        if self._may_receive < CONNECTION_WINDOW // 2:
            self.refill()
        if call is not None:
            call.unacknowledged += len(payload)
            if call.unacknowledged > STREAM_WINDOW:
                raise Violation("it exceeded a stream's window")
        if not flags & PADDED:
            return payload
        if not payload or payload[0] >= len(payload):
            raise Violation("a frame is shorter than its padding")
        return payload[1 : len(payload) - payload[0]]

    def refill(self) -> None:
        """Opens the connection's window fully. Half of it is always open, which no single frame can exceed."""
        self._open(0, CONNECTION_WINDOW - self._may_receive)
        self._may_receive = CONNECTION_WINDOW

    def acknowledge(self, call: GrpcCall) -> bool:
        """Lets the server send more to a call whose responses have all been read. Returns whether that was needed."""
        if call.unacknowledged < ACKNOWLEDGE_BYTES or call.responses or call.status is not None:
            return False
        self._open(call.stream_id, call.unacknowledged)
        call.unacknowledged = 0
        return True

    def _open(self, stream_id: int, increment: int) -> None:
        self._frames += FRAME_HEADER.pack(4 << 8 | WINDOW_UPDATE, 0, stream_id) + increment.to_bytes(4)
