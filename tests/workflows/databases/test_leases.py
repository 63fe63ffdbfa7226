"""Tests that no statement changes a shared database after the lease of its job has expired."""

import itertools
import os
import random
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, nullcontext, suppress
from dataclasses import replace as changed
from functools import partial
from typing import cast
from unittest.mock import MagicMock, Mock, patch

import pymysql
import pytest

from lockd.workflows import databases
from lockd.workflows.databases import connections, kill_switch, metadata
from lockd.workflows.databases.mysql import exclusive
from lockd.workflows.databases.mysql.connection import open_session
from lockd.workflows.event import ehive
from lockd.workflows.steps import Run, TryAgain, current_run
from tests.support.eventually import TIMEOUT_S, eventually, sleep_in_real_time
from tests.support.proxy import Proxy
from tests.workflows.databases.making import make_empty
from tests.workflows.databases.rich import create, described, rows
from tests.workflows.event.hives import Hive
from tests.workflows.handover import samples

TOKEN = "token-a"
SERVERS = ["mariadb", "mysql57", "mysql8"]
EACH = int(
    os.environ.get("PAUSE_EVERY", "8")
)  # Each pause takes two seconds. `make suite NAME=paused-swaps` tries every statement.
CHANGES = (b"CREATE", b"DROP", b"RENAME", b"ALTER", b"REPLACE", b"DELETE", b"LOCK")
TABLES = "CREATE TABLE gene (id INT) ENGINE=InnoDB; INSERT INTO gene VALUES ({0});"
OBJECTS = (
    TABLES
    + """
SET sql_mode = '';
CREATE VIEW genes AS SELECT id + {0} AS id FROM gene;
CREATE TRIGGER added BEFORE INSERT ON gene FOR EACH ROW SET NEW.id = {0};
CREATE PROCEDURE tidy() SELECT {0};
CREATE EVENT nightly ON SCHEDULE EVERY 1 WEEK DISABLE DO SELECT {0};
"""
)


class Job:
    """Runs a function in a thread, with the lease that the test gives it."""

    def __init__(self, pool):
        self._pool = pool
        self.lockd = None
        self.spec = {}
        self.remaining = 600.0
        self.halted = False
        self.is_awake = threading.Event()
        self.is_awake.set()
        self._renewed = threading.Event()

    def start(self, action, *arguments):
        def run():
            previous = current_run.set(cast(Run, self))
            try:
                return action(*arguments)
            finally:
                current_run.reset(previous)

        return self._pool.submit(run)

    def lease_remaining(self):
        assert self.is_awake.wait(TIMEOUT_S)
        remaining = self.remaining
        if remaining < 600:
            self._renewed.set()
        return remaining

    def recording(self, name, key, keep):
        return nullcontext(lambda: None)

    def is_halted(self):
        return self.halted

    def pause(self):
        """Makes the lease short, and then stops every thread that reads it, so the job tells the server nothing."""
        self._renewed.clear()
        self.remaining = kill_switch.MARGIN_S + 1
        assert self._renewed.wait(TIMEOUT_S)
        self.is_awake.clear()

    def resume(self, remaining=0.0):
        self.remaining = remaining
        self.is_awake.set()


@pytest.fixture
def job():
    with ThreadPoolExecutor() as pool:
        job = Job(pool)
        yield job
        job.resume()


def waiting(server):
    """Returns the statements that are waiting for another session."""
    query = "SELECT INFO FROM information_schema.PROCESSLIST WHERE STATE LIKE 'Waiting for %%lock'"
    with open_session(server.location) as execute:
        return [statement for (statement,) in execute(query + " OR INFO LIKE %s", "SELECT job.%FOR UPDATE")]


def until_nothing_waits(server):
    eventually(lambda: not waiting(server), every_s=0.25)


def pause_until_the_server_gives_up(job, server):
    eventually(lambda: waiting(server))
    job.pause()
    until_nothing_waits(server)


@contextmanager
def reading(database, table="gene"):
    with open_session(database) as reader:
        reader("BEGIN")
        reader(f"SELECT * FROM {table}")
        yield


@pytest.fixture(autouse=True)
def without_timeout(monkeypatch):
    """Lets a statement keep waiting for its tables, so that only the end of the lease can stop it."""
    for name in ("TABLE_WAIT_S", "STATEMENT_WAIT_S"):
        monkeypatch.setattr(exclusive, name, 3000)


def ready_to_swap(server, new_name, script=TABLES):
    source, target = (create(server.with_name(new_name()), script.format(number)) for number in (2, 1))
    databases.copy(source, target, TOKEN)
    return target


