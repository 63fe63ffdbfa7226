"""Reads text from a pipeline database, whatever its encoding.

Perl's database drivers store a string as UTF-8 or as Latin-1 depending on its history, regardless of what the column
declares. So text is fetched as bytes and decoded here.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from sqlalchemy import ColumnElement, Connection, LargeBinary, cast

from lockd.workflows.databases import Address, connected


@contextmanager
def open_hive(address: Address, *, write: bool = False) -> Iterator[Connection]:
    """Opens a transaction like databases.connected(). On SQLite, text that is not UTF-8 raises no error."""
    with connected(address, write=write) as connection:
        if connection.dialect.name == "sqlite":
            driver: Any = connection.connection.driver_connection
            driver.text_factory = decode
        yield connection


def undecoded(connection: Connection, column: ColumnElement[Any]) -> ColumnElement[Any]:
    """Returns an expression for a text column that MySQL does not convert. Pass its values to decode()."""
    return column if connection.dialect.name == "sqlite" else cast(column, LargeBinary)


def decode(value: object) -> str:
    """Decodes a stored value as UTF-8, or else as Windows-1252, which extends Latin-1. NULL becomes an empty string."""
    if not isinstance(value, bytes):
        return "" if value is None else str(value)
    try:
        return value.decode()
    except UnicodeDecodeError:
        return value.decode("cp1252", "replace")
