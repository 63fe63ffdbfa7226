"""Creates, from a backup, the data directory of the node that seeds a new cluster."""

import asyncio
import os
import shutil
import tempfile
from itertools import islice
from pathlib import Path

from lockd.backup.format import Backup, Report
from lockd.backup.rebase import seed_records
from lockd.persistence.memory import MemoryStore
from lockd.persistence.open_store import open_store
from lockd.persistence.snapshot_files import sync_directory
from lockd.persistence.store import Store

STORE = "store"
BATCH_RECORDS = 10_000
_TEMP_PREFIX = ".restoring-"
_LOST_AND_FOUND = "lost+found"


class NotEmpty(Exception):
    """The target directory contains files that may be a node's data."""


def require_empty(directory: Path) -> None:
    """Raises NotEmpty if the directory contains anything but lost+found or the remains of an interrupted restore."""
    found = sorted(each.name for each in directory.iterdir()) if directory.exists() else []
    if left := [name for name in found if name != _LOST_AND_FOUND and not name.startswith(_TEMP_PREFIX)]:
        what = "it contains a node's data" if STORE in left else f"it contains {left[0]}"
        raise NotEmpty(f"{directory} is not empty: {what}. A restore creates a new cluster, and never overwrites data")


def make_directory(directory: Path, backup: Backup, node_id: int, quiet_ms: int, report: Report) -> None:
    """Creates the store in `directory` atomically. Raises NotEmpty, StoreError or OSError.

    When root restores, the files get the owner of the directory or its nearest existing parent, so that the node's user
    can open them.
    """
    require_empty(directory)
    owner = _owner(directory)
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    for left in directory.glob(f"{_TEMP_PREFIX}*"):  # left by an interrupted restore
        shutil.rmtree(left)
    temp = Path(tempfile.mkdtemp(prefix=_TEMP_PREFIX, dir=directory))
    try:
        store = open_store(temp / STORE, node_id=node_id)
        try:
            asyncio.run(_write(store, backup, quiet_ms, report))
        finally:
            store.close()
        if os.geteuid() == 0:
            for path in (directory, *temp.rglob("*")):
                os.chown(path, *owner)
        (temp / STORE).rename(directory / STORE)
        sync_directory(directory)
    finally:
        shutil.rmtree(temp, ignore_errors=True)


async def _write(store: Store, backup: Backup, quiet_ms: int, report: Report) -> None:
    """Writes the records in batches, because LevelDB keeps a whole batch in memory, also when it is next opened."""
    records = seed_records(backup.state, MemoryStore(), backup.header.index, quiet_ms)
    done, total = 0, backup.header.records
    while batch := dict(islice(records, BATCH_RECORDS)):
        await store.write(batch)
        done = min(done + len(batch), total)
        report(done, total)


def _owner(directory: Path) -> tuple[int, int]:
    """Returns the user and group IDs of the directory, or of its nearest parent that exists."""
    found = next(each for each in (directory, *directory.absolute().parents) if each.exists()).stat()
    return found.st_uid, found.st_gid
