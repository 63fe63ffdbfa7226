"""Tests that the grants on a target's routines survive a swap and its rollback."""

from dataclasses import replace

import pytest

from lockd.workflows import databases
from lockd.workflows.databases.mysql import routines, swap
from lockd.workflows.databases.mysql.connection import first_column, open_session
from lockd.workflows.databases.preflight import check_copy
from lockd.workflows.steps import Failed, TryAgain
from tests.workflows.databases.rich import create, described, rows

SERVERS = ["mariadb", "mysql57", "mysql8"]
MYSQL = ["mysql57", "mysql8"]
SAME = "SET sql_mode = ''; CREATE TABLE gene (id INT); CREATE PROCEDURE same(a INT) COMMENT 'ä' SELECT 0;"
FORMER = f"""{SAME}
CREATE PROCEDURE changed() SELECT 1;
CREATE FUNCTION Changed() RETURNS INT DETERMINISTIC RETURN 1;
CREATE PROCEDURE gone() SELECT 1;
"""
NEW = f"""{SAME}
CREATE PROCEDURE changed() SELECT 2;
CREATE FUNCTION changed() RETURNS INT DETERMINISTIC RETURN 2;
CREATE PROCEDURE added() SELECT 2;
"""


def sql(database, *statements):
    with open_session(database) as execute:
        for statement in statements:
            execute(statement)


def account(database, role):
    """Creates a user without privileges, and returns its name."""
    sql(database.location, f"CREATE USER {role}_{database.name}")
    return f"{role}_{database.name}"


def grants_on(database):
    query = (
        "SELECT CONCAT_WS(' ', User, Routine_type, LOWER(Routine_name), Proc_priv) FROM mysql.procs_priv WHERE Db = %s"
    )
    with open_session(database) as execute:
        return set(first_column(execute, query, database.name))


def hand_over(source, target):
    databases.copy(source, target, "token")
    databases.replace(target, "token")
    databases.finalize(target, "token")


@pytest.fixture
def source(request, kind, new_name):
    return create(request.getfixturevalue(kind).with_name(new_name()), NEW)


@pytest.fixture
def target(source, new_name):
    return create(source.with_name(new_name()), FORMER)


@pytest.fixture
def web(target):
    """Returns the target's address for a user that has a grant on each routine."""
    user = account(target, "web")
    sql(target, *(f"GRANT EXECUTE ON PROCEDURE {name} TO {user}" for name in ("same", "changed", "gone")))
    sql(target, f"GRANT EXECUTE, ALTER ROUTINE ON FUNCTION changed TO {user} WITH GRANT OPTION")
    return replace(target, user=user, password="")


def as_writer(target):
    """Returns the target's address for a user with only the grants that the manual asks for."""
    user = f"o'rw\\_{target.name}"
    sql(target.location, f"CREATE USER `{user}`", f"GRANT ALL ON `{target.name}%`.* TO `{user}`")
    return replace(target, user=user, password="")


@pytest.mark.parametrize("kind", SERVERS)
def test_unchanged_and_changed_routines_keep_their_grants(source, target, web):
    before = grants_on(target)
    hand_over(source, target)
    assert described(target) == described(source)
    assert grants_on(target) == {grant for grant in before if " gone " not in grant}
    assert rows(web, "CALL same(1)") == [(0,)]
    assert rows(web, "CALL changed()") == [(2,)]
    assert rows(web, "SELECT `changed`()") == [(2,)]


@pytest.mark.parametrize("kind", ["mariadb", "mysql8"])
def test_roles_and_accounts_with_quotes_in_their_names_keep_their_grants(source, target):
    odd, role = f"`'``\"\\%s@é{target.name}`@`10.%`", f"role_{target.name}"
    sql(target, f"CREATE USER {odd}", f"CREATE ROLE {role}", f"GRANT EXECUTE ON PROCEDURE changed TO {odd}, {role}")
    before = grants_on(target)
    hand_over(source, target)
    assert len(before) == 2
    assert grants_on(target) == before


