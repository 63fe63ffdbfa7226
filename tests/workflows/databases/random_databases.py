"""Hypothesis strategies for random MySQL databases, and a reader that compares them without lockd's checksums."""

from collections import Counter
from dataclasses import dataclass

from hypothesis import strategies as st

from lockd.workflows.databases import Address
from lockd.workflows.databases.connections import quoted
from lockd.workflows.databases.mysql.connection import first_column, open_session

_NAMES = st.text("ab `'\"%\\,;()-#/*é日", min_size=1, max_size=5).map(lambda name: name + "x")
_AWKWARD = st.sampled_from(["", " ", "NULL", "a ", "\\", "'", "\x1a\n", "\x1a\x1a", "\0", "\r\n", "),(", "%s", "😀"])
_TEXT = _AWKWARD | st.text(max_size=8)
_BYTES = _TEXT.map(str.encode).map(lambda value: value[:8]) | st.binary(max_size=8)


def _literals(*values: str) -> st.SearchStrategy[str]:
    return st.sampled_from(values)


def _strings(charset: str) -> st.SearchStrategy[str]:
    if charset in ("binary", "latin1", "cp1251"):  # Every byte is valid in these, even one that Unicode lacks.
        return _BYTES.map(lambda value: f"_{charset} X'{value.hex()}'")
    return _TEXT.map(lambda value: f"_utf8mb4 X'{value.encode().hex()}'")


def _floats(width: int) -> st.SearchStrategy[str]:
    bits = st.floats(allow_nan=False, allow_infinity=False, width=32 if width == 32 else 64)
    return (bits | st.sampled_from([1 / 3, -1.2345678901234567e-300, 16777217.0])).map(lambda value: f"'{value!r}'")


_VALUES = {
    "TINYINT": st.integers(-128, 127).map(str),
    "INT(7) ZEROFILL": st.integers(0, 2**32 - 1).map(str),
    "BIGINT UNSIGNED": st.integers(0, 2**64 - 1).map(str),
    "DECIMAL(40,20)": st.decimals(-(10**19), 10**19, places=20).map("{:f}".format),
    "FLOAT": _floats(32),
    "DOUBLE": _floats(64),
    "FLOAT(9,3)": st.floats(-1e5, 1e5).map(repr),
    "BIT(64)": st.integers(0, 2**64 - 1).map(str),
    "YEAR": _literals("0", "1901", "2000", "2155"),
    "DATE": _literals("'0000-00-00'", "'2019-04-31'", "'2020-00-10'") | st.dates().map("'{}'".format),
    "DATETIME(6)": st.datetimes().map("'{}'".format),
    "TIMESTAMP(3)": _literals("0", "'2020-10-25 00:30:00.120'", "'2038-01-18 03:14:07'"),
    "TIME(2)": _literals("'-838:59:59'", "'00:00:00.01'", "'-00:00:00.5'"),
    "ENUM('', '2', '1', 'it''s')": st.integers(0, 4).map(str),
    "SET('a', '4', 'é')": st.integers(0, 7).map(str),
    "CHAR(8) CHARACTER SET latin1": _strings("latin1"),
    "VARCHAR(8) CHARACTER SET cp1251": _strings("cp1251"),
    "VARCHAR(8) COLLATE utf8mb4_bin": _strings("utf8mb4"),
    "TINYTEXT COLLATE utf8mb4_general_ci": _strings("utf8mb4"),
    "VARCHAR(8) CHARACTER SET utf8mb3": _strings("utf8mb3"),
    "TEXT CHARACTER SET utf16": _strings("utf16"),
    "TEXT CHARACTER SET sjis": _literals("_sjis X'955C'", "_sjis X'815F27'", "''"),
    "BINARY(8)": _strings("binary"),
    "LONGBLOB": _strings("binary"),
    "GEOMETRY": _literals("POINT(0.1, 1e-300)", "LINESTRING(POINT(0, 0), POINT(1, 26))"),
}
_DEFAULTS = {
    "TINYINT": "-5",
    "DECIMAL(40,20)": "1.5",
    "DOUBLE": "-1e-30",
    "BIT(64)": "5",
    "DATETIME(6)": "CURRENT_TIMESTAMP(6)",
    "VARCHAR(8) COLLATE utf8mb4_bin": r"'é''\\\n,'",
    "BINARY(8)": "'ab'",
}


