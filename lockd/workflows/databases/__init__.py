"""Operations on the MySQL, MariaDB and SQLite databases that are handed over. Start with Address.of(uri).

address           parses database URIs
connections       connects to, queries and drops databases
preflight         checks that a copy can be made
swap              copies a database and swaps the copy in for its target
mysql/, sqlite/   implement copying and swapping for each engine
datachecks        runs lockd's own datachecks
metadata          records what was handed over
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
