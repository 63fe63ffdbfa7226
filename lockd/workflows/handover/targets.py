"""Determines the target of a handover, and checks that the source can be copied to it."""

import os
from contextlib import suppress
from pathlib import Path

from sqlalchemy import text

from lockd.workflows.databases import Address, connected
from lockd.workflows.databases.connections import waiting_briefly
from lockd.workflows.databases.identity import is_same_database
from lockd.workflows.handover.access import check_not_own
from lockd.workflows.handover.errors import rejecting
from lockd.workflows.handover.replacement import check_same_database
from lockd.workflows.handover.settings import Settings
from lockd.workflows.jobs.values import Rejected
from lockd.workflows.steps import TryAgain

LOCK_NAME_MAX = 512  # bytes; lockd's limit for a lock name
SQLITE_EXTENSIONS = (".db", ".sqlite", ".sqlite3")


def requested_target(source: Address, uri: str) -> Address:
    """Returns the database that tgt_uri names. In a server or folder, it keeps the source's name.

    No database is opened. Raises Rejected.
    """
    with rejecting("tgt_uri"):
        address = Address.parse(uri, "it")
        if uri.endswith("/") or os.path.isdir(address.path):
            return Address.of_location(uri, "it").with_name(source.name, like=source)
        return Address.of(uri, "it")


def staging_target(source: Address, staging: Address | None) -> Address:
    """Returns the address that the source gets on a staging server. No database is opened. Raises Rejected."""
    if staging is None:
        raise Rejected("tgt_uri", "is missing, and this service has no staging_uri")
    if staging.engine != source.engine:
        raise Rejected("tgt_uri", f"is missing, and staging_uri, {staging}, uses another database engine than {source}")
    with rejecting("tgt_uri"):
        return staging.with_name(source.name, like=source)


def check_target(settings: Settings, source: Address, target: Address) -> None:
    """Connects to the target's server, and raises Rejected if the source cannot be copied to the target."""
    if target.engine != source.engine:
        raise Rejected("tgt_uri", f"cannot copy to {target} from {source}: both must be MySQL, or both SQLite")
    for field, address in (("src_uri", source), ("tgt_uri", target)):
        if len(address.resource.encode()) > LOCK_NAME_MAX:
            raise Rejected(field, f"is too long for a lock name; the limit is {LOCK_NAME_MAX} bytes")
    with rejecting("tgt_uri"):
        if is_same_database(source, target):
            raise Rejected("tgt_uri", f"{target} is the source itself")
        if target.engine == "mysql":
            with connected(target.location) as connection:
                connection.execute(text("SELECT 1"))
        with suppress(TryAgain), waiting_briefly():  # a target that is busy now is checked again before the copy
            check_not_own(settings, target)
            check_same_database(settings, source, target)
    if target.engine == "sqlite":
        _check_folder(source, target)


def _check_folder(source: Address, target: Address) -> None:
    """Rejects a SQLite target whose folder is missing, or that may itself be meant as a folder."""
    if not os.path.isdir(target.location.path):
        raise Rejected("tgt_uri", f"there is no folder {target.location.path}. Create it, or correct the path")
    old, new = Path(source.path), Path(target.path)
    is_file_name = new.name == old.name or (new.suffix and new.suffix in (old.suffix, *SQLITE_EXTENSIONS))
    if not is_file_name and not os.path.lexists(new):
        raise Rejected("tgt_uri", f"there is no folder {new}. Create it, or end the name of a new file in .db")
