"""Swaps a copy with its MySQL or MariaDB target, as databases.swap describes, using two databases beside the target:

    TARGET_lockd_OWNER_new    the copy
    TARGET_lockd_OWNER_old    the former content, once the copy is the target

One atomic RENAME TABLE moves all tables of the target to `_old` and those of `_new` to the target. Views, routines,
triggers and events cannot move, so their definitions are kept in a table of notes, `_lockd_copy`. That table moves in
the same statement, and so its location shows which content the target has. The notes have these rows:

    unverified    the copy is incomplete or has not been verified, and must not replace the target
    after         the objects of the new content
    before        the objects of the former content
    made          instead of `before`, if the target did not exist
    pending       the target's objects may be missing, so the next operation creates them first
"""

import hashlib
import json
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict
from dataclasses import replace as changed
from typing import NamedTuple

import pymysql

from lockd.workflows.databases.address import MYSQL_NAME_MAX, Address
from lockd.workflows.databases.connections import quoted
from lockd.workflows.databases.fingerprint import listed
from lockd.workflows.databases.mysql import tools
from lockd.workflows.databases.mysql.connection import Ask, asking, copy_session, names
from lockd.workflows.databases.mysql.definers import Adoption, Origin, adopt
from lockd.workflows.databases.mysql.grants import Grants
from lockd.workflows.databases.mysql.objects import (
    StoredObject,
    create_objects,
    drop_objects,
    object_differences,
    read_objects,
    trigger_names,
    view_names,
)
from lockd.workflows.databases.mysql.schema import default_collation
from lockd.workflows.databases.mysql.tables import table_names
from lockd.workflows.steps import Failed, TryAgain

NOTES = "_lockd_copy"
IDLE_S = 300  # The server ends a swap whose worker is paused or cut off for this long.
TURN_S = 90
IN_USE_S = 30  # A swap waits this long for programs that are using the target's tables.
OWNER_LENGTH = 8

_MARK = "_lockd_"


class Places(NamedTuple):
    """The names of the two databases beside a target."""

    new: str
    old: str


def places(target: Address, owner: str) -> Places:
    stem = prefix(target.name) + owner
    return Places(f"{stem}_new", f"{stem}_old")


def side(target: Address, owner: str) -> Address:
    return changed(target, name=places(target, owner).new)


def owners(target: Address) -> list[str]:
    """Returns the owner ids of all working databases beside this target."""
    form = re.compile(re.escape(prefix(target.name)) + rf"([0-9a-f]{{{OWNER_LENGTH}}})_(?:new|old)")
    with asking(target.place) as ask:
        found = map(form.fullmatch, names(ask, "SELECT SCHEMA_NAME FROM information_schema.SCHEMATA"))
        return sorted({match[1] for match in found if match})


def is_placed(target: Address, owner: str) -> bool:
    with asking(target.place) as ask:
        return _is_noted(ask, places(target, owner).old)


def replace(target: Address, owner: str, check: Callable[[], None]) -> None:
    beside = places(target, owner)
    with _turn(target) as ask:
        if _is_noted(ask, beside.old):
            _complete(ask, target, beside.old, "after")
            return
        if not _is_there(ask, beside.new):
            raise TryAgain(f"{target}: there is no copy to swap in")
        noted = _noted(ask, beside.new)
        if "unverified" in noted:
            raise TryAgain(f"{target}: the copy has not been verified")
        if "pending" not in noted:
            _prepare(ask, target, beside.new)
        ask(f"CREATE DATABASE IF NOT EXISTS {quoted(beside.old)}")
        _swap(ask, target, beside.new, beside.old, "before", check)
        _complete(ask, target, beside.old, "after")


def settle(target: Address, owner: str, check: Callable[[], None]) -> None:
    beside = places(target, owner)
    with _turn(target) as ask:
        if not _is_noted(ask, beside.old):
            return
        _complete(ask, target, beside.old, "after")
        check()
        _drop(ask, beside)


def restore(target: Address, owner: str, check: Callable[[], None]) -> None:
    beside = places(target, owner)
    with _turn(target) as ask:
        if _is_noted(ask, beside.old):
            _note(ask, beside.old, pending=b"1")
            _swap(ask, target, beside.old, beside.new, "after", check)
        check()
        if "made" not in _noted(ask, beside.new):
            _complete(ask, target, beside.new, "before")
        elif _is_there(ask, target.name) and not table_names(ask, target.name):
            ask(f"DROP DATABASE {quoted(target.name)}")
        _drop(ask, beside)


