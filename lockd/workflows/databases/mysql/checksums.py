"""Has a MySQL or MariaDB server count and checksum the rows of a database, on several connections."""

from collections.abc import Callable, Iterable, Sequence
from functools import partial

from lockd.workflows.databases.address import Address
from lockd.workflows.databases.fingerprint import Content, Fingerprint
from lockd.workflows.databases.heartbeat import Activity, Heartbeat, Progress
from lockd.workflows.databases.mysql import ranges
from lockd.workflows.databases.mysql.connection import Execute, first_column, labelling_errors
from lockd.workflows.databases.mysql.parallel import in_parallel
from lockd.workflows.databases.mysql.rows import all_rows, content_of
from lockd.workflows.databases.mysql.schema import Schema, largest_first, read_schema
from lockd.workflows.databases.mysql.tables import Table

type _Reader = Callable[[Execute, Table], list[Content]]
type _Task = tuple[Table, _Reader]


def fingerprint(
    database: Address, threads: int, heartbeat: Heartbeat, activity: Activity, schema: Schema | None = None
) -> Fingerprint:
    """Returns the fingerprint of a database. `schema` is its definitions, if they have just been read."""
    schema = schema or read_schema(database)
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
