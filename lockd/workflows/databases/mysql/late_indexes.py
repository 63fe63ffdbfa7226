"""Drops the secondary indexes of large InnoDB tables while they are empty, and builds them after the rows are copied.

Sorting an index once is much faster than inserting each row into it. Only a table's last indexes are built late,
because a new index goes to the end. Each change is first tried on the empty table, so a table that the server would
not restore exactly keeps its indexes. The verification compares the finished definitions all the same.

A foreign key cannot be without its index, so it is dropped with it, and added again after all indexes. That reads no
rows, because these connections do not check foreign keys.

A sort needs room in the server's `tmpdir`. If the target lacks that, the table is copied again with its indexes. But a
replica would stop replicating, so nothing is built late on a server that may have one.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from itertools import takewhile

import pymysql

from lockd.workflows.databases.address import Address
from lockd.workflows.databases.connections import is_transient_code, quoted
from lockd.workflows.databases.heartbeat import Activity, Heartbeat
from lockd.workflows.databases.mysql import replicas
from lockd.workflows.databases.mysql.connection import Execute, labelling_errors, prepare_for_definitions, version_of
from lockd.workflows.databases.mysql.indexes import ForeignKey, Index, counted_columns, foreign_keys_of, indexes_of
from lockd.workflows.databases.mysql.parallel import counting, in_parallel
from lockd.workflows.databases.mysql.schema import Schema
from lockd.workflows.databases.mysql.tables import Table, creating_statement

ROWS_MIN = 100_000
"""With fewer rows, the additional statements would take about as long as they save."""


def advice(on_target: Execute, tables: Iterable[Table]) -> list[str]:
    """Says why these tables will be copied with their indexes in place, if that makes their copy slower."""
    large = (table for table in tables if table.estimated_rows >= ROWS_MIN and _is_plain(table))
    if any(_late(indexes_of(table.statement), set()) for table in large) and (reason := replicas.evidence(on_target)):
        return [
            f"The target's server will get large tables with their indexes in place, which is slower, because {reason}"
        ]
    return []


class LateIndexes:
    """The indexes that the tables in `scratch` lack between drop() and build()."""

    def __init__(self, scratch: Address, schema: Schema, heartbeat: Heartbeat) -> None:
        self._scratch, self._schema, self._heartbeat = scratch, schema, heartbeat
        self._dropped: dict[str, list[Index]] = {}
        self._foreign_keys: dict[str, list[ForeignKey]] = {}

    def drop(self, tables: Sequence[Table]) -> None:
        """Drops those indexes of these empty tables that can be built later."""
        tables = [table for table in tables if _is_plain(table)]
        if not tables:
            return
        children = [table for table in self._schema.tables.values() if table.has_foreign_keys]
        keys = [key for table in children for key in foreign_keys_of(table.statement)]

        def drop(execute: Execute, table: Table) -> None:
            referenced = [key.parent_column for key in keys if key.parent.lower() == table.name.lower()]
            needed = {column.lower() for column in (*referenced, *counted_columns(table.statement))}
            with labelling_errors(self._scratch, f"table {table.name}"):
                if not replicas.evidence(execute):
                    self._drop(execute, table, needed)

        in_parallel(self._scratch, drop, tables, 1, self._heartbeat)  # Changes of related tables could deadlock.

    def build(self, threads: int) -> list[Table]:
        """Builds the dropped indexes, and returns the tables for which there was no room, or a new replica.

        Those tables are empty again, and have all their indexes.
        """
        if not self._dropped:
            return []
        tables = [self._schema.tables[name] for name in self._dropped]
        is_built: dict[str, bool] = {}
        emptied: list[Table] = []

        def build(execute: Execute, group: Sequence[Table]) -> None:
            for table in group:
                with labelling_errors(self._scratch, f"table {table.name}"):
                    additions = _additions(self._dropped[table.name])
                    is_built[table.name] = not replicas.evidence(execute) and _try_to_alter(execute, table, additions)
                    if is_built[table.name]:  # MySQL may still have the statistics of the table's first few rows.
                        execute(f"ANALYZE TABLE {quoted(table.name)}")

        def complete(execute: Execute, table: Table) -> None:
            with labelling_errors(self._scratch, f"table {table.name}"):
                keys = self._foreign_keys.get(table.name, [])
                if not is_built[table.name] or not _try_to_alter(execute, table, _additions(keys)):
                    self._recreate(execute, table)
                    emptied.append(table)

        # The foreign keys that have been dropped relate no tables.
        others = {name: table for name, table in self._schema.tables.items() if name not in self._foreign_keys}
        groups = replace(self._schema, tables=others).independent_groups(tables)
        progress = counting(Activity.INDEXES, tables)
        in_parallel(self._scratch, build, groups, threads, self._heartbeat, progress=lambda _: progress(len(is_built)))
        unfinished = [table for table in tables if not is_built[table.name] or table.name in self._foreign_keys]
        in_parallel(self._scratch, complete, unfinished, 1, self._heartbeat)
        return emptied

    def _drop(self, execute: Execute, table: Table, needed: set[str]) -> None:
        original = _printed(execute, table)
        late, keys = _late(indexes_of(original), needed), foreign_keys_of(original)
        if {key.column.lower() for key in keys}.isdisjoint(index.parts[0].column.lower() for index in late):
            keys = []
        removals = [f"DROP FOREIGN KEY {quoted(key.name)}" for key in keys]
        removals += [f"DROP KEY {quoted(index.name)}" for index in late]
        if not late or not _try_to_alter(execute, table, removals):
            return
        is_restored = _try_to_alter(execute, table, _additions(late)) and _try_to_alter(
            execute, table, _additions(keys)
        )
        if not is_restored or _printed(execute, table) != original:
            self._recreate(execute, table)
        elif _try_to_alter(execute, table, removals):
            self._dropped[table.name] = late
            if keys:
                self._foreign_keys[table.name] = keys

    def _recreate(self, execute: Execute, table: Table) -> None:
        execute(f"DROP TABLE {quoted(table.name)}")
        version = version_of(execute)
        prepare_for_definitions(execute, version)
        execute(creating_statement(execute, table, self._schema.version, version))


def _is_plain(table: Table) -> bool:
    """Returns whether a table is an InnoDB table without history or virtual columns, which restrict ALTER TABLE."""
    is_stored = all(column.generated != "virtual" for column in table.columns)
    return table.engine == "innodb" and is_stored and not table.is_versioned


def _late(indexes: Sequence[Index], needed: set[str]) -> list[Index]:
    """Returns the last indexes, as far as they are ordinary ones on columns, and do not begin with a needed column."""

    def can_wait(index: Index) -> bool:
        is_simple = index.is_ordinary and all(part.column for part in index.parts)
        return is_simple and index.parts[0].column.lower() not in needed

    # The first index contains the rows if it is unique, whether or not it is called the primary key.
    secondary = indexes if indexes and indexes[0].clause.startswith("KEY") else indexes[1:]
    return list(takewhile(can_wait, reversed(secondary)))[::-1]


def _additions(parts: Sequence[Index | ForeignKey]) -> list[str]:
    return [f"ADD {part.clause}" for part in parts]


def _try_to_alter(execute: Execute, table: Table, changes: Sequence[str]) -> bool:
    """Changes a table without rewriting its rows, and returns False if the server cannot. Raises temporary errors."""
    if not changes:
        return True
    try:
        execute(f"ALTER TABLE {quoted(table.name)} {', '.join(changes)}, ALGORITHM=INPLACE")
    except pymysql.err.Error as error:
        if is_transient_code(error.args[0]):
            raise
        return False
    return True


def _printed(execute: Execute, table: Table) -> str:
    return str(execute(f"SHOW CREATE TABLE {quoted(table.name)}")[0][1])
