"""Makes sure that a server has some free space before rows are written to its InnoDB tables.

If the disk fills while an InnoDB table is still in its first few megabytes, there is no room to roll the INSERT back,
and MySQL and MariaDB abort. No statement reports the free space. But a write to a MyISAM table safely waits for it, so
a temporary one takes the risk first.

That table's rows must not reach a binary log, where they would use up the space for good and travel to every replica.
The check is therefore left out if the server has one, unless the user is allowed to bypass it.
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress

import pymysql

from lockd.workflows.databases.address import Address
from lockd.workflows.databases.heartbeat import Heartbeat
from lockd.workflows.databases.mysql.connection import copy_session, first_column, labelling_errors
from lockd.workflows.databases.mysql.tables import Table
from lockd.workflows.steps import Failed

PAGE_BYTES = 16 << 10  # A table of one page never needs more.
GROWS_IN_EXTENTS_BYTES = 256 << 10  # With its indexes, a larger table may pass 1 MiB, and then reserves several more.
RESERVE_BYTES = 12 << 20
ROOM_MAX_BYTES = 48 << 20
ROW_MIN_BYTES = 32  # The server's estimate is too low for a table that has just been loaded.
FILLER_BYTES = 1 << 19

_TABLE = "`_lockd_room`"


def room_for(tables: Iterable[Table], rows: Mapping[str, int]) -> int:
    """Returns the bytes that get the first InnoDB tables of a copy past their dangerous size."""
    estimates = (max(table.size, rows[table.name] * ROW_MIN_BYTES) for table in tables if table.engine == "innodb")
    sizes = [size for size in estimates if size > PAGE_BYTES]
    return min(sum(RESERVE_BYTES if size > GROWS_IN_EXTENTS_BYTES else 4 * size for size in sizes), ROOM_MAX_BYTES)


def wait_for_room(scratch: Address, size: int, heartbeat: Heartbeat) -> None:
    """Writes this many bytes and removes them again. Raises TryAgain.

    It does nothing if the server has no MyISAM, or would log the bytes.
    """
    if not size:
        return
    with copy_session(scratch) as execute:
        with suppress(pymysql.err.Error):  # Only an administrator may keep them out of the binary log.
            execute("SET SESSION sql_log_bin = 0")
        if first_column(execute, "SELECT @@log_bin AND @@sql_log_bin") != ["0"]:
            return
        with suppress(Failed), labelling_errors(scratch, "making sure of free space"):
            execute(f"CREATE TABLE {_TABLE} (id INT PRIMARY KEY, filler LONGBLOB) ENGINE=MyISAM")
            for number in range(size // FILLER_BYTES + 1):
                heartbeat.beat()
                execute(f"INSERT INTO {_TABLE} VALUES ({number}, REPEAT('x', {FILLER_BYTES}))")  # noqa: S608 - constants
        execute(f"DROP TABLE IF EXISTS {_TABLE}")
