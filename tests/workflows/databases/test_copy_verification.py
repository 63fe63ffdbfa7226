"""A copy is accepted only if it equals the source as it was checked."""

import sqlite3
import threading
from collections.abc import Callable
from contextlib import closing
from io import BytesIO
from pathlib import Path
from unittest.mock import Mock

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from lockd.workflows.databases import Address, copy, fingerprint_of, replace, restore
from lockd.workflows.databases.fingerprint import CopyDiffers, SourceChanged
from lockd.workflows.databases.fingerprinting import of_rows
from lockd.workflows.databases.heartbeat import Heartbeat
from lockd.workflows.databases.mysql import copy as mysql_copy
from lockd.workflows.databases.mysql import json_values
from lockd.workflows.databases.mysql import rows as mysql_rows
from lockd.workflows.databases.mysql.connection import Version, open_session
from lockd.workflows.databases.mysql.parallel import in_parallel
from lockd.workflows.databases.mysql.tools import querying
from lockd.workflows.databases.preflight import CopyOptions, check_copy
from lockd.workflows.databases.sqlite import copy as sqlite_copy
from lockd.workflows.databases.swap import plan_mysql_copy
from lockd.workflows.steps import Failed, Stopped, TryAgain
from tests.support.eventually import eventually
from tests.workflows.databases.rich import create, rows

TOKEN = "token"
GENES = """
CREATE TABLE gene (id INT AUTO_INCREMENT PRIMARY KEY, a VARCHAR(9), b VARCHAR(9) DEFAULT 'x', score FLOAT, note TEXT,
  KEY by_a (a), CHECK (score < 100)) ENGINE=MyISAM AUTO_INCREMENT=50;
INSERT INTO gene VALUES (1, 'ab', 'c', 1e0 / 3, NULL), (2, 'plumless', NULL, 2, '');
"""


@pytest.fixture
def target(mariadb: Address, new_name: Callable[[], str]) -> Address:
    return mariadb.with_name(new_name())


@pytest.fixture
def source(mariadb: Address, new_name: Callable[[], str]) -> Address:
    return create(mariadb.with_name(new_name()), GENES)


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        ("DELETE FROM gene WHERE id = 2", "table gene has 1 rows instead of 2"),
        ("UPDATE gene SET score = 0.333333 WHERE id = 1", "different values in score$"),
        ("UPDATE gene SET a = 'a', b = 'bc' WHERE id = 1", "different values in a, b$"),
        ("UPDATE gene SET a = 'buckeroo' WHERE id = 2", "different values in a$"),  # It has the CRC-32 of 'plumless'.
        ("UPDATE gene SET b = 'NULL' WHERE id = 2", "different values in b$"),
        ("UPDATE gene SET note = IF(id = 1, '', NULL)", "table gene has different values$"),
        ("ALTER TABLE gene DROP KEY by_a", r"index by_a of table gene: \(none\)"),
        ("ALTER TABLE gene ALTER b SET DEFAULT 'y'", "column b of table gene"),
        ("ALTER TABLE gene DROP CONSTRAINT CONSTRAINT_1, ADD CHECK (score < 99)", "a different definition"),
        ("ALTER TABLE gene AUTO_INCREMENT = 3", "AUTO_INCREMENT=3 instead of 50"),
        ("CREATE TABLE extra (id INT)", "table extra is not in the source"),
    ],
)
def test_a_damaged_copy_cannot_replace_its_target(source: Address, target: Address, damage: str, message: str) -> None:
    job = plan_mysql_copy(source, target, TOKEN, None, CopyOptions(), Heartbeat())
    job.fill()
    with open_session(job.scratch) as execute:
        execute(damage)
    with pytest.raises(CopyDiffers, match=message):
        job.verify()
    with pytest.raises(TryAgain, match="has not been verified"):
        replace(target, TOKEN)
    restore(target, TOKEN)


@pytest.mark.parametrize(
    "change", ["UPDATE gene SET a = 'AB' WHERE id = 1", "ALTER TABLE gene DROP note", "DROP TABLE gene"]
)
def test_mysql_copy_fails_if_the_source_changes_after_the_copy_is_planned(
    source: Address, target: Address, change: str
) -> None:
    job = plan_mysql_copy(source, target, TOKEN, None, CopyOptions(), Heartbeat())
    with open_session(source) as execute:
        execute(change)
    with pytest.raises(SourceChanged):
        job.fill()
        job.verify()
    restore(target, TOKEN)


