"""Tests that verification accepts what two servers merely spell differently, and nothing that means something else."""

import pytest

from lockd.workflows.databases import copy, replace, restore
from lockd.workflows.databases.fingerprint import CopyDiffers, SourceChanged
from lockd.workflows.databases.heartbeat import Heartbeat
from lockd.workflows.databases.mysql.connection import open_session
from lockd.workflows.databases.mysql.object_comparison import object_differences
from lockd.workflows.databases.mysql.objects import StoredObject
from lockd.workflows.databases.preflight import CopyOptions, check_copy
from lockd.workflows.databases.swap import plan_mysql_copy
from tests.workflows.databases.rich import create, rows

TOKEN = "token"


def filled(source, target):
    job = plan_mysql_copy(source, target, TOKEN, None, CopyOptions(), Heartbeat())
    job.fill()
    return job


def change(database, *statements):
    with open_session(database) as execute:
        for statement in statements:
            execute(statement)


def test_default_collation_of_mysql57_is_kept_on_mysql8(mysql57, mysql8, new_name):
    script = """CREATE TABLE a (title TEXT CHARSET utf8mb4); CREATE TABLE b (title TEXT) CHARSET utf8mb4;
        CREATE FUNCTION f(x TEXT CHARSET utf8mb4) RETURNS TEXT CHARSET utf8mb4 NO SQL RETURN COLLATION(x);
        INSERT INTO a VALUES (''); INSERT INTO b VALUES ('');"""
    source, target = create(mysql57.with_name(new_name()), script), mysql8.with_name(new_name())
    copy(source, target, TOKEN)
    replace(target, TOKEN)
    query = "SELECT COLLATION(a.title), COLLATION(b.title), f(''), COLLATION(f('')) FROM a, b"
    assert rows(target, query) == [("utf8mb4_general_ci",) * 4]


def test_check_copy_accepts_column_defaults_and_stored_programs_that_mariadb_reformats(mysql8, mariadb, new_name):
    script = r"""SET NAMES utf8mb4 COLLATE utf8mb4_general_ci;
        CREATE TABLE t (a TEXT DEFAULT ('x'), b INT DEFAULT (-5), c DATETIME DEFAULT (NOW()),
          d ENUM('a') CHARSET binary);
        CREATE FUNCTION f() RETURNS INT NO SQL RETURN LENGTH('it''s\n');
        CREATE TRIGGER g BEFORE INSERT ON t FOR EACH ROW SET NEW.a = 'it''s';"""
    assert check_copy(create(mysql8.with_name(new_name()), script), mariadb.with_name(new_name())).problems == []


def test_check_copy_names_the_ddl_clauses_that_the_target_server_would_ignore(mysql8, mariadb, new_name):
    script = """CREATE TABLE site (height INT, spot POINT SRID 3857, KEY unused (height) INVISIBLE,
        CONSTRAINT advisory CHECK (height < 9) NOT ENFORCED);"""
    source = create(mysql8.with_name(new_name()), script)
    check, column, index = check_copy(source, mariadb.with_name(new_name())).problems
    assert "check advisory of table site: (none) instead of (NOT ENFORCED)" in check
    assert "column spot of table site" in column
    assert "SRID 3857" in column
    assert "index unused of table site: (BTREE height) instead of (BTREE height INVISIBLE)" in index
    assert check_copy(source, mysql8.with_name(new_name())).problems == []


@pytest.mark.parametrize("key", ["(b) REFERENCES t (a)", "(c) REFERENCES t (a) ON DELETE CASCADE"])
def test_verification_of_a_mariadb_to_mysql_copy_detects_a_changed_foreign_key(mariadb, mysql8, new_name, key):
    script = """CREATE TABLE t (a INT PRIMARY KEY, b INT, KEY (b), c INT, KEY (c),
        CONSTRAINT parent FOREIGN KEY (b) REFERENCES t (a) ON DELETE CASCADE ON UPDATE NO ACTION);"""
    job = filled(create(mariadb.with_name(new_name()), script), mysql8.with_name(new_name()))
    job.verify()
    change(
        job.scratch, "ALTER TABLE t DROP FOREIGN KEY parent", f"ALTER TABLE t ADD CONSTRAINT parent FOREIGN KEY {key}"
    )
    with pytest.raises(CopyDiffers, match="foreign key parent of table t"):
        job.verify()


