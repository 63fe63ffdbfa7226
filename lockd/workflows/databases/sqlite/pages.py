"""Reads the bytes of a SQLite file, which is many times as fast as reading its rows.

Another process reads them, because closing a descriptor of the file would release this process's locks on it.
"""

import fcntl
import hashlib
import os
import shutil
import sqlite3
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from typing import IO

from lockd.workflows.databases.address import Address
from lockd.workflows.databases.connections import raw_connection
from lockd.workflows.databases.sqlite.files import STEP_BYTES

HEADER_BYTES = 100

_COPIED = (slice(18), slice(20, 24), slice(32, 40), slice(44, 92), slice(HEADER_BYTES, None))
"""All but the header's journal mode, counters and SQLite version, which a backup does not preserve."""
_LOCK_PAGE = 0x4000_0000  # SQLite neither uses nor copies the page that begins here.


def header(path: str) -> bytes:
    """Returns a file's header. Every commit changes that, except in WAL mode."""
    with _stream(path) as stream:
        found = stream.read(HEADER_BYTES)
    if len(found) < min(HEADER_BYTES, os.path.getsize(path)):
        raise OSError("its header could not be read")
    return found


def are_in_file(database: Address) -> bool:
    """Returns whether the file has all that the caller's read transaction sees, and none of it only in the log.

    If so, that transaction keeps the file from changing.
    """
    log = os.path.realpath(database.path) + "-wal"
    if not os.path.exists(log) or not os.path.getsize(log):
        return True
    with closing(raw_connection(database)) as other:
        try:  # This holds up nobody. SQLite does the same when the last connection is closed.
            is_busy, frames, moved = other.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchone()
        except sqlite3.OperationalError:  # This user may not write to the file, or its disk is full.
            return False
    return not is_busy and frames == moved


def checksum(path: str, page_size: int, count: int, on_progress: Callable[[int], None]) -> str:
    """Returns a hash of a file's pages, which a backup of it has too. `on_progress` gets the number of pages read."""
    found, size = hashlib.sha256(), page_size * count
    with _stream(path) as stream:
        for start in range(0, size, STEP_BYTES):
            chunk = stream.read(min(STEP_BYTES, size - start))
            if len(chunk) < min(STEP_BYTES, size - start):
                raise OSError("its pages could not be read to the end")
            found.update(_copied_part(chunk, start, page_size))
            on_progress((start + len(chunk)) // page_size)
    return found.hexdigest()[:32]


def _copied_part(chunk: bytes, start: int, page_size: int) -> bytes:
    """Returns the bytes from this position in a file, without those that a backup may change."""
    if start == _LOCK_PAGE:
        return chunk[page_size:]
    if start == 0:
        return b"".join(chunk[part] for part in _COPIED)
    return chunk


@contextmanager
def _stream(path: str) -> Iterator[IO[bytes]]:
    command = [shutil.which("cat", path=os.defpath) or "cat", os.path.realpath(path)]
    # In a session of its own, it does not get the Ctrl-C that is meant for the service.
    with subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, start_new_session=True
    ) as reader:
        assert reader.stdout
        if hasattr(fcntl, "F_SETPIPE_SZ"):
            with suppress(OSError):  # A larger pipe lets it read ahead, but the system may limit the size.
                fcntl.fcntl(reader.stdout, fcntl.F_SETPIPE_SZ, STEP_BYTES)
        try:
            yield reader.stdout
        finally:
            reader.kill()