def test_changed_package_keeps_its_grants_and_one_that_the_source_lacks_is_dropped(mariadb, new_name):
    source, target = (create(mariadb.with_name(new_name()), SAME) for _ in range(2))
    for database, name, value in ((source, "p", 2), (target, "p", 1), (target, "gone", 1)):
        sql(
            database,
            "SET sql_mode = ORACLE",
            f"CREATE PACKAGE {name} AS FUNCTION f RETURN INT; END",
            f"CREATE PACKAGE BODY {name} AS FUNCTION f RETURN INT AS BEGIN RETURN {value}; END; END",
        )
    user = account(target, "web")
    sql(target, "SET sql_mode = ORACLE", *(f"GRANT EXECUTE ON {on} p TO {user}" for on in ("PACKAGE", "PACKAGE BODY")))
    before = grants_on(target)
    hand_over(source, target)
    assert grants_on(target) == before
    with open_session(target) as execute:
        execute("SET sql_mode = ORACLE")
        assert execute("SELECT p.f()") == [(2,)]
        assert execute("SHOW PACKAGE STATUS WHERE Db = DATABASE() AND Name = 'gone'") == []


@pytest.mark.parametrize("kind", SERVERS)
def test_rollback_keeps_all_grants_and_does_not_undo_a_revocation(source, target, web):
    former = described(target)
    databases.copy(source, target, "token")
    databases.replace(target, "token")
    sql(target, f"REVOKE EXECUTE ON PROCEDURE changed FROM {web.user}")
    before = grants_on(target)
    databases.restore(target, "token")
    assert described(target) == former
    assert grants_on(target) == before
    assert rows(web, "CALL gone()") == [(1,)]
    assert rows(web, "SELECT `changed`()") == [(1,)]


@pytest.mark.parametrize("kind", MYSQL)
@pytest.mark.parametrize("ending", [databases.replace, databases.restore])
def test_interrupted_swap_gives_the_grants_back_but_creates_no_account(source, target, web, monkeypatch, ending):
    before, clear, leaver = grants_on(target), routines.clear, account(target, "old")
    sql(target, f"GRANT EXECUTE ON PROCEDURE changed TO {leaver}")

    def clear_and_die(*arguments):
        clear(*arguments)
        raise TryAgain("killed")

    databases.copy(source, target, "token")
    with monkeypatch.context() as patch:
        patch.setattr(routines, "clear", clear_and_die)
        with pytest.raises(TryAgain, match="killed"):
            databases.replace(target, "token")
    assert grants_on(target) < before
    sql(target, f"DROP USER {leaver}")
    ending(target, "token")
    assert grants_on(target) == before
    assert rows(target, f"SELECT 1 FROM mysql.user WHERE User = '{leaver}'") == []


@pytest.mark.parametrize("kind", MYSQL)
def test_rollback_that_is_interrupted_before_its_grants_makes_them_when_repeated(source, target, web, monkeypatch):
    def die(*_):
        raise TryAgain("killed")

    before = grants_on(target)
    databases.copy(source, target, "token")
    databases.replace(target, "token")
    with monkeypatch.context() as patch:
        patch.setattr(routines, "give", die)
        with pytest.raises(TryAgain, match="killed"):
            databases.restore(target, "token")
    databases.restore(target, "token")
    assert grants_on(target) == before


@pytest.mark.parametrize("kind", SERVERS)
def test_plain_user_is_told_which_privileges_it_needs_to_keep_the_grants(source, new_name, kind):
    sql(source, "DROP FUNCTION changed")  # MySQL's binary log would need another privilege for it.
    writer = as_writer(source.with_name(new_name()))
    target = source.with_name(writer.name)
    for _ in range(2):
        hand_over(source, writer)
    user = account(target, "web")
    sql(target, *(f"GRANT EXECUTE ON PROCEDURE {name} TO {user}" for name in ("same", "changed")))
    before = grants_on(target)
    hand_over(source, writer)
    assert grants_on(target) == before

    sql(source, "DROP PROCEDURE changed", "CREATE PROCEDURE changed() SELECT /* only a comment */ 2")
    for needed in ("SELECT ON mysql.procs_priv", "GRANT OPTION ON") if kind in MYSQL else ():
        [problem] = check_copy(source, writer).problems
        assert problem.startswith("the grants on the target's procedure changed would be lost")
        assert needed in problem
        sql(target, problem.partition(": run ")[2].partition(" on mysql://")[0])
    hand_over(source, writer)
    assert grants_on(target) == before
    assert "only a comment" in str(described(target)["PROCEDURE changed"])


