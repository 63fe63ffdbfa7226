"""Tests that the work for each of many small tables stays small, by counting it."""

from unittest.mock import patch

import pytest

from lockd.workflows.databases import copy, fingerprint_of, replace
from lockd.workflows.databases.mysql import rehearsal, rows, tables, tools
from lockd.workflows.databases.mysql.schema import read_schema
from lockd.workflows.databases.preflight import CopyOptions, check_copy
from lockd.workflows.steps import Failed
from tests.workflows.databases.rich import create

TOKEN = "token"


def test_small_tables_share_clients_and_keep_their_own_rows(mariadb, new_name, monkeypatch):
    monkeypatch.setattr(rows, "BATCH_BYTES", 2000)  # Batches then end inside tables, and between them.
    script = "".join(
        f"CREATE TABLE t{n} ENGINE=MyISAM SELECT seq, X'1A3B1A0A' AS mark FROM seq_0_to_{n * 2} WHERE seq > 0;"
        for n in range(40)
    )
    script += f"CREATE TABLE large ENGINE=MyISAM SELECT seq FROM seq_0_to_{rows.SMALL_ROWS};"
    source, target = create(mariadb.with_name(new_name()), script), mariadb.with_name(new_name())
    with patch.object(tools, "querying", wraps=tools.querying) as querying:
        copy(source, target, TOKEN, options=CopyOptions(threads=2))
    replace(target, TOKEN)
    assert fingerprint_of(target) == fingerprint_of(source)
    assert querying.call_count == 4  # One checks the client itself, and one copies the large table.


def test_error_names_the_small_table_whose_rows_the_target_refuses(mariadb, new_name):
    script = "".join(f"CREATE TABLE {name} (id INT CHECK (id > 0)); INSERT INTO {name} VALUES (1);" for name in "abc")
    script += "SET check_constraint_checks = 0; UPDATE b SET id = 0;"
    with pytest.raises(Failed, match="^table b: "):
        source = create(mariadb.with_name(new_name()), script)
        copy(source, mariadb.with_name(new_name()), TOKEN, options=CopyOptions(threads=1))


def test_copy_parses_each_definition_once(mariadb, new_name):
    source = create(mariadb.with_name(new_name()), "CREATE TABLE a (id INT, KEY (id)); CREATE TABLE b (id INT);")
    expected = fingerprint_of(source)
    with patch.object(tables, "_parse", wraps=tables._parse) as parse:
        copy(source, mariadb.with_name(new_name()), TOKEN, expected=expected)
    assert sorted(call.args[2].name for call in parse.call_args_list if call.args[2].name in "ab") == ["a", "b"]


def test_definition_that_the_server_prints_like_a_known_one_is_still_compared_exactly(mariadb, new_name):
    script = "CREATE TABLE t (score FLOAT DEFAULT {});"
    source = create(mariadb.with_name(new_name()), script.format("0.3333333"))
    other = create(mariadb.with_name(new_name()), script.format("0.3333334"))
    [difference] = rehearsal.compare_tables(other, read_schema(source))
    assert difference.startswith("column score of table t")


def test_rehearsal_skips_a_repeated_definition_unless_its_name_matters(mariadb, new_name):
    names = ("a", "b", "viewed", "parent", "Mixed", "mixed")
    script = "".join(f"CREATE TABLE {name} (id INT PRIMARY KEY AUTO_INCREMENT);" for name in names)
    script += """INSERT INTO b VALUES (7); CREATE VIEW v AS SELECT id FROM viewed;
        CREATE TABLE child (id INT, FOREIGN KEY (id) REFERENCES parent (id));"""
    source = create(mariadb.with_name(new_name()), script)
    with patch.object(rehearsal, "creating_statement", wraps=tables.creating_statement) as creating:
        assert check_copy(source, mariadb.with_name(new_name())).problems == []
    assert {call.args[1].name for call in creating.call_args_list} == {*names, "child"} - {"b"}
