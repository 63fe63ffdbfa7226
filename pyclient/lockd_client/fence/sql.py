"""Provides a fence that protects writes to a SQL database. It requires the extra `lockd-client[fence]`.

    fence = SqlFence(metadata)  # a table in your MetaData: create_all() and migrations see it

    with client.lock("nightly-report", ttl=30) as lock:
        with engine.begin() as connection:
            fence.check(connection, "nightly-report", lock.token)
            connection.execute(...)

The check and the writes are one transaction. Until it ends, other transactions that check the same name wait, and then
see the higher token. A transaction that is rolled back leaves neither a mark nor any writes. PostgreSQL 14 or later on
Linux also rolls it back within a second if its program is stopped during a query.

Check first, because anything that the transaction read earlier may predate the writes of a holder with a lower token.
At REPEATABLE READ or SERIALIZABLE, the database may abort one of two transactions that meet here, which must then be
retried. Autocommit connections are rejected, because the check would end before anything is written.

SQLite 3.35 or later, PostgreSQL, and MySQL and MariaDB with InnoDB are supported.
"""

from inspect import iscoroutinefunction
from typing import Any

from lockd_client._config.extras import install
from lockd_client._runtime.signatures import signature_of
from lockd_client.errors import InvalidArgument
from lockd_client.fence._waiting import warning_if_slow
from lockd_client.fence.values import check_not_stale, checked_name, checked_slot, checked_token

try:
    # SQLAlchemy 1.4, which commits each statement, fails here because it does not export Connection.
    from sqlalchemy import BigInteger, Column, Connection, Engine, MetaData, String, Table, select
    from sqlalchemy.dialects import mysql
    from sqlalchemy.exc import DBAPIError
    from sqlalchemy.orm import Session, scoped_session

    from lockd_client.fence._sql_rows import ROWS
except ImportError as error:
    raise ImportError(f"{error}: {install('fence')}", name=error.name) from error

TABLE = "lockd_fence"
NAME_CHARACTERS_MAX = 512

_AUTOCOMMIT = (
    "the connection is in AUTOCOMMIT, by its isolation_level or by the driver's own setting; the check only protects "
    "writes in the same transaction, so begin one"
)

# Most MySQL collations ignore case and trailing spaces, so names are stored as binary.
_BINARY = mysql.VARBINARY(NAME_CHARACTERS_MAX)
_NAME = String(NAME_CHARACTERS_MAX).with_variant(_BINARY, "mysql").with_variant(_BINARY, "mariadb")


class SqlFence:
    """Keeps the highest token of each lock's exclusive holders, and of each of its slots, in a two-column table.

    It has no other state, and is thread-safe.
    """

    def __init__(self, metadata: MetaData | None = None, *, table: str = TABLE, schema: str | None = None) -> None:
        """Define the table in `metadata`. Without one, create the table with `fence.metadata.create_all(engine)`."""
        self.metadata = MetaData() if metadata is None else metadata
        self.table = Table(
            table,
            self.metadata,
            Column("name", _NAME, primary_key=True),
            Column("token", BigInteger, nullable=False),
            schema=schema,
            mysql_engine="InnoDB",
            mariadb_engine="InnoDB",
        )

    def check(
        self,
        connection: Connection | Session | scoped_session[Any],
        name: str,
        token: int,
        *,
        shared: bool = False,
        slot: int | None = None,
    ) -> None:
        """Check a fencing token, and protect the rest of the current transaction with it.

        `connection` may also be an ORM session. With asyncio, use `await connection.run_sync(fence.check, name,
        token)`. A `shared` token is only compared with the transaction's view of the table. It locks nothing and leaves
        no mark. For a semaphore, pass the number of a held `slot`. Each slot has its own row, so the holders of
        different slots can write at the same time. A slot and an exclusive holder of the name wait for each other, and
        the older one is rejected. A wait of more than five seconds is logged as a warning.

        Raises StaleToken if a higher token has been seen. The caller must then roll the transaction back.
        """
        checked_name(name)
        checked_slot(slot)
        checked_token(token)
        if not isinstance(connection, Connection):
            _require_session(connection)
            connection = connection.connection(bind_arguments={"clause": self.table})
        dialect = connection.dialect.name
        if dialect not in ROWS:
            raise InvalidArgument(f"the database is {dialect}; the fence supports {', '.join(ROWS)}")
        rows = ROWS[dialect](connection, self.table, name)
        if shared:
            highest = rows.check_shared(slot)
        else:
            _refuse_autocommit(connection, dialect)
            with warning_if_slow(name, f"another transaction on the table {self.table.fullname}"):
                highest = rows.check_exclusive(token) if slot is None else rows.check_slot(slot, token)
        check_not_stale(highest, name, token, slot)


class SqlMarks:
    """Stores the middleware's marks in a database.

    Each check is its own transaction, so later writes are not covered.
    """

    def __init__(self, engine: Engine, fence: SqlFence) -> None:
        self._engine, self._fence = engine, fence

    def check(self, name: str, token: int, *, shared: bool = False, slot: int | None = None) -> None:
        """Check a token with `SqlFence.check()` in a new transaction."""
        with self._engine.begin() as connection:
            self._fence.check(connection, name, token, shared=shared, slot=slot)


def _is_session(given: Any) -> bool:
    """Returns whether `given` has the `connection()` method of a blocking ORM session, as a wrapper may too."""
    try:
        signature_of(given.connection).bind(bind_arguments={})
    except AttributeError, TypeError, ValueError:
        return False
    return not iscoroutinefunction(given.connection)


def _require_session(given: Any) -> None:
    if not _is_session(given):
        raise InvalidArgument(
            f"connection must be a SQLAlchemy Connection or Session, not {type(given).__module__}."
            f"{type(given).__name__}. With SQLAlchemy's asyncio API, use run_sync(). With Django or a driver's own "
            "connection, only an exclusive lock can be checked: see docs/locks/fencing.md#in-plain-sql"
        )


def _refuse_autocommit(connection: Connection, dialect: str) -> None:
    """Raises InvalidArgument if the connection is in autocommit mode, unless the caller has sent an explicit BEGIN."""
    driver: Any = connection.connection.driver_connection
    if dialect == "sqlite":
        is_autocommit = getattr(driver, "isolation_level", "") is None or getattr(driver, "autocommit", None) is True
        if is_autocommit:
            connection.scalar(select(1))  # SQLAlchemy begins a transaction only at the first statement
            if not driver.in_transaction:
                raise InvalidArgument(_AUTOCOMMIT)
    elif _is_autocommit(driver) is not False:
        try:  # without a transaction, PostgreSQL rejects the first statement and MySQL the second
            connection.exec_driver_sql("SAVEPOINT lockd_fence")
            connection.exec_driver_sql("RELEASE SAVEPOINT lockd_fence")
        except DBAPIError as error:
            raise InvalidArgument(f"{_AUTOCOMMIT} ({error.orig})") from error


def _is_autocommit(driver: Any) -> bool | None:
    """Returns whether a database driver is in autocommit mode, or None if it does not say."""
    if hasattr(driver, "get_autocommit"):  # MySQL's drivers
        return bool(driver.get_autocommit())
    is_on = getattr(driver, "autocommit", None)
    return is_on if isinstance(is_on, bool) else None
