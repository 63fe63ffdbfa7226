"""Identifies a database however it is reached: by a host alias, through a tunnel, or under another mount point."""

import os
import secrets
import unicodedata
from contextlib import suppress

from lockd.workflows.databases.address import Address
from lockd.workflows.databases.fingerprint import digest
from lockd.workflows.databases.mysql.connection import Execute, open_session

# Any user may read these, and they cannot change while the server runs. MariaDB skips the comment.
_SERVER = "SELECT @@hostname, @@port, @@datadir /*!50700 , @@server_uuid */"


def identity_of(database: Address) -> str:
    """Returns a text that is the same for all addresses of a database, whether or not it exists yet.

    Different databases may share an identity, such as those of cloned servers. So it serves as the name of a lock, but
    only is_same_database() can prove that two are the same. Raises Failed or TryAgain.
    """
    if database.engine == "mysql":
        with open_session(database.location) as execute:
            return f"{_server_id(execute)}/{database.name.lower()}"
    # A swap replaces the file's inode, but not the folder's. Device numbers differ between NFS clients.
    folder, name = os.path.split(os.path.realpath(database.path))
    inode = 0
    with suppress(OSError):  # The checks before the copy report a missing folder.
        inode = os.stat(folder).st_ino
    return f"{inode}/{unicodedata.normalize('NFC', name).lower()}"


def is_same_database(one: Address, other: Address) -> bool:
    """Returns True if both addresses name one database, even through a link or a host alias.

    Raises Failed or TryAgain.
    """
    if one.engine != other.engine:
        return False
    if one.resource == other.resource:
        return True
    if one.engine == "sqlite":
        return os.path.exists(one.path) and os.path.exists(other.path) and os.path.samefile(one.path, other.path)
    return one.name.lower() == other.name.lower() and is_same_server(one, other)


def is_same_server(one: Address, other: Address) -> bool:
    """Returns True if both addresses lead to one MySQL or MariaDB server. Raises Failed or TryAgain.

    A clone has the same settings as its original, but it does not see the original's named locks.
    """
    if one.location.resource == other.location.resource:
        return True
    lock = f"lockd-probe-{secrets.token_hex(16)}"
    with open_session(one.location) as first, open_session(other.location) as second:
        if _server_id(first) != _server_id(second):
            return False
        first("DO GET_LOCK(%s, 0)", lock)
        return second("SELECT IS_USED_LOCK(%s)", lock)[0][0] is not None


def _server_id(execute: Execute) -> str:
    return digest([str(value) for value in execute(_SERVER)[0]])[:16]
