"""Reads the table definitions of a MySQL or MariaDB database, and compares them across servers."""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Any, NamedTuple

from lockd.workflows.databases.connections import quoted
from lockd.workflows.databases.fingerprint import digest
from lockd.workflows.databases.mysql import expressions, literals, partitions
from lockd.workflows.databases.mysql.charsets import charset_of
from lockd.workflows.databases.mysql.clauses import constraints_of, default_of, described, options_of, portable_type
from lockd.workflows.databases.mysql.connection import Execute, Version, first_column, version_of
from lockd.workflows.databases.mysql.tokens import (
    Edit,
    Token,
    after,
    column_clauses,
    edited,
    end_of_group,
    literals_in,
    outside_parentheses,
    table_tokens,
)

MERGE_ENGINE = "mrg_myisam"
LOCAL_ENGINES = frozenset({"innodb", "myisam", "aria", "memory", "csv", "archive", "blackhole", "rocksdb", "tokudb"})
"""Engines that keep a table's rows in the table itself. Others, such as FEDERATED, read and write them elsewhere."""
NUMBERS = frozenset({"tinyint", "smallint", "mediumint", "int", "bigint", "decimal"})
TIMES = frozenset({"date", "time", "datetime", "timestamp"})

_COUNTER = re.compile(r"(?m)^(\) ENGINE=\w+) AUTO_INCREMENT=(\d+)")
_RESPELLED = re.compile(
    r"('(?:[^'\\]|\\.)*'|`[^`]*`)"  # Strings and names are kept as they are.
    r"| (?:CHARACTER SET|COLLATE) [\w`]+|\b_[a-z0-9]+(?=\\?')| ON (?:DELETE|UPDATE) (?:RESTRICT|NO ACTION)| /\* .*? \*/"
)
_TEXT = "the text in the expressions"
_ATTRIBUTES = ("auto_increment", "on update", "virtual generated", "stored generated", "invisible")
_SPATIAL_TYPE = re.compile("geom|point|linestring|polygon")


class Column(NamedTuple):
    """One column of a table. `generated` is "virtual", "stored", "period" (for system versioning) or empty."""

    name: str
    type: str
    is_nullable: bool = True
    collation: str = ""
    generated: str = ""
    has_text: bool = False
    """Whether one of its expressions contains a string that is not plain ASCII."""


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
    estimated_rows: int
    statement: str
    """The CREATE TABLE statement. It is part of the fingerprints that jobs store, so its form must not change."""
    explicit_statement: str
    """The statement with exact partition values, and with the collations and SRIDs that the server does not print."""
    portable_statement: str
    """The statement with each string spelled as on every other server. It is only meant for comparison."""
    columns: Sequence[Column]
    parts: Mapping[str, str]
    """A description of each column, index and constraint that reads the same on every server version."""
    origin: str
    """A hash of all that the definition was parsed from, or "" if the server had to be asked about it too."""

    @property
    def has_rows(self) -> bool:
        """True if the table stores its own rows. A MERGE table, for example, only shows those of other tables."""
        return self.engine in LOCAL_ENGINES

    @property
    def is_versioned(self) -> bool:
        return self.kind == "SYSTEM VERSIONED"

    @property
    def is_partitioned(self) -> bool:
        return "the partitions" in self.parts

    @property
    def has_foreign_keys(self) -> bool:
        return any(part.startswith("foreign key ") for part in self.parts)

    @property
    def definition(self) -> str:
        """The statement without its AUTO_INCREMENT counter, which a restart or a failed INSERT can move."""
        return _COUNTER.sub(r"\1", self.statement)

    @property
    def shape(self) -> str:
        """The explicit statement without the table's name and its AUTO_INCREMENT counter."""
        return _COUNTER.sub(r"\1", self.explicit_statement).replace(quoted(self.name), "", 1)

    @property
    def counter(self) -> int:
        found = _COUNTER.search(self.statement)
        return int(found[2]) if found else 1


def table_names(execute: Execute, database: str) -> list[str]:
    """Returns the names of the tables and sequences, without views."""
    query = "SELECT TABLE_NAME FROM information_schema.TABLES WHERE TABLE_SCHEMA = %s AND TABLE_TYPE <> 'VIEW'"
    return sorted(first_column(execute, query, database))


