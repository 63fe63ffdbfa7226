"""Tests that a rehearsal finds what the target server refuses, and leaves nothing behind."""

import subprocess
import sys
from dataclasses import replace as changed

import pytest

from lockd.workflows.databases.mysql.connection import first_column, open_session
from lockd.workflows.databases.preflight import check_copy
from tests.support.eventually import eventually
from tests.workflows.databases.making import make_empty
from tests.workflows.databases.rich import create

TABLE = "CREATE TABLE gene (id INT PRIMARY KEY);"
PAUSED_REHEARSAL = """
import sys
from lockd.workflows.databases import Address
from lockd.workflows.databases.heartbeat import Heartbeat
from lockd.workflows.databases.mysql import rehearsal, schema

source, target = map(Address.of, sys.argv[1:])
rehearsal.rehearse(target, schema.read_schema(source), [], Heartbeat(lambda: input("paused\\n"), every=0), 4)
"""


def beside(target):
    with open_session(target.location) as execute:
        return first_column(execute, "SHOW DATABASES LIKE %s", f"{target.name}%")


@pytest.mark.parametrize("kind", ["mariadb", "mysql57", "mysql8"])
def test_server_drops_the_temporary_database_of_a_killed_process(request, kind, new_name):
    server = request.getfixturevalue(kind)
    source, target = create(server.with_name(new_name()), TABLE), server.with_name(new_name())
    command = [sys.executable, "-c", PAUSED_REHEARSAL, source.uri, target.uri]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"paused\n"
        [temporary] = beside(target)
        assert check_copy(source, target).is_rehearsed
        assert beside(target) == [temporary], "one rehearsal must not disturb another"
        process.kill()
    eventually(lambda: not beside(target))


def test_check_copy_drops_a_temporary_database_left_by_a_server_crash(mariadb, new_name):
    left = make_empty(mariadb.with_name(f"{new_name()}_lockd_0123abcd_try"))
    check_copy(create(mariadb.with_name(new_name()), TABLE), mariadb.with_name(new_name()))
    assert beside(left) == []


def test_view_on_a_database_that_the_target_server_lacks_is_refused(mariadb, mysql8, new_name):
    other = create(mariadb.with_name(new_name()), TABLE)
    source = create(mariadb.with_name(new_name()), f"CREATE VIEW genes AS SELECT id FROM {other.name}.gene;")
    target = mysql8.with_name(new_name())
    [problem] = check_copy(source, target).problems
    assert problem.startswith("the target server refuses view genes: ")
    assert other.name in problem
    assert beside(target) == []


def test_row_size_that_the_target_server_forbids_is_refused(mariadb, new_name):
    columns = ", ".join(f"c{number} CHAR(250)" for number in range(40))
    source = create(mariadb.with_name(new_name()), f"SET innodb_strict_mode = 0; CREATE TABLE wide ({columns});")
    [problem] = check_copy(source, mariadb.with_name(new_name())).problems
    assert "refuses table wide: Row size too large" in problem


@pytest.mark.parametrize(
    ("variable", "reason"),
    [
        ("read_only", "--read-only"),
        ("sql_require_primary_key", "without a primary key"),
        ("sql_generate_invisible_primary_key", "column my_row_id"),
    ],
)
def test_check_copy_reports_restrictions_of_the_target_server(mysql8, new_name, variable, reason):
    source, name = create(mysql8.with_name(new_name()), "CREATE TABLE t (id INT);"), new_name()
    with open_session(mysql8) as execute:
        execute(f"CREATE USER {name}")
        execute(f"GRANT ALL ON `{name}%`.* TO {name}")
        execute(f"SET GLOBAL {variable} = 1")
        try:
            assert reason in str(check_copy(source, changed(mysql8, name=name, user=name)).problems)
        finally:
            execute(f"SET GLOBAL {variable} = 0")


def test_copy_precheck_asks_for_the_references_privilege_if_a_mysql_table_has_a_foreign_key(mysql8, new_name):
    script = TABLE + "CREATE TABLE exon (gene INT, FOREIGN KEY (gene) REFERENCES gene (id));"
    source, name = create(mysql8.with_name(new_name()), script), new_name()
    with open_session(mysql8) as execute:
        execute(f"CREATE USER {name}")
        execute(f"GRANT SELECT, INSERT, DELETE, CREATE, DROP, ALTER ON `{name}%`.* TO {name}")
    assert "GRANT REFERENCES ON" in check_copy(source, changed(mysql8, name=name, user=name)).problems[0]
