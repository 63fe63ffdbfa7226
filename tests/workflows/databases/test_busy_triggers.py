"""Tests that a swap leaves the triggers of a busy target alone, since a write without them would corrupt it."""

import pytest

from lockd.workflows import databases
from lockd.workflows.databases.mysql import exclusive, swap
from lockd.workflows.databases.mysql.connection import open_session
from lockd.workflows.steps import TryAgain
from tests.workflows.databases.rich import create

SCHEMA = """
CREATE TABLE gene (id INT);
CREATE TABLE exon (id INT);
CREATE TRIGGER added BEFORE INSERT ON gene FOR EACH ROW SET NEW.id = 1;
"""


def test_swap_drops_no_trigger_while_another_table_is_in_use(mariadb, new_name, monkeypatch):
    source, target = (create(mariadb.with_name(new_name()), SCHEMA) for _ in range(2))
    databases.copy(source, target, "job")
    monkeypatch.setattr(exclusive, "IN_USE_S", 1)
    monkeypatch.setattr(exclusive, "TABLE_WAIT_S", 1)
    monkeypatch.setattr(swap, "drop_objects", lambda *_: pytest.fail("the swap drops the triggers"))
    with open_session(target) as reader:
        reader("BEGIN")
        reader("SELECT * FROM exon")
        with pytest.raises(TryAgain, match="others are using it"):
            databases.replace(target, "job")
    monkeypatch.undo()
    databases.restore(target, "job")


def test_target_with_triggers_and_two_engines_is_replaced_under_gtid_consistency(mysql8, new_name):
    schema = SCHEMA + "CREATE TABLE meta (id INT) ENGINE=MyISAM;"
    source = create(mysql8.with_name(new_name()), schema + "INSERT INTO exon VALUES (7);")
    target = create(mysql8.with_name(new_name()), schema)
    with open_session(target) as execute:
        ((former,),) = execute("SELECT @@enforce_gtid_consistency")
        execute("SET GLOBAL enforce_gtid_consistency = ON")
        try:
            databases.copy(source, target, "job")
            databases.replace(target, "job")
            databases.finalize(target, "job")
        finally:
            execute("SET GLOBAL enforce_gtid_consistency = %s", former)
        assert execute("SELECT id FROM exon") == [(7,)]
