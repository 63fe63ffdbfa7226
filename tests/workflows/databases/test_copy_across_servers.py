"""Tests copies between MariaDB, MySQL 5.7 and MySQL 8."""

import os
import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace as changed
from pathlib import Path

import pytest
from hypothesis import HealthCheck, Phase, event, given, settings
from hypothesis import strategies as st

from lockd.workflows.databases import Address, copy, drop, finalize, fingerprint_of, replace, restore
from lockd.workflows.databases.connections import quoted
from lockd.workflows.databases.fingerprint import CopyDiffers
from lockd.workflows.databases.heartbeat import Heartbeat
from lockd.workflows.databases.mysql.connection import first_column, open_session, version_of
from lockd.workflows.databases.preflight import CopyOptions, check_copy
from lockd.workflows.databases.swap import plan_mysql_copy
from lockd.workflows.steps import Failed
from tests.workflows import mysql_server
from tests.workflows.databases.random_databases import DAMAGES, DATABASES, build, dump
from tests.workflows.databases.rich import create, rows

TOKEN = "token"
EXAMPLES = int(
    os.environ.get("COPY_EXAMPLES", "0")
)  # `make suite NAME=database-copies` sets it. Otherwise a few fixed examples run.
PORTABLE = "COLLATE utf8mb4_general_ci"
COMMON = r"""
SET NAMES utf8mb4 COLLATE utf8mb4_general_ci;
CREATE TABLE gene (id INT(10) UNSIGNED AUTO_INCREMENT PRIMARY KEY, name VARCHAR(20) NOT NULL DEFAULT '' COMMENT 'é',
  score FLOAT, evalue DOUBLE, first INT DEFAULT 0, last INT, size INT AS (last - first + 1), CHECK (last > 0),
  seen TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP ON UPDATE CURRENT_TIMESTAMP,
  UNIQUE KEY (name(5))) AUTO_INCREMENT=70;
INSERT INTO gene (name, score, evalue, last) VALUES ('a', 1e0 / 3, -1.2345678901234567e-300, 9);
CREATE TABLE exon (gene INT UNSIGNED, FOREIGN KEY (gene) REFERENCES gene (id));
CREATE TABLE part (id INT) ENGINE=MyISAM; INSERT INTO part VALUES (1);
CREATE TABLE whole (id INT) ENGINE=MERGE UNION=(part) INSERT_METHOD=LAST;
CREATE TABLE split (id INT) PARTITION BY HASH (id) PARTITIONS 2; INSERT INTO split VALUES (1), (2);
CREATE FUNCTION twice(n DECIMAL(5,1)) RETURNS INT DETERMINISTIC COMMENT 'doubles' RETURN n * 2;
CREATE PROCEDURE count_genes() SELECT COUNT(*) FROM gene;
CREATE VIEW sizes AS SELECT twice(size) AS size, CONCAT(name, 'é') AS name FROM gene WHERE last > 1 AND first < 5;
CREATE TRIGGER added AFTER INSERT ON gene FOR EACH ROW INSERT INTO exon VALUES (NEW.id);
CREATE EVENT tidy ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' DO DELETE FROM exon;
"""


PAIRS = ["mariadb-mariadb", "mariadb-mysql8", "mysql8-mariadb", "mysql8-mysql8", "mysql57-mysql57", "mysql57-mysql8"]
RARE_PAIRS = ["mysql57-mariadb", "mariadb-mysql57", "mysql8-mysql57"]


@pytest.fixture(params=PAIRS + RARE_PAIRS if EXAMPLES else PAIRS)
def servers(request: pytest.FixtureRequest) -> list[Address]:
    return [request.getfixturevalue(name) for name in request.param.split("-")]


@settings(
    max_examples=EXAMPLES or 4,
    derandomize=not EXAMPLES,
    phases=[Phase.generate],
    suppress_health_check=list(HealthCheck),
)
@given(tables=DATABASES, damages=st.lists(DAMAGES, min_size=2, max_size=2))
def test_a_random_database_is_copied_exactly_and_any_damage_is_caught(servers, new_name, tables, damages):
    source, target = (server.with_name(new_name()) for server in servers)
    build(source, tables)
    assert check_copy(source, target).problems == []
    job = plan_mysql_copy(source, target, TOKEN, None, CopyOptions(), Heartbeat())
    job.fill()
    original = dump(source)
    if dump(job.scratch) != original:
        event("refused")
        assert source.port != target.port, "a copy within one version must succeed"
        assert "-0.0" in repr(original), "MySQL's negative zero is the only value here that MariaDB cannot store"
        with pytest.raises(CopyDiffers, match="has different values in"):
            job.verify()
    else:
        job.verify()
        replace(target, TOKEN)
        assert dump(target) == original
        restore(target, TOKEN)
        job.fill()
        table = quoted(tables[0].name)
        for damage in damages:
            with suppress(Failed), open_session(job.scratch) as execute:
                execute("SET sql_mode = ''")
                execute(
                    damage.format(table=table, column=quoted(first_column(execute, f"SHOW COLUMNS FROM {table}")[1]))
                )
            if dump(job.scratch) != original:
                event("damaged")
                with pytest.raises(CopyDiffers):
                    job.verify()
                break
    restore(target, TOKEN)
    drop(source)


