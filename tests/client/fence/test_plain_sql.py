"""Runs the plain SQL of docs/locks/fencing.md on real databases: from a driver, from Django and from a shell."""

import json
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from sqlalchemy import create_engine
from sqlalchemy.engine import Connection, Engine
from sqlalchemy.exc import IntegrityError, OperationalError
from sqlalchemy.pool import NullPool

from lockd_client.fence import StaleToken
from tests.client.fence.resources import FENCE, wait_until_one_waits
from tests.support.eventually import TIMEOUT_S
from tests.support.examples import blocks

SECTION = ("locks/fencing.md", "In a database")
STANDARD, MYSQL = (block.strip().split("\n\n") for block in blocks(*SECTION, "sql"))
HIGHEST = 2**53 - 1
REJECTED = (IntegrityError, StaleToken)

DJANGO_PROJECT = """
import json, sys
import django, pymysql
from django.conf import settings
from django.db import models

pymysql.install_as_MySQLdb()
settings.configure(DATABASES={"default": json.loads(sys.argv[1])}, INSTALLED_APPS=["lockd_client.django"])
django.setup()
FENCE = sys.argv[2]


class Order(models.Model):
    shipped = models.BooleanField()

    class Meta:
        app_label = "shop"
        db_table = "orders"
"""

Check = Callable[[Connection, str, int], None]


def statements(engine: Engine) -> list[str]:
    """Returns the page's CREATE TABLE and INSERT for a database."""
    return MYSQL if engine.name == "mysql" else STANDARD


def plain_sql(connection: Connection, name: str, token: int) -> None:
    _, insert = statements(connection.engine)
    if connection.engine.name == "sqlite":
        insert = insert.replace("%s", "?")
    connection.exec_driver_sql(insert, (name, token))


def commit(engine: Engine, check: Check, token: int, name: str = "orders") -> None:
    with engine.begin() as connection:
        check(connection, name, token)


def execute(engine: Engine, *sql: str) -> None:
    with engine.begin() as connection:
        for statement in sql:
            connection.exec_driver_sql(statement)


@pytest.fixture
def engine(database: str) -> Iterator[Engine]:
    """Yields an engine for a database that has the page's table, and one order."""
    engine = create_engine(database, poolclass=NullPool)
    execute(engine, "DROP TABLE IF EXISTS lockd_fence", statements(engine)[0])
    execute(engine, "CREATE TABLE orders (shipped BOOLEAN)", "INSERT INTO orders VALUES (false)")
    yield engine
    execute(engine, "DROP TABLE lockd_fence", "DROP TABLE orders")


both_directions = pytest.mark.parametrize(
    ("first", "second"), [(plain_sql, plain_sql), (plain_sql, FENCE.check), (FENCE.check, plain_sql)]
)


@both_directions
@pytest.mark.parametrize("creator", ["page", "SqlFence"])
def test_former_holder_is_rejected_and_an_equal_or_higher_token_is_accepted(engine, creator, first, second):
    if creator == "SqlFence":
        FENCE.table.drop(engine)
        FENCE.table.create(engine)
    for token in (9, 10, HIGHEST):
        commit(engine, first, token)
        with pytest.raises(REJECTED):
            commit(engine, second, token - 1)
        commit(engine, second, token)
    for other in ("Orders", "orders ", "órders"):
        commit(engine, first, 2, other)
        with pytest.raises(REJECTED):
            commit(engine, second, 1, other)


@pytest.mark.parametrize("database", ["mariadb"], indirect=True)
def test_former_holder_is_rejected_without_strict_mode(engine):
    """Without strict mode, other statements store 0 in place of NULL."""
    commit(engine, plain_sql, 7)
    with engine.begin() as connection:
        connection.exec_driver_sql("SET sql_mode = ''")
        with pytest.raises(IntegrityError):
            plain_sql(connection, "orders", 5)


@both_directions
@pytest.mark.parametrize("database", ["postgresql", "mariadb"], indirect=True)
def test_concurrent_transaction_waits_for_the_commit_and_then_sees_its_token(engine, first, second):
    # The open transaction inserts the row, then leaves it unchanged, and then raises its token.
    for early, late in ((7, 5), (7, 8), (10, 9)):
        with ThreadPoolExecutor(1) as thread, engine.begin() as connection:
            first(connection, "orders", early)
            waiting = thread.submit(commit, engine, second, late)
            wait_until_one_waits(engine)
        if late < early:
            assert isinstance(waiting.exception(), REJECTED)
        else:
            assert waiting.exception() is None


@both_directions
@pytest.mark.parametrize("database", ["sqlite"], indirect=True)
def test_open_sqlite_transaction_keeps_a_later_holder_out(engine, first, second):
    impatient = create_engine(engine.url, poolclass=NullPool, connect_args={"timeout": 0})
    commit(engine, first, 7)
    with engine.begin() as connection:
        first(connection, "orders", 7)
        with pytest.raises(OperationalError, match="database is locked"):
            commit(impatient, second, 8)
    commit(impatient, second, 8)


def assert_only_the_latest_holder_ships(engine: Engine, command: list[str], error: str) -> None:
    """Runs an example after a later holder has written, and again after only an earlier one has."""
    for mark, is_accepted in ((HIGHEST, False), (1, True)):
        execute(engine, "DELETE FROM lockd_fence")
        commit(engine, FENCE.check, mark)
        done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S)
        assert (done.returncode == 0) == is_accepted, done.stderr
        assert (error in done.stderr.lower()) != is_accepted
        with engine.connect() as connection:
            assert connection.exec_driver_sql("SELECT shipped FROM orders").scalar() == is_accepted
    with pytest.raises(StaleToken):
        commit(engine, FENCE.check, 1)


@pytest.mark.slow
def test_django_example_writes_only_with_the_latest_token(engine, lockd_server):
    url = engine.url
    backend = "sqlite3" if engine.name == "sqlite" else engine.name
    host = url.query.get("host") or url.query.get("unix_socket")
    settings = {"ENGINE": f"django.db.backends.{backend}", "NAME": url.database, "USER": url.username, "HOST": host}
    program = DJANGO_PROJECT + blocks(*SECTION, "python")[0]
    command = [sys.executable, "-c", program, json.dumps(settings), statements(engine)[1]]
    assert_only_the_latest_holder_ships(engine, command, "django.db.utils.integrityerror")


@pytest.mark.external
def test_shell_example_writes_only_with_the_latest_token(engine, lockd_server):
    query = engine.url.query
    client = {
        "postgresql": f"psql -v ON_ERROR_STOP=1 -h {query.get('host')} -U lockd postgres",
        "mysql": f"mysql --no-defaults -S {query.get('unix_socket')} -u root guarded",
        "sqlite": f"sqlite3 -bail {engine.url.database}",
    }[engine.name]
    if not shutil.which(client.split()[0]):
        pytest.skip(f"needs {client.split()[0]}")
    (script,) = blocks(*SECTION, "sh")
    values = ("'orders'", "$LOCKD_FENCE")
    for old, new in (("psql -v ON_ERROR_STOP=1 shop", client), (STANDARD[1] % values, statements(engine)[1] % values)):
        assert old in script
        script = script.replace(old, new)
    command = [sys.executable, "-m", "lockd", "run", "orders", "--", "sh", "-c", script]
    assert_only_the_latest_holder_ships(engine, command, "null")
