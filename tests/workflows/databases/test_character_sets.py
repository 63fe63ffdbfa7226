"""Tests that the text in definitions survives a copy in any character set, and that damage to it is caught."""

import os
from contextlib import closing
from dataclasses import replace as changed

import pytest

from lockd.workflows.databases import Address, copy, drop, finalize, replace
from lockd.workflows.databases.fingerprint import CopyDiffers
from lockd.workflows.databases.heartbeat import Heartbeat
from lockd.workflows.databases.mysql.connection import open_session
from lockd.workflows.databases.mysql.schema import read_schema
from lockd.workflows.databases.preflight import CopyOptions, check_copy
from lockd.workflows.databases.swap import plan_mysql_copy
from tests.workflows.databases.oracle import Oracle, connect
from tests.workflows.databases.rich import create, rows
from tests.workflows.databases.text_databases import Builder

TOKEN = "token"
SERVERS = ["mariadb", "mysql57", "mysql8"]
EXAMPLES = int(
    os.environ.get("COPY_EXAMPLES", "0")
)  # `make suite NAME=database-copies` sets it. Otherwise a few seeds run.
PORTABLE = "COLLATE utf8mb4_general_ci"
PLACES = "INSERT INTO t VALUES ('Aberdeen'), ('Cork'), ('Évora'), ('Oslo');"
BY_RANGE = """CREATE TABLE t (k VARCHAR(20)) PARTITION BY RANGE COLUMNS (k)
    (PARTITION early VALUES LESS THAN ('Évora'), PARTITION late VALUES LESS THAN (MAXVALUE));"""


def seeded_copies():
    """Yields the servers and the seed of each random copy. A pair of different servers gets a sixth of the seeds."""
    pairs = [(source, target) for source in SERVERS for target in SERVERS if source != target]
    yield from ((server, server, seed) for server in SERVERS for seed in range(EXAMPLES or 4))
    yield from ((*pairs[seed % len(pairs)], seed) for seed in range(EXAMPLES or len(pairs)))


@pytest.fixture(params=SERVERS)
def server(request):
    return request.getfixturevalue(request.param)


def connection(database: Address):
    return closing(connect(database.port, database.user, database.password, database.name))


def hand_over(source: Address, target: Address, definer: str = "") -> Address:
    copy(source, target, TOKEN, options=CopyOptions(definer=definer))
    replace(target, TOKEN)
    finalize(target, TOKEN)
    return target


def filled(source: Address, target: Address):
    job = plan_mysql_copy(source, target, TOKEN, None, CopyOptions(), Heartbeat())
    job.fill()
    return job


def run(database: Address, *statements: str | bytes) -> None:
    with open_session(database) as execute:
        for statement in statements:
            execute(statement)


@pytest.mark.parametrize(("origin", "destination", "seed"), list(seeded_copies()))
def test_random_definitions_behave_the_same_in_the_copy(request, new_name, origin, destination, seed):
    source, target = (request.getfixturevalue(kind).with_name(new_name()) for kind in (origin, destination))
    run(source.location, f"CREATE DATABASE {source.name} CHARACTER SET latin1")
    with connection(source) as link:
        keys = dict(Builder(link.cursor(), seed, [origin, destination]).build())
    # Without a definer, lockd refuses triggers and events in the character sets that it cannot analyse.
    hand_over(source, target, definer=str(rows(target.location, "SELECT CURRENT_USER()")[0][0]))
    with connection(source) as original, connection(target) as copied:
        assert Oracle(copied).observe(keys) == Oracle(original).observe(keys)
    drop(source)
    drop(target)


def test_rows_are_found_in_a_copy_whose_partition_bound_has_an_accent(server, new_name):
    target = hand_over(create(server.with_name(new_name()), BY_RANGE + PLACES), server.with_name(new_name()))
    assert rows(target, "SELECT k FROM t PARTITION (early) ORDER BY k") == [("Aberdeen",), ("Cork",)]
    assert rows(target, "SELECT k FROM t WHERE k = 'Cork'") == [("Cork",)]


@pytest.mark.parametrize("script", ["", "INSERT INTO t VALUES ('Québec');"], ids=["unused", "used"])
def test_copy_accepts_the_accented_value_of_a_list_partition(server, new_name, script):
    table = "CREATE TABLE t (k VARCHAR(20)) PARTITION BY LIST COLUMNS (k) (PARTITION p VALUES IN ('Québec', 'Yukon'));"
    source = create(server.with_name(new_name()), f"{table} INSERT INTO t VALUES ('Yukon'); {script}")
    target = hand_over(source, server.with_name(new_name()))
    for database in (source, target):
        run(database, "INSERT INTO t VALUES ('Québec')")
    assert rows(target, "SELECT k FROM t ORDER BY k") == rows(source, "SELECT k FROM t ORDER BY k")


