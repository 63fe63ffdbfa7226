"""Has a MySQL or MariaDB server count and checksum the rows of a database, on several connections.

The checksum is a sum, so those of a large table's parts add up to it. A gap between the parts could hide the same rows
in the source and its copy. Such a table is therefore also counted whole, and read whole if the counts differ.

A copy's finished tables are read while its others are still being written, which may take hours. That is done only if
the server knows when such a table was last written to, and the table is read again if that time changes.
"""

import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from queue import Empty, SimpleQueue

from lockd.workflows.databases.address import Address
from lockd.workflows.databases.connections import quoted
from lockd.workflows.databases.fingerprint import Content, Fingerprint
from lockd.workflows.databases.heartbeat import Activity, Heartbeat, Progress
from lockd.workflows.databases.mysql import ranges
from lockd.workflows.databases.mysql.connection import Execute, copy_session, first_column, labelling_errors
from lockd.workflows.databases.mysql.parallel import in_parallel
from lockd.workflows.databases.mysql.rows import all_rows, content_of
from lockd.workflows.databases.mysql.schema import Schema, largest_first, read_schema
from lockd.workflows.databases.mysql.tables import Table

EARLY_BYTES_MIN = 1 << 20
"""Watching a smaller table for writes would cost about as much as reading it early saves."""
KEEPALIVE_S = 10.0
"""A connection that waits for a finished table sends a statement this often, so that no proxy takes it for dead."""
SETTLE_S = 1.1
"""A server notes the time of a write in whole seconds. After this long, another write is sure to change that time."""

type _Reader = Callable[[Execute, Table], list[Content]]
type _Task = tuple[Table, _Reader]


def fingerprint(
    database: Address, threads: int, heartbeat: Heartbeat, activity: Activity, schema: Schema | None = None
) -> Fingerprint:
    """Returns the fingerprint of a database. `schema` is its definitions, if they have just been read."""
    schema = schema or read_schema(database)
    return Fingerprint(
        schema.digest, Checksums(database, schema.tables.values(), threads, heartbeat, activity).finish()
    )


