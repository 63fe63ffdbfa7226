"""Handles the CREATE statements of stored objects whose creators did not use UTF-8.

A server prints such a statement in the creator's character set. Depending on its version, however, it prints the
definer, the name, a trigger's table, a function's return type and the comment in UTF-8.
"""

import re
from collections.abc import Iterator, Sequence

from lockd.workflows.databases.connections import quoted
from lockd.workflows.databases.mysql import charsets
from lockd.workflows.databases.mysql.connection import Execute
from lockd.workflows.databases.mysql.tokens import Edit, Token, edited, literal_at, tokens

_NOT_ASCII = re.compile(r"[^\x00-\x7f]+")
_RETURN_TYPE = re.compile(r"\) RETURNS ((?:enum|set)\(.*)\n")
_COMMENT = re.compile(r"(?:\n   |ABLE|SLAVE|REPLICA) COMMENT ('(?:[^'\\]|\\.|'')*+')")
_SHIFT_JIS = re.compile(rb"[\x81-\x9f\xe0-\xfc][\x40-\x7e\x80-\xfc]")
_GBK = re.compile(rb"[\x81-\xfe][\x40-\x7e\x80-\xfe]")
_BIG5 = re.compile(rb"[\xa1-\xf9][\x40-\x7e\xa1-\xfe]")
_DOUBLE_BYTES = {"sjis": _SHIFT_JIS, "cp932": _SHIFT_JIS, "gbk": _GBK, "gb18030": _GBK, "big5": _BIG5}
"""In these character sets, the second byte of a character may look like a backslash or a backtick."""

Span = tuple[int, int]


def utf8_spans(statement: str, charset: str, names: Sequence[tuple[str, str]], description: str) -> list[Span]:
    """Returns the parts of a statement that are in UTF-8, although `charset` is another character set.

    `names` pairs each name in the header with the text before it. `description` is UTF-8, and contains the comment.
    """
    if charset in charsets.UTF8 or charset == "binary" or statement.isascii():
        return []
    found = [re.search(f"{before}({_quoted_name(name)})", statement) for before, name in names]
    found.append(_RETURN_TYPE.search(statement))
    if comment := _COMMENT.search(statement):
        literal = literal_at(tokens(comment[1]), 0)
        found.append(comment if literal and literal.text in description else None)
    return sorted(match.span(1) for match in found if match and not match[1].isascii())


def in_charset(execute: Execute, statement: str, charset: str, spans: Sequence[Span]) -> str:
    """Returns a statement with these UTF-8 parts converted to its own character set, where it has their characters."""

    def edits() -> Iterator[Edit]:
        # ASCII is left alone, because a server may convert a backslash to a code that escapes nothing.
        for found in (found for span in spans for found in _NOT_ASCII.finditer(statement, *span)):
            if (data := charsets.encoded(execute, found[0], charset)) is not None:
                yield Edit(found.start(), found.end(), data.decode(errors="surrogateescape"))

    return edited(statement, edits())


def program_tokens(statement: str, sql_mode: str, charset: str, spans: Sequence[Span]) -> list[Token]:
    """Returns the tokens of a statement that is in this character set, apart from its UTF-8 `spans`."""
    if charset not in _DOUBLE_BYTES:
        return tokens(statement, sql_mode)

    def masked(start: int, end: int) -> Edit:
        data = charsets.raw(statement[start:end])
        data = _DOUBLE_BYTES[charset].sub(lambda pair: pair[0] if pair[0][1] > 0x7F else pair[0][:1] + b"x", data)
        return Edit(start, end, data.decode(errors="surrogateescape"))

    bounds = [0, *(bound for span in spans for bound in span), len(statement)]
    harmless = edited(statement, map(masked, bounds[::2], bounds[1::2], strict=False))
    return [token._replace(text=statement[token.start : token.end]) for token in tokens(harmless, sql_mode)]


def _quoted_name(name: str) -> str:
    """Returns a pattern for a name in backticks, or in the double quotes of the mode ANSI_QUOTES."""
    return re.escape(quoted(name)) + "|" + re.escape('"' + name.replace('"', '""') + '"')