@pytest.mark.parametrize("kind", MYSQL)
def test_grant_that_appears_during_the_copy_and_cannot_be_kept_stops_the_swap(source, new_name):
    sql(source, "DROP FUNCTION changed")
    writer = as_writer(source.with_name(new_name()))
    target = source.with_name(writer.name)
    sql(source, f"GRANT SELECT ON mysql.procs_priv TO `{writer.user}`")
    hand_over(source, writer)
    sql(source, "DROP PROCEDURE changed", "CREATE PROCEDURE changed() SELECT 3", "INSERT INTO gene VALUES (1)")
    databases.copy(source, writer, "token")
    sql(target, f"GRANT EXECUTE ON PROCEDURE changed TO {account(target, 'web')}")
    former, before = described(target), grants_on(target)
    with pytest.raises(Failed, match="denied"):
        databases.replace(writer, "token")
    assert described(target) == former
    databases.restore(writer, "token")
    assert grants_on(target) == before


@pytest.mark.parametrize("kind", MYSQL)
@pytest.mark.parametrize(("former", "new"), [("TINYINT", "BOOLEAN"), ("BOOLEAN", "TINYINT")])
def test_function_is_replaced_if_only_its_result_becomes_or_ceases_to_be_boolean(source, target, former, new):
    for database, result in ((target, former), (source, new)):
        sql(database, f"CREATE FUNCTION flag() RETURNS {result} DETERMINISTIC RETURN 1")
    hand_over(source, target)
    assert rows(target, "SHOW CREATE FUNCTION flag")[0][2] == rows(source, "SHOW CREATE FUNCTION flag")[0][2]


def test_routines_from_another_version_count_as_unchanged(mysql57, mysql8, new_name):
    script = f"""{SAME} SET sql_mode = DEFAULT;
        CREATE FUNCTION f(a VARCHAR(9) CHARSET utf8) RETURNS INT DETERMINISTIC RETURN 1;
        CREATE FUNCTION g() RETURNS TEXT NO SQL RETURN 'a';"""
    source = create(mysql57.with_name(new_name()), script)
    writer = as_writer(mysql8.with_name(new_name()))
    sql(mysql8, f"GRANT SUPER ON *.* TO `{writer.user}`")  # The binary log requires it for functions.
    hand_over(source, writer)
    assert check_copy(source, writer).problems == []


@pytest.mark.parametrize("kind", ["mariadb", "mysql8"])
@pytest.mark.parametrize("ending", [databases.finalize, databases.restore])
def test_swap_that_release_0_18_began_needs_no_further_privileges(source, new_name, monkeypatch, ending):
    sql(source, "DROP FUNCTION changed")
    writer = as_writer(source.with_name(new_name()))
    hand_over(source, writer)
    databases.copy(source, writer, "token")
    with monkeypatch.context() as patch:
        patch.setattr(swap, "_complete", lambda *_: None)
        databases.replace(writer, "token")
    sql(source, f"DELETE FROM {databases.scratch(writer, 'token').name[:-3]}old.{swap.NOTES} WHERE part = 'kept'")
    ending(writer, "token")
    assert rows(writer, "CALL changed()") == [(2,)]
    assert swap.owners(writer) == []


@pytest.mark.parametrize("kind", MYSQL)
def test_interrupted_swap_that_only_adds_a_routine_needs_no_further_privileges(source, new_name, monkeypatch):
    sql(source, "DROP FUNCTION changed")
    writer = as_writer(source.with_name(new_name()))
    hand_over(source, writer)
    sql(source, "CREATE PROCEDURE later() SELECT 3")

    def die(*_):
        raise TryAgain("killed")

    databases.copy(source, writer, "token")
    with monkeypatch.context() as patch:
        patch.setattr(swap, "_check_objects", die)
        with pytest.raises(TryAgain, match="killed"):
            databases.replace(writer, "token")
    databases.replace(writer, "token")
    assert rows(writer, "CALL later()") == [(3,)]
