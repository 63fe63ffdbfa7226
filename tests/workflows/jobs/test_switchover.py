"""Tests a switchover of the job database, after which the former primary is read-only but keeps its connections."""

import math
import time
from contextlib import closing, contextmanager
from dataclasses import replace
from types import SimpleNamespace

import pytest

from lockd.workflows.databases import Address
from lockd.workflows.databases.mysql.connection import open_session
from lockd.workflows.jobs import Database, DatabaseDown, Jobs, Submission, sessions
from tests.support import databases
from tests.support.ports import free_port
from tests.support.proxy import Proxy
from tests.workflows.jobs.empty import empty_database

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def old_primary(mariadb):
    """Yields a second server. It has the same user as `mariadb`, but that user cannot override read_only."""
    port = free_port()
    with databases.mariadb(port):
        server = Address.of_location(f"mysql://root@127.0.0.1:{port}/")
        with open_session(server) as execute:
            execute("CREATE DATABASE jobs")
            execute("GRANT ALL ON jobs.* TO %s@'127.0.0.1' IDENTIFIED BY %s", mariadb.user, mariadb.password)
        yield server


@pytest.fixture
def new_primary(mariadb):
    """Yields a server with the job `new`, which the old primary lacks."""
    with empty_database(mariadb.uri) as uri:
        with closing(Database(uri)) as database:
            Jobs(database).submit("event", Submission({}, id="new"))
        yield mariadb


@pytest.fixture
def proxy(old_primary):
    with Proxy(old_primary.port) as proxy:
        yield proxy


@pytest.fixture
def store(mariadb, proxy):
    """Yields a job store that is connected to the old primary through the proxy."""
    with closing(Database(replace(mariadb, port=proxy.port, name="jobs").uri)) as database:
        yield Jobs(database)


@contextmanager
def read_only(server):
    with open_session(server) as execute:
        execute("SET GLOBAL read_only = ON")
        try:
            yield
        finally:
            execute("SET GLOBAL read_only = OFF")


def test_process_that_only_reads_follows_a_switchover(old_primary, new_primary, proxy, store, monkeypatch):
    monkeypatch.setattr(sessions, "RECONNECT_S", 0)
    with read_only(old_primary):
        assert not store.list().jobs
        proxy.redirect(new_primary.port)
        assert [job.id for job in store.list().jobs] == ["new"]


def test_no_read_goes_to_the_old_primary_after_a_write_to_the_new(old_primary, new_primary, proxy, store, monkeypatch):
    monkeypatch.setattr(sessions, "RECONNECT_S", math.inf)
    with read_only(old_primary):
        with store.database.reading():  # This occupies the only connection, so the submission opens a second one.
            proxy.redirect(new_primary.port)
            job = store.submit("event", Submission({}))
        for _ in range(2):
            assert store.get("event", job.id) == job


def test_database_that_stays_read_only_gets_one_new_connection_per_interval(old_primary, proxy, store, monkeypatch):
    now = time.monotonic()
    monkeypatch.setattr(sessions, "time", SimpleNamespace(monotonic=lambda: now))
    before = proxy.connections
    with read_only(old_primary):
        for _ in range(5):
            with pytest.raises(DatabaseDown, match="is read-only"):
                store.submit("event", Submission({}))
    assert proxy.connections == before + 1


def test_writable_database_keeps_its_connections(proxy, store, monkeypatch):
    monkeypatch.setattr(sessions, "RECONNECT_S", 0)
    before = proxy.connections
    store.check_writable()
    assert proxy.connections == before


def test_connection_to_a_read_only_mysql_is_replaced(mysql8):
    with empty_database(mysql8.uri) as uri, closing(Database(uri)) as database:
        with database.reading() as connection:
            first = connection.exec_driver_sql("SELECT CONNECTION_ID()").scalar()
        with read_only(mysql8), database.reading() as connection:
            assert connection.exec_driver_sql("SELECT CONNECTION_ID()").scalar() != first


def test_connection_to_a_read_only_postgresql_is_replaced(postgresql):
    with empty_database(postgresql) as uri, closing(Database(uri)) as database:
        with database.writing() as connection:
            connection.exec_driver_sql("SET SESSION default_transaction_read_only = on")
        assert Jobs(database).submit("event", Submission({}, id="a")).id == "a"
