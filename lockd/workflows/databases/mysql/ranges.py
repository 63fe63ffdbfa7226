"""Divides a large InnoDB table into ranges of its primary key, so that several connections can read it at once.

Each range ends a fixed number of rows after the previous one, so gaps and outliers in the key do not matter. Its end is
looked up just before it is read, which also brings its pages into the server's cache. The first range has no lower
bound and the last no upper bound.

Other engines do not store rows in the order of the key. Ranges would be read there with a seek for each row, and a
copy would lose the order of its rows. Only the checksums of such tables are divided, by `shares()`.
"""

import threading
from collections.abc import Callable, Iterator, Sequence
from itertools import takewhile

from lockd.workflows.databases.connections import quoted
from lockd.workflows.databases.mysql.charsets import charset_of
from lockd.workflows.databases.mysql.indexes import KeyPart, indexes_of
from lockd.workflows.databases.mysql.tables import NUMBERS, TIMES, Column, Table

RANGE_ROWS = 100_000
RANGE_BYTES = 32 << 20

_STRINGS = frozenset({"char", "varchar", "binary", "varbinary"})
_QUOTED = TIMES | {"inet4", "inet6", "uuid"}


class Ranges:
    """One pass over a table, which several threads share."""

    def __init__(self, table: Table, key: Sequence[KeyPart], rows: int) -> None:
        """`key` are the first parts of the primary key, and `rows` is the least number of rows in a full range."""
        self._table, self._key, self._rows = table, key, rows
        self._lock = threading.Lock()
        self._last_end: list[str] = []
        self._has_ended = False

    def take(self, ask: Callable[[str], str]) -> Iterator[str]:
        """Yields ranges that no other thread gets, each as the text that follows the table's name in a query.

        `ask` runs a query of one column in the table's database, and returns its value, or "" if there is no row.
        """
        while True:
            with self._lock:
                if self._has_ended:
                    return
                start = self._last_end
                found = ask(self._end_query(start))
                end = self._last_end = found.split(",") if found else []
                self._has_ended = not end
            yield self._between(start, end)

    def _end_query(self, start: Sequence[str]) -> str:
        columns = {column.name: column for column in self._table.columns}
        values = ", ".join(_literal(columns[part.column]) for part in self._key)
        order = ", ".join(quoted(part.column) + " DESC" * part.is_descending for part in self._key)
        rest = quoted(self._table.name) + self._between(start, [])
        return f"SELECT CONCAT_WS(',', {values}) FROM {rest} ORDER BY {order} LIMIT {self._rows - 1}, 1"  # noqa: S608 - quoted names

    def _between(self, start: Sequence[str], end: Sequence[str]) -> str:
        """Selects the rows after `start`, up to and including `end`. An empty bound is no bound."""
        lower = self._compared(start, is_after=True) if start else "TRUE"
        upper = self._compared(end, is_after=False) if end else "TRUE"
        return f" FORCE INDEX (PRIMARY) WHERE {lower} AND {upper}"

    def _compared(self, values: Sequence[str], *, is_after: bool) -> str:
        """Returns the condition that a row is after this key, or that it is not.

        With NOT, or with a comparison of tuples, the server would read rows outside the range.
        """
        condition = "FALSE" if is_after else "TRUE"
        for part, value in reversed(list(zip(self._key, values, strict=True))):
            name, sign = quoted(part.column), "<" if part.is_descending == is_after else ">"
            condition = f"({name} {sign} {value} OR {name} = {value} AND {condition})"
        return condition


def divide(tables: Sequence[Table], threads: int) -> dict[str, Ranges]:
    """Returns new ranges, by name, for those tables that are more than one thread's share and can be divided."""
    keys = ((table, _usable_key(table)) for table in _large(tables, threads))
    return {table.name: Ranges(table, key, _rows_in_range(table)) for table, key in keys if key}


def shares(tables: Sequence[Table], threads: int) -> dict[str, list[str]]:
    """Returns conditions that divide the rows of the large tables which have no ranges, by a hash of one column.

    Each query scans the whole table, which costs little beside the checksums of its share. The queries run side by
    side, so they read each block from the disk only once.
    """
    total = sum(table.size for table in tables)
    found = {}
    for table in _large(tables, threads):
        usable = [column.name for column in table.columns if _is_comparable(column) and not column.generated]
        indexed = [index.parts[0].column for index in indexes_of(table.statement) if index.parts]
        column = next((name for name in indexed + usable if name in usable), None)
        count = table.size * threads // total
        if column and count > 1 and not _usable_key(table):
            hashed = f"IFNULL(CRC32(CONCAT({quoted(column)})), 0)"
            found[table.name] = [f" WHERE {hashed} MOD {count} = {number}" for number in range(count)]
    return found


def _large(tables: Sequence[Table], threads: int) -> list[Table]:
    share = sum(table.size for table in tables) / threads
    return [table for table in tables if table.size > share and table.estimated_rows > 2 * _rows_in_range(table)]


def _rows_in_range(table: Table) -> int:
    return max(1, min(RANGE_ROWS, table.estimated_rows * RANGE_BYTES // max(table.size, 1)))


def _usable_key(table: Table) -> list[KeyPart]:
    """Returns the first parts of the primary key, as far as a comparison with a literal follows the index's order."""
    if table.engine != "innodb" or table.is_versioned:
        return []
    usable = {column.name for column in table.columns if _is_comparable(column)}
    parts = next((index.parts for index in indexes_of(table.statement) if index.name == "PRIMARY"), [])
    return list(takewhile(lambda part: part.column in usable and not part.is_prefix, parts))


def _is_comparable(column: Column) -> bool:
    if column.type == "char" and "_nopad_" in column.collation:  # MariaDB pads these in an index, but not in WHERE.
        return False
    return column.type in NUMBERS | _STRINGS | _QUOTED


def _literal(column: Column) -> str:
    """Returns an expression for a literal that equals the column's value in its collation, and contains no comma."""
    name = quoted(column.name)
    if column.type in _STRINGS:
        return f"CONCAT('_{charset_of(column.collation or 'binary')} X''', HEX({name}), '''')"
    return f"QUOTE(CONCAT({name}))" if column.type in _QUOTED else f"CONCAT({name})"
