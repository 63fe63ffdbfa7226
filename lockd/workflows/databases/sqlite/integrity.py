"""Runs SQLite's integrity check on a file that may come from another version of SQLite, or use its extensions.

Versions round floating-point numbers differently, so the check finds fault with a sound index on `round(score, 2)`.
Such an index is compared with a new one, and counts as sound if only the last digits of such numbers differ.
"""

import math
import re
import sqlite3
from collections.abc import Callable, Generator, Iterator
from decimal import Decimal
from itertools import zip_longest

from lockd.workflows.databases.connections import quoted
from lockd.workflows.databases.sqlite.files import VIRTUAL_COLUMN, ignore_collations

ALL_FINDINGS = 2**31 - 1  # By default, the rows of one harmless index could use up the limit.
FINDINGS_MAX = 100
RELATIVE_ERROR = 1e-13  # Older versions print 15 digits, and may get the last one wrong.

_EXPRESSION = -2
_OTHER_VALUE = re.compile(
    r"row \d+ (?:missing from|values differ from) index (.*)|index (.*) stores an imprecise floating-point value .*",
    re.DOTALL,
)
_FRACTION = re.compile(r"(-?\d+\.\d+(?:[eE][-+]?\d{1,3})?)")


def damage(connection: sqlite3.Connection, before_writing: Callable[[], object] = lambda: None) -> list[str]:
    """Returns what is wrong with a file. The connection must be able to write to it, but commits nothing.

    It only reads until `before_writing` has returned.
    """
    connection.execute("PRAGMA ignore_check_constraints = ON")
    found: list[str] = []
    doubted: dict[str, str] = {}
    try:
        for line in _findings(connection):
            if match := _OTHER_VALUE.fullmatch(line):
                doubted.setdefault(match[1] or match[2], line)
            elif line != "ok":
                found.append(line)
                if len(found) == FINDINGS_MAX:
                    break
        if found:
            return [*found, *doubted.values()]
        before_writing()
        remedy = f"rebuild it with REINDEX in SQLite {sqlite3.sqlite_version}"
        return [f"{line} ({remedy})" for index, line in doubted.items() if not _is_only_rounded(connection, index)]
    except sqlite3.DatabaseError as error:
        if not error.sqlite_errorname.startswith("SQLITE_CORRUPT"):
            raise
        return [*found, str(error)]


def _findings(connection: sqlite3.Connection) -> Iterator[str]:
    """Yields the lines of the check. A table that needs what only its owner's program has is checked less, or not."""
    has_run = yield from _run(connection, f"integrity_check({ALL_FINDINGS})")
    if has_run:
        return
    tables = connection.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall()
    skipped = []
    for (name,) in (("sqlite_master",), *tables):  # The first includes the list of free pages.
        has_run = yield from _run(connection, f"integrity_check({quoted(name)})")
        if not has_run:
            skipped.append(name)
    ignore_collations(connection)
    for name in skipped:  # This reads the pages of its indexes too, but looks nothing up in them.
        yield from (line for line in _run(connection, f"quick_check({quoted(name)})") if "KEY order" not in line)


def _run(connection: sqlite3.Connection, pragma: str) -> Generator[str, None, bool]:
    """Yields a check's lines, and returns False if it needs an unknown collation, function, module or tokenizer."""
    try:
        for (line,) in connection.execute(f"PRAGMA {pragma}"):
            yield line
    except sqlite3.OperationalError as error:
        if not error.sqlite_errorname.startswith("SQLITE_ERROR"):
            raise
        return False
    return True


def _is_only_rounded(connection: sqlite3.Connection, index: str) -> bool:
    """Returns whether an index is in order, and differs from a new one only in the rounding of what it computes."""
    table, definition = connection.execute(
        "SELECT tbl_name, sql FROM sqlite_master WHERE type = 'index' AND name = ?", (index,)
    ).fetchone() or ("", "")  # The primary key of a table without row IDs is not listed.
    generated = connection.execute("SELECT cid FROM pragma_table_xinfo(?) WHERE hidden = ?", (table, VIRTUAL_COLUMN))
    computed = {_EXPRESSION, *(cid for (cid,) in generated)}
    columns = connection.execute("SELECT seqno, cid, coll, desc FROM pragma_index_xinfo(?)", (index,)).fetchall()
    plain = [f"c{number}" for number, cid, _, _ in columns if cid not in computed]  # These include the row's key.
    derived = [f"c{number}" for number, cid, _, _ in columns if cid in computed]
    if not definition or not derived:
        return False
    key = ", ".join(f"c{n} COLLATE {quoted(collation)} {'DESC' * is_down}" for n, _, collation, is_down in columns)

    def entries(name: str) -> sqlite3.Cursor:
        return connection.execute(f"SELECT {', '.join(plain + derived)} FROM {name} ORDER BY {', '.join(plain)}")  # noqa: S608 - own names

    def expose(name: str) -> None:
        """Turns the index into a table, which SQLite stores in the same way. No query shows an index's entries."""
        connection.execute("PRAGMA writable_schema = ON")
        connection.execute(
            "UPDATE sqlite_master SET type = 'table', name = ?1, tbl_name = ?1, sql = ?2"
            " WHERE type = 'index' AND name = ?3",
            (
                name,
                f"CREATE TABLE {name} ({', '.join(f'c{n}' for n, *_ in columns)}, PRIMARY KEY ({key})) WITHOUT ROWID",
                index,
            ),
        )
        connection.execute("PRAGMA writable_schema = RESET")

    connection.execute("BEGIN")
    try:
        expose("lockd_stored")
        connection.execute(definition)
        expose("lockd_rebuilt")
        lines = connection.execute("PRAGMA integrity_check(lockd_stored)").fetchall()
        return all(line == "ok" or line.startswith("NULL value") for (line,) in lines) and all(
            stored == rebuilt
            or (stored[: len(plain)] == rebuilt[: len(plain)] and all(map(_is_close, stored, rebuilt, strict=True)))
            for stored, rebuilt in zip_longest(entries("lockd_stored"), entries("lockd_rebuilt"), fillvalue=())
        )
    except sqlite3.IntegrityError:  # The index is unique, and its rows are not.
        return False
    finally:
        connection.rollback()
        connection.execute("PRAGMA writable_schema = RESET")


def _is_close(one: object, other: object) -> bool:
    """Returns whether two values are equal, except in the last digit of floating-point numbers, also inside a text."""
    if one == other:
        return True
    if isinstance(one, str) and isinstance(other, str):
        ours, theirs = _FRACTION.split(one), _FRACTION.split(other)
        return ours[::2] == theirs[::2] and all(map(_is_neighbour, ours[1::2], theirs[1::2], strict=True))
    return isinstance(one, float) and isinstance(other, float) and _is_neighbour(repr(one), repr(other))


def _is_neighbour(one: str, other: str) -> bool:
    ours, theirs = Decimal(one), Decimal(other)
    exponents = [each.as_tuple().exponent for each in (ours, theirs)]
    if not (isinstance(exponents[0], int) and isinstance(exponents[1], int)):  # One of them is infinite.
        return False
    last_digit = Decimal(1).scaleb(min(exponents[0], exponents[1]))
    return abs(ours - theirs) <= last_digit or math.isclose(ours, theirs, rel_tol=RELATIVE_ERROR)
