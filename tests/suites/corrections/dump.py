"""An event's command, which reads the version of the genes and then that of the transcripts, and notes both.

It pauses at random. Some runs read in one transaction. The others stop between the tables for as long as the file
`hold` exists beside the journal, whose path is the only argument. On MariaDB, some of those read from a snapshot as
mariadb-dump does, and try to open it while a handover is copying.
"""

import json
import os
import random
import sqlite3
import sys
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from tests.support.eventually import sleep_in_real_time

PAUSE_MAX_S = 0.8
BUSY_S = 600
ROWS = 5000
INCOMPLETE = "incomplete"
_COPIED_TABLE = "SELECT 1 FROM information_schema.TABLES WHERE TABLE_SCHEMA LIKE '%new' AND TABLE_NAME = 'transcript'"


def connect(uri: str) -> Any:
    """Opens a database in autocommit mode."""
    if uri.startswith("sqlite:"):
        return sqlite3.connect(f"file:{uri.removeprefix('sqlite:///')}?mode=rw", BUSY_S, isolation_level=None, uri=True)
    import pymysql

    place = urlsplit(uri)
    address = {"host": place.hostname, "port": place.port, "database": place.path[1:]}
    return pymysql.connect(**address, user="root", autocommit=True, ssl_disabled=True)


def version_of(cursor: Any, table: str) -> str:
    """Returns the versions of a table's rows, or INCOMPLETE if any row is missing."""
    cursor.execute(f"SELECT stable_id, COUNT(*) FROM {table} GROUP BY stable_id")
    counts = dict(cursor.fetchall())
    return "+".join(counts) if sum(counts.values()) == ROWS else INCOMPLETE


def note(*words: str) -> None:
    with open(sys.argv[1], "a") as journal:
        journal.write(" ".join([os.environ["EVENT_JOB"], *words]) + "\n")


def main() -> None:
    note("start")
    uri, hold = json.load(sys.stdin)["database_uri"], Path(sys.argv[1]).with_name("hold")
    cursor = connect(uri).cursor()
    style = random.choice(["plain", "transaction", *["snapshot"] * 2 * uri.startswith("mysql:")])
    if style == "transaction":
        cursor.execute("BEGIN")
    elif style == "snapshot":
        while hold.exists() and not cursor.execute(_COPIED_TABLE):
            sleep_in_real_time(0.02)
        cursor.execute("START TRANSACTION WITH CONSISTENT SNAPSHOT")
        cursor.execute("SAVEPOINT unlocked")
    genes = version_of(cursor, "gene")
    if style == "snapshot":
        cursor.execute("ROLLBACK TO SAVEPOINT unlocked")  # This lets the swap go ahead.
    sleep_in_real_time(random.uniform(0, PAUSE_MAX_S))
    while style != "transaction" and hold.exists():
        sleep_in_real_time(0.1)
    transcripts = version_of(cursor, "transcript")
    sleep_in_real_time(random.uniform(0, PAUSE_MAX_S))
    note("end", genes, transcripts)


if __name__ == "__main__":
    main()
