"""Reads everything that defines a MySQL or MariaDB database, and takes its fingerprint."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import astuple, dataclass
from functools import partial

from lockd.workflows.databases.address import Address
from lockd.workflows.databases.fingerprint import Content, Fingerprint, digest
from lockd.workflows.databases.heartbeat import Activity, Heartbeat, Progress
from lockd.workflows.databases.mysql import ranges
from lockd.workflows.databases.mysql.connection import (
    Execute,
    Version,
    copy_session,
    first_column,
    labelling_errors,
    version_of,
)
from lockd.workflows.databases.mysql.objects import StoredObject, read_objects
from lockd.workflows.databases.mysql.parallel import in_parallel
from lockd.workflows.databases.mysql.rows import all_rows, content_of
from lockd.workflows.databases.mysql.tables import MERGE_ENGINE, Table, read_tables
from lockd.workflows.databases.mysql.tokens import table_tokens

type _Reader = Callable[[Execute, Table], list[Content]]
type _Task = tuple[Table, _Reader]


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


def fingerprint(database: Address, threads: int, heartbeat: Heartbeat, activity: Activity) -> Fingerprint:
    schema = read_schema(database)
    return Fingerprint(schema.digest, contents(database, schema.tables.values(), threads, heartbeat, activity))


def contents(
    database: Address, tables: Iterable[Table], threads: int, heartbeat: Heartbeat, activity: Activity
) -> dict[str, Content]:
    """Returns the row count and checksum of each of these tables that has rows of its own.

    The checksum is a sum, so those of a large table's parts add up to it. A gap between the parts could hide the same
    rows in the source and its copy. The table is therefore also counted whole, and read whole if the counts differ.
    """
    ordered = largest_first(tables)
    divided = ranges.divide(ordered, threads)
    counts: dict[str, int] = {}

    def read(execute: Execute, table: Table, part: str = "") -> list[Content]:
        return [content_of(execute, table, part=part)]

    def read_ranges(execute: Execute, table: Table) -> list[Content]:
        parts = divided[table.name].take(lambda query: "".join(first_column(execute, query)))
        return [content_of(execute, table, part=part) for part in parts]

    def count(execute: Execute, table: Table) -> list[Content]:
        counts[table.name] = int(execute(f"SELECT COUNT(*) FROM {all_rows(table)}")[0][0])  # noqa: S608 - a quoted name
        return []

    readers: dict[str, list[_Reader]] = {name: [count, *[read_ranges] * threads] for name in divided}
    for name, shares in ranges.shares(ordered, threads).items():
        readers[name] = [*(partial(read, part=share) for share in shares), count]
    tasks = [(table, reader) for table in ordered for reader in readers.get(table.name, [read])]
    found = _sums(database, tasks, threads, heartbeat, activity)
    doubtful = [table for table in ordered if table.name in counts and found[table.name].rows != counts[table.name]]
    return found | _sums(database, [(table, read) for table in doubtful], threads, heartbeat, activity)


def _sums(
    database: Address, tasks: Sequence[_Task], threads: int, heartbeat: Heartbeat, activity: Activity
) -> dict[str, Content]:
    """Runs the tasks, and adds up their results for each table."""
    parts: dict[str, list[Content]] = {table.name: [] for table, _ in tasks}
    unfinished = {number: table.name for number, (table, _) in enumerate(tasks)}

    def run(execute: Execute, number: int) -> None:
        table, read = tasks[number]
        with labelling_errors(database, f"table {table.name}"):
            parts[table.name].extend(read(execute, table))
        del unfinished[number]

    def progress(_tasks: int) -> Progress | None:
        return Progress(activity, len(parts) - len(set(unfinished.copy().values())), len(parts)) if tasks else None

    in_parallel(database, run, range(len(tasks)), threads, heartbeat, progress=progress)
    return {
        name: Content(sum(part.rows for part in own), f"{sum(int(part.checksum, 16) for part in own):x}")
        for name, own in parts.items()
    }


def largest_first(tables: Iterable[Table]) -> list[Table]:
    """Returns the tables that have rows of their own, in the order that keeps parallel threads busy longest."""
    return sorted((table for table in tables if table.has_rows), key=lambda table: -table.size)
