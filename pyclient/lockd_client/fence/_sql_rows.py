"""Reads, raises and locks the rows of a fence's table, in the way that each database needs.

A lock has one row for its name, and one for each slot that has written. An exclusive check conflicts with all of them,
and a slot's check with the name's row and its own. The difficulty is to wait for a row that another transaction is
still inserting, without making slots wait for each other.
"""

import hashlib
from collections.abc import Iterable
from typing import Any

from sqlalchemy import BigInteger, Boolean, Table, case, cast, func, literal_column, select
from sqlalchemy.dialects import mysql, postgresql, sqlite
from sqlalchemy.engine import Connection

from lockd_client.fence.values import NAME_BYTES_MAX, SLOT_MAX, mark_key

PROBED_SLOTS = 64
"""The number of slots for which an exclusive check in PostgreSQL looks for rows that its snapshot hides."""

_MISSES_DISCONNECT = literal_column(
    "current_setting('client_connection_check_interval', true) = '0' AND strpos(version(), 'linux') > 0", Boolean
)
"""Whether PostgreSQL must be told to notice a client that disconnects during a query, and so keeps the rows locked.

The setting exists from version 14, and some systems other than Linux reject it. A value that the user has set stays.
"""


def _slot_ranges(name: str) -> list[tuple[str, str]]:
    """Returns the prefix and the last possible key of each range of keys that the slots of a lock can have.

    There are two ranges if the name leaves room for some slot numbers, but not for all.
    """
    prefixes = dict.fromkeys(mark_key(name, slot).rstrip("0123456789") for slot in (0, SLOT_MAX))
    return [(prefix, prefix + "9999"[: NAME_BYTES_MAX - len(prefix.encode())]) for prefix in prefixes]


class Rows:
    """The rows of one lock in SQLite, where the first write locks the whole database. Subclasses add finer locks."""

    def __init__(self, connection: Connection, table: Table, name: str) -> None:
        self._connection, self._table, self._name = connection, table, name

    def check_shared(self, slot: int | None) -> int:
        """Returns the highest mark that applies to a reader, without locking anything."""
        own = self._read_slots() if slot is None else self._read(mark_key(self._name, slot))
        return max(own, self._read(self._name))

    def check_exclusive(self, token: int) -> int:
        """Advances the name's mark, keeps other writers out, and returns the highest mark of the name or any slot."""
        return max(self._raise(self._name, token), self._read_slots())

    def check_slot(self, slot: int, token: int) -> int:
        """Advances a slot's mark, keeps conflicting writers out, and returns the higher of that mark and the name's."""
        return max(self._raise(mark_key(self._name, slot), token), self._read(self._name))

    def _raise(self, key: str, token: int) -> int:
        """Increases a mark to at least `token`, locks its row, and returns the resulting mark."""
        self._connection.execute(self._upsert(sqlite.insert, key, token))  # RETURNING would need SQLite 3.35.
        return self._read(key)

    def _upsert(self, insert: Any, key: str, token: int) -> Any:
        table = self._table
        row = insert(table).values(name=key, token=token)
        highest = case((table.c.token > row.excluded.token, table.c.token), else_=row.excluded.token)
        return row.on_conflict_do_update(index_elements=[table.c.name], set_={"token": highest})

    def _read(self, key: str, *, lock: bool = False) -> int:
        return self._highest(self._table.c.name == self._stored(key), lock=lock)

    def _read_slots(self, *, lock: bool = False) -> int:
        return max(self._highest(self._in_range(*each), lock=lock) for each in _slot_ranges(self._name))

    def _in_range(self, prefix: str, last: str) -> Any:
        return self._table.c.name.between(self._stored(prefix + "0"), self._stored(last))

    def _highest(self, condition: Any, *, lock: bool) -> int:
        """Returns the highest of the marks that meet a condition, or 0. With `lock`, their rows get shared locks."""
        query = select(self._table.c.token).where(condition)
        return int(max(self._connection.scalars(query.with_for_update(read=True) if lock else query), default=0))

    def _stored(self, key: str) -> str | bytes:
        return key


