"""Creates a tiny genome database in the current folder. Its name gives the species, type, release and assembly."""

import sqlite3
from contextlib import closing
from pathlib import Path

FILE = Path("homo_sapiens_core_100_38.db")
SQL = """
CREATE TABLE meta (meta_id INTEGER PRIMARY KEY, species_id INTEGER, meta_key TEXT, meta_value TEXT);
INSERT INTO meta VALUES
    (1, NULL, 'schema_version', '100'),
    (2, 1, 'species.production_name', 'homo_sapiens'),
    (3, 1, 'assembly.default', 'GRCh38');

CREATE TABLE gene (gene_id INTEGER PRIMARY KEY, name TEXT);
INSERT INTO gene VALUES (1, 'BRCA2'), (2, 'CFTR'), (3, 'TP53');

CREATE TABLE transcript (transcript_id INTEGER PRIMARY KEY, gene_id INTEGER);
INSERT INTO transcript VALUES (1, 1), (2, 2), (3, 3);
"""

FILE.unlink(missing_ok=True)
with closing(sqlite3.connect(FILE)) as database:
    database.executescript(SQL)
print("created", FILE)