def test_tables_views_and_routines_work_after_a_copy_to_another_server(
    servers: list[Address], new_name: Callable[[], str]
) -> None:
    source, target = (server.with_name(new_name()) for server in servers)
    create(source, COMMON, PORTABLE)
    for _ in range(2):  # The second copy replaces a target that has objects.
        copy(source, target, TOKEN)
        replace(target, TOKEN)
        finalize(target, TOKEN)
    assert dump(target)["gene"] == dump(source)["gene"]
    assert rows(target, "SELECT * FROM part") == rows(target, "SELECT * FROM whole") == [(1,)]
    assert rows(target, "SELECT * FROM sizes") == [(20, "aé")]
    assert rows(target, "CALL count_genes()") == [(1,)]
    assert [event[1] for event in rows(target, "SHOW EVENTS") if "ENABLED" in event] == ["tidy"]
    with open_session(target) as execute:
        execute("INSERT INTO gene (name, last) VALUES ('b', 1)")
    assert rows(target, "SELECT * FROM exon") == [(71,)]


def test_database_copy_keeps_column_defaults_that_the_server_prints_inexactly(servers: list[Address], new_name) -> None:
    source, target = (server.with_name(new_name()) for server in servers)
    script = """CREATE TABLE t (a VARCHAR(9) NOT NULL DEFAULT '😀''?', b CHAR(1) DEFAULT '?',
        c FLOAT NOT NULL DEFAULT -0.123456789, d FLOAT DEFAULT 1.2345678e30, e FLOAT DEFAULT 1.5);
        CREATE TABLE empty_myisam (a FLOAT NOT NULL DEFAULT 0, b CHAR(1) NOT NULL DEFAULT '?') ENGINE=MyISAM;
        CREATE TABLE filled LIKE empty_myisam; INSERT INTO filled () VALUES ();"""
    create(source, script, PORTABLE)
    copy(source, target, TOKEN)
    replace(target, TOKEN)
    for database in (source, target):
        with open_session(database) as execute:
            execute("INSERT INTO t () VALUES ()")
    assert dump(target) == dump(source)


def test_question_mark_in_a_mysql_enum_blocks_a_copy_only_if_it_may_be_a_garbled_character(mysql8, new_name) -> None:
    script = """CREATE TABLE t (used ENUM('a', '?'), bits SET('a', 'b', '?'), unused ENUM('a', '?'),
        emoji ENUM('a', '😀')); INSERT INTO t VALUES (2, 5, 1, 1);"""
    source, target = create(mysql8.with_name(new_name()), script, PORTABLE), mysql8.with_name(new_name())
    assert check_copy(source, target).problems == []
    with open_session(source) as execute:
        execute("CREATE USER label_reader")
        execute(f"GRANT SELECT ON {source.name}.* TO label_reader")
    unused, emoji = check_copy(changed(source, user="label_reader"), target).problems
    assert "t.unused may contain" in unused
    assert "t.emoji may contain" in emoji
    assert "GRANT CREATE TEMPORARY TABLES" in emoji


def test_mysql_client_copies_mysql8_types(mysql8: Address, new_name: Callable[[], str], monkeypatch) -> None:
    monkeypatch.setenv("PATH", str(mysql_server.PROGRAM.parent))
    source, target = mysql8.with_name(new_name()), mysql8.with_name(new_name())
    script = r"""
        CREATE TABLE t (j JSON, b BLOB, z DOUBLE, hidden INT INVISIBLE, e TEXT DEFAULT ('é'), KEY ((z + 1)));
        INSERT INTO t (j, b, z, hidden) VALUES ('{"é😀": [0.1, "\\n"]}', X'00FF0D0A', -0e0, 7), (NULL, '', 1, NULL);
    """
    create(source, script, "")
    copy(source, target, TOKEN)
    replace(target, TOKEN)
    assert dump(target) == dump(source)


def test_database_fingerprint_detects_a_change_despite_cached_mysql_statistics(
    mysql8: Address, new_name: Callable[[], str]
) -> None:
    source = create(mysql8.with_name(new_name()), "CREATE TABLE gene (id INT); INSERT INTO gene VALUES (1);")
    rows(source, "SHOW TABLE STATUS")
    before = fingerprint_of(source)
    with open_session(source) as execute:
        execute("UPDATE gene SET id = -5")
    assert fingerprint_of(source) != before


