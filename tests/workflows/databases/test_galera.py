"""Tests that a copy to a Galera cluster is refused for exactly those tables whose rows do not reach other members."""

from dataclasses import replace

import pytest

from lockd.workflows import databases
from lockd.workflows.databases.mysql import copy as mysql_copy
from lockd.workflows.databases.mysql import galera, late_indexes, ranges
from lockd.workflows.databases.mysql.connection import open_session
from lockd.workflows.databases.preflight import check_copy
from tests.workflows.databases.making import make_empty
from tests.workflows.galera import two_members


@pytest.fixture(scope="module")
def members():
    with two_members() as addresses:
        yield addresses


@pytest.fixture
def source(mariadb, new_name):
    return make_empty(replace(mariadb, name=new_name()))


def sql(database, statement):
    with open_session(database) as execute:
        return execute(statement)


def add_table(database, name, engine):
    sql(database, f"CREATE TABLE {name} (id INT PRIMARY KEY) ENGINE={engine} SELECT 1 AS id")


def refused_tables(source, target):
    [problem] = check_copy(source, target, rehearse=False).problems
    assert "Galera" in problem
    return set(problem.rpartition(": ")[2].split(", "))


@pytest.mark.parametrize(
    ("mode", "missing"),
    [
        ("", {"myisam", "aria", "memory", "counter"}),
        ("REPLICATE_MYISAM", {"aria", "memory", "counter"}),
        ("REPLICATE_ARIA", {"myisam", "memory", "counter"}),
        ("REPLICATE_MYISAM,REPLICATE_ARIA", {"memory", "counter"}),
    ],
)
def test_refusal_names_the_tables_that_would_differ_on_the_other_member(source, members, mode, missing, monkeypatch):
    for member in members:
        sql(member, f"SET GLOBAL wsrep_mode = '{mode}'")
    engines = ("innodb", "myisam", "aria", "memory")
    for engine in engines:
        add_table(source, engine, engine)
    sql(source, "CREATE TABLE unused (id INT) ENGINE=MyISAM")
    sql(source, "CREATE SEQUENCE counter NOCACHE ENGINE=MyISAM")
    sql(source, "SELECT NEXTVAL(counter)")
    target, replica = (replace(member, name=source.name) for member in members)

    assert refused_tables(source, target) == missing

    monkeypatch.setattr(galera, "problems", lambda *_: [])  # This shows what the refusal prevents.
    databases.copy(source, target, "token")
    databases.replace(target, "token")
    queries = {name: f"SELECT * FROM {name}" for name in (*engines, "unused", "counter")}
    assert {name for name, query in queries.items() if sql(replica, query) != sql(source, query)} == missing


def test_refusal_names_every_table_of_a_large_schema(source, members):
    names = {f"table_{number}" for number in range(20)}
    for name in names:
        add_table(source, name, "MEMORY")
    assert refused_tables(source, replace(members[0], name=source.name)) == names


def test_innodb_tables_are_accepted(source, members):
    add_table(source, "gene", "InnoDB")
    assert not check_copy(source, replace(members[0], name=source.name)).problems


def test_large_table_is_written_in_order_and_gets_no_index_build_that_all_members_would_wait_for(
    source, members, monkeypatch
):
    monkeypatch.setattr(ranges, "RANGE_ROWS", 500)
    monkeypatch.setattr(late_indexes, "ROWS_MIN", 500)
    sql(source, "CREATE TABLE gene (id INT PRIMARY KEY, a INT, KEY (a)) SELECT seq AS id, seq AS a FROM seq_1_to_2000")
    sql(source, "ANALYZE TABLE gene")
    monkeypatch.setattr(mysql_copy, "room_for", lambda *_: 0)  # That check has INSERT statements of its own.
    counters = "SHOW GLOBAL STATUS WHERE Variable_name IN ('Com_alter_table', 'Com_insert')"
    before = dict(sql(members[0], counters))
    databases.copy(source, replace(members[0], name=source.name), "token")
    added = {name: int(count) - int(before[name]) for name, count in sql(members[0], counters)}
    assert added["Com_alter_table"] == 0
    assert added["Com_insert"] == 1


def test_myisam_tables_are_accepted_without_galera(source, new_name):
    add_table(source, "gene", "MyISAM")
    assert not check_copy(source, replace(source, name=new_name())).problems