def test_database_copy_keeps_invalid_dates_and_the_history_of_system_versioned_tables(
    mariadb: Address, target: Address, new_name: Callable[[], str]
) -> None:
    script = """
        SET sql_mode = 'ALLOW_INVALID_DATES';
        CREATE TABLE sample (taken DATE, id UUID, ip INET4);
        INSERT INTO sample VALUES ('2019-04-31', UUID(), '10.0.0.1');
        CREATE TABLE score (value FLOAT) WITH SYSTEM VERSIONING;
        CREATE TABLE named (value INT, since TIMESTAMP(6) AS ROW START, until TIMESTAMP(6) AS ROW END,
          PERIOD FOR SYSTEM_TIME (since, until)) WITH SYSTEM VERSIONING;
        INSERT INTO score VALUES (1); UPDATE score SET value = 1e0 / 3;
        INSERT INTO named (value) VALUES (1); DELETE FROM named;
    """
    source = create(mariadb.with_name(new_name()), script)
    copy(source, target, TOKEN)
    replace(target, TOKEN)
    for query, count in (
        ("SELECT CAST(taken AS CHAR), id, ip FROM sample", 1),
        ("SELECT value + 0e0, row_start, row_end FROM score FOR SYSTEM_TIME ALL ORDER BY 2", 2),
        ("SELECT * FROM named FOR SYSTEM_TIME ALL", 1),
    ):
        assert rows(target, query) == rows(source, query)
        assert len(rows(target, query)) == count


@pytest.mark.parametrize("newer", ["source", "target"])
def test_versioned_table_with_current_rows_is_refused_if_the_servers_mark_them_differently(
    mariadb, target, new_name, monkeypatch, newer
):
    def is_newer(execute):
        """Pretends that one side is MariaDB 11.5. Only the connection to the source has selected a database."""
        return newer == ("source" if execute("SELECT DATABASE()")[0][0] else "target")

    script = """
        CREATE TABLE plain (id INT); INSERT INTO plain VALUES (1);
        CREATE TABLE gene (id INT) WITH SYSTEM VERSIONING; INSERT INTO gene VALUES (1);
        CREATE TABLE emptied (id INT) WITH SYSTEM VERSIONING; INSERT INTO emptied VALUES (1); DELETE FROM emptied;
    """
    source = create(mariadb.with_name(new_name()), script)
    monkeypatch.setattr("lockd.workflows.databases.mysql.preflight._has_timestamps_after_2038", is_newer)
    (problem,) = check_copy(source, target).problems
    assert "table gene would lose its current rows" in problem
    with pytest.raises(Failed, match="table gene would lose its current rows"):
        copy(source, target, TOKEN)


def test_global_server_settings_do_not_affect_a_copy(mariadb: Address, source: Address, target: Address) -> None:
    defaults = {"sql_select_limit": "1", "sql_mode": "'ANSI,NO_BACKSLASH_ESCAPES'", "time_zone": "'+05:00'"}
    defaults |= {"net_write_timeout": "1"}
    with open_session(source) as execute:
        execute(r"INSERT INTO gene (a) VALUES ('\\''')")
        execute("SET " + ", ".join(f"GLOBAL {name} = {value}" for name, value in defaults.items()))
        try:
            with querying(source, "SELECT @@net_write_timeout") as client:
                assert client.read() == b"3600\n"
            copy(source, target, TOKEN)
            replace(target, TOKEN)
        finally:
            execute("SET " + ", ".join(f"GLOBAL {name} = DEFAULT" for name in defaults))
    assert rows(target, "SELECT * FROM gene") == rows(source, "SELECT * FROM gene")


def test_database_copy_refuses_a_table_row_too_large_for_max_allowed_packet(source: Address, target: Address) -> None:
    with open_session(source) as execute:
        execute("CREATE TABLE large (a LONGBLOB) ENGINE=MyISAM SELECT REPEAT(X'00', @@max_allowed_packet - 100) AS a")
    with pytest.raises(Failed, match="table large has a row too large for max_allowed_packet"):
        copy(source, target, TOKEN)
    restore(target, TOKEN)


@pytest.mark.parametrize("kind", ["mariadb", "mysql57", "mysql8"])
@pytest.mark.parametrize("type", ["LONGTEXT", "LONGBLOB", "JSON"])
def test_value_above_the_sources_max_allowed_packet_is_reported_as_such(request, kind, type, new_name) -> None:
    server = request.getfixturevalue(kind)
    script = f"CREATE TABLE dna (a {type}); INSERT INTO dna VALUES (NULL), (JSON_QUOTE(REPEAT('ACGT', 500000)));"
    source, target = create(server.with_name(new_name()), script), server.with_name(new_name())
    with open_session(server) as execute:
        execute("SET GLOBAL max_allowed_packet = 1048576")
        try:
            with pytest.raises(Failed, match=f"table dna has a row too large for max_allowed_packet on {server}"):
                copy(source, target, TOKEN)
        finally:
            execute("SET GLOBAL max_allowed_packet = DEFAULT")
    restore(target, TOKEN)