def test_check_copy_names_unsupported_features(mariadb: Address, mysql8: Address, new_name: Callable[[], str]) -> None:
    script = "CREATE TABLE t (j JSON); CREATE TABLE u (name CHAR(1) COLLATE utf8mb4_ja_0900_as_cs);"
    source = create(mysql8.with_name(new_name()), script, PORTABLE)
    collation, json, *_ = check_copy(source, mariadb.with_name(new_name())).problems
    assert "refuses table u: Unknown collation: 'utf8mb4_ja_0900_as_cs'" in collation
    assert "column j of table t: (longtext" in json
    script = """CREATE TABLE a (id INT) ENGINE=Aria; CREATE TABLE h (id INT) WITH SYSTEM VERSIONING;
        CREATE TABLE n (note TEXT DEFAULT 'none'); CREATE TABLE u (id UUID);"""
    source = create(mariadb.with_name(new_name()), script)
    engine, history, default, uuid = check_copy(source, mysql8.with_name(new_name())).problems
    assert "refuses table a: " in engine
    assert "refuses table h: Unknown system variable 'system_versioning_insert_history'" in history
    assert "column 'note' can't have a default value" in default
    assert "near 'uuid" in uuid


def test_database_copy_fails_if_the_target_server_alters_a_value(mariadb, mysql8, new_name) -> None:
    script = "CREATE TABLE t (id INT, score DOUBLE); INSERT INTO t VALUES (1, -0e0);"
    source = create(mysql8.with_name(new_name()), script, PORTABLE)
    with pytest.raises(CopyDiffers, match="table t has different values in score$"):
        copy(source, mariadb.with_name(new_name()), TOKEN)


def documented_privileges(user: str) -> str:
    """Returns the privileges on a database that the manual's table lists for the source's or the target's user."""
    manual = (Path(__file__).parents[3] / "docs" / "reference/workflow-rules.md").read_text()
    cells = re.findall(rf"(?m)^\| {user}\b[^|]*\|([^|]*)\| the ", manual)
    return ", ".join(dict.fromkeys(re.findall(r"`([A-Z ]+)`", "".join(cells))))


def test_documented_mysql_privileges_are_enough_to_copy_a_database(servers: list[Address], new_name) -> None:
    source, target = (server.with_name(new_name()) for server in servers)
    create(source, COMMON, PORTABLE)
    reader = changed(source, user=source.name, password="a\nb#")
    writer = changed(target, user=target.name, password="c")
    with open_session(source) as execute:
        execute(f"CREATE USER {reader.user}@'127.0.0.1' IDENTIFIED BY %s", reader.password)
        execute(f"GRANT {documented_privileges('source')} ON {source.name}.* TO {reader.user}@'127.0.0.1'")
        routines = "SHOW_ROUTINE ON *.*" if version_of(execute).series[0] == 8 else "SELECT ON mysql.proc"
        execute(f"GRANT {routines} TO {reader.user}@'127.0.0.1'")
    with open_session(target.location) as execute:
        execute(f"CREATE USER {writer.user}@'127.0.0.1' IDENTIFIED BY %s", writer.password)
        for pattern in (target.name, f"{target.name}_lockd_%"):
            execute(f"GRANT {documented_privileges('target')} ON `{pattern}`.* TO {writer.user}@'127.0.0.1'")
        execute("SET GLOBAL log_bin_trust_function_creators = 1")
        try:
            found = check_copy(reader, writer)
            assert (found.problems, [warning[:14] for warning in found.warnings]) == ([], ["On the target,"])
            for finish in (finalize, restore):  # The second copy replaces a target that has objects, and is undone.
                copy(reader, writer, TOKEN)
                replace(writer, TOKEN)
                finish(writer, TOKEN)
        finally:
            execute("SET GLOBAL log_bin_trust_function_creators = 0")
    assert rows(writer, "SELECT * FROM sizes") == [(20, "aé")]


def test_copy_precheck_reports_functions_and_triggers_that_mysql_binary_logging_forbids(
    mariadb, mysql8, new_name
) -> None:
    script = """
        CREATE TABLE t (id INT);
        CREATE FUNCTION undeclared() RETURNS INT RETURN 1;
        CREATE TRIGGER added BEFORE INSERT ON t FOR EACH ROW SET NEW.id = 1;
    """
    source = create(mariadb.with_name(new_name()), script)
    with open_session(mysql8) as execute:
        execute("CREATE USER staging@localhost")
        execute("GRANT ALL ON `x%`.* TO staging@localhost")
    function, trigger = check_copy(source, changed(mysql8.with_name(new_name()), user="staging")).problems
    assert "refuses function undeclared: This function has none of DETERMINISTIC" in function
    assert re.search("refuses trigger added: .*log_bin_trust_function_creators", trigger)