def test_partition_bound_is_copied_although_a_binary_connection_has_opened_the_source(mysql8, new_name):
    source = create(mysql8.with_name(new_name()), BY_RANGE + PLACES)
    run(source, "FLUSH TABLES t")
    for _ in range(16):  # The server has this many caches of open tables, and gives connections each in turn.
        run(source, "SET NAMES binary", "SELECT * FROM t")
    assert "Évora" not in str(rows(source, "SHOW CREATE TABLE t"))
    target = hand_over(source, mysql8.with_name(new_name()))
    assert rows(target, "SELECT k FROM t PARTITION (early) ORDER BY k") == [("Aberdeen",), ("Cork",)]


def test_verification_catches_rows_that_a_binary_connection_has_put_into_the_wrong_partition(mysql8, new_name):
    job = filled(create(mysql8.with_name(new_name()), BY_RANGE + PLACES), mysql8.with_name(new_name()))
    refill = f"INSERT INTO t SELECT * FROM {job.source.name}.t"
    run(job.scratch, "TRUNCATE t", "FLUSH TABLES t", "SET NAMES binary", refill)
    with pytest.raises(CopyDiffers, match="table t fails the check of its partitions: Found a misplaced row[^:]*$"):
        job.verify()


@pytest.mark.parametrize("kind", ["mariadb", "mysql57"])
def test_verification_catches_partitions_whose_files_were_exchanged(request, new_name, kind):
    server = request.getfixturevalue(kind)
    script = BY_RANGE.replace(" PARTITION BY", " ENGINE=MyISAM PARTITION BY") + PLACES
    job = filled(create(server.with_name(new_name()), script), server.with_name(new_name()))
    run(job.scratch, "FLUSH TABLES t")
    folder = os.path.join(str(rows(server, "SELECT @@datadir")[0][0]), job.scratch.name)
    for ending in ("MYD", "MYI"):
        for old, new in (("early", "other"), ("late", "early"), ("other", "late")):
            os.rename(f"{folder}/t#P#{old}.{ending}", f"{folder}/t#P#{new}.{ending}")
    with pytest.raises(CopyDiffers, match="table t fails the check of its partitions"):
        job.verify()


@pytest.mark.parametrize(
    ("definition", "right", "wrong", "message"),
    [
        ("(k CHAR(1) CHARSET cp932 DEFAULT {})", "0xED40", "0xFA5C", "column k of table t"),
        ("(k CHAR(1) CHARSET cp1251 DEFAULT {})", "0x98", "'?'", "column k of table t"),
        ("(k ENUM({}) CHARSET utf8mb4)", "'😀'", "'🧬'", "column k of table t"),
        ("(k SET({}) CHARSET sjis)", "0x815F", "0x5C", "column k of table t"),
        ("(k CHAR(2) AS ({}))", "'é'", "'Ã©'", "the text in the expressions of table t"),
        ("(k CHAR(2)) PARTITION BY LIST COLUMNS (k) (PARTITION p VALUES IN ({}))", "'é'", "'Ã©'", "partition p of"),
        ("(k INT) PARTITION BY RANGE (k) (PARTITION p VALUES LESS THAN ({}))", "5", "6", "partition p of"),
    ],
)
def test_verification_catches_a_changed_value_in_an_empty_table(
    mysql57, server, new_name, definition, right, wrong, message
):
    source = create(mysql57.with_name(new_name()), f"CREATE TABLE t {definition.format(right)};")
    job = filled(source, server.with_name(new_name()))
    job.verify()
    run(job.scratch, "DROP TABLE t", f"CREATE TABLE t {definition.format(wrong)}")
    with pytest.raises(CopyDiffers, match=message):
        job.verify()


def test_emoji_labels_are_copied_by_users_who_may_not_create_temporary_tables(server, new_name):
    script = "CREATE TABLE t (e ENUM('b', 'a😀'), s SET('b', '😀', 'c')); INSERT INTO t VALUES (2, 7);"
    source, name = create(server.with_name(new_name()), script, PORTABLE), new_name()
    account = f"{name}@'127.0.0.1'"
    run(
        server,
        f"CREATE USER {account}",
        f"GRANT SELECT ON {source.name}.* TO {account}",
        f"GRANT SELECT, INSERT, DELETE, CREATE, DROP, ALTER ON `{name}%`.* TO {account}",
    )
    reader, writer = (changed(each, user=name, password="") for each in (source, server.with_name(name)))
    assert check_copy(reader, writer).problems == []
    assert rows(hand_over(reader, writer), "SELECT * FROM t") == [("a😀", "b,😀,c")]