PRICES = """CREATE TABLE t (id INT, j JSON); INSERT INTO t VALUES (2, NULL),
    (1, JSON_OBJECT('price', 7.250, 'whole', 3.00, 'count', 1, 'text', '1.50', 'day', DATE '2020-01-02'));"""


@pytest.mark.parametrize(
    "damage",
    [
        "id = id + 1",
        "j = JSON_SET(j, '$.price', 7.250000000000001)",
        "j = JSON_SET(j, '$.text', '1.5')",
        "j = IFNULL(j, 'null')",
    ],
)
def test_copy_verification_detects_a_changed_number_in_a_json_column(mysql8, new_name, damage):
    job = filled(create(mysql8.with_name(new_name()), PRICES), mysql8.with_name(new_name()))
    job.verify()
    change(job.scratch, f"UPDATE t SET {damage}")
    with pytest.raises(CopyDiffers, match="table t has different values"):
        job.verify()
    change(job.source, f"UPDATE t SET {damage}")
    with pytest.raises(SourceChanged):
        job.verify()


def test_copy_verification_detects_a_json_integer_that_changed_to_a_double(mysql8, new_name):
    job = filled(create(mysql8.with_name(new_name()), PRICES), mysql8.with_name(new_name()))
    # MySQL would skip a direct update from 1 to 1.0.
    change(job.scratch, *(f"UPDATE t SET j = JSON_SET(j, '$.count', {value})" for value in ("2", "1e0")))
    with pytest.raises(CopyDiffers, match="different values in j"):
        job.verify()


def test_json_numbers_are_copied_between_mysql57_and_mysql8(mysql57, mysql8, new_name):
    for one, other in ((mysql57, mysql8), (mysql8, mysql57)):
        job = filled(create(one.with_name(new_name()), PRICES), other.with_name(new_name()))
        job.verify()
        assert rows(job.scratch, "SELECT id FROM t WHERE j->'$.price' = 7.25") == [(1,)]


def test_json_decimal_that_would_lose_digits_is_refused(mysql8, new_name):
    script = "CREATE TABLE t (j JSON); INSERT INTO t VALUES (JSON_ARRAY(0.12345678901234567890123));"
    target = mysql8.with_name(new_name())
    with pytest.raises(CopyDiffers, match="different values in j"):
        copy(create(mysql8.with_name(new_name()), script), target, TOKEN)
    restore(target, TOKEN)


def stored(definition):
    kind, name, *_ = definition.split()
    return StoredObject(kind, name, "a@b", "DEFINER", "", f"CREATE DEFINER=`a`@`b` {definition}")


FUNCTION = "FUNCTION f (x INT) RETURNS int(11)\n    DETERMINISTIC\nRETURN (x + 1) * LENGTH(_latin1'a')"
TRIGGER = "TRIGGER g BEFORE INSERT ON t FOR EACH ROW SET NEW.a = 1"


@pytest.mark.parametrize(
    ("definition", "old", "new", "is_same"),
    [
        (FUNCTION, "int(11)", "int", True),
        (FUNCTION, "int(11)", "bigint", False),
        (FUNCTION, "x INT", "x TINYINT", False),
        (FUNCTION, "DETERMINISTIC", "NO SQL", False),
        (FUNCTION, "(x + 1)", "x + 1", False),
        (FUNCTION, "_latin1", "_utf16", False),
        (TRIGGER, "INSERT ON t", "insert on `t`", True),
        (TRIGGER, "BEFORE", "AFTER", False),
        (TRIGGER, "ON t", "ON T", False),
        (TRIGGER, "= 1", "= 2", False),
    ],
)
def test_copy_verification_ignores_only_cosmetic_differences_in_stored_functions_and_triggers(
    definition, old, new, is_same
):
    found = object_differences([stored(definition)], [stored(definition.replace(old, new))], {}, same_version=False)
    assert (not list(found)) == is_same


def test_schema_comparison_reports_a_different_trigger_firing_order():
    triggers = [stored(TRIGGER), stored(TRIGGER.replace(" g ", " h "))]
    assert "trigger g has a different firing order" in object_differences(triggers, triggers[::-1], {}, False)
