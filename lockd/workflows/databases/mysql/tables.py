"""Reads the table definitions of a MySQL or MariaDB database, and compares them across servers."""

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Any, NamedTuple

from lockd.workflows.databases.connections import quoted
from lockd.workflows.databases.mysql.clauses import constraints_of, default_of, options_of, portable_type
from lockd.workflows.databases.mysql.connection import Execute, first_column, version_of
from lockd.workflows.databases.mysql.literals import exact_statement
from lockd.workflows.databases.mysql.tokens import (
    Token,
    column_clauses,
    outside_parentheses,
    tokens,
    unwrapped,
    with_insertions,
)

MERGE_ENGINE = "mrg_myisam"
LOCAL_ENGINES = frozenset({"innodb", "myisam", "aria", "memory", "csv", "archive", "blackhole", "rocksdb", "tokudb"})
"""These engines keep a table's rows in the table itself. Others, such as FEDERATED, read and write them elsewhere."""

_COUNTER = re.compile(r"(?m)^(\) ENGINE=\w+) AUTO_INCREMENT=(\d+)")
_RESPELLED = re.compile(
    r"('(?:[^'\\]|\\.)*'|`[^`]*`)"  # Strings and names are kept as they are.
    r"| (?:CHARACTER SET|COLLATE) \w+|\b_[a-z0-9]+(?=\\?')| ON (?:DELETE|UPDATE) (?:RESTRICT|NO ACTION)| /\* .*? \*/"
)
_ATTRIBUTES = ("auto_increment", "on update", "virtual generated", "stored generated", "invisible")
_SPATIAL_TYPE = re.compile("geom|point|linestring|polygon")


class Column(NamedTuple):
    """One column of a table. `generated` is "virtual", "stored", "period" (for system versioning) or empty."""

    name: str
    type: str
    is_nullable: bool = True
    collation: str = ""
    generated: str = ""


@dataclass(frozen=True, slots=True)
class Table:
    """The definition of one MySQL or MariaDB table or sequence."""

    name: str
    kind: str
    """The TABLE_TYPE in information_schema."""
    engine: str
    collation: str
    size: int
    """The server's estimate of the data size in bytes."""
    statement: str
    """The CREATE TABLE statement. It is part of the fingerprints that jobs store, so its form must not change."""
    explicit_statement: str
    """The statement that creates the copy. It adds the collations and SRIDs that the server does not print."""
    columns: Sequence[Column]
    parts: Mapping[str, str]
    """A description of each column, index and constraint that reads the same on every server version."""

    @property
    def has_rows(self) -> bool:
        """True if the table stores its own rows. A MERGE table, for example, only shows those of other tables."""
        return self.engine in LOCAL_ENGINES

    @property
    def is_versioned(self) -> bool:
        return self.kind == "SYSTEM VERSIONED"

    @property
    def definition(self) -> str:
        """The statement without its AUTO_INCREMENT counter, which a restart or a failed INSERT can move."""
        return _COUNTER.sub(r"\1", self.statement)

    @property
    def counter(self) -> int:
        found = _COUNTER.search(self.statement)
        return int(found[2]) if found else 1


def table_names(execute: Execute, database: str) -> list[str]:
    """Returns the names of the tables and sequences, without views."""
    query = "SELECT TABLE_NAME FROM information_schema.TABLES WHERE TABLE_SCHEMA = %s AND TABLE_TYPE <> 'VIEW'"
    return sorted(first_column(execute, query, database))


