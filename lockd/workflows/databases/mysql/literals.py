"""Finds the exact defaults and ENUM or SET labels of columns, which SHOW CREATE TABLE may print inexactly.

It rounds the default of a FLOAT column to six digits. It also converts text to utf8mb3, which lacks emoji, and which
has one code where some older character sets have two. The server is therefore asked for the bytes of such values.
"""

import struct
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import pymysql

from lockd.workflows.databases.connections import quoted
from lockd.workflows.databases.mysql import charsets
from lockd.workflows.databases.mysql.connection import Execute
from lockd.workflows.databases.mysql.tokens import (
    Edit,
    Literal,
    Token,
    column_clauses,
    end_of_group,
    literal_at,
    literals_in,
    outside_parentheses,
    table_tokens,
)
from lockd.workflows.steps import Failed

PROBE = "_lockd_label"

_WIDE_CHARSETS = ("utf8mb4", "utf16", "utf32", "gb18030")
_STRING_TYPES = ("CHAR", "VARCHAR", "BINARY", "VARBINARY", "ENUM", "SET")


class Correction(NamedTuple):
    """The portable literal for a value. If `was_exact`, the server has only spelled the same value differently."""

    edit: Edit
    was_exact: bool = False


class Label(NamedTuple):
    """One label of an ENUM or SET column, with the literal that the server prints and the number that selects it."""

    column: str
    printed: str
    number: int
    is_set: bool
    charset: str


class Reader(NamedTuple):
    """Reads the exact values in the definition of one table."""

    execute: Execute
    table: str
    is_mariadb: bool
    is_copy: bool = False
    """Whether the table is in a database of lockd's own, where it may create another."""

    def corrections(self, statement: Sequence[Token], collations: Sequence[str]) -> Iterator[Correction]:
        """Yields the corrections to the result of SHOW CREATE TABLE. `collations` are those of the columns."""
        for clause, collation in zip(column_clauses(statement), collations, strict=False):
            charset = charsets.charset_of(collation) or "binary"
            for printed, label in _labels(clause, charset):
                is_doubtful = _is_doubtful(printed, charset)
                yield from self._corrected(printed, charset, self.label(label) if is_doubtful else None)
            keyword = next((token for token in outside_parentheses(clause) if token.key == "DEFAULT"), None)
            if keyword and clause[1].key == "FLOAT":
                yield from self._float_default(clause, clause.index(keyword) + 1)
            elif keyword and (printed_default := literal_at(clause, clause.index(keyword) + 1)):
                yield from self._string_default(clause, printed_default, charset)

    def label(self, label: Label) -> bytes | None:
        """Returns the bytes of a label, or None if the user has no way to find out.

        MySQL reveals a label only in a row. One is made in another table, or else looked for in the table itself.
        """
        name, column = quoted(self.table), quoted(label.column)
        if self.is_mariadb:
            variable = f"DECLARE label TYPE OF {name}.{column} DEFAULT {label.number}"
            return bytes.fromhex(self.execute(f"BEGIN NOT ATOMIC {variable}; SELECT {_hex('label')}; END")[0][0])
        for kind in ("TEMPORARY TABLE", "TABLE") if self.is_copy else ("TEMPORARY TABLE",):
            try:
                # The server may require a primary key.
                select = f"SELECT 1 AS id, {column} AS label FROM {name} LIMIT 0"  # noqa: S608 - quoted names
                self.execute(f"CREATE {kind} {PROBE} (PRIMARY KEY (id)) {select}")
                try:
                    self.execute(f"INSERT INTO {PROBE} VALUES (1, {label.number})")  # noqa: S608 - a number
                    return bytes.fromhex(self.execute(f"SELECT {_hex('label')} FROM {PROBE}")[0][0])  # noqa: S608 - constants
                finally:
                    self.execute(f"DROP {kind} {PROBE}")
            except pymysql.err.Error:  # If the connection was lost, the next statement raises that again.
                continue
        value, condition = column, f"= {label.number}"
        if label.is_set:  # The label is the last one of those that a row has among the labels up to it.
            position = f"BIT_COUNT(({column} + 0) & {label.number * 2 - 1})"
            value = f"SUBSTRING_INDEX(SUBSTRING_INDEX({column}, ',', {position}), ',', -1)"
            condition = f"& {label.number}"
        rows = self.execute(f"SELECT {_hex(value)} FROM {name} WHERE {column} + 0 {condition} LIMIT 1")  # noqa: S608 - quoted names
        return bytes.fromhex(rows[0][0]) if rows else None

    def _string_default(self, clause: Sequence[Token], printed: Literal, charset: str) -> Iterator[Correction]:
        # The default of a TEXT or BLOB column is an expression, which is printed as it is stored.
        if clause[1].key in _STRING_TYPES:
            column, data = quoted(clause[0].name), None
            if _is_doubtful(printed, charset):
                data = bytes.fromhex(self._evaluate(_hex(f"DEFAULT(t.{column})"), column))
            yield from self._corrected(printed, charset, data)

    def _corrected(self, printed: Literal, charset: str, data: bytes | None) -> Iterator[Correction]:
        """Yields the correction for one value, if it needs one. `data` are its bytes, if they had to be queried."""
        is_bytes = printed.is_hex or (charset == "binary" and not printed.data.isascii())
        if data is None and not is_bytes:
            return
        literal = charsets.literal(self.execute, printed.data if data is None else data, charset)
        was_exact = data is None or literal == charsets.string(printed.text) or (is_bytes and data == printed.data)
        yield Correction(Edit(printed.start, printed.end, literal), was_exact)

    def _float_default(self, clause: Sequence[Token], index: int) -> Iterator[Correction]:
        first, column = clause[index], quoted(clause[0].name)
        last = clause[index + 1] if first.key == "-" else first
        if last.text.strip("'-")[:1].isdigit():
            printed = float((first.key if last is not first else "") + last.text.strip("'"))
            exact = float(self._evaluate(f"DEFAULT(t.{column}) * 1e0", column))
            if struct.pack("f", printed) != struct.pack("f", exact):
                yield Correction(Edit(first.start, last.end, f"'{exact:.9g}'"))

    def _evaluate(self, expression: str, column: str) -> str:
        """Evaluates an expression with DEFAULT() on the table `t`. That needs a row, which an empty table lacks."""
        execute, name = self.execute, quoted(self.table)
        rows = execute(f"SELECT {expression} FROM {name} AS t LIMIT 1")  # noqa: S608 - quoted names
        if not rows and self.is_mariadb:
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


