"""Converts text between character sets, and writes it as SQL without losing a byte.

The server does the converting, because Python's codecs differ from MySQL's character sets of the same names.
"""

import re
from contextlib import suppress

from pymysql.converters import escape_string

from lockd.workflows.databases.connections import quoted
from lockd.workflows.databases.mysql.connection import Execute

UTF8 = frozenset({"utf8", "utf8mb3", "utf8mb4"})

_LOSSLESS = frozenset({"", "latin1", "utf8", "utf8mb3"})
AMBIGUOUS = frozenset({"armscii8", "big5", "cp932", "eucjpms", "sjis", "tis620", "ujis"})
"""Character sets with several codes for some characters. In sjis, for example, both 0x5C and 0x815F are a backslash."""


def charset_of(collation: str) -> str:
    return collation.partition("_")[0]


def may_be_misprinted(printed: str, charset: str) -> bool:
    """Returns whether different values in this character set are printed as this same text.

    A server prints definitions in utf8mb3, with a question mark or a NUL for each character that utf8mb3 lacks.
    """
    if charset in AMBIGUOUS:
        return not re.fullmatch(r"[0-9A-Za-z_ ]*", printed)
    return charset not in _LOSSLESS and ("?" in printed or ("\0" in printed and charset != "binary"))


def raw(text: str) -> bytes:
    """Returns the bytes that a copy_session() has read as this text."""
    return text.encode(errors="surrogateescape")


def decoded(execute: Execute, data: bytes, charset: str) -> str | None:
    """Returns the text that these bytes stand for, or None if no text converts back to exactly these bytes."""
    if charset in UTF8 or charset == "binary":
        with suppress(UnicodeDecodeError):
            return data.decode()
        return None
    text = f"CONVERT(CONVERT(X'{data.hex()}' USING {quoted(charset)}) USING utf8mb4)"
    [(found, back)] = execute(f"SELECT {text}, HEX(CONVERT({text} USING {quoted(charset)}))")
    return str(found) if back == data.hex().upper() else None


def encoded(execute: Execute, text: str, charset: str) -> bytes | None:
    """Returns the bytes of a text in a character set, or None if the set lacks one of its characters."""
    [(digits,)] = execute(f"SELECT HEX(CONVERT(_utf8mb4 X'{raw(text).hex()}' USING {quoted(charset)}))")
    data = bytes.fromhex(digits or "")
    return data if decoded(execute, data, charset) == text else None


def literal(execute: Execute, data: bytes, charset: str, introducer: str = "") -> str:
    """Returns the one literal that stands for a value on every server: its text if that is exact, or else its bytes."""
    text = decoded(execute, data, charset)
    return f"{introducer}0x{data.hex().upper()}" if text is None else string(text)


def string(text: str) -> str:
    return f"'{escape_string(text)}'"
