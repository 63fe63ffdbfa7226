"""Implements the client's side of gRPC over one HTTP/2 connection, without I/O.

It follows `doc/PROTOCOL-HTTP2.md` and `doc/http-grpc-status-mapping.md` in gRPC's repository. `h2` implements HTTP/2,
except for its data and windows, which are left to `flow.py`.
"""

import math
from collections.abc import Iterable
from contextlib import suppress
from typing import Any
from urllib.parse import unquote_to_bytes

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.exceptions import H2Error
from h2.settings import SettingCodes, Settings
from hyperframe.exceptions import HyperframeError
from hyperframe.frame import ContinuationFrame, GoAwayFrame, HeadersFrame, SettingsFrame

from lockd_client._grpc.calls import CODES, Cause, ConnectionFailed, GrpcCall, Metadata, Status
from lockd_client._grpc.flow import DATA, END_STREAM, FRAME_HEADER, STREAM_WINDOW, WINDOW_UPDATE, Flow, Violation
from lockd_client._grpc.quiet_hpack import hpack
from lockd_client._runtime.process import monotonic

MESSAGE_BYTES_MAX = 16 * 1024 * 1024
FRAME_BYTES_MAX = 256 * 1024
STREAM_ID_MAX = (1 << 31) - 1

_FRAME_HEADER_BYTES, _PREFIX_BYTES = 9, 5
_END_HEADERS = 0x4
_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_SETTINGS = {
    SettingCodes.ENABLE_PUSH: 0,
    SettingCodes.INITIAL_WINDOW_SIZE: STREAM_WINDOW,
    SettingCodes.MAX_FRAME_SIZE: FRAME_BYTES_MAX,
    SettingCodes.MAX_HEADER_LIST_SIZE: H2Connection.DEFAULT_MAX_HEADER_LIST_SIZE,
}
_CODES_BY_TRAILER = {b"%d" % number: name for number, name in CODES.items()}
_CODES_BY_HTTP_STATUS = {
    b"400": "INTERNAL",
    b"401": "UNAUTHENTICATED",
    b"403": "PERMISSION_DENIED",
    # gRPC maps 404 to UNIMPLEMENTED. But a node never sends it, and a proxy does while it has no route to a node.
    **dict.fromkeys((b"404", b"429", b"502", b"503", b"504"), "UNAVAILABLE"),
}
_CODES_BY_RESET: dict[object, str] = {
    ErrorCodes.CANCEL: "CANCELLED",
    ErrorCodes.ENHANCE_YOUR_CALM: "RESOURCE_EXHAUSTED",
    ErrorCodes.INADEQUATE_SECURITY: "PERMISSION_DENIED",
}
_TLS_RECORD_STARTS = (b"\x15\x03", b"\x16\x03")


def opening(authority: str, path: str, metadata: Metadata, *, is_secure: bool) -> bytes:
    """Returns the bytes that open a connection and start a call on stream 1, for a process that has no `Protocol`."""
    block = hpack.Encoder().encode([*_request_headers(authority, path, is_secure=is_secure), *metadata], huffman=False)
    return _PREFACE + SettingsFrame(0).serialize() + HeadersFrame(1, block, flags=["END_HEADERS"]).serialize()


def _request_headers(authority: str, path: str, *, is_secure: bool) -> list[tuple[str, str]]:
    return [
        (":method", "POST"),
        (":scheme", "https" if is_secure else "http"),
        (":path", path),
        (":authority", authority),
        ("te", "trailers"),
        ("content-type", "application/grpc"),
        ("user-agent", "lockd-client-python"),
    ]


