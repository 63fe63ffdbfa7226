"""Reads the table definitions of a MySQL or MariaDB database, and compares them across servers."""

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Any, NamedTuple

from lockd.workflows.databases.connections import quoted
from lockd.workflows.databases.mysql.connection import Execute, first_column, version_of
from lockd.workflows.databases.mysql.literals import exact_statement
from lockd.workflows.databases.mysql.tokens import Token, column_clauses, tokens

MERGE_ENGINE = "mrg_myisam"
LOCAL_ENGINES = frozenset({"innodb", "myisam", "aria", "memory", "csv", "archive", "blackhole", "rocksdb", "tokudb"})
"""These engines keep a table's rows in the table itself. Others, such as FEDERATED, read and write them elsewhere."""

_COUNTER = re.compile(r"(?m)^(\) ENGINE=\w+) AUTO_INCREMENT=(\d+)")
_CHARSET_CLAUSE = re.compile(r" (?:CHARACTER SET|COLLATE) \w+|\b_[a-z0-9]+(?=\\?')")
_DISPLAY_WIDTH = re.compile(r"^(tinyint|smallint|mediumint|int|bigint|year)\(\d+\)(?!.*zerofill)")
_ATTRIBUTES = ("auto_increment", "on update", "virtual generated", "stored generated", "invisible")
_STRING_ESCAPES = {"0": "\0", "n": "\n", "r": "\r", "Z": "\x1a"}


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
    """The CREATE TABLE statement."""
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
    tables = {}
    rows = _by_table(execute, "TABLE_TYPE, ENGINE, TABLE_COLLATION, DATA_LENGTH, TABLE_COMMENT", "TABLES", "TABLE_NAME")
    for name, [(kind, engine, collation, size, comment)] in rows.items():
        if kind in ("VIEW", "TEMPORARY"):
            continue
        printed = execute(f"SHOW CREATE TABLE {quoted(name)}")[0][1]
        statement = exact_statement(execute, name, printed, [row[3] or "" for row in columns[name]], is_mariadb)
        engine, collation = (engine or "").lower(), portable_name(collation or "")
        words = tokens(statement)
        parts = {
            "the table options": f"{kind}, {engine}, {collation}, comment {comment!r}",
            "the number of CHECK constraints": str(sum(token.key == "CHECK" for token in words)),
            **keys[name],
        }
        own = []
        for position, (row, clause) in enumerate(zip(columns[name], column_clauses(words), strict=False), 1):
            column, description = _column(row, clause)
            own.append(column)
            parts[f"column {column.name}"] = f"{description}, position {position}"
        if kind == "SYSTEM VERSIONED" and not any(column.generated == "period" for column in own):
            own += [Column(hidden, "timestamp", generated="period") for hidden in ("row_start", "row_end")]
        tables[name] = Table(name, kind, engine, collation, int(size or 0), statement, own, parts)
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


def _lines(table: Table) -> set[str]:
    """Returns the lines of a definition without the character set clauses, which MySQL adds on each round trip."""
    return {_CHARSET_CLAUSE.sub("", line).strip(" ,") for line in table.definition.split("\n")}


def _by_table(
    execute: Execute, fields: str, view: str, order: str, schema: str = "TABLE_SCHEMA"
) -> defaultdict[str, list[tuple[Any, ...]]]:
    """Reads a view of information_schema for the current database, and groups its rows by table."""
    grouped = defaultdict(list)
    query = f"SELECT TABLE_NAME, {fields} FROM information_schema.{view} WHERE {schema} = DATABASE() ORDER BY {order}"  # noqa: S608 - constants
    for row in execute(query):
        grouped[row[0]].append(row[1:])
    return grouped


def _keys(execute: Execute) -> defaultdict[str, dict[str, str]]:
    """Describes the indexes, foreign keys and partitions of each table."""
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
    fields = "CONSTRAINT_NAME, COLUMN_NAME, NULLIF(REFERENCED_TABLE_SCHEMA, DATABASE()), REFERENCED_TABLE_NAME"
    for table, rows in _by_table(
        execute, f"{fields}, REFERENCED_COLUMN_NAME", "KEY_COLUMN_USAGE", "ORDINAL_POSITION"
    ).items():
        for key, column, *referenced in rows:
            if referenced[1]:
                add(table, f"foreign key {key}", f"{column} -> {'.'.join(filter(None, referenced))}")
    fields = "CONSTRAINT_NAME, UPDATE_RULE, DELETE_RULE"
    for table, rows in _by_table(
        execute, fields, "REFERENTIAL_CONSTRAINTS", "CONSTRAINT_NAME", "CONSTRAINT_SCHEMA"
    ).items():
        for key, update, delete in rows:  # MariaDB's default is RESTRICT, MySQL's is NO ACTION. They are the same.
            add(table, f"foreign key {key}", f"ON UPDATE {update} ON DELETE {delete}".replace("NO ACTION", "RESTRICT"))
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
    default = _default(clause[keys.index("DEFAULT") + 1 :]) if "DEFAULT" in keys and not generated else ""
    description = [
        _DISPLAY_WIDTH.sub(r"\1", full_type).replace("geomcollection", "geometrycollection"),
        collation,
        "NULL" if nullable == "YES" else "NOT NULL",
        default and f"DEFAULT {default}",
        *(attribute for attribute in _ATTRIBUTES if attribute in extra),
        comment and f"COMMENT {comment!r}",
    ]
    return Column(name, kind.lower(), nullable == "YES", collation, generated), " ".join(filter(None, description))


def _default(value: Sequence[Token]) -> str:
    """Describes the default that these tokens begin with. Servers differ in whether they quote numbers and bytes."""
    first = value[0]
    second = value[1].text if len(value) > 1 and value[1].start == first.end else ""
    if first.key == "NULL":
        return ""
    if first.key == "CURRENT_TIMESTAMP":
        return first.key
    if first.kind == "string":
        return repr(re.sub(r"\\(.)|''", lambda found: _STRING_ESCAPES.get(found[1], found[0][1]), first.text[1:-1]))
    if digits := re.fullmatch(r"(?i)0x((?:[0-9a-f]{2})*)|x'([0-9a-f]*)'", first.text + second):
        return repr(bytes.fromhex(digits[1] or digits[2] or "").decode(errors="surrogateescape"))
    if re.fullmatch(r"-?[0-9][0-9.e+-]*|b'[01]*'", first.text + second):
        return repr(first.text + second)
    return "an expression"
