"""Runs the plain SQL of docs/locks/fencing.md on real databases: from a driver, from Django and from a shell."""

import importlib
import json
import os
import re
import shutil
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from types import ModuleType

import pytest
from sqlalchemy import create_engine
from sqlalchemy.engine import Connection, Engine
from sqlalchemy.exc import DBAPIError, OperationalError
from sqlalchemy.pool import NullPool

from lockd_client.fence import StaleToken
from tests.client.fence.resources import FENCE, wait_until_one_waits
from tests.client.frameworks.guides import DJANGO_MODULES
from tests.support import forking
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.examples import blocks, section
from tests.support.tiers import mostly_long

SECTION = ("locks/fencing.md", "In a database")
STANDARD, MYSQL = (re.findall(r"\w[^;]*;", block) for block in blocks(*SECTION, "sql"))
SCRIPTS = dict(zip(("postgresql", "mysql", "sqlite"), blocks(*SECTION, "sh"), strict=True))
HIGHEST = 2**53 - 1
LONG_QUERY = "SELECT pg_sleep(3600)"

REJECTED = (DBAPIError, StaleToken)
STALE_ERROR = "token is stale|violates not-null|NOT NULL constraint failed|BIGINT UNSIGNED value is out of range"

MYSQL_SERVERS = ["mariadb", "mysql57", "mysql8"]
DATABASES = ["sqlite", "postgresql", *MYSQL_SERVERS]
SQL_MODES = [
    ("sqlite", None),
    ("postgresql", None),
    *((server, mode) for server in MYSQL_SERVERS for mode in ("TRADITIONAL", "")),
]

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


@pytest.fixture(scope="module")
def mysql_server() -> ModuleType:
    """Returns the module that starts MySQL. Unlike the fence, it needs SQLAlchemy 2."""
    return importlib.import_module("tests.workflows.mysql_server")


def serve_mysql(mysql_server: ModuleType, program: Path, *options: str) -> Iterator[str]:
    """Runs a MySQL server, and yields the URL of an empty database."""
    with mysql_server.running(program, *options) as server:
        url = f"mysql+pymysql://root@127.0.0.1:{server.port}/"
        with create_engine(url, poolclass=NullPool).begin() as connection:
            connection.exec_driver_sql("CREATE DATABASE guarded")
            socket = connection.exec_driver_sql("SELECT @@socket").scalar()
        yield f"mysql+pymysql://root@/guarded?unix_socket={socket}&ssl_disabled=true"


@pytest.fixture(scope="module")
def mysql8(mysql_server: ModuleType) -> Iterator[str]:
    if not mysql_server.PROGRAM.exists():
        pytest.skip("MySQL 8 is not installed: run `make mysql8`, or set MYSQLD")
    yield from serve_mysql(mysql_server, mysql_server.PROGRAM)


@pytest.fixture(scope="module")
def mysql57(mysql_server: ModuleType) -> Iterator[str]:
    program = mysql_server.PROGRAM_57
    if not program.exists():
        pytest.skip("MySQL 5.7 is not installed: run `make mysql57`, or set MYSQLD57")
    yield from serve_mysql(mysql_server, program, f"--lc-messages-dir={program.parents[1]}/share/mysql")


def statements(engine: Engine) -> list[str]:
    """Returns the page's CREATE TABLE for a database, followed by the statements of its transaction."""
    if engine.name == "sqlite":
        return [statement for statement in STANDARD if not statement.startswith("SET LOCAL")]
    return MYSQL if engine.name == "mysql" else STANDARD


def insert_for(engine: Engine) -> str:
    return next(statement for statement in statements(engine) if statement.startswith("INSERT"))


def plain_sql(connection: Connection, name: str, token: int) -> None:
    insert = insert_for(connection.engine)
    if connection.engine.name == "sqlite":
        insert = insert.replace("%s", "?")
    connection.exec_driver_sql(insert, (name, token))


def is_shipped(engine: Engine) -> bool:
    with engine.connect() as connection:
        return bool(connection.exec_driver_sql("SELECT shipped FROM orders").scalar())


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


@pytest.fixture
def sql_mode(request: pytest.FixtureRequest, engine: Engine) -> Iterator[None]:
    """Sets the SQL mode of new connections, unless the parameter is None."""
    if request.param is None:
        yield
        return
    execute(engine, f"SET GLOBAL sql_mode = '{request.param}'")
    yield
    execute(engine, "SET GLOBAL sql_mode = DEFAULT")


in_every_mode = pytest.mark.parametrize(("database", "sql_mode"), SQL_MODES, indirect=True)
both_directions = pytest.mark.parametrize(
    ("first", "second"), [(plain_sql, plain_sql), (plain_sql, FENCE.check), (FENCE.check, plain_sql)]
)


