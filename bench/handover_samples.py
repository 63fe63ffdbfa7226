"""Creates the databases that bench/handovers.py hands over. At a scale of 1, the large ones have about 500 MB."""

import sqlite3
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from lockd.workflows.databases import Address
from lockd.workflows.databases.mysql.connection import open_session


class Sample(NamedTuple):
    """A table, with the values of its row number `seq` and its number of rows at a scale of 1."""

    definition: str
    values: str
    rows: int


META = (
    "CREATE TABLE meta (meta_id INT PRIMARY KEY, species_id INT, meta_key TEXT, meta_value TEXT)",
    "INSERT INTO meta VALUES (1, NULL, 'schema_version', '100')",
)
COLUMNS = """region INT UNSIGNED NOT NULL, first INT UNSIGNED NOT NULL, last INT UNSIGNED NOT NULL,
    hit VARCHAR(40) NOT NULL, score FLOAT, evalue DOUBLE, cigar TEXT"""
VALUES = """seq DIV 5000, seq * 37 MOD 10000000, seq * 37 MOD 10000000 + 250, MD5(seq), RAND(1) * 1000,
    POW(10, -40 * RAND(3)), REPEAT('12M2D', 8)"""


def _features(key: str, value: str = "seq", options: str = "", rows: int = 3_000_000) -> Sample:
    return Sample(f"({key}, {COLUMNS}, KEY (region, first), KEY (hit)) {options}", f"{value}, {VALUES}", rows)


def _dna(engine: str, rows: int) -> Sample:
    return Sample(f"(id INT PRIMARY KEY, sequence LONGTEXT) ENGINE={engine}", "seq, REPEAT(MD5(seq), 1000)", rows)


_ID = "id INT UNSIGNED PRIMARY KEY"
MYSQL = {
    "innodb": [_features(_ID)],
    "myisam": [*(_features(_ID, "seq", "ENGINE=MyISAM", rows) for rows in (1_500_000, 700_000)), _dna("MyISAM", 6000)],
    "text-key": [_features("id VARCHAR(20) PRIMARY KEY", "CONCAT('ENSG', LPAD(seq, 11, '0'))")],
    "composite-key": [_features("kind INT, id INT, PRIMARY KEY (kind, id)", "seq > 1000, seq")],
    "outlier": [_features("id BIGINT PRIMARY KEY", "IF(seq = 1, 1 << 60, seq)")],
    "foreign-key": [
        Sample(f"({_ID})", "seq - 1", 10_000),
        Sample(
            f"({_ID}, {COLUMNS}, UNIQUE (hit), KEY (first), FOREIGN KEY (region) REFERENCES sample_0 (id))",
            f"seq, {VALUES}",
            3_000_000,
        ),
    ],
    "partitions": [_features(_ID, options="PARTITION BY HASH (id) PARTITIONS 8")],
    "blobs": [_dna("InnoDB", 15_000)],
}
SMALL_TABLES = 2000
SQLITE = [
    Sample(
        "(id INTEGER PRIMARY KEY, region, first, last, hit, score, evalue, cigar)",
        "seq, seq / 5000, seq * 37, seq * 37 + 250, hex(randomblob(16)), seq / 7.0, 1.0 / seq, hex(randomblob(20))",
        2_300_000,
    ),
    Sample("(id INTEGER PRIMARY KEY, sequence)", "seq, hex(randomblob(16000))", 6000),
]


def fill_mysql(source: Address, shape: str, scale: float) -> None:
    """Creates a database on MariaDB. `shape` is a key of MYSQL, or small-tables."""
    if shape == "small-tables":
        definition = "(id INT PRIMARY KEY AUTO_INCREMENT, name_{0} VARCHAR(40), score FLOAT, KEY (name_{0}))"
        count = _scaled(SMALL_TABLES, scale)
        samples = [Sample(definition.format(number), "seq, MD5(seq), RAND(1)", 10) for number in range(count)]
    else:
        samples = [sample._replace(rows=_scaled(sample.rows, scale)) for sample in MYSQL[shape]]
    with open_session(source.location) as execute:
        for statement in (f"CREATE DATABASE {source.name} CHARACTER SET latin1", f"USE {source.name}", *META):
            execute(statement)
        for number, (definition, values, rows) in enumerate(samples):
            execute(f"CREATE TABLE sample_{number} {definition}")
            execute(f"INSERT INTO sample_{number} SELECT {values} FROM seq_1_to_{rows}")
            execute(f"ANALYZE TABLE sample_{number}")


def fill_sqlite(path: Path, scale: float) -> None:
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        for statement in META:
            connection.execute(statement)
        for number, (definition, values, rows) in enumerate(SQLITE):
            numbers = f"n(seq) AS (SELECT 1 UNION ALL SELECT seq + 1 FROM n WHERE seq < {_scaled(rows, scale)})"
            connection.execute(f"CREATE TABLE sample_{number} {definition}")
            connection.execute(f"WITH RECURSIVE {numbers} INSERT INTO sample_{number} SELECT {values} FROM n")
        connection.execute("CREATE INDEX places ON sample_0 (region, first)")


def _scaled(count: int, scale: float) -> int:
    return max(1, round(count * scale))
