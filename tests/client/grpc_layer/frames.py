"""Builds the HTTP/2 frames of a server, whether or not they are valid."""

from hpack import Encoder
from hyperframe.frame import DataFrame, GoAwayFrame, HeadersFrame, RstStreamFrame, SettingsFrame

GRPC_HEADERS = {":status": "200", "content-type": "application/grpc"}


def raw(kind: int, flags: int, stream_id: int, body: bytes = b"") -> bytes:
    return len(body).to_bytes(3, "big") + bytes([kind, flags]) + stream_id.to_bytes(4, "big") + body


def settings(**values: int) -> bytes:
    return SettingsFrame(0, {getattr(SettingsFrame, name.upper()): value for name, value in values.items()}).serialize()


def header_block(fields: dict[str, str]) -> bytes:
    """Encodes fields without the dynamic table, so that a block does not depend on earlier ones."""
    return Encoder().encode([(name, value, True) for name, value in fields.items()], huffman=False)


def headers(stream_id: int, fields: dict[str, str] = GRPC_HEADERS, *, is_last: bool = False) -> bytes:
    flags = ["END_HEADERS", "END_STREAM"] if is_last else ["END_HEADERS"]
    return HeadersFrame(stream_id, header_block(fields), flags=flags).serialize()


def data(stream_id: int, body: bytes, *, is_last: bool = False) -> bytes:
    return DataFrame(stream_id, body, flags=["END_STREAM"] if is_last else []).serialize()


def prefixed(body: bytes) -> bytes:
    return len(body).to_bytes(5, "big") + body


def message(stream_id: int, body: bytes) -> bytes:
    return data(stream_id, prefixed(body))


def trailers(stream_id: int, code: int | str = 0, details: str = "") -> bytes:
    return headers(stream_id, {"grpc-status": str(code), "grpc-message": details}, is_last=True)


def response(stream_id: int, body: bytes = b"hello") -> bytes:
    return headers(stream_id) + message(stream_id, body) + trailers(stream_id)


def reset(stream_id: int, error_code: int) -> bytes:
    return RstStreamFrame(stream_id, error_code).serialize()


def goaway(last_stream_id: int) -> bytes:
    return GoAwayFrame(0, last_stream_id).serialize()
