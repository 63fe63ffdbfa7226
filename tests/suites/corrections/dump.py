"""An event's command, which reads the version of the genes and then that of the transcripts, and notes both.

It pauses at random, and half of its runs read in one transaction. The others stop between the tables for as long as the
file `hold` exists beside the journal, whose path is the only argument.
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


def connect(uri: str) -> Any:
    """Opens a database in autocommit mode."""
    if uri.startswith("sqlite:"):
        return sqlite3.connect(f"file:{uri.removeprefix('sqlite:///')}?mode=rw", BUSY_S, isolation_level=None, uri=True)
    import pymysql

    place = urlsplit(uri)
    address = {"host": place.hostname, "port": place.port, "database": place.path[1:]}
    return pymysql.connect(**address, user="root", autocommit=True, ssl_disabled=True)


def version_of(cursor: Any, table: str) -> str:
    cursor.execute(f"SELECT DISTINCT stable_id FROM {table}")
    return "+".join(version for (version,) in cursor.fetchall())


def note(*words: str) -> None:
    with open(sys.argv[1], "a") as journal:
        journal.write(" ".join([os.environ["EVENT_JOB"], *words]) + "\n")


def main() -> None:
    note("start")
    cursor = connect(json.load(sys.stdin)["database_uri"]).cursor()
    is_in_transaction = random.random() < 0.5
    if is_in_transaction:
        cursor.execute("BEGIN")
    genes = version_of(cursor, "gene")
    sleep_in_real_time(random.uniform(0, PAUSE_MAX_S))
    while not is_in_transaction and Path(sys.argv[1]).with_name("hold").exists():
        sleep_in_real_time(0.1)
    transcripts = version_of(cursor, "transcript")
    sleep_in_real_time(random.uniform(0, PAUSE_MAX_S))
    note("end", genes, transcripts)


if __name__ == "__main__":
    main()
