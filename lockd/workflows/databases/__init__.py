"""What is done to the databases that are handed over. Begin with Address.of(uri).

address         where a database is
connections     what is asked of it, and how it is dropped
placing         how it is copied, and how the copy takes its target's place
"""

from lockd.workflows.databases.address import Address, BadAddress
from lockd.workflows.databases.connections import connected, drop, exists, meta, tables
from lockd.workflows.databases.swap import (
    copy,
    fingerprint_of,
    is_placed,
    replace,
    restore,
    restore_all,
    settle,
    side,
    verify_external,
)

__all__ = [
    "Address",
    "BadAddress",
    "connected",
    "copy",
    "drop",
    "exists",
    "fingerprint_of",
    "is_placed",
    "meta",
    "replace",
    "restore",
    "restore_all",
    "settle",
    "side",
    "tables",
    "verify_external",
]
