"""Creates a temporary database on a server that other tests share."""

from collections.abc import Iterator
from contextlib import contextmanager

from sqlalchemy import URL, create_engine, make_url, text
from sqlalchemy.pool import NullPool


def create_database(server: str, name: str, options: str = "") -> str:
    """Creates an empty database with these SQL options, and returns its URI."""
    _execute(server, f"CREATE DATABASE {name} {options}")
    return _url(server).set(database=name).render_as_string(hide_password=False)


@contextmanager
def empty_database(server: str, options: str = "") -> Iterator[str]:
    """Creates an empty database, yields its URI, and drops it afterwards."""
    yield create_database(server, "jobs", options)
    _execute(server, "DROP DATABASE jobs")


def _url(server: str) -> URL:
    return make_url(server.replace("mysql://", "mysql+pymysql://", 1) if server.startswith("mysql:") else server)


def _execute(server: str, statement: str) -> None:
    with create_engine(_url(server), poolclass=NullPool, isolation_level="AUTOCOMMIT").connect() as connection:
        connection.execute(text(statement))
