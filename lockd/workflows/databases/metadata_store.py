"""Defines the tables of the metadata database, which is a separate SQLite or MySQL database.

`lockd_loads` has a row for each handover, `lockd_genomes` and `lockd_genome_details` one for each species in it, and
`lockd_announcements` one with its events. `lockd_event_contacts` has the contact that is sent with those events. Users
may read the tables, but only the service writes to them. Each write creates those that are missing, and earlier
releases ignore those that they do not know.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from pymysql.constants import ER
from sqlalchemy import (
    BigInteger,
    Column,
    Connection,
    DateTime,
    Integer,
    MetaData,
    String,
    Table,
    Text,
    UniqueConstraint,
    delete,
    select,
)
from sqlalchemy.dialects.mysql import MEDIUMTEXT
from sqlalchemy.exc import OperationalError
from sqlalchemy.schema import CreateTable

from lockd.workflows.databases.address import Address
from lockd.workflows.databases.connections import connected, translate_error

_TABLES = MetaData()
_WIDE: Any = {"mysql_charset": "utf8mb4", "mysql_engine": "InnoDB"}
LOADS = Table(
    "lockd_loads",
    _TABLES,
    Column("load_id", Integer, primary_key=True),  # increases with each handover
    Column("token", String(190), nullable=False, unique=True),
    Column("loaded", DateTime, nullable=False),  # UTC
    Column("place", String(500), nullable=False),
    Column("name", String(255), nullable=False),
    Column("family", String(255), nullable=False),
    Column("type", String(64), nullable=False),
    Column("release", Integer, nullable=False),
    Column("division", String(64), nullable=False),
    Column("source", String(1000), nullable=False),
    Column("contact", String(500), nullable=False),
    Column("comment", Text, nullable=False),
    Column("dropped", DateTime),  # when the database was dropped or replaced
    sqlite_autoincrement=True,
    **_WIDE,
)
GENOMES = Table(
    "lockd_genomes",
    _TABLES,
    Column("load_id", Integer, primary_key=True, autoincrement=False),
    Column("species", String(190), primary_key=True),
    Column("assembly", String(190), nullable=False),
    Column("genebuild", String(190), nullable=False),
    UniqueConstraint("species", "load_id"),  # also an index for searching by species
    **_WIDE,
)
GENOME_DETAILS = Table(
    "lockd_genome_details",
    _TABLES,
    Column("load_id", Integer, primary_key=True, autoincrement=False),
    Column("species", String(190), primary_key=True),
    Column("assembly_default", Text, nullable=False),
    Column("assembly_name", Text, nullable=False),
    Column("base_count", BigInteger, nullable=False),
    Column("genebuild_version", Text, nullable=False),
    **_WIDE,
)
ANNOUNCEMENTS = Table(
    "lockd_announcements",
    _TABLES,
    Column("load_id", Integer, primary_key=True, autoincrement=False),
    Column("state", String(16), nullable=False),
    Column("content", String(64), nullable=False),  # a hash of the database's fingerprint
    Column("events", Text().with_variant(MEDIUMTEXT, "mysql"), nullable=False),  # JSON
    Column("superseded", Text, nullable=False),  # JSON
    UniqueConstraint("state", "load_id"),  # also an index for finding the unfinished ones
    **_WIDE,
)
EVENT_CONTACTS = Table(
    "lockd_event_contacts",
    _TABLES,
    Column("prefix", String(190), primary_key=True),  # the start of the IDs of one handover's events
    Column("contact", String(500), nullable=False),
    **_WIDE,
)


def has_details(connection: Connection) -> bool:
    """Returns whether a connection from writing() may use lockd_genome_details.

    Its user may have privileges only on the tables of release 0.12.
    """
    return bool(connection.info[GENOME_DETAILS.name])


def remove_load(connection: Connection, token: str) -> None:
    """Removes all rows of the handover with this ID."""
    former = connection.scalar(select(LOADS.c.load_id).where(LOADS.c.token == token))
    details = [GENOME_DETAILS] if has_details(connection) else []
    for table in (ANNOUNCEMENTS, GENOMES, *details, LOADS):
        connection.execute(delete(table).where(table.c.load_id == former))


@contextmanager
def writing(store: Address) -> Iterator[Connection]:
    """Opens a transaction, and creates the file and the tables if necessary. Raises Failed or TryAgain."""
    if store.engine == "sqlite":
        try:
            os.close(os.open(store.path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o666))
        except OSError as error:
            raise translate_error(store, error) from None
    with connected(store, write=True) as connection:
        for table in (LOADS, GENOMES, ANNOUNCEMENTS, EVENT_CONTACTS):
            connection.execute(CreateTable(table, if_not_exists=True))
        connection.info[GENOME_DETAILS.name] = _create_if_allowed(connection, GENOME_DETAILS)
        yield connection


def _create_if_allowed(connection: Connection, table: Table) -> bool:
    try:
        connection.execute(CreateTable(table, if_not_exists=True))
    except OperationalError as error:
        if error.orig and error.orig.args[0] == ER.TABLEACCESS_DENIED_ERROR:
            return False
        raise
    return True
