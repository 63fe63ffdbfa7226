"""Compares the rows of a table by the values of the numbers in its JSON columns, instead of by their spelling.

MySQL prints a decimal in a JSON document as 10.50, and reads that back as the double 10.5. SQL cannot tell this from a
decimal that has lost digits, so a table whose ordinary checksum differs is read once more and compared in Python.
"""

import hashlib
import re
from contextlib import closing
from decimal import Context, Decimal

from pymysql.converters import encoders
from pymysql.cursors import SSCursor

from lockd.workflows.databases.address import Address
from lockd.workflows.databases.connections import quoted, raw_connection
from lockd.workflows.databases.fingerprint import Content
from lockd.workflows.databases.heartbeat import Heartbeat
from lockd.workflows.databases.mysql.connection import COPY_SETTINGS, labelling_errors
from lockd.workflows.databases.mysql.rows import row_checksum
from lockd.workflows.databases.mysql.tables import Column, Table

_STRING_OR_NUMBER = re.compile(rb'"(?:[^"\\]++|\\.)*+"|(-?[0-9][0-9.eE+-]*)')
_EXACT = Context(prec=400)  # No number that MySQL prints has this many digits.


def json_columns(table: Table) -> list[Column]:
    return [column for column in table.columns if column.type == "json" and column.generated != "virtual"]


def checksums(database: Address, table: Table, marks_doubles: bool, heartbeat: Heartbeat) -> tuple[Content, int]:
    """Returns what content_of() would return, and a checksum of the same rows that ignores how numbers are spelled.

    If `marks_doubles` is False, 1.0 also equals 1, as MySQL 5.7 may print it.
    """

    def respelled(found: re.Match[bytes]) -> bytes:
        number = found[1]
        if not number or (marks_doubles and number.lstrip(b"-").isdigit() and -(2**63) <= int(number) < 2**64):
            return found[0]
        return f"{Decimal(number.decode()).normalize(_EXACT):e}".encode()

    documents = json_columns(table)
    others = [column for column in table.columns if column not in documents]
    fields = [row_checksum(table.columns), row_checksum(others), *(quoted(column.name) for column in documents)]
    rows = by_text = by_value = 0
    with (
        labelling_errors(database, f"table {table.name}"),
        closing(raw_connection(database, use_unicode=False, conv=encoders)) as connection,
        connection.cursor(SSCursor) as cursor,
    ):
        cursor.execute(COPY_SETTINGS)
        cursor.execute(f"SELECT {', '.join(fields)} FROM {quoted(table.name)}")  # noqa: S608 - quoted names
        for whole, rest, *texts in cursor:
            row = [int(rest), *(text and _STRING_OR_NUMBER.sub(respelled, text) for text in texts)]
            rows, by_text = rows + 1, by_text + int(whole)
            by_value += int.from_bytes(hashlib.sha256(repr(row).encode()).digest())
            heartbeat.beat()
    return Content(rows, f"{by_text:x}"), by_value