def read_tables(execute: Execute, is_copy: bool = False, known: Iterable[Table] = ()) -> dict[str, Table]:
    """Returns the tables of the current database by name. `execute` must be a copy_session().

    `is_copy` says that the database is lockd's own, so that a table may be created in it for a moment. A definition
    that the server reports exactly like one of the `known` tables is not parsed again.
    """
    parsed = {table.origin: table for table in known}
    version = version_of(execute)
    fields = "COLUMN_NAME, DATA_TYPE, IS_NULLABLE, COLLATION_NAME, EXTRA, COLUMN_TYPE, COLUMN_COMMENT"
    columns = _by_table(execute, fields, "COLUMNS", "ORDINAL_POSITION")
    indexes = _indexes(execute)
    is_spatial = any(_SPATIAL_TYPE.search(row[1]) for rows in columns.values() for row in rows)
    srids = _mariadb_srids(execute) if version.is_mariadb and is_spatial else {}
    fields = "TABLE_TYPE, ENGINE, TABLE_COLLATION, DATA_LENGTH, TABLE_ROWS, TABLE_COMMENT, CREATE_OPTIONS"
    rows = _by_table(execute, fields, "TABLES", "TABLE_NAME")
    is_partitioned = any("partitioned" in (row[-1] or "") for [row] in rows.values())
    partitioning = partitions.read_partitions(execute) if is_partitioned else {}
    tables = {}
    for name, [(kind, engine, collation, size, count, comment, _)] in rows.items():
        if kind not in ("VIEW", "TEMPORARY"):
            listing = _Listing(
                name,
                kind,
                (engine or "").lower(),
                collation or "",
                int(size or 0),
                int(count or 0),
                comment,
                columns[name],
                indexes[name],
                partitioning.get(name, {}),
                srids.get(name, {}),
            )
            tables[name] = _read_table(execute, listing, version, is_copy, parsed)
    return tables


def creating_statement(execute: Execute, table: Table, source: Version, target: Version) -> str:
    """Returns the statement that creates a table's copy on the server that `execute` is connected to."""
    statement = table.explicit_statement
    if _TEXT not in table.parts and statement == table.portable_statement:
        return statement
    words, charset = table_tokens(statement), charset_of(table.collation)
    return edited(statement, expressions.text_for_target(execute, words, charset, source.is_mariadb, target.is_mariadb))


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


class _Listing(NamedTuple):
    """Contains what information_schema says about one table."""

    name: str
    kind: str
    engine: str
    collation: str
    size: int
    estimated_rows: int
    comment: str
    columns: Sequence[tuple[Any, ...]]
    indexes: Mapping[str, str]
    partitions: partitions.Partitions
    srids: Mapping[str, str]


def _read_table(
    execute: Execute, listing: _Listing, version: Version, is_copy: bool, parsed: Mapping[str, Table]
) -> Table:
    printed = execute(f"SHOW CREATE TABLE {quoted(listing.name)}")[0][1]
    origin = digest(repr((printed, listing._replace(size=0, estimated_rows=0), version)))
    if origin in parsed:
        return replace(parsed[origin], size=listing.size, estimated_rows=listing.estimated_rows)

    def ask(statement: str | bytes, *values: object, header: bool = False) -> Sequence[tuple[Any, ...]]:
        nonlocal origin
        origin = ""  # The server may print another definition in the same way.
        return execute(statement, *values, header=header)

    table = _parse(ask, printed, listing, version, is_copy)
    return replace(table, origin=origin)


def _parse(execute: Execute, printed: str, listing: _Listing, version: Version, is_copy: bool) -> Table:
    name, kind, engine, collation, size, rows, *_ = listing
    words = table_tokens(printed)
    reader = literals.Reader(execute, name, version.is_mariadb, is_copy)
    corrections = list(reader.corrections(words, [row[3] or "" for row in listing.columns]))
    statement = edited(printed, (edit for edit, was_exact in corrections if not was_exact))
    edits = [edit for edit, _ in corrections] + list(_omissions(words, listing))
    if listing.partitions:
        edits += partitions.exact_values(execute, words, listing.partitions, version)
    explicit = edited(printed, edits)
    portable = edited(printed, [*edits, *expressions.portable_text(execute, words, charset_of(collation))])
    columns, parts = _described(words if portable == printed else table_tokens(portable), listing)
    collation = portable_name(collation)
    return Table(name, kind, engine, collation, size, rows, statement, explicit, portable, columns, parts, origin="")


