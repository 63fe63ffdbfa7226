"""Indexes are built late only where no replica would repeat the sort, for which it may have no room."""

from contextlib import ExitStack
from dataclasses import replace as changed
from unittest.mock import Mock

import pytest

from lockd.workflows.databases import Address, copy, fingerprint_of, replace
from lockd.workflows.databases.mysql import late_indexes, replicas
from lockd.workflows.databases.mysql.connection import copy_session, open_session
from lockd.workflows.databases.preflight import check_copy
from tests.support import databases
from tests.support.eventually import eventually
from tests.support.ports import free_port
from tests.workflows import mysql_server, small_disk
from tests.workflows.databases.rich import create, rows

TOKEN = "token"
ROWS = 60_000
GENES = f"""CREATE TABLE gene (n INT PRIMARY KEY, a CHAR(128), KEY (a));
    INSERT INTO gene SELECT seq, CONCAT(LPAD(seq, 8, '0'), SHA2(seq, 384)) FROM seq_1_to_{ROWS}; ANALYZE TABLE gene;"""
IN_MYSQL = pytest.mark.long("starts MySQL")


@pytest.fixture
def source(mariadb, new_name, monkeypatch):
    monkeypatch.setattr(late_indexes, "ROWS_MIN", ROWS // 10)
    return create(mariadb.with_name(new_name()), GENES)


@pytest.fixture
def built(monkeypatch):
    """Returns a mock that is called whenever indexes are about to be added to a table."""
    spy = Mock(side_effect=late_indexes._additions)
    monkeypatch.setattr(late_indexes, "_additions", spy)
    return spy


def start_primary(stack: ExitStack, kind: str) -> Address:
    options = "--log-bin=log", "--server-id=7"
    if kind == "mysql8":
        return stack.enter_context(mysql_server.running(mysql_server.PROGRAM, *options))
    port = free_port()
    stack.enter_context(databases.mariadb(port, *options))
    return Address.of_location(f"mysql://root@127.0.0.1:{port}/")


def evidence_of(server: Address) -> str:
    with copy_session(server) as execute:
        return replicas.evidence(execute)


@pytest.mark.slow
@pytest.mark.linux
@pytest.mark.parametrize("kind", ["mariadb", pytest.param("mysql8", marks=IN_MYSQL)])
def test_replica_without_room_to_sort_gets_a_large_table(source, monkeypatch, built, kind):
    with ExitStack() as stack:
        primary = start_primary(stack, kind)
        replica = stack.enter_context(small_disk.running(kind, tmpdir_bytes=4 << 20)).address
        on_replica = stack.enter_context(open_session(replica))
        build = late_indexes.LateIndexes.build

        def attach_and_build(*arguments):
            where = f"SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {primary.port}, SOURCE_USER = 'root'"
            statement = f"CHANGE REPLICATION SOURCE TO {where}"
            if kind == "mariadb":
                statement = statement.replace("REPLICATION ", "").replace("SOURCE", "MASTER")
            on_replica(statement)
            on_replica("START REPLICA")
            eventually(lambda: evidence_of(primary))
            return build(*arguments)

        def assert_arrives(name):
            copy(source, primary.with_name(name), TOKEN)
            replace(primary.with_name(name), TOKEN)
            [status] = eventually(
                lambda: (
                    (on_replica(f"SHOW DATABASES LIKE '{name}'") and rows(replica.with_name(name), "SHOW TABLES"))
                    or [row for row in on_replica("SHOW REPLICA STATUS") if row[11] == "No"]
                )
            )
            assert status == ("gene",)
            assert fingerprint_of(replica.with_name(name)).tables == fingerprint_of(source).tables

        with monkeypatch.context() as patch:
            patch.setattr(late_indexes.LateIndexes, "build", attach_and_build)
            assert_arrives("during")
        assert built.called, "the server had no replica when the copy began"

        built.reset_mock()
        assert_arrives("afterwards")
        assert not built.called
        [advice] = check_copy(source, primary.with_name("afterwards")).advice
        assert "a replica" in advice

        if kind == "mariadb":
            on_replica("STOP REPLICA")
            with open_session(primary) as execute:
                for id, *_ in (row for row in execute("SHOW PROCESSLIST") if row[4] == "Binlog Dump"):
                    execute(f"KILL {id}")
                eventually(lambda: execute("SHOW STATUS LIKE 'Slaves_connected'")[0][1] == "0")
            assert evidence_of(primary)


@IN_MYSQL
def test_check_names_the_grant_with_which_mysql_builds_indexes_late(source, mysql8, built):
    target = changed(mysql8.with_name(source.name), user=source.name)
    with open_session(mysql8) as execute:
        execute(f"CREATE USER {target.user}")
        execute(f"GRANT ALL ON `{target.name}%`.* TO {target.user}")
        found = check_copy(source, target)
        assert not found.warnings
        copy(source, target, TOKEN)
        assert not built.called

        [advice] = found.advice
        execute(advice.partition(" run ")[2].removesuffix(" there"))
    assert not check_copy(source, target).advice
    copy(source, target, TOKEN)
    assert built.called


@IN_MYSQL
def test_member_of_a_replication_group_counts_as_having_replicas():
    group = "--plugin-load-add=group_replication.so", "--group-replication-start-on-boot=OFF"
    with mysql_server.running(mysql_server.PROGRAM, *group) as server:
        assert not evidence_of(server)
        with open_session(server) as execute:
            execute("SET GLOBAL group_replication_group_name = UUID()")
        assert evidence_of(server) == "it uses Group Replication"
