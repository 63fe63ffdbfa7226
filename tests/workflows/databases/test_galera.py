"""Tests that a copy to a Galera cluster warns of exactly those tables whose rows do not reach the other members."""

from dataclasses import replace

import pytest

from lockd.workflows import databases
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


def tables_in_warning(source, target):
    [warning] = check_copy(source, target, rehearse=False).warnings
    assert "Galera" in warning
    return set(warning.rpartition(": ")[2].split(", "))


@pytest.mark.parametrize(
    ("mode", "missing"),
    [
        ("", {"myisam", "aria", "memory", "counter"}),
        ("REPLICATE_MYISAM", {"aria", "memory", "counter"}),
        ("REPLICATE_ARIA", {"myisam", "memory", "counter"}),
        ("REPLICATE_MYISAM,REPLICATE_ARIA", {"memory", "counter"}),
    ],
)
def test_warning_names_the_tables_that_differ_on_the_other_member(source, members, mode, missing):
    for member in members:
        sql(member, f"SET GLOBAL wsrep_mode = '{mode}'")
    engines = ("innodb", "myisam", "aria", "memory")
    for engine in engines:
        add_table(source, engine, engine)
    sql(source, "CREATE TABLE unused (id INT) ENGINE=MyISAM")
    sql(source, "CREATE SEQUENCE counter NOCACHE ENGINE=MyISAM")
    sql(source, "SELECT NEXTVAL(counter)")
    target, replica = (replace(member, name=source.name) for member in members)

    assert tables_in_warning(source, target) == missing

    databases.copy(source, target, "token")
    databases.replace(target, "token")
    queries = {name: f"SELECT * FROM {name}" for name in (*engines, "unused", "counter")}
    assert {name for name, query in queries.items() if sql(replica, query) != sql(source, query)} == missing


def test_warning_names_every_table_of_a_large_schema(source, members):
    names = {f"table_{number}" for number in range(20)}
    for name in names:
        add_table(source, name, "MEMORY")
    assert tables_in_warning(source, replace(members[0], name=source.name)) == names


def test_innodb_tables_get_no_warning(source, members):
    add_table(source, "gene", "InnoDB")
    assert not check_copy(source, replace(members[0], name=source.name)).warnings


def test_myisam_tables_get_no_warning_without_galera(source, new_name):
    add_table(source, "gene", "MyISAM")
    assert not check_copy(source, replace(source, name=new_name())).warnings
