"""Copies a MySQL or MariaDB database into a database beside the target, and verifies the copy.

The source is not locked, and its tables are read at different times. The copy is consistent all the same, because it is
accepted only if every table matches one fingerprint of the source that was taken beforehand.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from lockd.workflows.databases.address import Address
from lockd.workflows.databases.connections import quoted
from lockd.workflows.databases.fingerprint import CopyDiffers, Fingerprint, SourceChanged, content_difference
from lockd.workflows.databases.heartbeat import Heartbeat
from lockd.workflows.databases.mysql import swap
from lockd.workflows.databases.mysql.connection import copy_session, labelling_errors, open_session, version_of
from lockd.workflows.databases.mysql.objects import (
    StoredObject,
    create_objects,
    drop_objects,
    object_differences,
    read_objects,
)
from lockd.workflows.databases.mysql.parallel import in_parallel
from lockd.workflows.databases.mysql.rows import RowCopier, content_of
from lockd.workflows.databases.mysql.schema import Schema, contents, largest_first, read_schema
from lockd.workflows.databases.mysql.tables import Table, read_tables, table_differences
from lockd.workflows.steps import Failed

DIAGNOSED_BYTES_MAX = 64 << 20
"""Finding the columns that differ takes two scans for each column, so it is only done for tables up to this size."""


@dataclass(frozen=True, slots=True)
class Copy:
    """One copy of `source` into `scratch`, which must end up with the fingerprint `expected`."""

    source: Address
    scratch: Address
    schema: Schema
    objects: Sequence[StoredObject]
    """The source's objects as they will be created on the target."""
    expected: Fingerprint
    threads: int
    heartbeat: Heartbeat

    def fill(self) -> None:
        """Creates the database, tries out all definitions in it, and then copies the rows."""
        with self._watching_definitions():
            with open_session(self.scratch.location) as execute:
                execute(f"CREATE DATABASE {quoted(self.scratch.name)} COLLATE {quoted(self.schema.collation)}")
            swap.mark_unverified(self.scratch)
            with copy_session(self.scratch) as execute:
                for table in self.schema.tables.values():
                    with labelling_errors(self.scratch, f"table {table.name}"):
                        execute(table.statement)
                    self.heartbeat.beat()
            self._compare_tables()
            self.try_objects()
            self._copy_rows()

    def try_objects(self) -> None:
        """Creates the stored objects beside the target, compares them with the source's, and drops them again.

        Objects cannot move between databases, so the real ones are created after the swap. This shows that it works.
        """
        # A view's definer may have privileges on the target only, which would make the view unreadable here.
        harmless = [item.as_invoker() if item.kind == "VIEW" else item.disabled() for item in self.objects]
        with copy_session(self.scratch) as execute:
            drop_objects(execute, self.scratch.name)
            create_objects(self.scratch, self.schema.collation, harmless)
            found = read_objects(execute, self.scratch.name)
            drop_objects(execute, self.scratch.name)
            differences = list(object_differences(harmless, found, version_of(execute) == self.schema.version))
        if differences:
            raise CopyDiffers(self.source, differences)

    def verify(self) -> None:
        """Compares each table's definition, row count and checksum, and then allows the copy to replace the target."""
        with self._watching_definitions():
            self._compare_tables()
            found = contents(self.scratch, self.schema.tables.values(), self.threads, self.heartbeat)
            wrong = [self.schema.tables[name] for name in sorted(found) if found[name] != self.expected.tables[name]]
            for name, content in contents(self.source, wrong, self.threads, self.heartbeat).items():
                if content != self.expected.tables[name]:
                    raise SourceChanged(self.source, f"the rows of table {name}")
            if wrong:
                raise CopyDiffers(self.source, [self._describe(table, found[table.name].rows) for table in wrong])
        self.heartbeat.check()
        swap.mark_verified(self.scratch, self.schema.collation, self.objects)

    def _copy_rows(self) -> None:
        rows = {name: content.rows for name, content in self.expected.tables.items()}
        tables = [table for table in largest_first(self.schema.tables.values()) if rows[table.name]]
        copier = RowCopier(self.source, self.schema.version, self.scratch)

        def share() -> float:
            done = sum(table.size * copier.rows_copied.get(table.name, 0) / rows[table.name] for table in tables)
            return done / max(sum(table.size for table in tables), 1)

        in_parallel(
            self.scratch, copier.copy, tables, self.threads, self.heartbeat, share=share, interrupt=copier.interrupt
        )

    def _compare_tables(self) -> None:
        with copy_session(self.scratch) as execute:
            tables = read_tables(execute)
            same_version = version_of(execute) == self.schema.version
        tables.pop(swap.NOTES, None)
        if differences := list(table_differences(self.schema.tables, tables, same_version)):
            raise CopyDiffers(self.source, differences)

    def _describe(self, table: Table, rows: int) -> str:
        """Says how the rows of a copied table differ, and in which columns if that is cheap to find out."""
        expected = self.expected.tables[table.name]
        text = content_difference(table.name, expected, expected._replace(rows=rows))
        if rows != expected.rows or table.size > DIAGNOSED_BYTES_MAX:
            return text
        columns = []
        with copy_session(self.source) as original, copy_session(self.scratch) as copy:
            for column in table.columns:
                self.heartbeat.beat()
                if content_of(original, table, [column]) != content_of(copy, table, [column]):
                    columns.append(column.name)
        return f"{text} in {', '.join(columns)}" if columns else text

    @contextmanager
    def _watching_definitions(self) -> Iterator[None]:
        """Checks the source's definitions before the `with` block and after a failure. Raises SourceChanged."""
        if self.schema.digest != self.expected.definitions:
            raise SourceChanged(self.source, "its definitions")
        try:
            yield
        except Failed:
            if read_schema(self.source).digest != self.expected.definitions:
                raise SourceChanged(self.source, "its definitions") from None
            raise
