"""Creates a source's empty tables and its stored objects on the target server, and compares them with the originals.

The server thereby reports whatever it lacks or forbids, and the comparison finds whatever it would silently change.
Every copy starts this way. A rehearsal does the same ahead of time in a temporary database, but with only one of the
tables that differ in nothing but their names.
"""

import re
import secrets
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import replace

import pymysql
from pymysql.constants.CLIENT import MULTI_STATEMENTS

from lockd.workflows.databases.address import Address
from lockd.workflows.databases.connections import quoted, raw_connection
from lockd.workflows.databases.heartbeat import Activity, Heartbeat, Progress
from lockd.workflows.databases.mysql import swap
from lockd.workflows.databases.mysql.connection import (
    COPY_SETTINGS,
    Execute,
    copy_session,
    default_collations,
    first_column,
    noting_refusal,
    prepare_for_definitions,
    version_of,
)
from lockd.workflows.databases.mysql.object_comparison import object_differences
from lockd.workflows.databases.mysql.objects import StoredObject, drop_objects, read_objects, try_to_create
from lockd.workflows.databases.mysql.parallel import in_parallel
from lockd.workflows.databases.mysql.schema import Schema
from lockd.workflows.databases.mysql.tables import Table, creating_statement, read_tables, table_differences

LIFETIME_S = 6 * 3600
"""The server drops a temporary database after this long, even if it has not noticed that lockd's machine is gone."""

_TEMPORARY = re.compile(rf".*_lockd_([0-9a-f]{{{swap.OWNER_LENGTH}}})_try")
_ORDINARY_NAME = re.compile(r"[a-z0-9_]+")
_LOCK = "lockd-rehearsal-"


def rehearse(
    target: Address, schema: Schema, objects: Sequence[StoredObject], heartbeat: Heartbeat, threads: int
) -> list[str]:
    """Tries out all definitions beside the target, and returns the problems. It needs no lock in lockd."""
    schema = replace(schema, tables=_representatives(schema, objects))
    problems: list[str] = []
    with (
        copy_session(target.location) as execute,
        noting_refusal(target, "the database", problems),
        _temporary_database(execute, target, schema.collation) as scratch,
    ):
        problems += try_tables(scratch, schema, threads, heartbeat) or try_objects(scratch, schema, objects, heartbeat)
        in_parallel(scratch, _drop_tables, schema.independent_groups(schema.tables.values()), threads, heartbeat)
    return problems


def try_tables(scratch: Address, schema: Schema, threads: int, heartbeat: Heartbeat) -> list[str]:
    """Creates the empty tables, and describes those that the server refuses or changes."""
    with copy_session(scratch) as execute:
        version = version_of(execute)
    refusals: dict[str, list[str]] = {name: [] for name in schema.tables}
    tried: list[Table] = []

    def create(execute: Execute, group: Sequence[Table]) -> None:
        prepare_for_definitions(execute, version)
        for table in group:
            with noting_refusal(scratch, f"table {table.name}", refusals[table.name]):
                if table.is_versioned:  # Its history cannot be copied without this variable.
                    execute("SET SESSION system_versioning_insert_history = 1")
                execute(creating_statement(execute, table, schema.version, version))
            tried.append(table)

    def progress(_groups: int) -> Progress:
        return Progress(Activity.TABLES, len(tried), len(schema.tables))

    in_parallel(
        scratch, create, schema.independent_groups(schema.tables.values()), threads, heartbeat, progress=progress
    )
    problems = [problem for found in refusals.values() for problem in found]
    created = {name: table for name, table in schema.tables.items() if not refusals[name]}
    changes = compare_tables(scratch, replace(schema, tables=created))
    return problems + [f"the target server would change the schema: {change}" for change in changes]


def compare_tables(scratch: Address, schema: Schema) -> list[str]:
    """Describes how the table definitions in `scratch` differ from those of the source."""
    with copy_session(scratch) as execute:
        tables = read_tables(execute, is_copy=True, known=schema.tables.values())
        tables.pop(swap.NOTES, None)
        return list(table_differences(schema.tables, tables, version_of(execute) == schema.version))