@pytest.mark.slow_but_first
@both_directions
@pytest.mark.parametrize("database", DATABASES, indirect=True)
@pytest.mark.parametrize("creator", ["page", "SqlFence"])
def test_former_holder_is_rejected_and_an_equal_or_higher_token_is_accepted(engine, creator, first, second):
    if creator == "SqlFence":
        FENCE.table.drop(engine)
        FENCE.table.create(engine)
    for token in (9, 10, HIGHEST):
        commit(engine, first, token)
        with pytest.raises(REJECTED, match=STALE_ERROR):
            commit(engine, second, token - 1)
        commit(engine, second, token)
    for other in ("Orders", "orders ", "órders"):
        commit(engine, first, 2, other)
        with pytest.raises(REJECTED, match=STALE_ERROR):
            commit(engine, second, 1, other)


@pytest.mark.parametrize("database", MYSQL_SERVERS, indirect=True)
def test_stale_token_is_rejected_by_a_column_that_is_wider_than_bigint(engine):
    execute(engine, "ALTER TABLE lockd_fence MODIFY token DECIMAL(20) NOT NULL")
    commit(engine, plain_sql, 7)
    with pytest.raises(DBAPIError, match=STALE_ERROR):
        commit(engine, plain_sql, 6)


@in_every_mode
@pytest.mark.parametrize("stale", ["orders", "stock"])
def test_transaction_that_checks_two_locks_at_once_fails_if_either_token_is_stale(engine, sql_mode, stale):
    """Without strict mode, MySQL would store 0 if an INSERT of several rows assigned NULL."""

    def ship(token: int) -> None:
        rows = f"('orders', {token}), ('stock', {token})"
        transaction = [statement.replace("(%s, %s)", rows) for statement in statements(engine)[1:]]
        execute(engine.execution_options(isolation_level="AUTOCOMMIT"), *transaction)

    commit(engine, plain_sql, 7, stale)
    with pytest.raises(DBAPIError, match=STALE_ERROR):
        ship(6)
    assert not is_shipped(engine)
    ship(7)
    assert is_shipped(engine)


@pytest.mark.parametrize(
    ("database", "row"),
    [("postgresql", "PostgreSQL"), ("mariadb", "MariaDB"), ("mysql57", "MySQL"), ("mysql8", "MySQL")],
    indirect=["database"],
)
def test_idle_timeout_rolls_back_a_frozen_holder_and_admits_the_next(engine, row):
    (timeout,) = re.findall(rf"^\| {row} \| `(.*?)`", section(*SECTION), re.MULTILINE)
    with engine.connect() as frozen:
        plain_sql(frozen, "orders", 7)
        frozen.exec_driver_sql("UPDATE orders SET shipped = true")
        frozen.exec_driver_sql(timeout.replace("30", "1"))  # This comes last, so that a stall cannot trigger it early.
        commit(engine, plain_sql, 8)
        with pytest.raises(DBAPIError):
            frozen.exec_driver_sql("COMMIT")
    assert not is_shipped(engine)