class Checksums:
    """One pass over those of the tables that have rows of their own. finish() reads what alongside() has not."""

    def __init__(
        self, database: Address, tables: Iterable[Table], threads: int, heartbeat: Heartbeat, activity: Activity
    ) -> None:
        self._database, self._threads, self._heartbeat, self._activity = database, threads, heartbeat, activity
        self._tables = largest_first(tables)
        self._divided = ranges.divide(self._tables, threads)
        self._parts: dict[str, list[Content]] = {table.name: [] for table in self._tables}
        self._counts: dict[str, int] = {}
        self._write_times: dict[str, str] = {}
        """Those of the tables that alongside() reads, from before it does."""
        readers: dict[str, list[_Reader]] = {
            name: [self._count, *[self._read_ranges] * threads] for name in self._divided
        }
        for name, shares in ranges.shares(self._tables, threads).items():
            readers[name] = [*(partial(_read, part=share) for share in shares), self._count]
        self._unread = {table.name: readers.get(table.name, [_read]) for table in self._tables}
        """The readers of each table that have not ended yet."""

    def alongside(
        self,
        work: Callable[[Execute, Sequence[Table]], None],
        groups: Sequence[Sequence[Table]],
        progress: Callable[[], Progress | None],
        interrupt: Callable[[], None] = lambda: None,
        is_final: Callable[[Table], bool] = lambda _table: True,
    ) -> None:
        """Calls `work` for each group as in_parallel() does, and has the threads that it leaves over read tables.

        A table is read once the work on all its groups has ended, and only if `is_final` then says that nothing else
        will be done to it.
        """
        in_work = Counter(table.name for group in groups for table in group)
        ready: SimpleQueue[tuple[_Task, float] | None] = SimpleQueue()
        releasing, has_ended = threading.Lock(), threading.Event()

        def release(execute: Execute, tables: Iterable[Table]) -> None:
            for table in tables:
                is_due = not in_work[table.name] and _can_be_early(table) and is_final(table)
                if is_due and (written := _write_time(execute, table.name)):
                    self._write_times[table.name] = written
                    for task in self._tasks([table]):
                        ready.put((task, time.monotonic() + SETTLE_S))
            if not in_work:
                dismiss()

        def dismiss() -> None:
            has_ended.set()
            for _ in range(self._threads):
                ready.put(None)

        def run(execute: Execute, group: Sequence[Table] | None) -> None:
            nonlocal in_work
            if group is None:
                while entry := _next_in(ready, execute):
                    task, settled = entry
                    has_ended.wait(settled - time.monotonic())
                    self._run(execute, task)
                return
            work(execute, group)
            with releasing:
                in_work -= Counter(table.name for table in group)
                release(execute, group)

        def stop() -> None:
            dismiss()
            interrupt()

        with copy_session(self._database) as execute:
            release(execute, self._tables)
        # No thread waits for a table before all groups have been taken, so one connection is enough.
        in_parallel(
            self._database,
            run,
            [*groups, *[None] * self._threads],
            self._threads,
            self._heartbeat,
            progress=lambda _done: progress() if in_work else self._progress(),
            interrupt=stop,
        )

    def finish(self) -> dict[str, Content]:
        """Returns the row count and checksum of each table."""
        self._read_the_rest()
        changed = self._changed_tables()
        miscounted = {name for name, count in self._counts.items() if _total(self._parts[name]).rows != count}
        for name in changed | miscounted:
            self._parts[name] = []
            self._unread[name] = [_read]
        self._read_the_rest()
        return {name: _total(parts) for name, parts in self._parts.items()}

    def _changed_tables(self) -> set[str]:
        if not self._write_times:
            return set()
        with copy_session(self._database) as execute:
            return {name for name, written in self._write_times.items() if _write_time(execute, name) != written}

    def _read_the_rest(self) -> None:
        if tasks := self._tasks(self._tables):
            in_parallel(
                self._database, self._run, tasks, self._threads, self._heartbeat, progress=lambda _: self._progress()
            )

    def _tasks(self, tables: Iterable[Table]) -> list[_Task]:
        return [(table, reader) for table in tables for reader in self._unread[table.name]]

    def _run(self, execute: Execute, task: _Task) -> None:
        table, reader = task
        with labelling_errors(self._database, f"table {table.name}"):
            self._parts[table.name].extend(reader(execute, table))
        self._unread[table.name].remove(reader)

    def _progress(self) -> Progress:
        return Progress(self._activity, sum(not readers for readers in self._unread.values()), len(self._tables))

    def _read_ranges(self, execute: Execute, table: Table) -> list[Content]:
        parts = self._divided[table.name].take(lambda query: "".join(first_column(execute, query)))
        return [content_of(execute, table, part=part) for part in parts]

    def _count(self, execute: Execute, table: Table) -> list[Content]:
        self._counts[table.name] = int(execute(f"SELECT COUNT(*) FROM {all_rows(table)}")[0][0])  # noqa: S608 - a quoted name
        return []


def _read(execute: Execute, table: Table, part: str = "") -> list[Content]:
    return [content_of(execute, table, part=part)]


def _can_be_early(table: Table) -> bool:
    """Returns whether a table is worth reading early, and is of a kind whose write time follows every change."""
    return table.size >= EARLY_BYTES_MIN and table.engine in ("innodb", "myisam") and not table.is_partitioned


def _write_time(execute: Execute, table: str) -> str:
    """Returns a text that changes with the rows of a table, or "" if the server does not know when they last did.

    It is also "" for an empty table, because TRUNCATE TABLE may leave InnoDB's times as they were.
    """
    query = (
        "SELECT IFNULL(CONCAT(CREATE_TIME, UPDATE_TIME), '') FROM information_schema.TABLES"
        " WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = %s"
    )
    has_rows = execute(f"SELECT 1 FROM {quoted(table)} LIMIT 1")  # noqa: S608 - a quoted name
    return "".join(first_column(execute, query, table)) if has_rows else ""


def _next_in[Entry](ready: SimpleQueue[Entry], execute: Execute) -> Entry:
    while True:
        try:
            return ready.get(timeout=KEEPALIVE_S)
        except Empty:
            execute("DO 0")


def _total(parts: Sequence[Content]) -> Content:
    return Content(sum(part.rows for part in parts), f"{sum(int(part.checksum, 16) for part in parts):x}")
