"""Parses commands and encodes replies in RESP2 and RESP3, the Redis protocols. It does no I/O."""

import re
from typing import NamedTuple

from lockd.redis_port.errors import ProtocolError, RedisError, shown

ARGUMENTS_MAX = 128
"""A command may have this many words, which is enough for a script with the largest lock set."""

COMMAND_BYTES_MAX = 64 * 1024
LENGTH_LINE_BYTES_MAX = 12
INLINE_BYTES_MAX = 1024

INLINE_COMMANDS = (b"PING", b"AUTH", b"INFO", b"ROLE", b"QUIT")
"""Health checks send these as plain lines. Other lines are refused, so that a web page cannot take locks by POST."""

_BLANK_LINES = re.compile(rb"\s*\n")
_INTEGER = re.compile(rb"0|-?[1-9][0-9]{0,18}")


class Status(NamedTuple):
    """A simple string reply, such as OK."""

    text: str


class Pushes(NamedTuple):
    """A series of out-of-band messages that together answer one command."""

    messages: list[list[Reply]]


Reply = None | int | bytes | str | Status | Pushes | RedisError | list["Reply"] | dict[str, "Reply"]

OK = Status("OK")

NO_REPLY = Pushes([])
"""What takes the place of a reply when the node hangs up."""


class Parser:
    """Splits a byte stream into commands. It checks each length as soon as it is announced."""

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._words: list[bytes] = []
        self._count = self._size = 0
        """The number of words that the current command announced, and the bytes of those that have arrived."""

    @property
    def buffered(self) -> int:
        """The number of bytes that have not been parsed yet."""
        return len(self._buffer)

    @property
    def is_within_command(self) -> bool:
        return bool(self._count or self._buffer)

    def feed(self, data: bytes | memoryview) -> None:
        self._buffer += data

    def next_command(self, bytes_max: int = COMMAND_BYTES_MAX) -> list[bytes] | None:
        """Returns the words of the next command, or None if more input is needed. Empty lines have no words.

        Raises ProtocolError if the input is malformed, or if the words would have more than `bytes_max` together.
        """
        buffer = self._buffer
        if not self._count:
            if not buffer:
                return None
            if buffer[0] != ord("*"):
                return self._inline_command()
            count, start = self._length()
            if not start:
                return None
            if not 1 <= count <= ARGUMENTS_MAX:
                raise ProtocolError(f"the command has {count} arguments; it must have 1 to {ARGUMENTS_MAX}")
            self._count = count
            del buffer[:start]
        while len(self._words) < self._count:
            if not self._read_word(bytes_max):
                return None
        words, self._words, self._count, self._size = self._words, [], 0, 0
        return words

    def _read_word(self, bytes_max: int) -> bool:
        buffer = self._buffer
        if not buffer:
            return False
        if buffer[0] != ord("$"):
            raise ProtocolError(f"expected '$', got {shown(bytes(buffer[:1]))}")
        size, start = self._length()
        if not start:
            return False
        if self._size + size > bytes_max:
            raise ProtocolError(f"the command has at least {self._size + size} bytes; the limit is {bytes_max}")
        end = start + size
        if len(buffer) < end + 2:
            return False
        if not buffer.startswith(b"\r\n", end):
            raise ProtocolError(f"an argument does not end after its {size} bytes")
        self._words.append(bytes(buffer[start:end]))
        self._size += size
        del buffer[: end + 2]
        return True

    def _length(self) -> tuple[int, int]:
        """Returns the number on the first line and the offset of the next line, or (0, 0) if the line is incomplete."""
        buffer = self._buffer
        end = buffer.find(b"\r\n", 1, LENGTH_LINE_BYTES_MAX)
        if end < 0 and len(buffer) < LENGTH_LINE_BYTES_MAX:
            return 0, 0
        if end < 0 or not buffer[1:end].isdigit():
            raise ProtocolError("invalid length")
        return int(buffer[1:end]), end + 2

    def _inline_command(self) -> list[bytes] | None:
        buffer = self._buffer
        if blank := _BLANK_LINES.match(buffer, 0, INLINE_BYTES_MAX):  # Each would otherwise wait for its own turn.
            del buffer[: blank.end()]
            return []
        end = buffer.find(b"\n", 0, INLINE_BYTES_MAX)
        if end < 0 and len(buffer) < INLINE_BYTES_MAX and (buffer[:1].isalpha() or buffer.isspace()):
            return None
        words = bytes(buffer[: max(end, 0)]).split()
        if end < 0 or words[0].upper() not in INLINE_COMMANDS:
            raise ProtocolError(f"expected '*', got {shown(bytes(buffer[:1]))}")
        del buffer[: end + 1]
        return words


def integer(argument: bytes) -> int:
    """Parses an integer argument as strictly as Redis does. Raises RedisError if it is malformed."""
    if not _INTEGER.fullmatch(argument):
        raise RedisError("value is not an integer or out of range")
    return int(argument)


def encode(reply: Reply, protocol: int) -> bytes:
    """Encodes a reply in version 2 or 3 of the protocol."""
    match reply:
        case Status(text):
            return b"+%b\r\n" % text.encode()
        case int():
            return b":%d\r\n" % reply
        case None:
            return b"_\r\n" if protocol == 3 else b"$-1\r\n"
        case bytes():
            return b"$%d\r\n%b\r\n" % (len(reply), reply)
        case str():
            return encode(reply.encode(), protocol)
        case RedisError():
            return b"-%b\r\n" % b" ".join(str(reply).encode(errors="replace").splitlines())
        case Pushes(messages):
            return b"".join(_aggregate(b">" if protocol == 3 else b"*", each, protocol) for each in messages)
        case list():
            return _aggregate(b"*", reply, protocol)
        case dict():
            pairs = b"".join(encode(key, protocol) + encode(value, protocol) for key, value in reply.items())
            return (b"%%%d\r\n" % len(reply) if protocol == 3 else b"*%d\r\n" % (2 * len(reply))) + pairs


def _aggregate(kind: bytes, items: list[Reply], protocol: int) -> bytes:
    return b"%b%d\r\n%b" % (kind, len(items), b"".join(encode(item, protocol) for item in items))
