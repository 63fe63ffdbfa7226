"""Writes the gene names of a SQLite database to GENOME.txt. The event service passes the event on standard input."""

import json
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

event = json.load(sys.stdin)
if "database_uri" not in event:
    sys.exit("the event needs the field database_uri, such as sqlite:///homo_sapiens_core_100_38.db")
source = Path(event["database_uri"].removeprefix("sqlite:///")).resolve()
if "_core_" not in source.name:  # The event `other` is sent for all types of database.
    print(f"skipped {source.name}, which is not a core database")
    sys.exit()
with closing(sqlite3.connect(f"{source.as_uri()}?mode=ro", uri=True)) as database:
    lines = [f"{name}\n" for (name,) in database.execute("SELECT name FROM gene ORDER BY name")]

dump = Path(Path(f"{event['genome']}.txt").name)  # An event's fields are untrusted, so drop any folders.
dump.write_text("".join(lines))
print(f"wrote {len(lines)} genes to {dump}")
