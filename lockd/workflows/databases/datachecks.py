"""Datachecks: what is expected of a database before it is handed over. They change nothing in it."""

import os
import time
from collections.abc import Callable, Collection, Sequence
from typing import Any

from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError, ResourceClosedError

from lockd.escape import escaped
from lockd.workflows import subprocesses
from lockd.workflows.databases.address import Address
from lockd.workflows.databases.connections import connected, trouble_of
from lockd.workflows.databases.datacheck_file import BadDatachecks, Datacheck, read
from lockd.workflows.steps import TryAgain
from lockd_client._config.strict_yaml import number

__all__ = ["BadDatachecks", "Datacheck", "problems", "read"]

SHOWN = 3  # rows, in a message
COUNTED = 1000  # more are not counted
TEXT_MAX = 300  # characters of a value, or of what a command says
LOOK_EVERY = 10_000  # steps of SQLite between two looks at the time
TOOK_TOO_LONG = (1969, 3024, "interrupted")  # as MariaDB, MySQL and SQLite say it


def problems(
    address: Address, checks: Collection[Datacheck], groups: Collection[str], check: Callable[[], None] = lambda: None
) -> list[str]:
    """What is not as expected, in words for who made the database. Empty: all is well.

    groups: which datachecks are done, besides those that are for all. check: is called before each of them, and while a
    command runs; what it raises ends this.

    Raises TryAgain, and Failed where the database cannot be read at all.
    """
    found = []
    for datacheck in checks:
        if not datacheck.applies_to(groups):
            continue
        check()
        if problem := _problem(address, datacheck, check):
            found.append(f"{datacheck.name} expects that {datacheck.expects}: {problem}")
    return found


def _problem(address: Address, datacheck: Datacheck, check: Callable[[], None]) -> str:
    """Empty: there is none."""
    if datacheck.command:
        return _of_command(address, datacheck, check)
    with connected(address) as connection:
        _bound(connection, datacheck.seconds)
        connection.execution_options(no_parameters=True)  # a % is a %
        try:
            if datacheck.no_rows:
                return _of_rows(connection, datacheck.no_rows)
            return _of_value(connection, datacheck)
        except ResourceClosedError:
            return "the query fails: it is none, since it has no result"
        except DBAPIError as error:
            trouble = trouble_of(address, error.orig or error)
            if isinstance(trouble, TryAgain):
                raise trouble from None
            return _of_error(error, datacheck)


def _of_rows(connection: Connection, query: str) -> str:
    result = connection.execution_options(stream_results=True).exec_driver_sql(query)
    rows = result.fetchmany(COUNTED + 1)
    result.close()
    if not rows:
        return ""
    names = list(result.keys())
    count = f"more than {COUNTED} rows say" if len(rows) > COUNTED else f"{len(rows)} rows say"
    such = "; ".join(", ".join(f"{n} {_short(v)}" for n, v in zip(names, row, strict=True)) for row in rows[:SHOWN])
    return f"{'1 row says' if len(rows) == 1 else count} otherwise, such as {such}"


def _of_value(connection: Connection, datacheck: Datacheck) -> str:
    row = connection.exec_driver_sql(datacheck.value).first()
    value = row[0] if row else None
    if _fits(value, datacheck):
        return ""
    wanted = [
        f"{words} {bound if isinstance(bound, str) else f'{bound:.15g}'}"
        for words, bound in (("", datacheck.equals), ("at least", datacheck.at_least), ("at most", datacheck.at_most))
        if bound is not None
    ]
    return f"it is {'nothing' if value is None else _short(value)} instead of {' and '.join(map(str.strip, wanted))}"


def _fits(value: object, datacheck: Datacheck) -> bool:
    if value is None:
        return False
    if datacheck.equals is not None and not _is_same(value, datacheck.equals):
        return False
    if datacheck.at_least is None and datacheck.at_most is None:
        return True
    amount = _amount(value)
    if amount is None:
        return False
    least, most = datacheck.at_least, datacheck.at_most
    return (least is None or amount >= least) and (most is None or amount <= most)


def _is_same(value: object, wanted: str) -> bool:
    """1.0 is 1, but the text 01 is not."""
    if _text(value) == wanted:
        return True
    return not isinstance(value, str | bytes) and _amount(value) is not None and _amount(value) == number(wanted)


def _amount(value: Any) -> float | None:
    """MySQL gives decimals for sums, and people keep numbers in text."""
    try:
        return float(value)
    except (TypeError, ValueError):
        return None


def _of_command(address: Address, datacheck: Datacheck, check: Callable[[], None]) -> str:
    """It ends with 0 if all is as expected. Otherwise what it writes says why."""
    end = time.monotonic() + datacheck.seconds

    def pause(seconds: float) -> None:
        check()
        if time.monotonic() >= end:
            raise TimeoutError
        time.sleep(seconds)

    program, *arguments = datacheck.command
    if "/" in program:
        program = os.path.join(datacheck.folder, program)
    told = {"DATABASE": address.name, "DATABASE_URI": address.shown}
    try:
        ended = subprocesses.run([program, *arguments], address.uri + "\n", told, pause)
    except TimeoutError:
        return f"{datacheck.command[0]} did not come to an end within {datacheck.seconds:g} s"
    if ended.status == 0:
        return ""
    said = (ended.stdout.strip() or ended.stderr.strip()).replace(address.uri, address.shown)
    if address.password:
        said = said.replace(address.password, "***")
    return _short(" ".join(said.split())) or f"{datacheck.command[0]} ended with {ended.status} and said nothing"


def _bound(connection: Connection, seconds: float) -> None:
    """How long a query may take; and on MySQL that it only reads, which is so of SQLite's connection anyway."""
    dialect: Any = connection.dialect
    if dialect.name == "sqlite":
        end = time.monotonic() + seconds
        driver: Any = connection.connection.driver_connection
        driver.set_progress_handler(lambda: time.monotonic() > end, LOOK_EVERY)
        return
    connection.exec_driver_sql("SET SESSION TRANSACTION READ ONLY")
    limit = f"max_statement_time = {seconds:f}" if dialect.is_mariadb else f"max_execution_time = {seconds * 1000:.0f}"
    connection.exec_driver_sql(f"SET SESSION {limit}")


def _of_error(error: DBAPIError, datacheck: Datacheck) -> str:
    """Such as a table that is missing."""
    arguments: Sequence[Any] = error.orig.args if error.orig else ()
    if arguments and arguments[0] in TOOK_TOO_LONG:
        return f"the query did not come to an end within {datacheck.seconds:g} s"
    return f"the query fails: {_short(arguments[-1] if arguments else error)}"


def _short(value: object) -> str:
    text = _text(value)
    return text if len(text) <= TEXT_MAX else text[:TEXT_MAX] + "…"


def _text(value: object) -> str:
    if isinstance(value, bytes):
        value = value.decode(errors="replace")
    return "NULL" if value is None else escaped(str(value))
