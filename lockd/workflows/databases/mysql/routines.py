"""Keeps the grants on a target's routines, which the server deletes when a routine is dropped.

A routine that the new content lacks stays until the swap is final, so a rollback finds it with its grants. MariaDB
replaces the others with CREATE OR REPLACE, which keeps their grants. MySQL lacks that statement, so a routine is left
alone there unless it has changed. The grants on a changed one are read beforehand, and given again afterwards.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple

import pymysql

from lockd.workflows.databases.address import Address
from lockd.workflows.databases.connections import quoted
from lockd.workflows.databases.fingerprint import listed
from lockd.workflows.databases.mysql.connection import (
    SQL_MODE,
    Execute,
    copy_session,
    default_collations,
    first_column,
    version_of,
)
from lockd.workflows.databases.mysql.grants import GRANT_OPTION, Grants
from lockd.workflows.databases.mysql.object_comparison import object_differences
from lockd.workflows.databases.mysql.objects import StoredObject, drop, end_of_signature, list_routines, read_objects
from lockd.workflows.databases.mysql.tables import portable_name

_NO_SUCH_USER = (1133, 1410)  # the errors of MySQL 5 and 8
_TABLE_DENIED = 1142


class Grant(NamedTuple):
    """Describes what one account may do with one routine."""

    kind: str
    routine: str
    user: str
    host: str
    privileges: list[str]


def untouched(execute: Execute, database: str, coming: Sequence[StoredObject]) -> list[str]:
    """Names the routines of the selected database that a swap leaves alone. `coming` are the objects that it gets."""
    wanted = {_key(item): item for item in coming}
    can_replace = version_of(execute).is_mariadb
    return [
        str(item)
        for item in read_objects(execute, database)
        if item.is_routine
        and (_key(item) not in wanted or (not can_replace and _is_same(execute, item, wanted[_key(item)])))
    ]


def clear(execute: Execute, database: str, coming: Sequence[StoredObject], kept: Collection[str]) -> list[StoredObject]:
    """Drops the routines that are in the way of these objects, or not among them. Returns the objects to create."""
    present = list_routines(execute, database)
    spared = {str(item) for item in present} & set(kept)
    missing = [item for item in coming if str(item) not in spared]
    if version_of(execute).is_mariadb:
        replaced = set(map(_key, missing))
        drop(execute, database, [item for item in present if str(item) not in spared and _key(item) not in replaced])
        return [_or_replace(item) if item.is_routine else item for item in missing]
    drop(execute, database, [item for item in present if str(item) not in spared])
    return missing


def endangered_grants(
    execute: Execute, database: str, former: Sequence[StoredObject], kept: Collection[str]
) -> list[Grant]:
    """Returns the grants that clear() would lose, in a swap or its rollback. `former` are the target's old objects."""
    query = (
        "SELECT User, Host, Proc_priv FROM mysql.procs_priv WHERE Db = %s AND Routine_type = %s AND Routine_name = %s"
        " AND Proc_priv <> '' AND CONCAT(User, '@', Host) <> CURRENT_USER()"  # The creator gets its own grants back.
    )
    return [
        Grant(item.kind, item.name, user, host, [GRANT_OPTION if each == "GRANT" else each for each in held])
        for item in _recreated(execute, former, kept)
        for user, host, privileges in execute(query, database, item.kind, item.name)
        for held in [privileges.upper().split(",")]
    ]


def give(execute: Execute, database: str, grants: Sequence[Grant]) -> None:
    """Makes these grants, except to accounts that no longer exist."""
    if not grants:
        return
    if version_of(execute).series < (8, 0):  # GRANT would create a missing account, without a password.
        execute(f"SET SESSION sql_mode = '{SQL_MODE},NO_AUTO_CREATE_USER'")
    for kind, routine, user, host, privileges in grants:
        on = f"{kind} {quoted(database)}.{quoted(routine)}"
        try:
            execute(f"GRANT {', '.join(privileges)} ON {on} TO {quoted(user)}@{quoted(host)}")
        except pymysql.err.Error as error:
            if error.args[0] not in _NO_SUCH_USER:
                raise
    execute(f"SET SESSION sql_mode = '{SQL_MODE}'")


def problems(target: Address, coming: Sequence[StoredObject]) -> Iterator[str]:
    """Says which privileges the user of an existing target lacks to keep the grants on its routines."""
    with copy_session(target) as execute:
        own = Grants(execute)
        former, kept = list_routines(execute, target.name), untouched(execute, target.name, coming)
        changed = listed([str(item) for item in _recreated(execute, former, kept)])
        lost = f"the grants on the target's {changed} would be lost, because MySQL must drop a routine to change it"
        try:
            grants = endangered_grants(execute, target.name, former, kept)
        except pymysql.err.Error as error:
            if error.args[0] != _TABLE_DENIED:
                raise
            yield f"{lost}: run {own.statement(['SELECT'], 'mysql.procs_priv')} on {target.location}"
            return
        needed = sorted({each for grant in grants for each in (*grant.privileges, GRANT_OPTION)})
        if missing := own.missing(target.name, needed):
            statement = own.statement(missing, f"{quoted(own.pattern_for(target.name))}.*")
            yield f"{lost}: run {statement} on {target.location}"


def _recreated(execute: Execute, former: Sequence[StoredObject], kept: Collection[str]) -> list[StoredObject]:
    if version_of(execute).is_mariadb or first_column(execute, "SELECT @@automatic_sp_privileges") == ["0"]:
        return []
    return [item for item in former if item.is_routine and str(item) not in kept]


def _key(item: StoredObject) -> str:
    return str(item).lower()  # The names of routines are not case-sensitive.


def _or_replace(item: StoredObject) -> StoredObject:
    return replace(item, statement=item.statement.replace("CREATE", "CREATE OR REPLACE", 1))


def _is_same(execute: Execute, old: StoredObject, new: StoredObject) -> bool:
    """Compares two routines, including their comments. Each server prints a function's return type in its own way."""
    if not old.statement or any(object_differences([new], [old], default_collations(execute), same_version=False)):
        return False
    before, after = (
        (
            portable_name(item.database_collation),
            item.statement.partition(") RETURNS ")[0],
            ") RETURNS tinyint(1)\n" in item.statement,  # Every server keeps this width, which means BOOLEAN.
            item.statement[end_of_signature(item.statement, item.tokens) :],
        )
        for item in (old, new)
    )
    return before == after