@pytest.mark.parametrize("kind", SERVERS)
@pytest.mark.parametrize("action", ["replace", "restore", "drop"])
def test_server_ends_the_waiting_statement_of_a_paused_job(request, kind, action, new_name, job):
    target = ready_to_swap(request.getfixturevalue(kind), new_name)
    if action == "restore":
        databases.replace(target, TOKEN)
    with reading(target):
        result = job.start(getattr(databases, action), target, *([] if action == "drop" else [TOKEN]))
        pause_until_the_server_gives_up(job, target)
    job.resume()
    assert isinstance(result.exception(TIMEOUT_S), TryAgain)
    assert rows(target, "SELECT id FROM gene") == [(2 if action == "restore" else 1,)]


@pytest.mark.slow
@pytest.mark.parametrize("kind", SERVERS)
@pytest.mark.parametrize("action", [databases.replace, databases.restore, databases.finalize])
def test_target_does_not_change_after_a_pause_at_any_statement(request, kind, action, new_name, job, monkeypatch):
    server, query = request.getfixturevalue(kind), connections._MySQLConnection.query
    source, target = (create(server.with_name(new_name()), OBJECTS.format(number)) for number in (2, 1))
    former, left, blocker = described(target), 0, ExitStack()

    def query_behind_a_backup(connection, statement, *options):
        nonlocal left
        text = statement if isinstance(statement, bytes) else statement.encode()
        if current_run.get() and text.startswith(CHANGES):
            left -= 1
            if left == -1:
                blocker.enter_context(open_session(server))("FLUSH TABLES WITH READ LOCK")
        return query(connection, statement, *options)

    monkeypatch.setattr(connections._MySQLConnection, "query", query_behind_a_backup)
    for number in itertools.count(random.randrange(min(4, EACH) if action is databases.finalize else EACH), EACH):
        databases.copy(source, target, TOKEN)
        if action is not databases.replace:
            databases.replace(target, TOKEN)
        left = number
        job.resume(600.0)
        with blocker:
            result = job.start(action, target, TOKEN)
            eventually(lambda: result.done() or (left < 0 and waiting(server)))  # noqa: B023 - called at once
            if result.done():
                result.result()
                break
            pause_until_the_server_gives_up(job, server)
            seen = described(target)
        job.resume()
        assert isinstance(result.exception(TIMEOUT_S), TryAgain)
        assert described(target) == seen
        action(target, TOKEN)
        assert described(target) == (former if action is databases.restore else described(source))
        databases.restore(target, TOKEN)


@pytest.mark.parametrize("kind", SERVERS)
def test_swap_waits_for_a_reader_as_long_as_its_lease_is_renewed(request, kind, new_name, job, monkeypatch):
    target = ready_to_swap(request.getfixturevalue(kind), new_name)
    with reading(target):
        result = job.start(databases.replace, target, TOKEN)
        eventually(lambda: waiting(target))
        sleep_in_real_time(3 * kill_switch.RENEWAL_INTERVAL_S)
        assert not result.done()
    result.result(TIMEOUT_S)
    assert rows(target, "SELECT id FROM gene") == [(2,)]
    eventually(lambda: len(rows(target, "SHOW PROCESSLIST")) == 1 + (kind == "mysql8"))  # MySQL 8 lists its scheduler.


def test_server_ends_the_statement_of_a_job_that_cannot_renew_its_lease(mariadb, new_name, job):
    target = ready_to_swap(mariadb, new_name)
    with reading(target):
        result = job.start(databases.replace, target, TOKEN)
        eventually(lambda: waiting(target))
        job.pause()
        job.resume(kill_switch.MARGIN_S)
        assert isinstance(result.exception(TIMEOUT_S), TryAgain)
        assert not waiting(target)


def test_no_statement_is_left_waiting_when_a_job_that_was_cut_off_raises(mariadb, new_name, job, monkeypatch):
    monkeypatch.setattr(kill_switch, "READ_TIMEOUT_S", 2)
    monkeypatch.setattr(connections, "INTERRUPT_TIMEOUT_S", 1)
    database = create(mariadb.with_name(new_name()), TABLES.format(1))
    is_shortened = threading.Event()

    def note_the_short_timeout(switch, renew=kill_switch.KillSwitch._renew):
        before = switch._deadline
        is_renewed = renew(switch)
        if switch._deadline < before:
            is_shortened.set()
        return is_renewed

    monkeypatch.setattr(kill_switch.KillSwitch, "_renew", note_the_short_timeout)
    with Proxy(mariadb.port) as proxy, reading(database):
        result = job.start(databases.drop, changed(database, port=proxy.port))
        eventually(lambda: waiting(database))
        job.pause()
        assert is_shortened.wait(TIMEOUT_S)  # Otherwise the server would wait for half a minute.
        with proxy.blocked():
            job.halted = True
            job.resume(kill_switch.MARGIN_S + 1)
            assert isinstance(result.exception(TIMEOUT_S), TryAgain)
            until_nothing_waits(database)
    assert databases.tables(database) == ["gene"]