def read_tables(execute: Execute) -> dict[str, Table]:
    """Returns the tables of the current database by name. `execute` must be a copy_session()."""
    columns = _by_table(
        execute,
        "COLUMN_NAME, DATA_TYPE, IS_NULLABLE, COLLATION_NAME, EXTRA, COLUMN_TYPE, COLUMN_COMMENT",
        "COLUMNS",
        "ORDINAL_POSITION",
    )
    keys = _keys(execute)
    is_mariadb = version_of(execute).is_mariadb
    is_spatial = any(_SPATIAL_TYPE.search(row[1]) for rows in columns.values() for row in rows)
    srids = _mariadb_srids(execute) if is_mariadb and is_spatial else {}
    tables = {}
    rows = _by_table(execute, "TABLE_TYPE, ENGINE, TABLE_COLLATION, DATA_LENGTH, TABLE_COMMENT", "TABLES", "TABLE_NAME")
    for name, [(kind, engine, collation, size, comment)] in rows.items():
        if kind in ("VIEW", "TEMPORARY"):
            continue
        printed = execute(f"SHOW CREATE TABLE {quoted(name)}")[0][1]
        statement = exact_statement(execute, name, printed, [row[3] or "" for row in columns[name]], is_mariadb)
        explicit = _explicit(statement, collation, columns[name], srids.get(name, {}))
        engine, collation = (engine or "").lower(), portable_name(collation or "")
        words = list(unwrapped(tokens(explicit)))
        parts = {
            "the table options": ", ".join([kind, engine, collation, f"comment {comment!r}", *options_of(words)]),
            "the number of CHECK constraints": str(sum(token.key == "CHECK" for token in words)),
            **keys[name],
        }
        for part, text in constraints_of(words):
            parts[part] = f"{parts.get(part, '')} {text}".strip()
        own = []
        for position, (row, clause) in enumerate(zip(columns[name], column_clauses(words), strict=False), 1):
            column, description = _column(row, clause)
            own.append(column)
            parts[f"column {column.name}"] = f"{description}, position {position}"
        if kind == "SYSTEM VERSIONED" and not any(column.generated == "period" for column in own):
            own += [Column(hidden, "timestamp", generated="period") for hidden in ("row_start", "row_end")]
        tables[name] = Table(name, kind, engine, collation, int(size or 0), statement, explicit, own, parts)
    return tables


def table_differences(source: Mapping[str, Table], copy: Mapping[str, Table], same_version: bool) -> Iterator[str]:
    """Describes each way in which the copied definitions differ from those of the source.

    Different server versions print one definition differently, so the full text is compared only within a version.
    """
    for name in sorted(source.keys() ^ copy.keys()):
        yield f"table {name} is missing" if name in source else f"table {name} is not in the source"
    for name in sorted(source.keys() & copy.keys()):
        old, new = source[name], copy[name]
        parts = sorted(part for part in {*old.parts, *new.parts} if old.parts.get(part) != new.parts.get(part))
        for part in parts:
            yield f"{part} of table {name}: ({new.parts.get(part, 'none')}) instead of ({old.parts.get(part, 'none')})"
        if same_version and not parts and (lines := _lines(old) ^ _lines(new)):
            yield f"table {name} has a different definition: {' / '.join(sorted(lines))}"
        if new.counter < old.counter:
            yield f"table {name} has AUTO_INCREMENT={new.counter} instead of {old.counter}"


def portable_name(name: str) -> str:
    """Returns the name of a character set or collation as current servers spell it: utf8mb3 for utf8."""
    return re.sub(r"^utf8(?=_|$)", "utf8mb3", name)


def _explicit(statement: str, collation: str, columns: Sequence[tuple[Any, ...]], srids: Mapping[str, str]) -> str:
    """Adds what SHOW CREATE TABLE omits. MySQL 5.7 omits default collations, which are different in MySQL 8."""
    words = tokens(statement)
    additions = list(_missing_collation(words, ("CHARSET", "="), collation))
    for (name, _, _, own_collation, *_), clause in zip(columns, column_clauses(words), strict=False):
        additions += _missing_collation(clause, ("CHARACTER", "SET"), own_collation)
        if name in srids:
            additions.append((clause[1], f"REF_SYSTEM_ID={srids[name]}"))
    return with_insertions(statement, additions)


