"""Tests that a MariaDB target ends with all its former or all its new objects, wherever its swap breaks off."""

from contextlib import contextmanager
from unittest.mock import Mock

import pymysql
import pytest

from lockd.workflows import databases
from lockd.workflows.databases import finalize, replace, restore
from lockd.workflows.databases.mysql import swap
from lockd.workflows.databases.mysql.connection import copy_session, first_column, open_session
from lockd.workflows.databases.preflight import CopyOptions
from lockd.workflows.steps import Failed, Stopped, TryAgain

FORMER = {"old_table", "both_kinds", "old_trigger"}
NEW = {"new_view", "both_kinds", "new_trigger"}


def create(address, *statements):
    with open_session(address.location) as execute:
        for statement in (f"CREATE DATABASE {address.name}", f"USE {address.name}", *statements):
            execute(statement)
    return address


def objects(address):
    with open_session(address) as execute:
        return {*first_column(execute, "SHOW TABLES"), *first_column(execute, "SHOW TRIGGERS")}


@pytest.fixture
def target(mariadb, new_name):
    """Yields a target with the FORMER objects, beside which a copy with the NEW ones is ready."""
    target = create(
        mariadb.with_name(new_name()),
        "CREATE TABLE old_table (id INT)",
        "CREATE VIEW both_kinds AS SELECT id FROM old_table",
        "CREATE TRIGGER old_trigger BEFORE INSERT ON old_table FOR EACH ROW SET NEW.id = 1",
    )
    create(
        databases.scratch(target, "job"),
        "CREATE TABLE both_kinds (id INT)",
        "CREATE VIEW new_view AS SELECT id FROM both_kinds",
        "CREATE TRIGGER new_trigger BEFORE INSERT ON both_kinds FOR EACH ROW SET NEW.id = 2",
    )
    yield target
    databases.restore_all(target)


@contextmanager
def intercepting(words, error=None):
    """Keeps the statements of a swap that contain these words from the server, and raises `error` if there is one."""

    @contextmanager
    def session(server, **options):
        with copy_session(server, **options) as execute:

            def intercept(statement, *values, **keywords):
                if words not in str(statement):
                    return execute(statement, *values, **keywords)
                if error:
                    raise error
                return ()

            yield intercept

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(swap, "copy_session", session)
        yield


@pytest.mark.parametrize(
    ("interrupted", "before", "resumed", "expected"),
    [
        (replace, "RENAME TABLE", replace, NEW),
        (replace, "RENAME TABLE", restore, FORMER),
        (replace, "DROP VIEW", replace, NEW),
        (replace, "DROP VIEW", finalize, NEW),
        (restore, "DROP VIEW", restore, FORMER),
        (finalize, "DROP DATABASE", restore, NEW),
    ],
)
def test_next_operation_completes_the_target(target, interrupted, before, resumed, expected):
    if interrupted is not replace:
        replace(target, "job")
    with intercepting(before, Stopped), pytest.raises(Stopped):
        interrupted(target, "job")
    resumed(target, "job")
    assert objects(target) == expected


def test_target_gets_its_triggers_back_if_the_server_refuses_the_swap(target):
    with intercepting("RENAME TABLE", pymysql.err.OperationalError(1142, "denied")), pytest.raises(Failed):
        replace(target, "job")
    assert objects(target) == FORMER
    with intercepting("DROP TRIGGER", AssertionError("the rollback touches an intact target")):
        restore(target, "job")


@pytest.mark.parametrize("error", [None, pymysql.err.OperationalError(1142, "denied")], ids=["lost", "refused"])
def test_swap_fails_if_a_trigger_does_not_reach_the_target(target, error):
    with intercepting("SET NEW.id = 2", error), pytest.raises(Failed, match="new_trigger"):
        replace(target, "job")


def test_rollback_keeps_the_copy_after_its_lock_was_lost(target):
    def check():
        raise Stopped("the lock was lost")

    with pytest.raises(Stopped):
        restore(target, "job", check)
    assert databases.exists(databases.scratch(target, "job"))


def test_copy_of_another_service_that_failed_its_verification_is_never_swapped_in(target, new_name):
    source = create(target.with_name(new_name()), "CREATE TABLE other (id INT)")
    expected = databases.fingerprint_of(source)
    with pytest.raises(Failed, match="differs"):
        databases.verify_external(source, target, "job", expected, CopyOptions(), lambda: None)
    with pytest.raises(TryAgain, match="has not been verified"):
        replace(target, "job")


def test_rollback_ends_only_the_connections_to_its_copy(target):
    with open_session(target) as reader, open_session(databases.scratch(target, "job")) as stale:
        stale("BEGIN")
        stale("SELECT * FROM both_kinds")
        restore(target, "job")
        assert first_column(reader, "SELECT 1") == ["1"]
    assert not databases.exists(databases.scratch(target, "job"))


def test_second_swap_of_a_target_waits_for_the_first(target, monkeypatch):
    def check():
        with monkeypatch.context() as patch, pytest.raises(TryAgain, match="another copy is being swapped in"):
            patch.setattr(swap, "SWAP_LOCK_S", 0)
            restore(target, "other")

    replace(target, "job", check)


def test_target_that_another_database_refers_to_is_not_replaced(mariadb, new_name):
    source, target = (create(mariadb.with_name(new_name()), "CREATE TABLE gene (id INT PRIMARY KEY)") for _ in range(2))
    create(
        mariadb.with_name(new_name()),
        f"CREATE TABLE exon (id INT, FOREIGN KEY (id) REFERENCES {target.name}.gene (id))",
    )
    with pytest.raises(Failed, match="foreign key"):
        databases.copy(source, target, "job")


def test_rollback_keeps_a_new_target_that_has_been_filled_since_its_swap_broke_off(mariadb, new_name):
    target = mariadb.with_name(new_name())
    create(databases.scratch(target, "job"), "CREATE TABLE copied (id INT)")
    with intercepting("RENAME TABLE", Stopped), pytest.raises(Stopped):
        replace(target, "job")
    with open_session(target) as execute:
        execute("CREATE TABLE loaded_by_hand (id INT)")
    restore(target, "job")
    assert objects(target) == {"loaded_by_hand"}


def test_rollback_of_a_resumed_swap_restores_the_triggers_that_the_first_attempt_dropped(target):
    with intercepting("RENAME TABLE", Stopped), pytest.raises(Stopped):
        replace(target, "job")
    replace(target, "job")
    restore(target, "job")
    assert objects(target) == FORMER


def test_finalizing_an_incomplete_swap_keeps_what_its_rollback_needs(target):
    with intercepting("RENAME TABLE", Stopped), pytest.raises(Stopped):
        replace(target, "job")
    finalize(target, "job")
    restore(target, "job")
    assert objects(target) == FORMER


def test_swap_that_breaks_off_while_it_reads_the_targets_objects_can_be_rolled_back(target):
    with intercepting("`old_trigger`", Stopped), pytest.raises(Stopped):
        replace(target, "job")
    restore(target, "job")
    assert objects(target) == FORMER


def test_copy_stays_unverified_until_its_objects_are_recorded(target, monkeypatch):
    copy = databases.scratch(target, "job")
    swap.mark_unverified(copy)
    with monkeypatch.context() as patch, pytest.raises(Stopped):
        patch.setattr(swap, "_note", Mock(side_effect=Stopped))
        swap.mark_verified(copy, "latin1_swedish_ci", [])
    with pytest.raises(TryAgain, match="has not been verified"):
        replace(target, "job")
