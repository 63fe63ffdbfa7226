"""Creates, syncs and removes the working files beside a SQLite target.

Nothing here may open a database that SQLite has open, because closing any descriptor of a file releases all the locks
that this process has on it.
"""

import os
import secrets
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from lockd.workflows.databases.connections import SQLITE_JOURNALS

STEP_BYTES = 1 << 20  # A backup copies this much between two checks.
VIRTUAL_COLUMN = 2  # The value of `hidden` in PRAGMA table_xinfo for a generated column that is not stored.

_COLLATIONS = (
    "SELECT name FROM pragma_collation_list"
    " UNION SELECT coll FROM (SELECT name AS i FROM sqlite_master WHERE type = 'index'), pragma_index_xinfo(i)"
    " WHERE coll IS NOT NULL"
)


@contextmanager
def temporary(prefix: str) -> Iterator[str]:
    """Yields the path of an empty file that only this user may read, and removes it unless it has been renamed."""
    path = f"{prefix}.{secrets.token_hex(4)}"  # A paused worker has another name, and so does no harm.
    Path(path).touch(mode=0o600, exist_ok=False)
    try:
        yield path
    finally:
        remove_database(path)


def back_up(database: sqlite3.Connection, path: str, on_progress: Callable[[int, int], None]) -> None:
    """Copies a database into an empty file, without a sync. `on_progress` gets the pages copied, and their total."""
    with closing(sqlite3.connect(path)) as copy:
        copy.execute("PRAGMA synchronous = OFF")
        database.backup(
            copy,
            pages=STEP_BYTES // pragma(database, "page_size"),
            progress=lambda _status, left, total: on_progress(total - left, total),
        )


def pragma(connection: sqlite3.Connection, name: str) -> int:
    """Returns the value of a numeric pragma."""
    return int(connection.execute(f"PRAGMA {name}").fetchone()[0])


def ignore_collations(connection: sqlite3.Connection) -> None:
    """Defines stand-ins for the collations that the schema names. SQLite needs them even for a plain scan."""
    for (name,) in connection.execute(_COLLATIONS).fetchall():
        if name.upper() not in ("BINARY", "NOCASE", "RTRIM"):
            connection.create_collation(name, lambda _left, _right: 0)


def remove_database(path: str) -> None:
    """Removes a SQLite file and its journal files, if they exist."""
    for ending in (*SQLITE_JOURNALS, ""):  # The file goes last, so that no journal is left without it.
        Path(path + ending).unlink(missing_ok=True)


def rename(path: str, new_path: str) -> None:
    """Renames a file within its folder, so that the new name survives a power cut."""
    os.replace(path, new_path)
    sync_folder_of(new_path)


def sync_folder_of(path: str) -> None:
    sync(os.path.dirname(path))


def sync(path: str) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
