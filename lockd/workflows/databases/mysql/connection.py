"""Autocommit connections to a MySQL or MariaDB server."""

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from typing import Any, NamedTuple, Protocol

import pymysql
from pymysql.converters import encoders

from lockd.workflows.databases.address import Address
from lockd.workflows.databases.connections import raw_connection, translate_error
from lockd.workflows.databases.processlist import Process, processes
from lockd.workflows.steps import TryAgain

SQL_MODE = "NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES,NO_ENGINE_SUBSTITUTION"

COPY_SETTINGS = (
    f"SET SESSION sql_mode = '{SQL_MODE}', time_zone = '+00:00', foreign_key_checks = 0, sql_quote_show_create = 1,"
    " sql_big_selects = 1, sql_select_limit = 18446744073709551615, net_write_timeout = 3600, wait_timeout = 604800"
    " /*M!100101 , max_statement_time = 0 */ /*M!101000 , explicit_defaults_for_timestamp = 1 */"
    " /*!50708 , max_execution_time = 0 */"
    " /*!80003 , explicit_defaults_for_timestamp = 1, information_schema_stats_expiry = 0 */"
    " /*!80030 , show_gipk_in_create_table_and_information_schema = 1 */"
)
"""The statement that overrides server defaults which would alter a value, shorten a result, or end a long copy."""

_PERMANENT_IN_DEFINITIONS = (1050, 1290, 1836)  # Two table names differ only in case, or the server is read-only.


class Execute(Protocol):
    """A function that runs one SQL statement and returns its rows, or with `header` one row of column names."""

    def __call__(self, statement: str | bytes, *values: object, header: bool = False) -> Sequence[tuple[Any, ...]]: ...


class Version(NamedTuple):
    """A server's product and its release series, such as MariaDB (10, 11)."""

    is_mariadb: bool
    series: tuple[int, ...]


@contextmanager
def open_session(server: Address, **options: Any) -> Iterator[Execute]:
    """Opens a connection. The options are passed to raw_connection().

    Driver errors, including those inside the `with` block, are raised as TryAgain or Failed.
    """
    try:
        with closing(raw_connection(server, autocommit=True, **options)) as connection:

            def execute(statement: str | bytes, *values: object, header: bool = False) -> Sequence[tuple[Any, ...]]:
                with connection.cursor() as cursor:
                    cursor.execute(statement, values or None)
                    return [tuple(column[0] for column in cursor.description)] if header else list(cursor.fetchall())

            yield execute
    except pymysql.err.Error as error:
        raise translate_error(server, error) from None


@contextmanager
def copy_session(server: Address, *, write: bool = False) -> Iterator[Execute]:
    """Opens a connection with COPY_SETTINGS, on which text passes unconverted in both directions.

    Every value in a result is a string or None. Bytes that are not UTF-8, which a definition may contain, appear as
    surrogate escapes and so survive a round trip. With `write`, the connection ends before the lease of its job.
    """
    with open_session(server, write=write, use_unicode=False, conv=encoders) as execute_bytes:

        def execute(statement: str | bytes, *values: object, header: bool = False) -> Sequence[tuple[Any, ...]]:
            if isinstance(statement, str) and not values:
                statement = statement.encode(errors="surrogateescape")
            return [tuple(map(_decoded, row)) for row in execute_bytes(statement, *values, header=header)]

        execute(COPY_SETTINGS + ", character_set_results = binary")
        yield execute


def _decoded(value: object) -> object:
    return value.decode(errors="surrogateescape") if isinstance(value, bytes) else value


@contextmanager
def labelling_errors(server: Address, what: str) -> Iterator[None]:
    """Adds the name of a table or object to the driver errors that are raised inside the `with` block."""
    try:
        yield
    except pymysql.err.Error as error:
        translated = translate_error(server, error)
        raise type(translated)(f"{what}: {translated}") from None


@contextmanager
def noting_refusal(server: Address, what: str, problems: list[str]) -> Iterator[None]:
    """Adds to `problems` if the server refuses to create something. Temporary errors are raised as usual."""
    try:
        yield
    except pymysql.err.Error as error:
        if isinstance(translate_error(server, error), TryAgain) and error.args[0] not in _PERMANENT_IN_DEFINITIONS:
            raise
        message = " ".join(str(error.args[-1]).split())
        problems.append(f"the target server refuses {what}: {message} (error {error.args[0]})")


def prepare_for_definitions(execute: Execute, version: Version) -> None:
    """Keeps MySQL 5 from giving defaults to TIMESTAMP columns. COPY_SETTINGS does that for the other servers."""
    if not version.is_mariadb and version.series < (8, 0):
        with suppress(pymysql.err.Error):  # Not every release lets every user set it.
            execute("SET SESSION explicit_defaults_for_timestamp = 1")


def kill_safely(execute: Execute, is_wanted: Callable[[Process], bool]) -> list[Process]:
    """Kills the wanted connections, and returns those that had to be spared because they are writing."""
    wanted = [process for process in processes(execute).values() if is_wanted(process)]
    for process in wanted:
        if process.is_safe_to_kill:
            with suppress(pymysql.err.Error):  # It may have ended by itself, or belong to another user.
                execute(f"KILL {process.id}")
    return [process for process in wanted if not process.is_safe_to_kill]


def default_collations(execute: Execute) -> dict[str, str]:
    """Returns the collation that each character set has on this server, unless a definition names another."""
    found = {charset: collation for charset, _, collation, *_ in execute("SHOW CHARACTER SET")}
    return found | dict.fromkeys(("utf8", "utf8mb3"), found.get("utf8mb3", "utf8mb3_general_ci"))


def first_column(execute: Execute, statement: str, *values: object) -> list[str]:
    """Returns the first column of a query's result."""
    return [str(row[0]) for row in execute(statement, *values)]


def version_of(execute: Execute) -> Version:
    text = first_column(execute, "SELECT VERSION()")[0]
    return Version("mariadb" in text.lower(), tuple(int(number) for number in re.findall(r"\d+", text)[:2]))
