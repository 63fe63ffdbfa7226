"""Reads text from a pipeline database, whatever its encoding.

Perl's database drivers store a string as UTF-8 or as Latin-1 depending on its history, regardless of what the column
declares. So text is fetched as bytes and decoded here.
"""

from typing import Any

from sqlalchemy import ColumnElement, Connection, LargeBinary, cast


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
