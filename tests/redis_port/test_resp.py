"""Tests the parser and the encoder of the Redis protocol."""

import pytest

from lockd.redis_port.errors import ProtocolError, RedisError
from lockd.redis_port.resp import (
    ARGUMENTS_MAX,
    COMMAND_BYTES_MAX,
    INLINE_BYTES_MAX,
    OK,
    Parser,
    Pushes,
    encode,
    integer,
)
from tests.redis_port.raw_client import packed


def parsed(data: bytes, step: int) -> list[list[bytes]]:
    parser = Parser()
    commands: list[list[bytes]] = []
    for start in range(0, len(data), step):
        parser.feed(data[start : start + step])
        commands += iter(parser.next_command, None)
    return commands


@pytest.mark.parametrize("step", [1, 2, 7, 1000])
def test_commands_are_parsed_however_the_input_is_split(step):
    words = [b"SET", b"", b"\r\n$1\r\n\xff"]
    assert parsed(packed(*words) + b"\r\nping hello\r\n" + packed("GET"), step) == [
        words,
        [],
        [b"ping", b"hello"],
        [b"GET"],
    ]


@pytest.mark.parametrize("line", [b"\r\n", b"\n", b" \t\r\n"])
def test_flood_of_empty_lines_is_skipped_a_kilobyte_at_a_time(line):
    flood = line * (10 * INLINE_BYTES_MAX // len(line))
    assert parsed(flood + b"PING\r\n", 100_000) == [[]] * 10 + [[b"PING"]]


@pytest.mark.parametrize("step", [1, 100_000])
@pytest.mark.parametrize(
    "data",
    [
        b"*0\r\n",
        b"*-1\r\n",
        b"*+1\r\n",
        b"*1_0\r\n",
        b"*\r\n",
        b"*" + b"1" * 20,
        b"*%d\r\n" % (ARGUMENTS_MAX + 1),
        b"*1\r\n*1\r\n",
        b"*1\r\n$-1\r\n",
        b"*1\r\n$1\r\nabc",
        b"*1\r\n$%d\r\n" % (COMMAND_BYTES_MAX + 1),
        b"*2\r\n$1\r\na\r\n$%d\r\n" % COMMAND_BYTES_MAX,
        b"POST / HTTP/1.1\r\n",
        b"SET k v NX\r\n",
        b"\x16\x03\x01",
        b"a" * 1024,
    ],
    ids=lambda data: repr(data[:24]),
)
def test_malformed_or_oversized_input_is_refused_without_waiting_for_the_rest(data, step):
    with pytest.raises(ProtocolError):
        parsed(data, step)


@pytest.mark.parametrize("text", [b"", b"+1", b" 1", b"01", b"1.0", b"1_0", b"-0", b"1\n", b"9" * 20])
def test_integer_argument_must_be_a_plain_decimal(text):
    with pytest.raises(RedisError, match="not an integer"):
        integer(text)


@pytest.mark.parametrize(
    ("reply", "resp2", "resp3"),
    [
        (None, b"$-1\r\n", b"_\r\n"),
        ([OK, True, "é"], b"*3\r\n+OK\r\n:1\r\n$2\r\n\xc3\xa9\r\n", b"*3\r\n+OK\r\n:1\r\n$2\r\n\xc3\xa9\r\n"),
        ({"a": -1}, b"*2\r\n$1\r\na\r\n:-1\r\n", b"%1\r\n$1\r\na\r\n:-1\r\n"),
        (Pushes([[1], [2]]), b"*1\r\n:1\r\n*1\r\n:2\r\n", b">1\r\n:1\r\n>1\r\n:2\r\n"),
        (RedisError("a\r\n+OK"), b"-REFUSED a +OK\r\n", b"-REFUSED a +OK\r\n"),
    ],
)
def test_replies_are_encoded_in_the_connections_protocol(reply, resp2, resp3):
    assert (encode(reply, 2), encode(reply, 3)) == (resp2, resp3)
