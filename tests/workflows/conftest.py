"""Fixtures that start MariaDB and MySQL servers on loopback for the test session, and name databases on them."""

from collections.abc import Callable, Iterator

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.pool import NullPool

from lockd.workflows.databases import Address
from tests.support import databases
from tests.support.isolation.sharing import shared
from tests.support.once import unique_number
from tests.support.ports import free_port
from tests.workflows import mysql_server

PASSWORD = "S3cret-pa55"


@pytest.fixture(scope="session")
@shared
def mariadb() -> Iterator[Address]:
    """Yields the address of the MariaDB server, with a user that has all privileges."""
    port = free_port()
    with databases.mariadb(port) as url:
        with create_engine(url, poolclass=NullPool).begin() as root:
            root.execute(text(f"CREATE USER ada@'127.0.0.1' IDENTIFIED BY '{PASSWORD}'"))
            root.execute(text("GRANT ALL ON *.* TO ada@'127.0.0.1' WITH GRANT OPTION"))
        yield Address.of_location(f"mysql://ada:{PASSWORD}@127.0.0.1:{port}/")


@pytest.fixture(scope="session")
@shared
def mysql8() -> Iterator[Address]:
    """Yields the address of a MySQL 8 server, with the user root."""
    if not mysql_server.PROGRAM.exists():
        pytest.skip("MySQL 8 is not installed: run `make mysql8`, or set MYSQLD")
    # These are the defaults of Oracle's builds, but not of conda-forge's.
    stock = "--character-set-server=utf8mb4", "--collation-server=utf8mb4_0900_ai_ci"
    with mysql_server.running(mysql_server.PROGRAM, *stock) as server:
        yield server


@pytest.fixture(scope="session")
@shared
def mysql57() -> Iterator[Address]:
    """Yields the address of a MySQL 5.7 server, with the user root."""
    program = mysql_server.PROGRAM_57
    if not program.exists():
        pytest.skip("MySQL 5.7 is not installed: run `make mysql57`, or set MYSQLD57")
    with mysql_server.running(program, f"--lc-messages-dir={program.parents[1]}/share/mysql") as server:
        yield server


@pytest.fixture
def new_name() -> Callable[[], str]:
    return lambda: f"x{unique_number()}_core_100_1"
