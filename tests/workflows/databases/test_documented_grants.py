"""Copies a database with the grants that docs/workflows/copying.md prints."""

from dataclasses import replace

import pytest

from lockd.workflows import databases
from lockd.workflows.databases import Address
from lockd.workflows.databases.mysql.connection import open_session
from lockd.workflows.databases.preflight import check_copy
from tests.support.examples import blocks
from tests.workflows.databases.rich import create, described

NAME = "homo_sapiens_core_100_38"


def with_grants(database: Address, user: str, grants: str, kind: str) -> Address:
    """Runs the page's grants for a new user in place of `user`, and returns the database's address for that user."""
    grants = grants.replace(NAME, database.name).replace(NAME.replace("_", r"\_"), database.name.replace("_", r"\_"))
    with open_session(database.location) as execute:
        execute(f"CREATE USER {database.name}@'%'")
        for line in grants.replace(user, database.name).splitlines():
            execute(line.rpartition("-- on MySQL 8: ")[2] if kind == "mysql8" else line)
    return replace(database, user=database.name, password="")


@pytest.mark.parametrize("kind", ["mariadb", "mysql57", "mysql8"])
def test_documented_grants_copy_a_database_without_a_warning(request, kind, new_name):
    server = request.getfixturevalue(kind)
    source = create(server.with_name(new_name()), "CREATE TABLE gene (id INT); INSERT INTO gene VALUES (1);")
    target = server.with_name(new_name())
    for_source, for_target = blocks("workflows/copying.md", "Copying a MySQL database", "mysql")
    reader = with_grants(source, "ensro", for_source, kind)
    writer = with_grants(target, "ensrw", for_target, kind)

    found = check_copy(reader, writer)
    assert found.problems == []
    assert found.warnings == []

    databases.copy(reader, writer, "token")
    databases.replace(writer, "token")
    databases.finalize(writer, "token")
    assert described(target) == described(source)