def test_stopping_a_parallel_table_copy_ends_all_of_its_threads(mariadb, source: Address, target: Address) -> None:
    with open_session(source) as execute:
        execute("CREATE TABLE other ENGINE=MyISAM SELECT * FROM gene")
    waiting = f"SELECT 1 FROM information_schema.PROCESSLIST WHERE DB = '{source.name}' AND INFO LIKE 'SELECT IFNULL%%'"
    with open_session(source) as blocker:

        def check() -> None:
            if len(rows(mariadb, waiting)) == 2:
                raise Stopped

        job = plan_mysql_copy(source, target, TOKEN, None, CopyOptions(threads=2), Heartbeat(check, every=0))
        blocker("LOCK TABLES gene WRITE, other WRITE")
        with pytest.raises(Stopped):
            job.fill()
        eventually(lambda: not any(thread.name == "copy" for thread in threading.enumerate()))
    restore(target, TOKEN)


@given(st.lists(st.binary(max_size=30).map(lambda row: row.replace(b"\x1a", b"") + b"\x1a\n")), st.integers(3, 40))
def test_mysql_copy_batches_contain_whole_table_rows_and_respect_the_size_limit(stream: list[bytes], size: int) -> None:
    batches = list(mysql_rows._batches(BytesIO(b"".join(stream) + b"(cut off").read, size))
    assert b"".join(batches) == b"".join(stream)
    assert all(batch.endswith(b"\x1a\n") and (len(batch) <= size or batch in stream) for batch in batches)


def write(path: Path, *statements: str) -> Address:
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.create_collation("own", lambda a, b: (a > b) - (a < b))
        for statement in statements:
            connection.execute(statement)
    return Address.of(f"sqlite:///{path}")


SQLITE_VALUES = st.sampled_from(["NULL", "1", "1.0", "'1'", "X'31'", "''", "X''", "0.1", "CAST(X'FF' AS TEXT)"])


@pytest.mark.slow
@settings(max_examples=25, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.lists(SQLITE_VALUES, min_size=2, unique=True))
def test_changed_value_in_a_sqlite_copy_fails_verification(tmp_path_factory, values: list[str]) -> None:
    folder = tmp_path_factory.mktemp("sqlite")
    wrong, *right = values
    source = write(folder / "s.db", "CREATE TABLE t (a)", *(f"INSERT INTO t VALUES ({value})" for value in right))
    target = Address.of(f"sqlite:///{folder}/t.db")
    copy(source, target, TOKEN)
    replace(target, TOKEN)
    write(folder / "t.db", f"UPDATE t SET a = {wrong} WHERE rowid = 1")
    with pytest.raises(CopyDiffers, match="it has different pages"):
        sqlite_copy.verify(source, target, fingerprint_of(source), Heartbeat())
    with pytest.raises(CopyDiffers, match="table t has different values"):
        sqlite_copy.verify(source, target, fingerprint_of(source, method=of_rows), Heartbeat())


def test_sqlite_copy_fails_if_the_source_changed_after_it_was_fingerprinted(tmp_path: Path) -> None:
    source = write(tmp_path / "s.db", "CREATE TABLE t (a)")
    expected = fingerprint_of(source)
    write(tmp_path / "s.db", "CREATE INDEX i ON t (a)")
    with pytest.raises(SourceChanged):
        copy(source, Address.of(f"sqlite:///{tmp_path}/t.db"), TOKEN, expected=expected)
    assert [path.name for path in tmp_path.iterdir()] == ["s.db"]


def test_a_sqlite_file_with_a_corrupt_index_is_refused(tmp_path: Path) -> None:
    source = write(
        tmp_path / "s.db",
        "CREATE TABLE t (a, b)",
        "INSERT INTO t VALUES (1, 2)",
        "CREATE INDEX i ON t (a)",
        "PRAGMA writable_schema = ON",
        "UPDATE sqlite_master SET sql = 'CREATE INDEX i ON t (b)' WHERE name = 'i'",
    )
    with pytest.raises(Failed, match="integrity check: row 1 missing from index i"):
        copy(source, Address.of(f"sqlite:///{tmp_path}/t.db"), TOKEN)


def test_sqlite_database_with_virtual_tables_and_custom_collations_can_be_copied(tmp_path: Path) -> None:
    source = write(
        tmp_path / "s.db",
        "CREATE TABLE t (a TEXT COLLATE own UNIQUE, b AS (a || 'x'))",
        "CREATE TABLE w (a TEXT COLLATE own PRIMARY KEY, b) WITHOUT ROWID",
        "INSERT INTO t VALUES ('a')",
        "INSERT INTO w VALUES ('a', 1)",
        "CREATE VIRTUAL TABLE words USING fts5 (text)",
        "INSERT INTO words VALUES ('a gene')",
    )
    target = Address.of(f"sqlite:///{tmp_path}/t.db")
    copy(source, target, TOKEN)
    replace(target, TOKEN)
    assert rows(target, "SELECT * FROM words WHERE words MATCH 'gene'") == [("a gene",)]


