"""Defines the errors of the storage layer.

Each message tells the operator which directory is affected, what is wrong and what to do. After StoreFailed it is
unknown whether the last write happened. The other errors are raised before anything has been acknowledged.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

REMEDY = (
    "Nothing was repaired or served from it. For a cluster member, move the directory away and restart the node; it "
    "will fetch the state from the others. For a single node, restore a backup (lockd restore)."
)


class StoreError(Exception):
    """The base class of all errors from a node's store."""


class StoreInUse(StoreError):
    """Another process has locked the data directory."""

    def __init__(self, path: Path) -> None:
        super().__init__(
            f"data directory {path} is in use by another process. Stop the lockd that is using it, "
            "or give this node its own directory."
        )


class StoreCorrupt(StoreError):
    """Records that were acknowledged are missing or damaged."""

    def __init__(self, path: Path, damage: str, remedy: str = REMEDY) -> None:
        self.damage = damage
        super().__init__(f"data directory {path} is damaged: {damage}. {remedy}")


class StoreTooNew(StoreError):
    """The data directory was written by a later version of lockd, in a format that this version cannot read."""

    def __init__(self, path: Path, *, found: int, known: int) -> None:
        super().__init__(
            f"data directory {path} was written in format {found}; this lockd reads formats up to {known}. "
            "Run the lockd version that wrote it, or a later one."
        )


class StoreForeign(StoreError):
    """The data directory belongs to another node."""

    def __init__(self, path: Path, *, found: int, wanted: int) -> None:
        super().__init__(
            f"data directory {path} belongs to node {found}; this is node {wanted}. "
            "Check --id and --data-dir: using another node's votes would break the cluster's guarantees."
        )


class StoreFailed(StoreError):
    """The operating system refused a read or a write, for example because the disk is full or failing.

    A failed write may or may not be present after the next open. The store attempts no further writes; see
    `lockd.persistence.leveldb` for the reason.
    """

    def __init__(self, path: Path, reason: str) -> None:
        super().__init__(
            f"{path}: {reason}. All acknowledged writes are on disk. Fix the cause (free space, limits, permissions, "
            "the device) and restart this node."
        )


class StoreClosed(StoreError):
    """The store or the view was used after it had been closed."""

    def __init__(self) -> None:
        super().__init__("the store was closed before this call")


@contextmanager
def translate_os_errors(path: Path) -> Iterator[None]:
    """Turns an OSError in the block into a StoreFailed that names `path`."""
    try:
        yield
    except OSError as error:
        raise StoreFailed(path, error.strerror or str(error)) from error
