"""Operations on the MySQL, MariaDB and SQLite databases that are handed over. Start with Address.of(uri).

address           parses database URIs
connections       connects to databases and queries them
identity          tells whether different addresses lead to one database
kill_switch       ends a statement before the lease of its job expires
heartbeat         reports the progress of long work, and lets a job stop it
waits, stalls     report a server that keeps a job waiting
processlist       tells what a server's connections are doing
fingerprinting    identifies a database's definitions and rows
preflight         checks that a copy can be made
swap              copies a database, swaps the copy in for its target, and drops databases
changes           records when a handover changes a database, for the events that read it
mysql/, sqlite/   implement copying and swapping for each engine
datachecks        runs lockd's own datachecks
metadata          records what was handed over
genomes           works out what is new in it
announcements     keeps each handover's events until they are sent
metadata_store    defines the tables of those three
"""

from lockd.workflows.databases.address import Address, BadAddress
from lockd.workflows.databases.connections import connected, exists, meta, tables
from lockd.workflows.databases.fingerprinting import fingerprint_of
from lockd.workflows.databases.swap import (
    copy,
    drop,
    finalize,
    is_swapped_in,
    replace,
    restore,
    restore_all,
    scratch,
    verify_external,
)

__all__ = [
    "Address",
    "BadAddress",
    "connected",
    "copy",
    "drop",
    "exists",
    "finalize",
    "fingerprint_of",
    "is_swapped_in",
    "meta",
    "replace",
    "restore",
    "restore_all",
    "scratch",
    "tables",
    "verify_external",
]