class MysqlRows(Rows):
    """The rows of one lock in InnoDB, whose locking reads see the latest rows and wait for uncommitted ones.

    Each check first writes its own row, and then reads the others, so at least one of two checks sees the other.
    """

    def check_exclusive(self, token: int) -> int:
        marks = [self._raise(self._name, token)]
        for prefix, last in _slot_ranges(self._name):
            # A scan also locks the row at which it stops. Without this one, that would be a row of another lock.
            marks.append(self._raise(last, 0))
            key = self._table.c.name
            marks.append(self._highest((key > self._stored(prefix)) & (key < self._stored(last)), lock=True))
        return max(marks)

    def check_slot(self, slot: int, token: int) -> int:
        return max(self._raise(mark_key(self._name, slot), token), self._read(self._name, lock=True))

    def _raise(self, key: str, token: int) -> int:
        table = self._table
        row = mysql.insert(table).values(name=self._stored(key), token=token)
        highest = case((table.c.token > row.inserted.token, table.c.token), else_=row.inserted.token)
        self._connection.execute(row.on_duplicate_key_update(token=highest))
        return self._read(key, lock=True)  # A plain read at REPEATABLE READ may see an older row.

    def _stored(self, key: str) -> bytes:
        return key.encode()


class PostgresqlRows(Rows):
    """The rows of one lock in PostgreSQL. No read waits for an uncommitted row there, so checks take an advisory lock.

    At REPEATABLE READ and above, even a locking read misses a row that was inserted after the snapshot. Only an attempt
    to insert the same key notices it, and raises a serialization failure. An exclusive check cannot afford that for all
    slots, so the first use of a slot beyond PROBED_SLOTS also writes the last key of the range, which stands for them.
    """

    def check_exclusive(self, token: int) -> int:
        if self._lock_name(func.pg_advisory_xact_lock):
            slots = (mark_key(self._name, slot) for slot in range(PROBED_SLOTS))
            self._fail_if_hidden({*slots, self._last_key()})
        return max(self._raise(self._name, token), self._read_slots(lock=True))

    def check_slot(self, slot: int, token: int) -> int:
        key = mark_key(self._name, slot)
        if self._lock_name(func.pg_advisory_xact_lock_shared):
            self._fail_if_hidden([self._name])
        if slot >= PROBED_SLOTS and not self._read(key):
            self._raise(self._last_key(), 0)
        return max(self._raise(key, token), self._read(self._name, lock=True))

    def _lock_name(self, function: Any) -> bool:
        """Takes the advisory lock until the transaction ends. Returns whether the transaction keeps one snapshot."""
        digest = hashlib.sha256(f"{self._table.name}\t{self._name}".encode()).digest()
        number = cast(int.from_bytes(digest[:8], "big", signed=True), BigInteger)
        query = select(func.current_setting("transaction_isolation"), _MISSES_DISCONNECT, function(number))
        isolation, misses_disconnect, _ = self._connection.execute(query).one()
        if misses_disconnect:  # Unlike set_config(), this needs no privilege.
            self._connection.exec_driver_sql("SET LOCAL client_connection_check_interval = '1s'")
        return isolation in ("repeatable read", "serializable")

    def _fail_if_hidden(self, keys: Iterable[str]) -> None:
        """Raises a serialization failure if any of these rows was written after the transaction's snapshot."""
        rows = postgresql.insert(self._table).values([{"name": key, "token": 0} for key in keys])
        self._connection.exec_driver_sql("SAVEPOINT lockd_fence")
        self._connection.execute(rows.on_conflict_do_nothing())
        self._connection.exec_driver_sql("ROLLBACK TO SAVEPOINT lockd_fence")
        self._connection.exec_driver_sql("RELEASE SAVEPOINT lockd_fence")

    def _last_key(self) -> str:
        return _slot_ranges(self._name)[-1][1]

    def _raise(self, key: str, token: int) -> int:
        upsert = self._upsert(postgresql.insert, key, token).returning(self._table.c.token)
        return int(self._connection.execute(upsert).scalar_one())

    def _in_range(self, prefix: str, last: str) -> Any:
        # Many collations ignore the tab, so the range can include other names.
        return super()._in_range(prefix, last) & self._table.c.name.startswith(prefix, autoescape=True)


ROWS: dict[str, type[Rows]] = {"sqlite": Rows, "postgresql": PostgresqlRows, "mysql": MysqlRows, "mariadb": MysqlRows}
"""The class for each supported SQLAlchemy dialect."""
