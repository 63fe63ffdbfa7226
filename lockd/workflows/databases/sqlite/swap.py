"""Swaps a copy with its SQLite target, as databases.swap describes, by renaming files in the target's folder:

NAME.lockd-OWNER-new     the verified copy, until it becomes the target
NAME.lockd-OWNER-old     a hard link to the former target
NAME.lockd-OWNER-none    an empty file instead of that link, if the target did not exist
"""

import glob
import os
import re
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace as changed

from lockd.workflows.databases.address import Address
from lockd.workflows.databases.connections import (
    SQLITE_JOURNALS,
    raw_connection,
    remove,
    remove_database,
    translating_errors,
)
from lockd.workflows.steps import TryAgain


def scratch(target: Address, owner: str) -> Address:
    return changed(target, path=_beside(target, owner)[0])


def owners(target: Address) -> list[str]:
    """Returns the owner ids of all working files beside this target."""
    start = os.path.realpath(target.path) + ".lockd-"
    found = (
        re.match("([0-9a-f]+)-(?:new|old|none)", path[len(start) :]) for path in glob.glob(glob.escape(start) + "*")
    )
    return sorted({match[1] for match in found if match})


def is_swapped_in(target: Address, owner: str) -> bool:
    new, old, none = _beside(target, owner)
    return not os.path.exists(new) and (os.path.exists(old) or os.path.exists(none))


def replace(target: Address, owner: str, check: Callable[[], None]) -> None:
    if is_swapped_in(target, owner):
        return
    path = os.path.realpath(target.path)
    new, old, none = _beside(target, owner)
    if not os.path.exists(new):
        raise TryAgain(f"{target}: there is no copy to swap in")
    with translating_errors(target):
        _checkpoint(changed(target, path=new))
        if os.path.exists(path):
            _checkpoint(target)
    check()  # A checkpoint may have waited for another program.
    with translating_errors(target):
        remove(old)
        remove(none)
        if os.path.exists(path):
            os.link(path, old)
        else:
            open(none, "xb").close()
        sync(new)
        sync(os.path.dirname(path))
    check()
    with translating_errors(target):
        os.replace(new, path)
        sync(os.path.dirname(path))


def finalize(target: Address, owner: str, check: Callable[[], None]) -> None:
    if not is_swapped_in(target, owner):
        return
    check()
    with translating_errors(target):
        for former in _beside(target, owner)[1:]:
            remove(former)


def restore(target: Address, owner: str, check: Callable[[], None]) -> None:
    path = os.path.realpath(target.path)
    new, old, none = _beside(target, owner)
    if is_swapped_in(target, owner):
        if has_former := os.path.exists(old):
            with translating_errors(target):
                _checkpoint(target)
        check()
        with translating_errors(target):
            if has_former:
                os.replace(old, path)
            else:
                remove_database(path)
            sync(os.path.dirname(path))
    with translating_errors(target):
        for left in (old, none, new, *glob.glob(glob.escape(new) + ".*")):
            remove_database(left)


def _beside(target: Address, owner: str) -> list[str]:
    """Returns the paths of an owner's `new`, `old` and `none` files."""
    return [f"{os.path.realpath(target.path)}.lockd-{owner}-{suffix}" for suffix in ("new", "old", "none")]


def _checkpoint(target: Address) -> None:
    """Merges a file's journal or write-ahead log into it. SQLite would otherwise apply them to its replacement."""
    with closing(raw_connection(target, write=True)) as connection:
        connection.execute("BEGIN IMMEDIATE")  # This rolls back the transaction of a writer that died.
        connection.execute("ROLLBACK")
        connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    if any(os.path.exists(os.path.realpath(target.path) + ending) for ending in SQLITE_JOURNALS):
        raise TryAgain(f"{target} is open in another program, which has to close it before it can be replaced")


def sync(path: str) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
