"""Creates small sample databases in Ensembl's format."""

import sqlite3
from contextlib import closing
from pathlib import Path

from sqlalchemy import Connection, text

from lockd.workflows.databases import Address
from lockd.workflows.databases.mysql.connection import open_session

CORE = "homo_sapiens_core_100_38"


def sqlite(path: Path, *, genes: int = 3, **meta: str) -> Address:
    """Creates a SQLite database. `meta` adds rows to its meta table, with __ for a dot; an empty value omits a row."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.unlink(missing_ok=True)
    with closing(sqlite3.connect(path)) as connection, connection:
        for statement in statements(genes, meta):
            connection.execute(statement)
    return Address.of(f"sqlite:///{path}")


def fill(connection: Connection, *, genes: int = 3, **meta: str) -> None:
    for statement in statements(genes, meta):
        connection.execute(text(statement))


def statements(genes: int, meta: dict[str, str]) -> list[str]:
    rows = {"schema_version": "100", "species__division": "EnsemblVertebrates"} | meta
    return [
        "CREATE TABLE meta (meta_id INTEGER PRIMARY KEY, meta_key VARCHAR(40), meta_value VARCHAR(255))",
        "CREATE TABLE gene (gene_id INTEGER PRIMARY KEY, stable_id VARCHAR(40))",
        *(
            f"INSERT INTO meta (meta_id, meta_key, meta_value) VALUES ({place}, '{key.replace('__', '.')}', '{value}')"
            for place, (key, value) in enumerate(rows.items(), 1)
            if value
        ),
        *(f"INSERT INTO gene VALUES ({number}, 'ENSG{number:011}')" for number in range(1, genes + 1)),
    ]


def genes(address: Address) -> int:
    """Returns the number of genes, by which the tests tell the contents of databases apart."""
    with closing(sqlite3.connect(address.path)) as connection:
        return int(connection.execute("SELECT COUNT(*) FROM gene").fetchone()[0])


def execute(path: Path, statement: str) -> None:
    with closing(sqlite3.connect(path)) as connection, connection:
        connection.execute(statement)


def make(address: Address, genes: int) -> Address:
    with open_session(address.location) as execute:
        execute(f"DROP DATABASE IF EXISTS {address.name}")
        execute(f"CREATE DATABASE {address.name}")
        execute(f"USE {address.name}")
        for statement in statements(genes, {}):
            execute(statement)
    return address