def mark_unverified(copy: Address) -> None:
    """Keeps replace() from accepting this copy until mark_verified() is called."""
    with asking(copy.place) as ask:
        _note(ask, copy.name, unverified=b"1")


def mark_verified(copy: Address, collation: str, objects: Sequence[StoredObject]) -> None:
    """Allows this copy to replace its target, which will then get this default collation and these objects."""
    with asking(copy.place) as ask:
        _note(ask, copy.name, after=_serialized(collation, objects))
        _remove_note(ask, copy.name, "unverified")


def former_objects(target: Address) -> Adoption:
    """Returns the objects of an existing database as restore() would create them again. Broken views are left out."""
    with copy_session(target) as ask:
        objects = [item for item in read_objects(ask, target.name) if not item.is_broken]
        result = adopt(ask, Grants(ask), [item for item in objects if item.statement], target.name, Origin.TARGET)
    result.problems += [f"its user may not read {item}" for item in objects if not item.statement]
    result.problems = [
        f"the target could not be restored after a failure, because {problem}: drop that object first"
        for problem in result.problems
    ]
    return result


def _prepare(ask: Ask, target: Address, new: str) -> None:
    """Notes the objects that the target has and those that it will have. `pending` is written last."""
    if "after" not in _noted(ask, new):
        _note(ask, new, after=_objects_of(changed(target, name=new)))
    if _is_there(ask, target.name):
        _note(ask, new, before=_objects_of(target))
    else:
        _note(ask, new, made=b"1")
    _note(ask, new, pending=b"1")


def _objects_of(database: Address) -> bytes:
    found = former_objects(database)
    if found.problems:
        raise Failed(f"{database}: {listed(found.problems)}")
    with asking(database) as ask:
        return _serialized(default_collation(ask), found.objects)


def _serialized(collation: str, objects: Sequence[StoredObject]) -> bytes:
    return json.dumps({"collation": collation, "objects": [asdict(item) for item in objects]}).encode()


def _swap(ask: Ask, target: Address, coming: str, going: str, present: str, check: Callable[[], None]) -> None:
    """Moves the target's tables to `going`, and those of `coming` to the target.

    `present` names the note that holds the target's present objects.
    """
    here = quoted(target.name)
    triggers = trigger_names(ask, target.name)
    if triggers:  # They must be dropped before the swap, so first make sure that nobody keeps the tables busy.
        ask("LOCK TABLES " + ", ".join(f"{here}.{quoted(table)} WRITE" for table in table_names(ask, target.name)))
        ask("UNLOCK TABLES")
    former = _noted(ask, coming).get(present) if triggers else None
    check()
    ask(f"CREATE DATABASE IF NOT EXISTS {here}")
    # Events would go on running there, and a table with triggers cannot leave its database.
    drop_objects(ask, coming, ("EVENT", "TRIGGER"))
    try:
        drop_objects(ask, target.name, ("TRIGGER",))
        ask(_renaming(ask, target.name, coming, going))
    except pymysql.err.Error:
        if former:
            with suppress(Failed, TryAgain, pymysql.err.Error):  # The notes say `pending`, so a retry will do it.
                _install(ask, target, former)
        raise


def _renaming(ask: Ask, target: str, coming: str, going: str) -> str:
    here, there, away = quoted(target), quoted(coming), quoted(going)
    tables = [table for table in table_names(ask, coming) if table != NOTES]
    moves = [f"{here}.{quoted(table)} TO {away}.{quoted(table)}" for table in table_names(ask, target)]
    in_the_way = sorted(set(tables) & set(view_names(ask, target)))  # A view cannot move, so it is renamed.
    moves += [f"{here}.{quoted(view)} TO {here}.{quoted(f'lockd_former_{n}')}" for n, view in enumerate(in_the_way)]
    moves += [f"{there}.{quoted(table)} TO {here}.{quoted(table)}" for table in tables]
    moves.append(f"{there}.{quoted(NOTES)} TO {away}.{quoted(NOTES)}")
    return "RENAME TABLE " + ", ".join(moves)


