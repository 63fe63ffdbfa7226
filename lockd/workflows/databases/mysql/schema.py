"""Reads everything that defines a MySQL or MariaDB database."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import astuple, dataclass

from lockd.workflows.databases.address import Address
from lockd.workflows.databases.fingerprint import digest
from lockd.workflows.databases.mysql.connection import (
    Execute,
    Version,
    copy_session,
    first_column,
    version_of,
)
from lockd.workflows.databases.mysql.objects import StoredObject, read_objects
from lockd.workflows.databases.mysql.tables import MERGE_ENGINE, Table, read_tables
from lockd.workflows.databases.mysql.tokens import table_tokens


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

    def related(self) -> set[str]:
        """Returns lower-case names that include those of all tables at either end of a foreign key or a MERGE."""
        return {
            token.name.lower()
            for table in self.tables.values()
            if table.engine == MERGE_ENGINE or table.has_foreign_keys
            for token in table_tokens(table.statement)
        }

    def independent_groups(self, tables: Collection[Table]) -> list[list[Table]]:
        """Divides tables into groups that can be created, altered or dropped at once. Related ones could deadlock."""
        related = self.related()
        together = [table for table in tables if table.name.lower() in related]
        others = [[table] for table in tables if table.name.lower() not in related]
        return [together, *others] if together else others


def read_schema(database: Address) -> Schema:
    with copy_session(database) as execute:
        return Schema(
            version_of(execute), default_collation(execute), read_tables(execute), read_objects(execute, database.name)
        )


def default_collation(execute: Execute) -> str:
    return first_column(execute, "SELECT @@collation_database")[0]


def write_times(database: Address) -> str | None:
    """Returns a hash of the times at which the tables were last written to, as far as the server knows them.

    It is None if one of them is this very second, in which another write would not change it.
    """
    with copy_session(database) as execute:
        found = execute(
            "SELECT TABLE_NAME, CREATE_TIME, UPDATE_TIME, CREATE_TIME >= NOW() OR UPDATE_TIME >= NOW()"
            " FROM information_schema.TABLES WHERE TABLE_SCHEMA = DATABASE()"
        )
    return None if any(row[-1] == "1" for row in found) else digest({row[0]: row[1:3] for row in found})


def largest_first(tables: Iterable[Table]) -> list[Table]:
    """Returns the tables that have rows of their own, in the order that keeps parallel threads busy longest."""
    return sorted((table for table in tables if table.has_rows), key=lambda table: -table.size)