@pytest.mark.parametrize(("is_lost", "waited"), [(False, 5), (True, kill_switch.TIMEOUT_MAX_S)])
def test_job_that_is_cut_off_waits_for_the_last_timeout_that_the_server_has_confirmed(monkeypatch, is_lost, waited):
    clock, connection = Mock(monotonic=lambda: 0.0), MagicMock()
    monkeypatch.setattr(kill_switch, "time", clock)
    monkeypatch.setattr(kill_switch.KillSwitch, "_keep", lambda _self: None)
    monkeypatch.setattr(kill_switch.KillSwitch, "_id_of", lambda _self, _connection: 1)
    switch = kill_switch.KillSwitch(connection, lambda **_options: connection, iter([600, 5]).__next__)
    cut_off = pymysql.err.OperationalError()
    connection.cursor().execute.side_effect = [cut_off if is_lost else 0, cut_off]
    with suppress(pymysql.err.Error):
        switch._renew()  # A break has shortened the lease.
    switch.close()
    clock.sleep.assert_called_once_with(waited)


def test_statement_is_ended_if_someone_kills_the_connection_that_watches_it(mariadb, new_name, job):
    target = ready_to_swap(mariadb, new_name)
    with reading(target), open_session(mariadb) as admin:
        result = job.start(databases.replace, target, TOKEN)
        eventually(lambda: waiting(target))
        [(killer,)] = admin("SELECT ID FROM information_schema.PROCESSLIST WHERE STATE = 'User lock'")
        admin(f"KILL {killer}")
        assert isinstance(result.exception(TIMEOUT_S), TryAgain)
        assert not waiting(target)


def test_metadata_are_not_recorded_after_the_lease(mariadb, new_name, job, tmp_path):
    store, database = make_empty(mariadb.with_name(new_name())), samples.sqlite(tmp_path / f"{samples.CORE}.db")
    metadata.load(store, database, token="first", release=100)
    with open_session(store) as other:
        other("LOCK TABLES lockd_loads READ")
        result = job.start(lambda: metadata.load(store, database, token="second", release=100))
        pause_until_the_server_gives_up(job, store)
    job.resume()
    assert isinstance(result.exception(TIMEOUT_S), TryAgain)
    assert rows(store, "SELECT token FROM lockd_loads") == [("first",)]


@pytest.mark.parametrize("reason", ["paused", "halted"])
def test_ehive_job_is_not_started_after_its_run_has_ended(mariadb, new_name, job, reason):
    hive = Hive(make_empty(mariadb.with_name(new_name())))
    [id] = ehive.add(hive.address, [("dump_dna", {})])
    with open_session(hive.address) as other:
        other("BEGIN")
        other("SELECT * FROM job LOCK IN SHARE MODE")
        result = job.start(ehive.start, hive.address, id)
        if reason == "paused":
            pause_until_the_server_gives_up(job, mariadb)
            job.resume()
        else:
            eventually(lambda: waiting(mariadb))
            job.halted = True
        assert isinstance(result.exception(TIMEOUT_S), TryAgain)
        assert not waiting(mariadb)
    assert hive.jobs() == {id: "SEMAPHORED"}


def test_sqlite_transaction_is_not_committed_after_the_lease(job, tmp_path):
    database = samples.sqlite(tmp_path / "a.db", genes=3)

    def delete():
        with databases.connected(database, write=True) as connection:
            connection.exec_driver_sql("DELETE FROM gene")

    with closing(sqlite3.connect(database.path)) as reader:
        reader.execute("BEGIN")
        reader.execute("SELECT * FROM gene").fetchall()
        result = job.start(delete)
        sleep_in_real_time(0.2)
        job.remaining = 0.0
    assert isinstance(result.exception(TIMEOUT_S), TryAgain)
    assert samples.genes(database) == 3


def test_kill_switch_is_set_to_fire_before_the_lease_ends(mariadb):
    lease = 20
    with ExitStack() as stack:
        watched = stack.enter_context(closing(connections.raw_connection(mariadb)))
        stack.enter_context(patch.object(kill_switch, "RENEWAL_INTERVAL_S", 3000))
        switch = kill_switch.KillSwitch(watched, partial(connections.raw_connection, mariadb), lambda: lease)
        stack.callback(switch.close)
        switch._keeper.execute("SELECT @@wait_timeout")
        assert switch._keeper.fetchone()[0] < lease - 1


def test_kill_switch_refuses_a_connection_that_has_reached_another_server(mariadb):
    elsewhere = MagicMock()
    elsewhere.cursor().__enter__().fetchone.return_value = (0, None)  # That server does not see the keeper's lock.
    with pytest.raises(TryAgain, match="different database servers"):
        kill_switch.KillSwitch(elsewhere, partial(connections.raw_connection, mariadb), lambda: 600).close()


def test_kill_switch_refuses_a_lease_that_is_too_short_to_arm_it(mariadb):
    connect = partial(connections.raw_connection, mariadb)
    with closing(connect()) as watched, pytest.raises(TryAgain, match="not renewed in time"):
        kill_switch.KillSwitch(watched, connect, lambda: kill_switch.MARGIN_S).close()
