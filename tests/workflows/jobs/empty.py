"""Creates a temporary database on a server that other tests share."""

from collections.abc import Iterator
from contextlib import contextmanager

from sqlalchemy import create_engine, make_url, text
from sqlalchemy.pool import NullPool


@contextmanager
def empty_database(server: str) -> Iterator[str]:
    """Creates an empty database, yields its URI, and drops it afterwards."""
    url = make_url(server.replace("mysql://", "mysql+pymysql://"))
    engine = create_engine(url, poolclass=NullPool, isolation_level="AUTOCOMMIT")
    with engine.connect() as connection:
        connection.execute(text("CREATE DATABASE jobs"))
    yield url.set(database="jobs").render_as_string(hide_password=False)
    with engine.connect() as connection:
        connection.execute(text("DROP DATABASE jobs"))
