"""Reads everything that defines a MySQL or MariaDB database, and takes its fingerprint."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import astuple, dataclass

from lockd.workflows.databases.address import Address
from lockd.workflows.databases.fingerprint import Content, Fingerprint, digest
from lockd.workflows.databases.heartbeat import Activity, Heartbeat
from lockd.workflows.databases.mysql.connection import (
    Execute,
    Version,
    copy_session,
    first_column,
    labelling_errors,
    version_of,
)
from lockd.workflows.databases.mysql.objects import StoredObject, read_objects
from lockd.workflows.databases.mysql.parallel import counting, in_parallel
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
    with copy_session(database) as execute:
        return Schema(
            version_of(execute), default_collation(execute), read_tables(execute), read_objects(execute, database.name)
        )


def default_collation(execute: Execute) -> str:
    return first_column(execute, "SELECT @@collation_database")[0]


def fingerprint(database: Address, threads: int, heartbeat: Heartbeat, activity: Activity) -> Fingerprint:
    schema = read_schema(database)
    return Fingerprint(schema.digest, contents(database, schema.tables.values(), threads, heartbeat, activity))


def contents(
    database: Address, tables: Iterable[Table], threads: int, heartbeat: Heartbeat, activity: Activity
) -> dict[str, Content]:
    """Returns the row count and checksum of each of these tables that has rows of its own."""

    def read(execute: Execute, table: Table) -> tuple[str, Content]:
        with labelling_errors(database, f"table {table.name}"):
            return table.name, content_of(execute, table)

    ordered = largest_first(tables)
    return dict(in_parallel(database, read, ordered, threads, heartbeat, progress=counting(activity, ordered)))


def largest_first(tables: Iterable[Table]) -> list[Table]:
    """Returns the tables that have rows of their own, in the order that keeps parallel threads busy longest."""
    return sorted((table for table in tables if table.has_rows), key=lambda table: -table.size)