def _complete(ask: Ask, target: Address, database: str, part: str) -> None:
    """Creates the target's objects if that is still pending. `database` is the one that holds the notes."""
    noted = _noted(ask, database)
    if "pending" not in noted:
        return
    objects = _install(ask, target, noted[part])
    if part == "after" and objects:
        _check_objects(target, objects)
    _remove_note(ask, database, "pending")


def _install(ask: Ask, target: Address, note: bytes) -> list[StoredObject]:
    """Replaces the target's objects with those of a note, and returns them if the note lists them."""
    drop_objects(ask, target.name)
    if not note.startswith(b"{"):  # Up to version 0.4.5, the note was an SQL script.
        tools.run(target, note)
        return []
    content = json.loads(note)
    objects = [StoredObject(**fields) for fields in content["objects"]]
    create_objects(target, content["collation"], objects)
    return objects


def _check_objects(target: Address, expected: Sequence[StoredObject]) -> None:
    """Compares the target's objects with the expected ones, except for events, which may have run and expired."""
    with copy_session(target) as ask:
        found = read_objects(ask, target.name)
    expected, found = ([item for item in items if item.kind != "EVENT"] for items in (expected, found))
    if differences := list(object_differences(expected, found, same_version=False)):
        raise Failed(f"{target}: {listed(differences)}")


def _drop(ask: Ask, beside: Places) -> None:
    """Drops both databases. The notes go first, so that a half-dropped database is never taken for a complete one."""
    query = "SELECT ID FROM information_schema.PROCESSLIST WHERE DB IN (%s, %s)"
    for (connection,) in ask(query, *beside):  # They belong to a worker that was killed or paused.
        with suppress(pymysql.err.Error):
            ask(f"KILL {int(connection)}")
    for database in beside:
        ask(f"DROP TABLE IF EXISTS {quoted(database)}.{quoted(NOTES)}")
    for database in beside:
        ask(f"DROP DATABASE IF EXISTS {quoted(database)}")


def _note(ask: Ask, database: str, **parts: bytes) -> None:
    table = f"{quoted(database)}.{quoted(NOTES)}"
    ask(f"CREATE TABLE IF NOT EXISTS {table} (part VARCHAR(16) PRIMARY KEY, script LONGBLOB NOT NULL) ENGINE=InnoDB")
    for part, script in parts.items():
        ask(f"REPLACE INTO {table} VALUES (%s, %s)", part, script)  # noqa: S608 - a quoted name


def _remove_note(ask: Ask, database: str, part: str) -> None:
    ask(f"DELETE FROM {quoted(database)}.{NOTES} WHERE part = %s", part)  # noqa: S608 - a quoted name


def _noted(ask: Ask, database: str) -> dict[str, bytes]:
    if not _is_noted(ask, database):
        return {}
    rows = ask(f"SELECT part, script FROM {quoted(database)}.{NOTES}")  # noqa: S608 - a quoted name
    return {str(part): bytes(script) for part, script in rows}


def _is_noted(ask: Ask, database: str) -> bool:
    return NOTES in table_names(ask, database)


def _is_there(ask: Ask, database: str) -> bool:
    return bool(ask("SELECT 1 FROM information_schema.SCHEMATA WHERE SCHEMA_NAME = %s", database))


def prefix(target: str) -> str:
    """Returns the common prefix of the names of all working databases beside this target."""
    room = MYSQL_NAME_MAX - len(_MARK) - OWNER_LENGTH - len("_new")
    if len(target) > room:
        target = f"{target[: room - 9]}_{hashlib.sha256(target.encode()).hexdigest()[:8]}"
    return target + _MARK


def in_innodb(name: str) -> str:
    """Encodes a database name as InnoDB stores it. The result may differ for letters beyond ASCII."""
    return re.sub(r"[^0-9A-Za-z_$]", lambda found: f"@{ord(found[0]):04x}", name)


@contextmanager
def _turn(target: Address) -> Iterator[Ask]:
    """Opens the only session that may swap this target. A worker that is paused for too long loses it."""
    lock = "lockd-copy-" + hashlib.sha256(target.name.lower().encode()).hexdigest()[:40]
    with asking(target.place) as ask:
        ask(f"SET SESSION wait_timeout = {IDLE_S}, lock_wait_timeout = {IN_USE_S}, foreign_key_checks = 0")
        if ask("SELECT GET_LOCK(%s, %s)", lock, TURN_S)[0][0] != 1:
            raise TryAgain(f"{target}: another copy is being swapped in")
        yield ask