def try_objects(scratch: Address, schema: Schema, objects: Sequence[StoredObject], heartbeat: Heartbeat) -> list[str]:
    """Creates the stored objects, describes those that the server refuses or changes, and drops them again.

    Objects cannot move between databases, so the real ones are created after the swap. This shows that it will work.
    """
    # A view's definer may have privileges on the target only, which would make the view unreadable here.
    harmless = [item.as_invoker() if item.kind == "VIEW" else item.disabled() for item in objects]
    with copy_session(scratch) as execute:
        drop_objects(execute, scratch.name)
        problems = try_to_create(execute, scratch, schema.collation, harmless, heartbeat.beat)
        found = read_objects(execute, scratch.name)
        drop_objects(execute, scratch.name)
        same_version = version_of(execute) == schema.version
        changes = object_differences(harmless, found, default_collations(execute), same_version)
    return problems or [f"the target server would change the schema: {change}" for change in changes]


def _representatives(schema: Schema, objects: Sequence[StoredObject]) -> dict[str, Table]:
    """Returns the tables without those that repeat another's definition, unless their names could matter."""
    special = {token.name.lower() for item in objects for token in item.tokens} | schema.related()
    special |= {name.lower() for name in schema.tables if not _ORDINARY_NAME.fullmatch(name)}
    first: dict[str, str] = {}
    return {
        name: table
        for name, table in schema.tables.items()
        if name.lower() in special or first.setdefault(table.shape, name) == name
    }


def _drop_tables(execute: Execute, group: Sequence[Table]) -> None:
    """Drops tables, which several connections do faster than DROP DATABASE."""
    execute(f"DROP TABLE IF EXISTS {', '.join(quoted(table.name) for table in group)}")


@contextmanager
def _temporary_database(execute: Execute, target: Address, collation: str) -> Iterator[Address]:
    """Yields a new database that the server itself drops afterwards, even if this process is killed.

    The connection `execute` holds a named lock. Before the database is created, a second connection sends a request
    that waits for this lock and then drops the database. The server runs it to its end without a client.
    """
    _drop_abandoned(execute)
    owner = secrets.token_hex(swap.OWNER_LENGTH // 2)
    scratch = replace(target, name=f"{swap.prefix(target.name)}{owner}_try")
    drop, lock = f"DROP DATABASE IF EXISTS {quoted(scratch.name)}", f"'{_LOCK}{owner}'"
    execute(drop)  # A user who may not drop the database must not create it.
    execute(f"DO GET_LOCK({lock}, 0)")
    cleaner = raw_connection(target.location, is_interruptible=False, autocommit=True, client_flag=MULTI_STATEMENTS)
    with closing(cleaner):
        cursor = cleaner.cursor()
        # This returns with the result of the first statement.
        cursor.execute(f"{COPY_SETTINGS}; DO GET_LOCK({lock}, {LIFETIME_S}); {drop}")
        try:
            execute(f"CREATE DATABASE {quoted(scratch.name)} COLLATE {quoted(collation)}")
            yield scratch
        finally:
            execute(drop)
            execute(f"DO RELEASE_LOCK({lock})")
            with suppress(pymysql.err.Error):
                cursor.close()  # This reads the remaining results, so that the server logs no aborted connection.


def _drop_abandoned(execute: Execute) -> None:
    """Drops the temporary databases of rehearsals during which the server itself was stopped."""
    for name in first_column(execute, "SHOW DATABASES"):
        found = _TEMPORARY.fullmatch(name)
        if found and first_column(execute, "SELECT IS_FREE_LOCK(%s)", _LOCK + found[1]) == ["1"]:
            with suppress(pymysql.err.Error):  # It may belong to another user.
                execute(f"DROP DATABASE IF EXISTS {quoted(name)}")
