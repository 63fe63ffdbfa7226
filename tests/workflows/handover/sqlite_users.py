"""A program that reads and writes a SQLite target, with connections that it keeps and with ones that it reopens.

It runs until its standard input is closed, and then prints its counts and whatever was wrong, as JSON.
"""

import json
import os
import sqlite3
import sys
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import closing

from tests.support.eventually import TIMEOUT_S

GENES = 300
PAUSE_S = 0.005 if os.environ.get("ALL_SQLITE_SWAPS") else 0.025


def write(connection: sqlite3.Connection) -> None:
    connection.execute("BEGIN IMMEDIATE")
    connection.execute("UPDATE gene SET note = hex(randomblob(100)) WHERE gene_id % 50 = abs(random()) % 50")
    connection.execute("COMMIT")


def read(connection: sqlite3.Connection) -> None:
    connection.execute("BEGIN")
    labels = connection.execute("SELECT stable_id, COUNT(*) FROM gene GROUP BY 1").fetchall()
    (label,) = connection.execute("SELECT meta_value FROM meta WHERE meta_key = 'label'").fetchone()
    damage = connection.execute("PRAGMA integrity_check").fetchall()
    connection.execute("COMMIT")
    assert labels == [(label, GENES)], labels
    assert damage == [("ok",)], damage


def main(path: str, journal: str) -> None:
    ended, counts, wrong = threading.Event(), Counter[str](), list[str]()
    ready = threading.Barrier(5)

    def use(act: Callable[[sqlite3.Connection], None], keeps: bool) -> None:
        name = f"{act.__name__}, {'kept' if keeps else 'reopened'}"
        try:
            while not ended.is_set():
                with closing(sqlite3.connect(path, timeout=TIMEOUT_S, isolation_level=None)) as connection:
                    if journal != "WAL":  # Only that mode is stored in the file.
                        connection.execute(f"PRAGMA journal_mode = {journal}")
                    while True:
                        act(connection)
                        counts[name] += 1
                        if counts[name] == 1:
                            ready.wait()
                        if ended.wait(PAUSE_S) or not keeps:
                            break
        except (sqlite3.Error, AssertionError) as error:
            wrong.append(f"{name}: {error!r}")
            ready.abort()

    kinds = [(act, keeps) for act in (read, write) for keeps in (False, True)]
    threads = [threading.Thread(target=use, args=kind, daemon=True) for kind in kinds]
    for thread in threads:
        thread.start()
    ready.wait()
    sys.stdout.write("ready\n")
    sys.stdout.flush()
    sys.stdin.read()
    ended.set()
    for thread in threads:
        thread.join()
    json.dump({"counts": counts, "wrong": wrong}, sys.stdout)


if __name__ == "__main__":
    main(*sys.argv[1:])
