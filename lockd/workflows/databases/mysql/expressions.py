"""Carries the text in generated columns, checks, default expressions and functional indexes between servers.

Each server gives such a string another character set. MySQL 8 prints the set before it, as in _latin1'...'. MariaDB
uses the table's, and silently garbles a string that has such an introducer unless it is plain ASCII. MySQL 5.7
keeps the bytes that the table's creator sent, and does not record what they mean.
"""

import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from lockd.workflows.databases.mysql import charsets
from lockd.workflows.databases.mysql.connection import Execute
from lockd.workflows.databases.mysql.tokens import Edit, Literal, Token, column_clauses, end_of_group, literal_at

_PLAIN = re.compile(rb"[ -&(-\[\]-~]*")  # This is printable ASCII without the quote and the backslash.


class _Text(NamedTuple):
    """A string in an expression that is not plain."""

    literal: Literal
    is_alone: bool
    """Whether it is a whole expression or a function's only argument, so that no column decides its character set."""


def portable_text(execute: Execute, statement: Sequence[Token], table_charset: str) -> Iterator[Edit]:
    """Yields the edits after which the strings in a table's expressions read the same, whichever server printed it."""
    for literal, _ in _texts(statement):
        charset = literal.charset or _implied_charset(literal, table_charset)
        spelled = f"0x{literal.data.hex()}" if charset == "binary" else charsets.literal(execute, literal.data, charset)
        yield Edit(literal.start, literal.end, spelled)


def text_for_target(
    execute: Execute, statement: Sequence[Token], table_charset: str, from_mariadb: bool, to_mariadb: bool
) -> Iterator[Edit]:
    """Yields the edits after which the strings in a table's expressions mean on the target what they do at home."""
    for literal, is_alone in _texts(statement) if not (from_mariadb and to_mariadb) else ():
        charset, data = literal.charset or _implied_charset(literal, table_charset), literal.data
        text = charsets.decoded(execute, data, charset)
        in_table = None if text is None else charsets.encoded(execute, text, table_charset)
        if to_mariadb:
            if text is not None and in_table is not None and charset != "binary" and (in_table == data or not is_alone):
                spelled = charsets.string(text)
            else:
                spelled = f"X'{data.hex()}'" if charset == "binary" else f"CONVERT(X'{data.hex()}' USING {charset})"
        elif literal.charset:
            continue
        else:
            if from_mariadb and in_table is not None and charset != table_charset:
                charset, data = table_charset, in_table
            introducer = "" if charset == "utf8mb4" else f"_{charset}"
            spelled = introducer + charsets.string(data.decode(errors="surrogateescape"))
        yield Edit(literal.start, literal.end, spelled)


def texts_of(clause: Sequence[Token]) -> set[str]:
    """Returns the strings in the expressions of a portable clause that are not plain ASCII."""
    found = set()
    for index in range(_after_labels(clause), len(clause)):
        if clause[index].kind == "string" and (literal := literal_at(clause, index)) and not _is_plain(literal):
            keys = [token.key for token in clause[index - 2 : index + 2]]
            if keys[1] not in ("COMMENT", "DEFAULT") and keys != ["DEFAULT", "(", "", ")"]:
                found.add(literal.text)
    return found


def _texts(statement: Sequence[Token]) -> Iterator[_Text]:
    for clause in column_clauses(statement):
        if not any(token.kind == "string" or token.key.startswith("0X") for token in clause):
            continue
        depth, index = 0, _after_labels(clause)
        while index < len(clause):
            depth += (clause[index].key == "(") - (clause[index].key == ")")
            # MariaDB prints a default expression without parentheses.
            literal = _converted_at(clause, index) or (literal_at(clause, index) if depth else None)
            before = [token.key for token in clause[max(index - 2, 0) : index]]
            index += 1
            if literal:
                while index < len(clause) and clause[index].start < literal.end:
                    index += 1
                if (literal.charset or not literal.is_hex) and not _is_plain(literal):
                    is_enclosed = before[1:] == ["("] and clause[index].key == ")"
                    yield _Text(literal, is_enclosed and before[0] != "IN")


def _converted_at(clause: Sequence[Token], index: int) -> Literal | None:
    """Reads CONVERT(X'...' USING charset) as one literal, because text_for_target() may have written it for one."""
    if clause[index].key != "CONVERT" or clause[index + 1].key != "(":
        return None
    end = end_of_group(clause, index + 1)
    inner = literal_at(clause, index + 2)
    if not inner or not inner.is_hex or inner.end != clause[end - 4].end or clause[end - 3].key != "USING":
        return None
    return inner._replace(start=clause[index].start, end=clause[end - 1].end, charset=clause[end - 2].name.lower())


def _after_labels(clause: Sequence[Token]) -> int:
    return end_of_group(clause, 2) if clause[0].kind == "quoted" and clause[1].key in ("ENUM", "SET") else 0


def _is_plain(literal: Literal) -> bool:
    is_wide = literal.charset in ("ucs2", "utf16", "utf16le", "utf32") and bool(literal.data)
    return not is_wide and bool(_PLAIN.fullmatch(literal.data))


def _implied_charset(literal: Literal, table_charset: str) -> str:
    """Returns the character set of a string that names none. If it is not UTF-8, the table's is the likeliest."""
    try:
        literal.data.decode()
    except UnicodeDecodeError:
        return "binary" if table_charset in charsets.UTF8 else table_charset
    return "utf8mb4"
