"""Restores the values that SHOW CREATE TABLE prints inexactly.

It rounds the default of a FLOAT column to six digits. It also prints a question mark for each character beyond U+FFFF,
such as an emoji, in the labels of an ENUM or SET, and on MariaDB in a default. The exact values are queried instead.
"""

import struct
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import pymysql
from pymysql.converters import escape_string

from lockd.workflows.databases.connections import quoted
from lockd.workflows.databases.mysql.connection import Execute
from lockd.workflows.databases.mysql.tokens import Token, column_clauses, tokens
from lockd.workflows.steps import Failed

_WIDE_CHARSETS = ("utf8mb4", "utf16", "utf32", "gb18030")
_PROBE = "_lockd_label"


class Label(NamedTuple):
    """One label of an ENUM or SET column, with the literal that the server prints and the number that selects it."""

    column: str
    printed: str
    number: int
    is_set: bool


def exact_statement(execute: Execute, table: str, statement: str, collations: Sequence[str], is_mariadb: bool) -> str:
    """Returns the result of SHOW CREATE TABLE with exact values. `collations` are those of the columns, in order."""
    corrections: list[tuple[int, int, str]] = []
    for clause, collation in zip(column_clauses(tokens(statement)), collations, strict=False):
        is_wide = collation.startswith(_WIDE_CHARSETS)
        corrections += _default(execute, table, clause, is_wide, is_mariadb)
        if is_wide and is_mariadb:
            corrections += _labels(execute, table, clause)
    for start, end, literal in sorted(corrections, reverse=True):
        statement = statement[:start] + literal + statement[end:]
    return statement


def doubtful_labels(statement: str, collations: Sequence[str]) -> Iterator[Label]:
    """Yields the ENUM and SET labels in which a question mark may stand for another character."""
    for clause, collation in zip(column_clauses(tokens(statement)), collations, strict=False):
        for index, label in enumerate(_label_tokens(clause) if collation.startswith(_WIDE_CHARSETS) else ()):
            if "?" in label.text:
                is_set = clause[1].key == "SET"
                yield Label(clause[0].name, label.text, 1 << index if is_set else index + 1, is_set)


def is_printed_exactly(execute: Execute, table: str, label: Label) -> bool | None:
    """Returns whether MySQL prints a doubtful label exactly, or None if the user has no way to find out.

    MySQL reveals a label only in a row. One is made in a temporary table, or else looked for in the table itself.
    """
    name, column = quoted(table), quoted(label.column)
    select = f"SELECT CONVERT({column} USING utf8mb4) FROM"
    try:
        execute(f"CREATE TEMPORARY TABLE {_PROBE} SELECT {column} FROM {name} LIMIT 0")  # noqa: S608 - quoted names
        try:
            execute(f"INSERT INTO {_PROBE} ({column}) VALUES ({label.number})")  # noqa: S608 - quoted names
            rows = execute(f"{select} {_PROBE}")
        finally:
            execute(f"DROP TEMPORARY TABLE {_PROBE}")
    except pymysql.err.Error:  # If the connection was lost, the next statement raises that again.
        rows = execute(f"{select} {name} WHERE {column} + 0 {'&' if label.is_set else '='} {label.number} LIMIT 1")
    return not _is_beyond_bmp(rows[0][0]) if rows else None


def _default(
    execute: Execute, table: str, clause: Sequence[Token], is_wide: bool, is_mariadb: bool
) -> Iterator[tuple[int, int, str]]:
    """Yields the position and the exact literal of a column's default, if it was printed inexactly."""
    keys = [token.key for token in clause]
    if "DEFAULT" not in keys:
        return
    first, *rest = clause[keys.index("DEFAULT") + 1 :]
    last = rest[0] if first.key == "-" else first
    column = quoted(clause[0].name)

    if keys[1] == "FLOAT" and last.text.strip("'-")[:1].isdigit():
        printed = float((first.key if last is not first else "") + last.text.strip("'"))
        exact = float(_evaluate(execute, f"DEFAULT(t.{column}) * 1e0", table, column, is_mariadb))
        if struct.pack("f", printed) != struct.pack("f", exact):
            yield first.start, last.end, f"'{exact:.9g}'"
    elif is_wide and first.kind == "string" and "?" in first.text:
        text = _evaluate(execute, f"CONVERT(DEFAULT(t.{column}) USING utf8mb4)", table, column, is_mariadb)
        if _is_beyond_bmp(text):
            yield first.start, first.end, f"'{escape_string(text)}'"


def _evaluate(execute: Execute, expression: str, table: str, column: str, is_mariadb: bool) -> str:
    """Evaluates an expression with DEFAULT() on the table `t`. That needs a row, so an empty table takes a detour."""
    name = quoted(table)
    rows = execute(f"SELECT {expression} FROM {name} AS t LIMIT 1")  # noqa: S608 - quoted names
    if not rows and is_mariadb:
        empty = f"(SELECT {column} FROM {name} LIMIT 0)"  # noqa: S608 - quoted names
        rows = execute(f"SELECT {expression} FROM (SELECT 1) AS one LEFT JOIN {empty} t ON 1")  # noqa: S608 - quoted names
    elif not rows:
        rows = execute(f"SELECT {expression}, COUNT(*) FROM {name} AS t")  # noqa: S608 - quoted names
    if rows[0][0] is None:  # MySQL 5.7 needs a real row for a NOT NULL column. A materialised subquery has one.
        one_row = f"(SELECT e.{column} FROM (SELECT 1) AS one LEFT JOIN {name} AS e ON 1 LIMIT 1)"  # noqa: S608 - quoted names
        rows = execute(f"SELECT {expression} FROM {one_row} AS t")  # noqa: S608 - quoted names
    if rows[0][0] is None:
        raise Failed(f"the server does not reveal the exact default of column {column} in table {name}")
    return str(rows[0][0])


def _labels(execute: Execute, table: str, clause: Sequence[Token]) -> Iterator[tuple[int, int, str]]:
    """Yields the position and the exact literal of each ENUM or SET label that MariaDB printed inexactly."""
    for index, label in enumerate(_label_tokens(clause)):
        if "?" in label.text:
            number = index + 1 if clause[1].key == "ENUM" else 1 << index
            variable = f"DECLARE label TYPE OF {quoted(table)}.{quoted(clause[0].name)} DEFAULT {number}"
            text = execute(f"BEGIN NOT ATOMIC {variable}; SELECT CONVERT(label USING utf8mb4); END")[0][0]
            if _is_beyond_bmp(text):
                yield label.start, label.end, f"'{escape_string(text)}'"


def _label_tokens(clause: Sequence[Token]) -> list[Token]:
    keys = [token.key for token in clause]
    return [token for token in clause[3 : keys.index(")")] if token.key != ","] if keys[1] in ("ENUM", "SET") else []


def _is_beyond_bmp(text: str) -> bool:
    return any(ord(character) > 0xFFFF for character in text)