def _described(words: Sequence[Token], listing: _Listing) -> tuple[list[Column], dict[str, str]]:
    """Returns the columns and the parts of a table, from the tokens of its portable statement."""
    options = [listing.kind, listing.engine, portable_name(listing.collation), f"comment {listing.comment!r}"]
    parts = {
        "the table options": ", ".join([*options, *options_of(words)]),
        "the number of CHECK constraints": str(sum(token.key == "CHECK" for token in words)),
        **listing.indexes,
        **dict(partitions.descriptions(words, listing.partitions)),
    }
    for part, text in constraints_of(words):
        parts[part] = f"{parts.get(part, '')} {text}".strip()
    clauses = list(column_clauses(words))
    texts = [expressions.texts_of(clause) for clause in clauses]
    if any(texts):  # Servers move checks between columns and the table, so these are not compared by clause.
        parts[_TEXT] = ", ".join(map(repr, sorted(set().union(*texts))))
    columns = []
    for index, (row, clause) in enumerate(zip(listing.columns, clauses, strict=False)):
        column, description = _column(row, clause)
        columns.append(column._replace(has_text=bool(texts[index])))
        parts[f"column {column.name}"] = f"{description}, position {index + 1}"
    if listing.kind == "SYSTEM VERSIONED" and not any(column.generated == "period" for column in columns):
        columns += [Column(hidden, "timestamp", generated="period") for hidden in ("row_start", "row_end")]
    return columns, parts


def _omissions(words: Sequence[Token], listing: _Listing) -> Iterator[Edit]:
    """Adds what SHOW CREATE TABLE omits. MySQL 5.7 omits default collations, which are different in MySQL 8."""
    yield from _missing_collation(words, ("CHARSET", "="), listing.collation)
    for (name, _, _, collation, *_), clause in zip(listing.columns, column_clauses(words), strict=False):
        yield from _missing_collation(clause, ("CHARACTER", "SET"), collation)
        for keyword, token in pairwise(clause if clause[1].key in ("ENUM", "SET") else ()):
            if (keyword.key, token.key) == ("COLLATE", "BINARY"):  # MySQL 5.7 reads this name only in quotes.
                yield Edit(token.start, token.end, quoted(token.text))
        if name in listing.srids:
            yield after(clause[1], f"REF_SYSTEM_ID={listing.srids[name]}")


def _missing_collation(clause: Sequence[Token], start: tuple[str, str], collation: str) -> Iterator[Edit]:
    if collation:
        words = list(outside_parentheses(clause))
        keys = [token.key for token in words]
        if "COLLATE" not in keys and start in pairwise(keys):
            yield after(words[list(pairwise(keys)).index(start) + 2], f"COLLATE {quoted(collation)}")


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
    lines = _COUNTER.sub(r"\1", table.portable_statement).split("\n")
    return {_RESPELLED.sub(r"\1", line).strip(" ,") for line in lines}


def _by_table(execute: Execute, fields: str, view: str, order: str) -> defaultdict[str, list[tuple[Any, ...]]]:
    """Reads a view of information_schema for the current database, and groups its rows by table."""
    grouped = defaultdict(list)
    query = (
        f"SELECT TABLE_NAME, {fields} FROM information_schema.{view} WHERE TABLE_SCHEMA = DATABASE() ORDER BY {order}"  # noqa: S608 - constants
    )
    for row in execute(query):
        grouped[row[0]].append(row[1:])
    return grouped


def _indexes(execute: Execute) -> defaultdict[str, dict[str, str]]:
    """Describes the indexes of each table."""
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
    return parts


def _column(row: tuple[Any, ...], clause: Sequence[Token]) -> tuple[Column, str]:
    """Returns a column and its portable description, from its row in information_schema and its clause."""
    name, kind, nullable, collation, extra, full_type, comment = row
    extra, collation = (extra or "").lower(), portable_name(collation or "")
    keys = [token.key for token in clause]
    generated = next((how for how in ("virtual", "stored") if f"{how} generated" in extra), "")
    if ("AS", "ROW") in pairwise(keys):
        generated = "period"
    is_text = collation not in ("", "binary")
    default = "" if generated else default_of(clause, is_text)
    if kind in ("enum", "set"):  # Unlike those in information_schema, these labels are exact.
        labels = literals_in(clause[2 : end_of_group(clause, 2)])
        full_type = f"{kind}({','.join(described(label, is_text) for label in labels)})"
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