@pytest.mark.parametrize("change", ["UPDATE gene SET a = 'AB' WHERE id = 1", "ALTER TABLE gene DROP KEY by_a"])
def test_mysql_copy_fails_if_the_source_changed_after_it_was_fingerprinted(source, target, change):
    expected = fingerprint_of(source)
    with open_session(source) as execute:
        execute(change)
    with pytest.raises(SourceChanged):
        copy(source, target, TOKEN, expected=expected)
    restore(target, TOKEN)


@pytest.mark.parametrize(
    ("in_source", "in_copy", "error"), [("[1.50]", "[1.6]", CopyDiffers), ("[1.6]", "[1.6]", SourceChanged)]
)
def test_json_numbers_may_be_respelled_but_must_keep_their_checked_values(
    target, new_name, monkeypatch, in_source, in_copy, error
):
    """A text column stands in for MySQL's JSON type, which MariaDB lacks."""
    monkeypatch.setattr(json_values, "json_columns", lambda table: table.columns)
    source = create(target.with_name(new_name()), "CREATE TABLE score (a TEXT); INSERT INTO score VALUES ('[1.50]');")
    job = plan_mysql_copy(source, target, TOKEN, None, CopyOptions(), Heartbeat())
    job.fill()
    with open_session(source) as original, open_session(job.scratch) as copied:
        copied("UPDATE score SET a = '[1.5]'")
        job.verify()
        original("UPDATE score SET a = %s", in_source)
        copied("UPDATE score SET a = %s", in_copy)
    with pytest.raises(error):
        job.verify()
    restore(target, TOKEN)


def test_virtual_column_with_other_values_fails_verification_between_products(target, new_name, monkeypatch):
    """MariaDB poses as MySQL here, and DATABASE() stands in for an expression that the two evaluate differently."""
    source = create(target.with_name(new_name()), "CREATE TABLE gene (id INT); INSERT INTO gene VALUES (1);")
    with open_session(source) as execute:
        execute("ALTER TABLE gene ADD label VARCHAR(99) AS (CONCAT('é', DATABASE())) VIRTUAL")
    monkeypatch.setattr(mysql_copy, "version_of", lambda _execute: Version(is_mariadb=False, series=(8, 0)))
    with pytest.raises(CopyDiffers, match="the virtual column label"):
        copy(source, target, TOKEN)
    restore(target, TOKEN)


def test_copy_is_not_marked_as_verified_after_its_lock_was_lost(source, target, monkeypatch):
    """By then, the working database may contain the unfinished copy of the next worker."""
    check = Mock()

    def lose_lock_during_the_last_comparison(_job):
        check.side_effect = Stopped
        return []

    monkeypatch.setattr(mysql_copy.Copy, "_virtual_differences", lose_lock_during_the_last_comparison)
    with pytest.raises(Stopped):
        copy(source, target, TOKEN, check=check)
    with pytest.raises(TryAgain, match="has not been verified"):
        replace(target, TOKEN)
    restore(target, TOKEN)


def test_no_table_is_copied_after_the_lock_was_lost(source):
    work = Mock()
    with pytest.raises(Stopped):
        in_parallel(source, work, ["gene"], 1, Heartbeat(Mock(side_effect=Stopped)))
    work.assert_not_called()


def test_fingerprint_refuses_a_row_that_is_too_large_for_the_server_to_checksum(source):
    with open_session(source) as execute:
        execute("CREATE TABLE dna (a VARBINARY(10000), b VARBINARY(10000))")
        execute("INSERT INTO dna VALUES (REPEAT('A', 10000), REPEAT('C', 10000))")
        execute("SET GLOBAL max_allowed_packet = 16384")
        try:
            with pytest.raises(Failed, match="table dna has a row too large"):
                fingerprint_of(source)
        finally:
            execute("SET GLOBAL max_allowed_packet = DEFAULT")


@pytest.mark.parametrize("engine", ["MyISAM", "Aria"])
def test_copy_of_a_large_table_has_its_indexes_enabled(mariadb, new_name, target, engine):
    """The indexes are disabled while the rows are loaded, and a fingerprint does not show that."""
    script = f"CREATE TABLE exon (KEY position (seq)) ENGINE={engine} SELECT seq FROM seq_0_to_{mysql_rows.SMALL_ROWS};"
    source = create(mariadb.with_name(new_name()), script)
    copy(source, target, TOKEN)
    replace(target, TOKEN)

    with open_session(target) as execute:
        (index,) = execute("SHOW INDEX FROM exon")
    assert "disabled" not in index