class Protocol:
    """The state of one connection and its calls. Every call whose state changes is added to `changed`."""

    def __init__(self, authority: str, changed: dict[GrpcCall, None], *, is_secure: bool) -> None:
        self.calls: dict[int, GrpcCall] = {}  # by stream ID
        self.is_ready = False
        """Whether the server has sent its settings. It has then accepted the connection and the certificate."""
        self.is_draining = False
        """Whether the connection takes no more calls."""
        self.has_responded = False
        """Whether any call has got a response."""
        self._authority = authority
        self._is_secure = is_secure
        self._changed = changed
        self.writers: dict[GrpcCall, None] = {}  # These calls have requests left to write.
        self._incoming = bytearray()  # the start of the next frame
        self._frames = bytearray()  # those for the server, in order
        self._flow = Flow(self._frames)
        self.acknowledge = self._flow.acknowledge
        self._last_stream_id = 0
        self._is_in_header_block = False

        # h2's validation would fail the whole connection if a status message began or ended with a space.
        self._h2 = H2Connection(H2Configuration(client_side=True, validate_inbound_headers=False))
        self._h2.encoder = hpack.Encoder()
        self._h2.decoder = hpack.Decoder(H2Connection.DEFAULT_MAX_HEADER_LIST_SIZE)
        self._h2.local_settings = Settings(client=True, initial_values=_SETTINGS)
        self._h2.max_inbound_frame_size = FRAME_BYTES_MAX
        self._h2.initiate_connection()
        self._take_h2_frames()
        self._flow.refill()

    # ---- requests

    @property
    def has_room(self) -> bool:
        """Whether `start()` may be called."""
        return not self.is_draining and len(self.calls) < self._h2.remote_settings.max_concurrent_streams

    def start(self, call: GrpcCall, time: float) -> None:
        """Opens a stream for a call, and writes its requests."""
        headers = _request_headers(self._authority, call.path, is_secure=self._is_secure)
        if call.deadline < math.inf:
            headers.append(("grpc-timeout", _timeout_header(call.deadline - time)))
        call.stream_id = self._h2.get_next_available_stream_id()
        call.credit = 0
        self._last_stream_id = call.stream_id
        self.is_draining = call.stream_id == STREAM_ID_MAX
        self.calls[call.stream_id] = call
        self._h2.send_headers(call.stream_id, [*headers, *call.metadata])
        self._take_h2_frames()
        self.writers[call] = None

    def write(self, call: GrpcCall) -> None:
        """Writes the requests that were added to a call, as far as the server's windows allow."""
        if not self.writers and self._write_frames(call):
            return
        self.writers[call] = None

    def ping(self) -> None:
        self._h2.ping(bytes(8))
        self._take_h2_frames()

    def data_to_send(self, *, with_requests: bool) -> bytes:
        """Returns the bytes for the server. Requests that have had to wait are added only `with_requests`."""
        if with_requests and self.writers:
            for call in list(self.writers):
                if self._write_frames(call):
                    del self.writers[call]
                    if not call.has_all_requests:
                        self._changed[call] = None
        data = bytes(self._frames)
        self._frames.clear()
        return data

    def _write_frames(self, call: GrpcCall) -> bool:
        """Writes as much of a call's requests as the windows allow, and returns whether none are left."""
        is_written = self._flow.write(call)
        if is_written and call.has_all_requests:
            self._h2.end_stream(call.stream_id)
            self._h2.clear_outbound_data_buffer()  # The last frame has the flag, so h2 only had to learn of it.
        return is_written

    def _take_h2_frames(self) -> None:
        """Queues what `h2` has written. This follows each use of it, so that no data overtakes those frames."""
        self._frames += self._h2.data_to_send()

    # ---- endings

    def end(self, call: GrpcCall, status: Status) -> None:
        """Ends a call, and resets its stream if either side still has it open."""
        if self._is_open(call):
            with suppress(H2Error):  # The connection has failed.
                self._h2.reset_stream(call.stream_id, ErrorCodes.CANCEL)
            self._take_h2_frames()
        del self.calls[call.stream_id]
        self.writers.pop(call, None)
        call.status = status
        self._changed[call] = None

    def close(self, status: Status) -> None:
        """Ends all calls, and tells the server that the connection is over."""
        self.is_draining = True
        for call in list(self.calls.values()):
            self.end(call, status)
        with suppress(H2Error):  # The connection has failed.
            self._h2.close_connection()
        self._take_h2_frames()

    def _is_open(self, call: GrpcCall) -> bool:
        stream = self._h2.streams.get(call.stream_id)
        return stream is not None and stream.open

    # ---- responses

    def receive(self, data: bytes) -> None:
        """Handles bytes from the server. Raises ConnectionFailed if they violate HTTP/2."""
        incoming = self._incoming
        incoming += data
        if not self.is_ready and incoming.startswith(_TLS_RECORD_STARTS):
            raise ConnectionFailed(Cause.CLOSED, "the server sent a TLS alert")
        while len(incoming) >= _FRAME_HEADER_BYTES:
            length_and_kind, flags, stream_id = FRAME_HEADER.unpack_from(incoming)
            length, kind = divmod(length_and_kind, 256)
            if not self.is_ready and kind not in (SettingsFrame.type, GoAwayFrame.type):
                raise ConnectionFailed(Cause.NOT_HTTP2, "the server does not speak HTTP/2")
            if length > FRAME_BYTES_MAX:
                raise Violation(f"a frame has {length} bytes")
            if self._is_in_header_block and kind != ContinuationFrame.type:
                raise Violation("it interrupted a block of headers")
            end = _FRAME_HEADER_BYTES + length
            if len(incoming) < end:
                return
            if kind in (DATA, WINDOW_UPDATE):
                self._on_flow_frame(kind, flags, stream_id & STREAM_ID_MAX, incoming[_FRAME_HEADER_BYTES:end])
            else:
                self._on_other_frame(kind, flags, bytes(incoming[:end]))
            del incoming[:end]

    def _on_flow_frame(self, kind: int, flags: int, stream_id: int, payload: bytearray) -> None:
        """Handles a DATA or WINDOW_UPDATE frame. One for a closed stream may have crossed the client's reset."""
        call = self.calls.get(stream_id)
        if call is None and (stream_id or kind == DATA) and (stream_id > self._last_stream_id or stream_id % 2 == 0):
            raise Violation("it used a stream that was never opened")
        if kind == WINDOW_UPDATE:
            self._flow.on_window_update(call, stream_id, payload)
            return
        data = self._flow.on_data(call, flags, payload)
        if call is not None:
            self._on_data(call, data)
            if flags & END_STREAM and call.status is None:
                self._on_trailers(call, {})

    def _on_other_frame(self, kind: int, flags: int, frame: bytes) -> None:
        self._is_in_header_block = kind in (HeadersFrame.type, ContinuationFrame.type) and not flags & _END_HEADERS
        try:
            if kind == GoAwayFrame.type:  # h2 would refuse the responses that follow it: python-hyper/h2#1181
                self._on_goaway(frame)
                return
            for event in self._h2.receive_data(frame):
                if call := self.calls.get(getattr(event, "stream_id", 0)):
                    self._on_event(call, event)
                elif isinstance(event, events.RemoteSettingsChanged):
                    self.is_ready = True
                    self._flow.initial_window = self._h2.remote_settings.initial_window_size
                    self._flow.frame_bytes_max = self._h2.remote_settings.max_frame_size
                elif isinstance(event, events.RequestReceived):  # h2 would keep any number of such streams.
                    raise Violation("it opened a stream")
        except (H2Error, HyperframeError, ValueError) as error:
            raise Violation(str(error)) from None
        self._take_h2_frames()

    def _on_goaway(self, data: bytes) -> None:
        if not self.is_ready:
            raise ConnectionFailed(Cause.CLOSED, "the server refused the connection")
        frame: Any = GoAwayFrame.parse_frame_header(memoryview(data)[:_FRAME_HEADER_BYTES])[0]
        frame.parse_body(memoryview(data)[_FRAME_HEADER_BYTES:])
        self.is_draining = True
        for call in list(self.calls.values()):
            if call.stream_id > frame.last_stream_id & STREAM_ID_MAX:
                self._refuse(call, "the server is closing the connection")

    def _on_event(self, call: GrpcCall, event: Any) -> None:
        match event:
            case events.ResponseReceived():
                self._on_headers(call, event.headers, is_last=event.stream_ended is not None)
            case events.TrailersReceived():
                self._on_trailers(call, dict(event.headers))
            case events.StreamEnded():
                self._on_trailers(call, {})
            case events.StreamReset() if event.error_code == ErrorCodes.REFUSED_STREAM:
                self._refuse(call, "the server refused the stream")
            case events.StreamReset() if monotonic() >= call.deadline:  # The server's timer has beaten the client's.
                self.end(call, Status("DEADLINE_EXCEEDED", "no answer in time"))
            case events.StreamReset():
                code = _CODES_BY_RESET.get(event.error_code, "INTERNAL")
                self.end(call, Status(code, f"the stream was reset with error code {int(event.error_code)}"))

    def _refuse(self, call: GrpcCall, details: str) -> None:
        """Ends a call that the server says it has not processed (RFC 9113, section 8.7), unless it has responded."""
        self.end(call, Status("UNAVAILABLE", details, sent=call.has_headers))

    def _on_headers(self, call: GrpcCall, fields: Iterable[tuple[bytes, bytes]], *, is_last: bool) -> None:
        headers = dict(fields)
        call.has_headers = True
        self.has_responded = True
        http_status = headers.get(b":status", b"")
        if b"grpc-status" in headers and is_last:
            self._on_trailers(call, headers)
        elif http_status != b"200":
            code = _CODES_BY_HTTP_STATUS.get(http_status, "UNKNOWN")
            self.end(call, Status(code, f"the server responded with HTTP status {_text(http_status)}"))
        elif not headers.get(b"content-type", b"application/grpc").startswith(b"application/grpc"):
            self.end(call, Status("UNKNOWN", f"the server responded with {_text(headers[b'content-type'])}, not gRPC"))

    def _on_data(self, call: GrpcCall, data: bytearray) -> None:
        if not call.has_headers:
            raise Violation("it sent data before headers")
        call.incoming += data
        while len(call.incoming) >= _PREFIX_BYTES:
            length = int.from_bytes(call.incoming[1:_PREFIX_BYTES], "big")
            if problem := _problem_with_message(call, length):
                self.end(call, problem)
                return
            end = _PREFIX_BYTES + length
            if len(call.incoming) < end:
                break
            call.responses.append(bytes(call.incoming[_PREFIX_BYTES:end]))
            del call.incoming[:end]
            self._changed[call] = None
        self.acknowledge(call)

    def _on_trailers(self, call: GrpcCall, trailers: dict[bytes, bytes]) -> None:
        number = trailers.get(b"grpc-status", b"2")
        code = _CODES_BY_TRAILER.get(number, "UNKNOWN" if number.isdigit() else "INTERNAL")
        details = _text(unquote_to_bytes(trailers.get(b"grpc-message", b"")))
        if b"grpc-status" not in trailers:
            details = "the server ended the stream without a status"
        elif code == "OK" and (call.incoming or (call.is_unary and not call.responses)):
            code = "INTERNAL"
            details = "the server ended the stream before its response was complete"
        self.end(call, Status(code, details, trailers))


def _problem_with_message(call: GrpcCall, length: int) -> Status | None:
    """Returns the status that ends a call if the message at the start of its buffer must not be accepted."""
    if call.incoming[0]:
        return Status("INTERNAL", "the server sent a compressed message, which the client did not offer to accept")
    if length > MESSAGE_BYTES_MAX:
        return Status("RESOURCE_EXHAUSTED", f"the response has {length} bytes, and the limit is {MESSAGE_BYTES_MAX}")
    if call.is_unary and call.responses:
        return Status("INTERNAL", "the server sent more than one response")
    return None


def _timeout_header(seconds: float) -> str:
    """Formats a timeout with at most eight digits. It rounds up, so the server never gives up before the client."""
    for unit, unit_s in (("m", 0.001), ("S", 1), ("M", 60), ("H", 3600)):
        if seconds / unit_s <= 99_999_999:
            return f"{max(1, math.ceil(seconds / unit_s))}{unit}"
    return "99999999H"


def _text(data: bytes) -> str:
    return data.decode("utf-8", "replace")