def assert_disconnect_during_a_query_admits_the_next(engine: Engine, disconnect: Callable[[], object]) -> None:
    """Waits until a holder is in LONG_QUERY, disconnects it, and expects the next holder to get through the fence."""

    def is_in_query() -> bool:
        with engine.connect() as connection:
            return bool(connection.exec_driver_sql("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'").all())

    try:
        eventually(is_in_query)
        disconnect()
        with engine.begin() as connection:
            connection.exec_driver_sql(f"SET LOCAL lock_timeout = '{TIMEOUT_S}s'")
            FENCE.check(connection, "orders", HIGHEST)
    finally:
        execute(engine, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'")


def pages_transaction(connection: Connection, name: str, token: int) -> None:
    for statement in STANDARD[2:-1]:
        connection.exec_driver_sql(statement.replace("(%s, %s)", f"('{name}', {token})"))


@pytest.mark.parametrize("database", ["postgresql"], indirect=True)
@pytest.mark.parametrize("check", [pages_transaction, FENCE.check, partial(FENCE.check, slot=0)])
def test_holder_that_disconnects_during_a_long_query_admits_the_next(engine, check):
    with engine.connect() as stopped:
        check(stopped, "orders", 7)
        stopped.connection.driver_connection.pgconn.send_query(LONG_QUERY.encode())
        assert_disconnect_during_a_query_admits_the_next(engine, stopped.invalidate)
    assert not is_shipped(engine)


@pytest.mark.parametrize("database", ["postgresql"], indirect=True)
def test_sql_fence_keeps_the_users_connection_check_and_leaves_none_behind(engine):
    show = "SHOW client_connection_check_interval"
    with engine.connect() as connection:
        FENCE.check(connection, "orders", 7)
        connection.commit()
        assert connection.exec_driver_sql(show).scalar() == "0"
        connection.exec_driver_sql("SET client_connection_check_interval = '7s'")
        FENCE.check(connection, "orders", 7)
        assert connection.exec_driver_sql(show).scalar() == "7s"


@pytest.mark.parametrize("database", ["postgresql"], indirect=True)
def test_sql_fence_sets_the_connection_check_for_a_role_that_may_not_call_set_config(engine):
    with engine.connect() as connection:  # Its transaction is rolled back, and the role with it.
        connection.exec_driver_sql("REVOKE EXECUTE ON FUNCTION set_config FROM PUBLIC")
        connection.exec_driver_sql("CREATE ROLE restricted IN ROLE pg_read_all_data, pg_write_all_data")
        connection.exec_driver_sql("SET LOCAL ROLE restricted")
        FENCE.check(connection, "orders", 7)
        assert connection.exec_driver_sql("SHOW client_connection_check_interval").scalar() == "1s"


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
            with pytest.raises(REJECTED, match=STALE_ERROR):
                waiting.result()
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
        assert bool(re.search(error, done.stderr)) != is_accepted
        assert is_shipped(engine) == is_accepted
    with pytest.raises(StaleToken):
        commit(engine, FENCE.check, 1)


@pytest.mark.slow
@pytest.mark.parametrize("database", mostly_long(["postgresql", "sqlite", "mariadb", "mysql8"]), indirect=True)
def test_django_example_writes_only_with_the_latest_token(engine, lockd_server):
    command = django_example(engine)
    assert_only_the_latest_holder_ships(engine, command, "django.db.utils.IntegrityError")


def django_example(engine: Engine, last_line: str = "") -> list[str]:
    url = engine.url
    backend = "sqlite3" if engine.name == "sqlite" else engine.name
    host = url.query.get("host") or url.query.get("unix_socket")
    settings = {"ENGINE": f"django.db.backends.{backend}", "NAME": url.database, "USER": url.username, "HOST": host}
    program = DJANGO_PROJECT + blocks(*SECTION, "python")[0] + last_line
    return [
        *forking.python((*DJANGO_MODULES, "pymysql"), os.environ),
        "-c",
        program,
        json.dumps(settings),
        insert_for(engine),
    ]


@pytest.mark.slow
@pytest.mark.parametrize("database", ["postgresql"], indirect=True)
@pytest.mark.parametrize("example", ["Django", "shell"])
def test_example_that_is_killed_during_a_long_query_admits_the_next_holder(engine, script, lockd_server, example):
    commands = {
        "Django": django_example(engine, f"\n    cursor.execute('{LONG_QUERY}')"),
        "shell": ["sh", "-c", "LOCKD_FENCE=7; exec " + script.replace("COMMIT", LONG_QUERY)],
    }
    with subprocess.Popen(commands[example], stdout=subprocess.DEVNULL) as holder:
        assert_disconnect_during_a_query_admits_the_next(engine, holder.kill)
    assert not is_shipped(engine)


@pytest.fixture
def script(engine: Engine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """Returns the page's script with the test database in place of `shop`. Each server gets its own client.

    The client's configuration file tells it to ignore errors, which the script must override.
    """
    script, query = SCRIPTS[engine.name], engine.url.query
    client = script.split()[0]
    if not shutil.which(client):
        pytest.skip(f"needs {client}")
    if engine.name == "sqlite":
        return script.replace("shop.db", str(engine.url.database))
    config = tmp_path / "client.conf"
    if engine.name == "postgresql":
        config.write_text("\\set ON_ERROR_STOP off\n\\set ON_ERROR_ROLLBACK on\n")
        monkeypatch.setenv("PSQLRC", str(config))
        return script.replace("shop", f"-h {query['host']} -U lockd postgres")
    with engine.connect() as connection:
        installation = connection.exec_driver_sql("SELECT @@basedir").scalar()
    config.write_text(f"[mysql]\nforce\nuser=root\nsocket={query['unix_socket']}\n")
    return script.replace("shop", "guarded").replace("mysql", f"{installation}/bin/mysql --defaults-file={config}")


@pytest.mark.external
@in_every_mode
def test_shell_example_writes_only_with_the_latest_token(engine, sql_mode, script, lockd_server):
    python = forking.python(["lockd.cli.commands.run"], os.environ)
    command = [*python, "-m", "lockd", "run", "orders", "--", "sh", "-c", script]
    assert_only_the_latest_holder_ships(engine, command, STALE_ERROR)


@pytest.mark.parametrize("database", MYSQL_SERVERS, indirect=True)
def test_mysql_command_commits_no_stale_write_from_a_sourced_file(engine, script, tmp_path):
    command, *transaction, end = script.replace("$LOCKD_FENCE", "6").splitlines()
    (tmp_path / "ship.sql").write_text("\n".join(transaction))
    commit(engine, plain_sql, 7)
    sourcing = f"{command}\nsource ship.sql\n{end}\n"
    done = subprocess.run(["sh", "-c", sourcing], cwd=tmp_path, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert done.returncode == 1
    assert "ship.sql" in done.stderr
    assert not is_shipped(engine)