@dataclass(frozen=True)
class RandomTable:
    name: str
    statements: list[str]


@st.composite
def _tables(draw: st.DrawFn) -> RandomTable:
    name = draw(_NAMES)
    types = draw(st.lists(st.sampled_from(sorted(_VALUES)), min_size=1, max_size=8))
    clauses, values = ["id INT NOT NULL"], [st.integers(0, 3).map(str)]
    for number, kind in enumerate(types):
        is_nullable = draw(st.booleans())
        default = f" DEFAULT {_DEFAULTS[kind]}" if kind in _DEFAULTS and draw(st.booleans()) else ""
        clauses.append(f"{quoted(draw(_NAMES) + str(number))} {kind} {'' if is_nullable else 'NOT '}NULL{default}")
        values.append(_VALUES[kind] | st.just("NULL") if is_nullable else _VALUES[kind])
    rows = draw(st.lists(st.tuples(*values), min_size=1, max_size=5))
    extra = draw(_literals("", ", KEY (id)", ", twice INT AS (id * 2) STORED", ", twice INT AS (id * 2) VIRTUAL"))
    ending = ", DEFAULT" if "twice" in extra else ""
    engine = draw(_literals("InnoDB", "MyISAM"))
    create = f"CREATE TABLE {quoted(name)} ({', '.join(clauses)}{extra}) ENGINE={engine}"
    inserts = [f"INSERT INTO {quoted(name)} VALUES ({', '.join(row)}{ending})" for row in rows]
    return RandomTable(name, [create, *inserts])


DATABASES = st.lists(_tables(), min_size=1, max_size=2, unique_by=lambda table: table.name)

DAMAGES = _literals(
    "DELETE FROM {table} LIMIT 1",
    "UPDATE {table} SET id = id + 1 LIMIT 1",
    "UPDATE {table} SET {column} = NULL",
    "UPDATE {table} SET {column} = DEFAULT LIMIT 1",
    "UPDATE {table} SET {column} = CONCAT({column}, ' ') LIMIT 1",
    "UPDATE {table} SET {column} = UPPER({column})",
    "UPDATE {table} SET {column} = {column} * 1.0000002e0",
    "INSERT INTO {table} (id) VALUES (0)",
    "ALTER TABLE {table} MODIFY id BIGINT NOT NULL",
    "ALTER TABLE {table} ADD KEY added (id)",
    "ALTER TABLE {table} DROP COLUMN {column}",
    "DROP TABLE {table}",
)
"""Returns statements that may damage a copy. Depending on the column and its values, some fail or change nothing."""


def build(database: Address, tables: list[RandomTable]) -> None:
    with open_session(database.location) as execute:
        execute(f"CREATE DATABASE {database.name} COLLATE utf8mb4_general_ci")
        execute(f"USE {database.name}")
        execute("SET sql_mode = 'ALLOW_INVALID_DATES'")
        for table in tables:
            for statement in table.statements:
                execute(statement)


def dump(database: Address) -> dict[str, object]:
    """Fetches the columns, the index names and all values of each table."""
    found: dict[str, object] = {}
    with open_session(database) as execute:
        for table in set(first_column(execute, "SHOW TABLES")) - {"_lockd_copy"}:
            described = execute(f"SHOW FULL COLUMNS FROM {quoted(table)}")
            columns = [
                (name, kind.split("(")[0].split()[0], str(collation).replace("utf8mb3", "utf8"), nullable)
                for name, kind, collation, nullable, *_ in described
            ]
            exact = ", ".join(
                f"{quoted(name)} * 1e0" if kind in ("float", "double") else f"CAST({quoted(name)} AS BINARY)"
                for name, kind, *_ in columns
            )
            indexes = sorted(row[2] for row in execute(f"SHOW INDEX FROM {quoted(table)}"))
            found[table] = columns, indexes, Counter(map(repr, execute(f"SELECT {exact} FROM {quoted(table)}")))
    return found