def doubtful_labels(statement: str, collations: Sequence[str]) -> Iterator[Label]:
    """Yields the ENUM and SET labels in which a question mark may stand for an emoji or a similar character."""
    if "?" not in statement:
        return
    for clause, collation in zip(column_clauses(table_tokens(statement)), collations, strict=False):
        if collation.startswith(_WIDE_CHARSETS):
            yield from (label for _, label in _labels(clause, charsets.charset_of(collation)) if "?" in label.printed)


def ambiguous_labels(statement: str, collations: Sequence[str]) -> Iterator[Label]:
    """Yields the ENUM and SET labels that may have a character for which their character set has several codes."""
    names = [charsets.charset_of(collation) for collation in collations]
    if charsets.AMBIGUOUS.isdisjoint(names):
        return
    for clause, charset in zip(column_clauses(table_tokens(statement)), names, strict=False):
        if charset in charsets.AMBIGUOUS:
            yield from (label for printed, label in _labels(clause, charset) if _is_doubtful(printed, charset))


def is_readable(execute: Execute, table: str, label: Label) -> bool:
    """Returns whether the user has a way to read the exact bytes of a doubtful label of a MySQL table."""
    return Reader(execute, table, is_mariadb=False).label(label) is not None


def _labels(clause: Sequence[Token], charset: str) -> Iterator[tuple[Literal, Label]]:
    if clause[1].key in ("ENUM", "SET"):
        is_set = clause[1].key == "SET"
        for index, printed in enumerate(literals_in(clause[2 : end_of_group(clause, 2)])):
            number = 1 << index if is_set else index + 1
            yield printed, Label(clause[0].name, charsets.string(printed.text), number, is_set, charset)


def _is_doubtful(printed: Literal, charset: str) -> bool:
    return not printed.is_hex and charsets.may_be_misprinted(printed.text, charset)


def _hex(value: str) -> str:
    return f"HEX(CAST({value} AS BINARY))"
