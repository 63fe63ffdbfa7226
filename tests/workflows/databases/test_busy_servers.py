"""Tests that a copy does not hold up the readers of its target, and writes no filler to a binary log."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace as changed

import pytest

from lockd.workflows import databases
from lockd.workflows.databases.heartbeat import Heartbeat
from lockd.workflows.databases.mysql import exclusive, room, swap
from lockd.workflows.databases.mysql.connection import open_session
from tests.support.eventually import TIMEOUT_S
from tests.workflows.databases.making import make_empty
from tests.workflows.databases.rich import create, described, rows

TOKEN = "token-a"
SERVERS = ["mariadb", "mysql57", "mysql8"]
TABLES = "CREATE TABLE gene (id INT) ENGINE=MyISAM; INSERT INTO gene VALUES ({0}); CREATE TABLE xref (id INT);"
TRIGGER = "SET sql_mode = ''; CREATE TRIGGER added BEFORE INSERT ON gene FOR EACH ROW SET NEW.id = {0};"


class Pauses:
    """Keeps a session in its pause between two attempts, until the test lets it go on."""

    def __init__(self, monkeypatch):
        self.began, self.may_end = threading.Event(), threading.Event()
        monkeypatch.setattr(exclusive.Session, "_pause", self._pause)

    def _pause(self, _seconds):
        self.began.set()
        assert self.may_end.wait(TIMEOUT_S)


@pytest.fixture
def pauses(monkeypatch):
    monkeypatch.setattr(exclusive, "STATEMENT_WAIT_S", 0.1)
    return Pauses(monkeypatch)


@contextmanager
def forgotten_transaction(database):
    with open_session(database) as reader:
        reader("BEGIN")
        reader("SELECT * FROM xref")
        yield reader


def ready_to_swap(server, new_name, script):
    source, target = (create(server.with_name(new_name()), script.format(number)) for number in (2, 1))
    databases.copy(source, target, TOKEN)
    return target


@pytest.mark.parametrize("kind", SERVERS)
@pytest.mark.parametrize(
    ("action", "script", "before", "after"),
    [("replace", TABLES, 1, 2), ("replace", TABLES + TRIGGER, 1, 2), ("restore", TABLES, 2, 1), ("drop", TABLES, 1, 0)],
    ids=["swap", "swap with triggers", "rollback", "drop"],
)
def test_statement_that_waits_for_one_table_gives_way_to_readers_and_is_repeated(
    request, kind, action, script, before, after, new_name, pauses, monkeypatch
):
    monkeypatch.setattr(exclusive, "TABLE_WAIT_S", 3000)  # This limit starts again for each table, so it is not enough.
    target = ready_to_swap(request.getfixturevalue(kind), new_name, script)
    if action == "restore":
        databases.replace(target, TOKEN)
    former = described(target)
    with ThreadPoolExecutor() as pool:
        with forgotten_transaction(target):
            result = pool.submit(getattr(databases, action), target, *([] if action == "drop" else [TOKEN]))
            assert pauses.began.wait(TIMEOUT_S)
            assert rows(target, "SELECT id FROM gene") == [(before,)]
            found = described(target)
        pauses.may_end.set()
        result.result(TIMEOUT_S)
    if (action, kind) == ("drop", "mysql57"):  # It deletes the file with the default collation before it waits.
        del found["default"], former["default"]
    assert found == former
    assert rows(target, "SELECT id FROM gene") == [(after,)] if after else not databases.exists(target)


def test_server_ends_a_waiting_statement_by_itself(mariadb, new_name, pauses, monkeypatch):
    monkeypatch.setattr(exclusive, "STATEMENT_WAIT_S", 3000)
    monkeypatch.setattr(exclusive, "TABLE_WAIT_S", 1)
    database = create(mariadb.with_name(new_name()), TABLES.format(1))
    with ThreadPoolExecutor() as pool:
        with forgotten_transaction(database):
            result = pool.submit(databases.drop, database)
            assert pauses.began.wait(TIMEOUT_S)
        pauses.may_end.set()
        assert result.result(TIMEOUT_S)


@pytest.mark.parametrize("kind", SERVERS)
def test_target_gets_its_triggers_back_if_a_reader_arrives_just_before_the_swap(
    request, kind, new_name, pauses, monkeypatch
):
    target = ready_to_swap(request.getfixturevalue(kind), new_name, TABLES + TRIGGER)
    former, renaming = described(target), swap._renaming
    with ThreadPoolExecutor() as pool:
        with open_session(target) as reader:

            def read_first(*arguments):
                if not pauses.began.is_set():
                    reader("BEGIN")
                    reader("SELECT * FROM xref")
                return renaming(*arguments)

            monkeypatch.setattr(swap, "_renaming", read_first)
            result = pool.submit(databases.replace, target, TOKEN)
            assert pauses.began.wait(TIMEOUT_S)
            assert described(target) == former
        pauses.may_end.set()
        result.result(TIMEOUT_S)
    assert rows(target, "SELECT id FROM gene") == [(2,)]
    assert described(target) != former


def test_drop_does_not_go_on_once_its_check_fails_between_attempts(mariadb, new_name, monkeypatch):
    monkeypatch.setattr(exclusive, "STATEMENT_WAIT_S", 0.1)
    monkeypatch.setattr(exclusive, "PAUSE_MIN_S", 0)
    database, answers = create(mariadb.with_name(new_name()), TABLES.format(1)), [None]
    with forgotten_transaction(database), pytest.raises(IndexError):
        databases.drop(database, answers.pop)
    assert databases.tables(database) == ["gene", "xref"]


@pytest.mark.parametrize("is_admin", [False, True])
def test_check_of_free_space_writes_nothing_to_the_binary_log(mysql8, new_name, is_admin):
    database, beats = make_empty(mysql8.with_name(new_name())), []
    with open_session(mysql8) as root:
        root(f"CREATE USER {database.name}")
        root(f"GRANT ALL ON {database.name}.* TO {database.name}")
        before = root("SHOW BINARY LOGS")
        user = database if is_admin else changed(database, user=database.name)
        room.wait_for_room(user, 1 << 20, Heartbeat(lambda: beats.append(1), every=0))
        assert root("SHOW BINARY LOGS") == before
    assert bool(beats) == is_admin