def test_label_whose_bytes_the_user_cannot_read_is_copied_with_a_warning(mysql8, new_name):
    script = "CREATE TABLE t (e ENUM('a', '≒', '∵') CHARSET cp932); INSERT INTO t VALUES (2);"
    source, name = create(mysql8.with_name(new_name()), script, PORTABLE), new_name()
    run(mysql8, f"CREATE USER {name}", f"GRANT SELECT ON {source.name}.* TO {name}")
    assert check_copy(source, mysql8.with_name(name)).warnings == []

    checked = check_copy(changed(source, user=name, password=""), mysql8.with_name(name))
    assert checked.problems == []
    [warning] = [text for text in checked.warnings if "exact bytes" in text]
    assert "of the unused label '∵' of column t.e (without CREATE TEMPORARY TABLES)." in warning


@pytest.mark.parametrize(("value", "warnings"), [("a-z", 1), ("az", 0)])
def test_armscii8_partition_value_gets_a_warning_only_if_it_has_punctuation(mariadb, new_name, value, warnings):
    script = f"""CREATE TABLE t (k VARCHAR(9) CHARSET armscii8)
        PARTITION BY LIST COLUMNS (k) (PARTITION p VALUES IN ('{value}'));"""
    checked = check_copy(create(mariadb.with_name(new_name()), script), mariadb.with_name(new_name()))
    assert checked.problems == []
    assert sum("the partition values of table t" in text for text in checked.warnings) == warnings


def test_text_in_mysql8_expressions_keeps_its_meaning_on_mariadb(mysql8, mariadb, new_name):
    script = """CREATE TABLE t (k VARCHAR(9) CHECK (k <> 'é'), g VARCHAR(20) AS (CONCAT(k, 'l''été')),
        size INT AS (LENGTH('é')), d TEXT CHARSET utf8mb4 COLLATE utf8mb4_bin DEFAULT ('日'));"""
    target = hand_over(create(mysql8.with_name(new_name()), script), mariadb.with_name(new_name()))
    run(target, "INSERT IGNORE INTO t (k) VALUES ('é'), ('à')")
    assert rows(target, "SELECT * FROM t") == [("à", "àl'été", 2, "日")]


def test_virtual_column_that_has_other_values_on_mariadb_is_refused(mysql8, mariadb, new_name):
    script = "CREATE TABLE t (id INT, size INT AS (LENGTH(CONCAT(id, 'é')))); INSERT INTO t (id) VALUES (1);"
    job = filled(create(mysql8.with_name(new_name()), script), mariadb.with_name(new_name()))
    with pytest.raises(CopyDiffers, match="table t has different values in the virtual column size"):
        job.verify()


def test_generated_column_that_a_latin1_client_has_created_on_mysql57_is_copied(mysql57, server, new_name):
    source = create(mysql57.with_name(new_name()), "")
    table = "CREATE TABLE t (k VARCHAR(9), g VARCHAR(20) AS (CONCAT(k, 'é')) STORED)"
    run(source, "SET NAMES latin1", table.encode("latin1"), "INSERT INTO t (k) VALUES ('a')", "FLUSH TABLES t")
    assert rows(hand_over(source, server.with_name(new_name())), "SELECT g FROM t") == [("aé",)]


def test_stored_programs_of_a_latin1_client_keep_their_names_and_comments(server, new_name):
    source = create(server.with_name(new_name()), "CREATE TABLE `té` (k VARCHAR(9));")
    statements = (
        "CREATE FUNCTION `fé`() RETURNS TEXT NO SQL COMMENT 'été' RETURN 'à'",
        "CREATE TRIGGER `gé` BEFORE INSERT ON `té` FOR EACH ROW SET NEW.k = `fé`()",
        "CREATE EVENT `eé` ON SCHEDULE AT '2037-01-01' COMMENT 'hôte' DO SELECT 'à'",
    )
    run(source, "SET NAMES latin1", *(statement.encode("latin1") for statement in statements))
    target = hand_over(source, server.with_name(new_name()))
    run(target, "INSERT INTO `té` VALUES ('')")
    assert rows(target, "SELECT k FROM `té`") == [("à",)]
    old, new = ([(item.name, item.body) for item in read_schema(each).objects] for each in (source, target))
    assert new == old