def _missing_collation(clause: Sequence[Token], start: tuple[str, str], collation: str) -> Iterator[tuple[Token, str]]:
    words = list(outside_parentheses(clause))
    keys = [token.key for token in words]
    if collation and "COLLATE" not in keys and start in pairwise(keys):
        yield words[list(pairwise(keys)).index(start) + 2], f"COLLATE {quoted(collation)}"


def _mariadb_srids(execute: Execute) -> dict[str, dict[str, str]]:
    """Returns the SRID of each spatial column that has one, by table and column."""
    found: dict[str, dict[str, str]] = {}
    for table, column, srid in execute(
        "SELECT G_TABLE_NAME, G_GEOMETRY_COLUMN, SRID FROM information_schema.GEOMETRY_COLUMNS"
        " WHERE F_TABLE_SCHEMA = DATABASE() AND SRID <> 0"
    ):
        found.setdefault(table, {})[column] = srid
    return found


def _lines(table: Table) -> set[str]:
    """Returns the lines of a definition without what changes on a round trip, and is compared through `parts`."""
    return {_RESPELLED.sub(r"\1", line).strip(" ,") for line in table.definition.split("\n")}


def _by_table(execute: Execute, fields: str, view: str, order: str) -> defaultdict[str, list[tuple[Any, ...]]]:
    """Reads a view of information_schema for the current database, and groups its rows by table."""
    grouped = defaultdict(list)
    query = (
        f"SELECT TABLE_NAME, {fields} FROM information_schema.{view} WHERE TABLE_SCHEMA = DATABASE() ORDER BY {order}"  # noqa: S608 - constants
    )
    for row in execute(query):
        grouped[row[0]].append(row[1:])
    return grouped


def _keys(execute: Execute) -> defaultdict[str, dict[str, str]]:
    """Describes the indexes and partitions of each table."""
    parts: defaultdict[str, dict[str, str]] = defaultdict(dict)

    def add(table: str, part: str, text: str) -> None:
        parts[table][part] = f"{parts[table].get(part, '')} {text}".strip()

    fields = "INDEX_NAME, SEQ_IN_INDEX, NON_UNIQUE, INDEX_TYPE, COLUMN_NAME, SUB_PART, COLLATION"
    for table, rows in _by_table(execute, fields, "STATISTICS", "SEQ_IN_INDEX").items():
        for index, position, non_unique, kind, column, prefix, order in rows:
            if int(position) == 1:
                add(table, f"index {index}", kind if int(non_unique) else f"UNIQUE {kind}")
            length = f"({prefix})" if prefix and kind != "SPATIAL" else ""
            add(table, f"index {index}", f"{column}{length}{' DESC' if order == 'D' else ''}")
    fields, order = "PARTITION_NAME, PARTITION_METHOD", "PARTITION_ORDINAL_POSITION"
    for table, rows in _by_table(execute, fields, "PARTITIONS", order).items():
        for partition, method in rows:
            if partition:
                add(table, "the partitions", f"{partition} by {method}")
    return parts


def _column(row: tuple[Any, ...], clause: Sequence[Token]) -> tuple[Column, str]:
    """Returns a column and its portable description, from its row in information_schema and its clause."""
    name, kind, nullable, collation, extra, full_type, comment = row
    extra, collation = (extra or "").lower(), portable_name(collation or "")
    keys = [token.key for token in clause]
    generated = next((how for how in ("virtual", "stored") if f"{how} generated" in extra), "")
    if ("AS", "ROW") in pairwise(keys):
        generated = "period"
    default = "" if generated else default_of(clause)
    description = [
        portable_type(full_type),
        "" if collation == "binary" else collation,  # MySQL 8 reports no collation for a binary ENUM or SET.
        "NULL" if nullable == "YES" else "NOT NULL",
        default and f"DEFAULT {default}",
        *(attribute for attribute in _ATTRIBUTES if attribute in extra),
        *options_of(clause),
        comment and f"COMMENT {comment!r}",
    ]
    return Column(name, kind.lower(), nullable == "YES", collation, generated), " ".join(filter(None, description))
