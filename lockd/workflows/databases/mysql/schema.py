"""Reads everything that defines a MySQL or MariaDB database, and takes its fingerprint."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import astuple, dataclass

from lockd.workflows.databases.address import Address
from lockd.workflows.databases.fingerprint import Content, Fingerprint, digest
from lockd.workflows.databases.heartbeat import Pulse
from lockd.workflows.databases.mysql.connection import Ask, Version, copy_session, names, naming, version_of
from lockd.workflows.databases.mysql.objects import StoredObject, read_objects
from lockd.workflows.databases.mysql.parallel import in_parallel
from lockd.workflows.databases.mysql.rows import content_of
from lockd.workflows.databases.mysql.tables import Table, read_tables


@dataclass(frozen=True, slots=True)
class Schema:
    """The definitions of a database, as far as the user can see them."""

    version: Version
    collation: str
    tables: Mapping[str, Table]
    objects: Sequence[StoredObject]

    @property
    def digest(self) -> str:
        tables = {name: table.definition for name, table in self.tables.items()}
        return digest([self.collation, tables, [astuple(item) for item in self.objects]])


def read_schema(database: Address) -> Schema:
    with copy_session(database) as ask:
        return Schema(version_of(ask), default_collation(ask), read_tables(ask), read_objects(ask, database.name))


def default_collation(ask: Ask) -> str:
    return names(ask, "SELECT @@collation_database")[0]


def fingerprint(database: Address, threads: int, pulse: Pulse) -> Fingerprint:
    schema = read_schema(database)
    return Fingerprint(schema.digest, contents(database, schema.tables.values(), threads, pulse))


def contents(database: Address, tables: Iterable[Table], threads: int, pulse: Pulse) -> dict[str, Content]:
    """Returns the row count and checksum of each of these tables that has rows of its own."""

    def read(ask: Ask, table: Table) -> tuple[str, Content]:
        with naming(database, f"table {table.name}"):
            return table.name, content_of(ask, table)

    return dict(in_parallel(database, read, largest_first(tables), threads, pulse))


def largest_first(tables: Iterable[Table]) -> list[Table]:
    """Returns the tables that have rows of their own, in the order that keeps parallel threads busy longest."""
    return sorted((table for table in tables if table.has_rows), key=lambda table: -table.size)
