"""Tests how a copy handles a failed MySQL client, and a server that hides exact values. Neither has to be installed."""

import io
from unittest.mock import Mock

import pymysql
import pytest

from lockd.workflows.databases import Address
from lockd.workflows.databases.mysql import literals, tools
from lockd.workflows.databases.mysql.tokens import edited, table_tokens
from lockd.workflows.steps import Failed, TryAgain

ADDRESS = Address("mysql", "genes", user="ann", password="hunter2", host="db.invalid", port=3306)
WIDE = "utf8mb4_bin"


@pytest.mark.parametrize(
    ("status", "stderr", "error", "message"),
    [
        (1, b"ERROR 2059 (HY000): Authentication plugin 'x' cannot be loaded", Failed, "install the client that"),
        (7, b"mysql: unknown variable 'ssl-ca=ca.pem'", Failed, "install the client that"),
        (1, b"mysql: [Warning] unknown variable 'loose-x'\nERROR 2013 (HY000): Lost", TryAgain, "ERROR 2013"),
        (1, b"-----\nINSERT INTO t VALUES ('hunter2\xff')\n-----\nERROR 1064 (42000): Syntax", Failed, "ERROR 1064"),
        (-9, b"", TryAgain, "exited with -9: no message"),
    ],
    ids=["plugin", "option", "disconnected", "statement", "killed"],
)
def test_mysql_command_failure_is_retryable_only_if_its_cause_is_temporary(status, stderr, error, message):
    with pytest.raises(error, match=message) as raised:
        tools.Client(ADDRESS, Mock(returncode=status), io.BytesIO(stderr)).finish()
    assert "hunter2" not in str(raised.value)


def test_missing_mysql_client_program_is_reported_with_the_package_to_install(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(Failed, match="apt-get install mariadb-client"):
        tools.run(ADDRESS, b"SELECT 1")


def corrected(execute, statement: str, collations: list[str], is_mariadb: bool) -> str:
    corrections = literals.Reader(execute, "t", is_mariadb).corrections(table_tokens(statement), collations)
    return edited(statement, [edit for edit, was_exact in corrections if not was_exact])


def test_database_copy_restores_column_defaults_and_enum_values_that_mariadb_prints_inexactly():
    table = "CREATE TABLE `t` (`a` float DEFAULT {}, `b` float DEFAULT 0.5, `c` enum('why?',{}) DEFAULT {})"
    texts = [text.encode().hex() for text in ("why?", "it's 🧬", "it's 🧬")]
    execute = Mock(side_effect=[[(value,)] for value in (-1234567.0, 0.5, *texts)])
    printed = table.format("-1234570", "'it''s ?'", "'it''s ?'")
    exact = corrected(execute, printed, ["", "", WIDE], is_mariadb=True)
    assert exact == table.format("'-1234567'", r"'it\'s 🧬'", r"'it\'s 🧬'")


@pytest.mark.parametrize("is_mariadb", [False, True])
def test_mysql_copy_fails_if_the_server_does_not_reveal_a_columns_exact_default_value(is_mariadb):
    execute = Mock(side_effect=[[], [(None,)], [(None,)]])
    with pytest.raises(Failed, match="does not reveal the exact default of column `a` in table `t`"):
        corrected(execute, "CREATE TABLE `t` (`a` float DEFAULT 1.5)", [""], is_mariadb)


@pytest.mark.parametrize(("rows", "data"), [([("3F",)], b"?"), ([("F09FA7AC",)], "🧬".encode()), ([], None)])
def test_mysql_set_column_value_is_verified_from_existing_rows_if_temporary_tables_are_denied(rows, data):
    (label,) = literals.doubtful_labels("CREATE TABLE `t` (`a` set('x','y','?'))", [WIDE])
    execute = Mock(side_effect=[pymysql.err.OperationalError(1044, "Access denied"), rows])
    assert literals.Reader(execute, "t", is_mariadb=False).label(label) == data
    assert "WHERE `a` + 0 & 4" in execute.call_args.args[0]


@pytest.mark.external
def test_mysql_client_program_inherits_no_secrets(monkeypatch, tmp_path):
    client = tmp_path / "mariadb"
    client.write_text(f"#!/bin/sh\nexport -p > {tmp_path}/environment\n")
    client.chmod(0o700)
    for name in ("LOCKD_TOKEN", "MYSQL_PWD", "HIVE_PASSWORD", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.setenv(name, "hunter2" * 6)
    monkeypatch.setenv("STAGING_URI", ADDRESS.uri)
    monkeypatch.setenv("PATH", str(tmp_path))
    tools.run(ADDRESS, b"SELECT 1")
    assert "PATH=" in (tmp_path / "environment").read_text()
    assert "hunter2" not in (tmp_path / "environment").read_text()
