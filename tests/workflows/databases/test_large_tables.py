"""A large InnoDB table is read and copied in ranges, gets its indexes after its rows, and ends up like its source."""

import re
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace as changed
from itertools import product
from unittest.mock import Mock

import pymysql
import pytest

from lockd.workflows.databases import Address, copy, fingerprint_of, replace, restore, scratch
from lockd.workflows.databases.connections import _MySQLConnection
from lockd.workflows.databases.fingerprint import CopyDiffers, SourceChanged
from lockd.workflows.databases.heartbeat import Activity, Progress
from lockd.workflows.databases.mysql import late_indexes, ranges, tools
from lockd.workflows.databases.mysql import rows as mysql_rows
from lockd.workflows.databases.mysql.connection import copy_session, first_column, open_session
from lockd.workflows.databases.mysql.schema import read_schema
from lockd.workflows.databases.preflight import CopyOptions
from lockd.workflows.steps import Failed, Stopped, TryAgain
from tests.support.eventually import eventually
from tests.support.tiers import mostly_long
from tests.workflows import small_disk
from tests.workflows.databases.rich import create, rows

TOKEN = "token"
ROWS = 400
RANGE_ROWS = 70
OTHERS = [pytest.param(kind, marks=pytest.mark.long("starts MySQL")) for kind in ("mysql57", "mysql8")]
GENE = "(n INT PRIMARY KEY, a INT, b INT, KEY by_a (a), KEY by_b (b))", "n, n MOD 7, -n"
KEYS = {  # Each has the definition of a table, and the values of its row number n.
    "outlier": ("(k BIGINT UNSIGNED PRIMARY KEY)", "IF(n = 7, 18446744073709551615, 18446744073700000000 + n * n)"),
    "decimal": ("(k DECIMAL(40, 30) PRIMARY KEY)", "n * 0.000000000000000000000000000001 - 5"),
    "text": (
        "(k VARCHAR(20) COLLATE utf8mb4_unicode_ci PRIMARY KEY)",
        "CONCAT(ELT(n MOD 4 + 1, 'a''', 'A,', 'é\\\\', '😀'), n)",
    ),
    "padded": (
        "(k CHAR(9) COLLATE latin1_german2_ci PRIMARY KEY)",
        "CONCAT(n DIV 3, ELT(n MOD 3 + 1, '', '\\t', 'ß'))",
    ),
    "wide": ("(k VARCHAR(9) CHARACTER SET utf16 PRIMARY KEY)", "CONCAT('ж', n)"),
    "bytes": ("(k VARBINARY(16) PRIMARY KEY)", "IF(n = 1, '', UNHEX(MD5(n)))"),
    "composite": ("(a INT, b VARCHAR(9), c INT, PRIMARY KEY (a, b, c))", "n DIV 300, n MOD 2, -n"),
    "descending": ("(a INT, b INT, PRIMARY KEY (a, b DESC))", "n DIV 300, n"),
    "dates": ("(d DATE, n INT, PRIMARY KEY (d, n))", "ELT(n MOD 3 + 1, '0000-00-00', '2020-02-31', '2020-00-01'), n"),
    "times": ("(t TIMESTAMP(6) NOT NULL, n INT, PRIMARY KEY (t, n))", "IF(n < 99, 0, FROM_UNIXTIME(n + 0.000001)), n"),
    "partly usable": ("(a INT, e ENUM('z', 'a'), PRIMARY KEY (a, e))", "n DIV 2, n MOD 2 + 1"),
    "partitions": ("(n INT PRIMARY KEY, a INT, KEY (a)) PARTITION BY HASH (n) PARTITIONS 3", "n, -n"),
}
UNDIVIDED = {
    "no key": ("(n INT, KEY (n))", "n MOD 5"),
    "prefix": ("(k VARCHAR(20), PRIMARY KEY (k(5)))", "CONCAT(n, '-----')"),
    "enum": ("(e ENUM('z', 'a'), n INT, PRIMARY KEY (e, n))", "n MOD 2 + 1, n"),
    "no padding": ("(k CHAR(9) COLLATE latin1_nopad_bin PRIMARY KEY)", "CONCAT(n DIV 2, IF(n MOD 2, '', '\\t'))"),
    "myisam": ("(n INT PRIMARY KEY) ENGINE=MyISAM", "n"),
}
INDEXES = {  # Each has the indexes and constraints of a table, and the names of those that are built late.
    "ordinary": ("PRIMARY KEY (n), UNIQUE u (a, n), KEY z (t(3)) COMMENT 'it''s 5%', KEY `y``` (b DESC)", "u z y"),
    "no primary key": ("KEY z (a), KEY y (b)", "z y"),
    "clustered unique key": ("UNIQUE u (n), KEY z (a)", "z"),
    "foreign key": ("PRIMARY KEY (n), KEY x (b), KEY y (a), KEY z (t), FOREIGN KEY (a) REFERENCES gene (n)", "x y z"),
    "foreign keys last": (
        """PRIMARY KEY (n), UNIQUE u (t), CONSTRAINT `z``` FOREIGN KEY (a) REFERENCES gene (n) ON DELETE CASCADE,
        CONSTRAINT y FOREIGN KEY (b) REFERENCES gene (n) ON DELETE NO ACTION ON UPDATE SET NULL""",
        "u z y",
    ),
    "referenced key": ("PRIMARY KEY (a, n), UNIQUE y (n), KEY z (t), FOREIGN KEY (a) REFERENCES gene (n)", "z"),
    "counter": ("c INT AUTO_INCREMENT, PRIMARY KEY (n), KEY y (c), KEY z (a)", "z"),
    "virtual column": ("v INT AS (a + 1) VIRTUAL, PRIMARY KEY (n), KEY y (v), KEY z (a)", ""),
    "full text": ("PRIMARY KEY (n), KEY y (a), FULLTEXT z (t)", ""),
}


@pytest.fixture(autouse=True)
def _small_tables_count_as_large(monkeypatch):
    monkeypatch.setattr(ranges, "RANGE_ROWS", RANGE_ROWS)
    monkeypatch.setattr(late_indexes, "ROWS_MIN", ROWS)
    monkeypatch.setattr(mysql_rows, "SMALL_ROWS", RANGE_ROWS)


@pytest.fixture(params=["mariadb", *OTHERS])
def server(request):
    return request.getfixturevalue(request.param)


@pytest.fixture
def source(mariadb, new_name):
    return with_genes(mariadb.with_name(new_name()), *GENE)


@pytest.fixture
def target(mariadb, new_name):
    return mariadb.with_name(new_name())


@pytest.fixture
def sent(monkeypatch):
    """Returns a mock that is called with the text of each statement, before it is sent."""
    spy, query = Mock(), _MySQLConnection.query

    def spying(connection, sql, unbuffered=False):
        spy(sql if isinstance(sql, str) else sql.decode(errors="replace"))
        return query(connection, sql, unbuffered)

    monkeypatch.setattr(_MySQLConnection, "query", spying)
    return spy


def with_genes(database: Address, definition: str, values: str, columns: str = "") -> Address:
    digits = " UNION ALL ".join(f"SELECT {n} AS n" for n in range(20))
    numbers = f"SELECT 20 * a.n + b.n + 1 AS n FROM ({digits}) AS a, ({digits}) AS b ORDER BY 1 LIMIT {ROWS}"
    with copy_session(create(database, "")) as execute:
        execute(f"CREATE TABLE gene {definition}")
        execute(f"INSERT INTO gene {columns} SELECT {values} FROM ({numbers}) AS numbers")
        execute("ANALYZE TABLE gene")
    return database


def matching(sent: Mock, pattern: str) -> list[str]:
    return [call.args[0] for call in sent.call_args_list if re.match(pattern, call.args[0])]


def assert_is_copied(source: Address, target: Address) -> None:
    copy(source, target, TOKEN)
    replace(target, TOKEN)
    for query in ("SHOW CREATE TABLE gene", "SELECT * FROM gene"):
        assert sorted(rows(target, query), key=repr) == sorted(rows(source, query), key=repr)


@pytest.mark.parametrize("key", KEYS)
def test_table_with_any_key_is_copied_in_ranges_whose_checksums_add_up(server, new_name, sent, key):
    source = with_genes(server.with_name(new_name()), *KEYS[key])
    assert fingerprint_of(source, threads=3) == fingerprint_of(source, threads=1)
    assert len(matching(sent, r"SELECT COUNT\(\*\), SUM.* WHERE")) == ROWS // RANGE_ROWS + 1
    assert len(matching(sent, r"SELECT COUNT\(\*\), SUM.*`gene`$")) == 1, "only the single thread reads it whole"
    assert_is_copied(source, server.with_name(new_name()))
    assert len(matching(sent, "INSERT INTO `gene`")) == ROWS // RANGE_ROWS + 1


@pytest.mark.parametrize("key", KEYS)
def test_ranges_read_each_row_only_once_to_find_their_ends_and_once_more(server, new_name, key):
    source = with_genes(server.with_name(new_name()), *KEYS[key])
    [divided] = ranges.divide(list(read_schema(source).tables.values()), 2).values()
    with copy_session(source) as execute:
        for part in divided.take(lambda query: "".join(first_column(execute, query))):
            execute(f"SELECT * FROM gene{part}")
        reads = sum(int(count) for _, count in execute("SHOW SESSION STATUS LIKE 'Handler\\_read\\_%'"))
    assert reads < 2.5 * ROWS


@pytest.mark.parametrize(("kind", "value"), [("UUID", "MD5(n)"), ("INET6", "UNHEX(MD5(n))"), ("INET4", "INET_NTOA(n)")])
def test_table_with_a_key_type_of_mariadb_is_copied_in_ranges(mariadb, new_name, target, sent, kind, value):
    value = value.replace("MD5(n)", "INSERT(INSERT(MD5(n), 13, 1, '4'), 17, 1, '8')")  # This is a valid UUID.
    assert_is_copied(with_genes(mariadb.with_name(new_name()), f"(k {kind} PRIMARY KEY)", value), target)
    assert len(matching(sent, "INSERT INTO `gene`")) == ROWS // RANGE_ROWS + 1


@pytest.mark.parametrize("key", UNDIVIDED)
def test_table_without_a_usable_key_is_copied_whole(mariadb, new_name, target, sent, key):
    assert_is_copied(with_genes(mariadb.with_name(new_name()), *UNDIVIDED[key]), target)
    assert len(matching(sent, "INSERT INTO `gene`")) == 1


@pytest.mark.parametrize(
    "key", sorted({*KEYS, "nulls"} - {"descending", "partitions"})
)  # MySQL 8's MyISAM lacks these.
def test_checksum_of_a_large_myisam_table_is_shared_among_the_threads(server, new_name, sent, key):
    definition, values = KEYS.get(key, ("(f FLOAT, n INT)", "n, NULLIF(n MOD 9, 0)"))
    source = with_genes(server.with_name(new_name()), f"{definition} ENGINE=MyISAM", values)
    assert fingerprint_of(source, threads=3) == fingerprint_of(source, threads=1)
    assert len(matching(sent, r"SELECT COUNT\(\*\), SUM.* WHERE")) == 3
    assert len(matching(sent, r"SELECT COUNT\(\*\), SUM.*`gene`$")) == 1, "only the single thread reads it whole"


def test_checksum_covers_all_rows_even_if_a_share_is_missing(mariadb, new_name, monkeypatch):
    source = with_genes(mariadb.with_name(new_name()), *UNDIVIDED["myisam"])
    whole, shares = fingerprint_of(source, threads=1), ranges.shares
    monkeypatch.setattr(ranges, "shares", lambda *arguments: {"gene": shares(*arguments)["gene"][1:]})
    assert fingerprint_of(source, threads=3) == whole


@pytest.mark.parametrize(
    ("wrong", "message"),
    [
        (lambda part: part.replace("`n` > 70 ", "`n` > 71 "), "table gene has 399 rows instead of 400"),
        (lambda part: part.replace("`n` > 70 ", "`n` > 69 "), "Duplicate entry '70'"),
    ],
    ids=["gap", "overlap"],
)
def test_copy_is_refused_if_every_pass_has_the_same_wrong_range(source, target, monkeypatch, wrong, message):
    take = ranges.Ranges.take

    def take_wrongly(self, ask) -> Iterator[str]:
        return map(wrong, take(self, ask))

    monkeypatch.setattr(ranges.Ranges, "take", take_wrongly)
    with pytest.raises(Failed, match=message):
        copy(source, target, TOKEN)


def test_ranges_take_turns_if_the_source_admits_fewer_connections_than_there_are_threads(source, target, monkeypatch):
    querying, select = tools.querying, mysql_rows._select
    lock, user = f"'{source.name}'", f"'{target.name[-16:]}'@'127.0.0.1'"
    expected = fingerprint_of(source)
    with open_session(source) as execute:
        execute(f"CREATE USER {user} WITH MAX_USER_CONNECTIONS 3")
        execute(f"GRANT SELECT ON {source.name}.* TO {user}")
        execute(f"DO GET_LOCK({lock}, 0)")

        @contextmanager
        def querying_and_releasing(database, query):
            with querying(database, query) as client:
                if not client.wait_for_login():
                    refusals.append(query)
                    with releasing:
                        execute(f"DO RELEASE_LOCK({lock})")
                yield client

        refusals: list[str] = []
        releasing = threading.Lock()
        wait = f"DO GET_LOCK({lock}, 600), RELEASE_LOCK({lock}); "  # No range ends before the first refusal.
        monkeypatch.setattr(mysql_rows, "_select", lambda table, version: wait + select(table, version))
        monkeypatch.setattr(tools, "querying", querying_and_releasing)
        copy(changed(source, user=target.name[-16:], password=""), target, TOKEN, expected=expected)
        execute(f"DROP USER {user}")
    assert refusals
    replace(target, TOKEN)
    assert fingerprint_of(target) == expected


def test_copy_gives_the_reason_if_the_source_admits_no_client_at_all(source, target, monkeypatch):
    querying = tools.querying

    def querying_as_a_stranger(database, query):
        return querying(changed(database, user="stranger", password="x") if "gene" in query else database, query)

    monkeypatch.setattr(tools, "querying", querying_as_a_stranger)
    with pytest.raises(Failed, match="user or password is wrong"):
        copy(source, target, TOKEN)


@pytest.mark.parametrize("case", INDEXES)
def test_last_indexes_are_built_after_the_rows_unless_the_table_needs_them(server, new_name, sent, case):
    indexes, late = INDEXES[case]
    definition = f"(n INT NOT NULL, a INT NOT NULL, b INT, t VARCHAR(9), {indexes})"
    source = with_genes(server.with_name(new_name()), definition, "n, n, NULL, n", "(n, a, b, t)")
    assert_is_copied(source, server.with_name(new_name()))
    last = matching(sent, "INSERT INTO `gene`|ALTER TABLE `gene` (?!ADD CONSTRAINT)")[-1]
    assert re.findall(r"ADD (?:UNIQUE )?KEY `(\w)", last) == late.split()


def test_table_gets_new_statistics_after_its_indexes_are_built(server, new_name, sent):
    source = with_genes(server.with_name(new_name()), *GENE)
    copy(source, server.with_name(new_name()), TOKEN)
    assert matching(sent, "(INSERT INTO|ALTER TABLE|ANALYZE TABLE) `gene`")[-1].startswith("ANALYZE")


def test_table_with_a_full_text_index_has_one_writer(mariadb, new_name, target, sent):
    assert_is_copied(
        with_genes(mariadb.with_name(new_name()), "(n INT PRIMARY KEY, t TEXT, FULLTEXT (t))", "n, n"), target
    )
    assert len(matching(sent, "INSERT INTO `gene`")) == 1


def test_table_with_a_history_is_copied_whole_and_with_its_indexes(mariadb, new_name, target, sent):
    source = with_genes(mariadb.with_name(new_name()), f"{GENE[0]} WITH SYSTEM VERSIONING", GENE[1])
    assert_is_copied(source, target)
    assert len(matching(sent, "INSERT INTO `gene`|ALTER TABLE `gene`")) == 1


def test_indexes_of_related_tables_are_built_on_one_connection(source, target, sent):
    with open_session(source) as execute:
        execute("CREATE TABLE exon (n INT PRIMARY KEY, a INT, KEY (a), FOREIGN KEY (n) REFERENCES gene (n))")
        execute("INSERT INTO exon SELECT n, a FROM gene")
    has_rows, building = threading.Event(), []

    def note(statement):
        if statement.startswith("INSERT INTO `gene`"):
            has_rows.set()
        elif statement.startswith("ALTER TABLE") and has_rows.is_set():
            building.append(threading.current_thread())

    sent.side_effect = note
    copy(source, target, TOKEN)
    assert len(building) == 2
    assert building[0] is building[1]


def with_exons(database: Address) -> Address:
    """Adds a table whose last index belongs to a foreign key, and which has a row without a parent."""
    with copy_session(database) as execute:
        execute("CREATE TABLE exon (n INT PRIMARY KEY, gene INT, FOREIGN KEY (gene) REFERENCES gene (n))")
        execute("INSERT INTO exon SELECT n, n + 1 FROM gene")
    return database


def test_foreign_key_is_added_after_all_indexes_and_then_holds(server, new_name, sent):
    source, target = with_exons(with_genes(server.with_name(new_name()), *GENE)), server.with_name(new_name())
    assert_is_copied(source, target)
    assert matching(sent, "INSERT INTO|ALTER TABLE")[-1].startswith("ALTER TABLE `exon` ADD CONSTRAINT")
    assert rows(target, "SHOW CREATE TABLE exon") == rows(source, "SHOW CREATE TABLE exon")
    with pytest.raises(Failed, match="a foreign key constraint fails"), open_session(target) as execute:
        execute("DELETE FROM gene")


def test_table_is_copied_again_if_the_server_refuses_its_foreign_key_after_the_rows(source, target, sent):
    def refuse(statement):
        if statement.startswith("ALTER TABLE `exon` ADD CONSTRAINT") and matching(sent, "INSERT INTO `exon`"):
            raise pymysql.err.OperationalError(1215, "Cannot add foreign key constraint")

    sent.side_effect = refuse
    assert_is_copied(with_exons(source), target)
    assert len(matching(sent, "CREATE TABLE `exon`")) == 2
    assert fingerprint_of(target) == fingerprint_of(source)


def test_copy_is_refused_if_its_foreign_key_is_not_added_again(source, target, sent, monkeypatch):
    additions = late_indexes._additions

    def forget_foreign_keys(parts):
        has_rows = matching(sent, "INSERT INTO `exon`")
        return [change for change in additions(parts) if not (has_rows and "FOREIGN" in change)]

    monkeypatch.setattr(late_indexes, "_additions", forget_foreign_keys)
    with pytest.raises(CopyDiffers, match=r"foreign key \w+ of table exon: \(none\)"):
        copy(with_exons(source), target, TOKEN)


def test_temporary_error_in_an_index_build_does_not_give_up_the_late_indexes(source, target, sent):
    def time_out(statement):
        if statement.startswith("ALTER TABLE `gene` ADD") and matching(sent, "INSERT INTO `gene`"):
            raise pymysql.err.OperationalError(1205, "Lock wait timeout exceeded")

    sent.side_effect = time_out
    with pytest.raises(TryAgain, match=r"table gene: .* others are using it"):
        copy(source, target, TOKEN)


def test_table_keeps_its_indexes_if_the_server_would_restore_them_differently(source, target, sent, monkeypatch):
    additions = late_indexes._additions
    monkeypatch.setattr(late_indexes, "_additions", lambda indexes: additions(indexes[::-1]))
    assert_is_copied(source, target)
    assert matching(sent, "INSERT INTO `gene`|ALTER TABLE `gene`")[-1].startswith("INSERT")


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        ("ALTER TABLE gene DROP KEY by_b", r"index by_b of table gene: \(none\)"),
        ("UPDATE gene SET a = a ^ 1 WHERE n = 140", "table gene has different values in a$"),
    ],
)
def test_copy_is_refused_if_it_is_damaged_during_the_index_build(source, target, sent, damage, message):
    def damage_after_the_build(statement):
        if statement.startswith("ANALYZE"):
            with open_session(scratch(target, TOKEN)) as execute:
                execute(damage)

    sent.side_effect = damage_after_the_build
    with pytest.raises(CopyDiffers, match=message):
        copy(source, target, TOKEN)


CHANGES = [
    "UPDATE gene SET a = 9 WHERE n = 400",
    "DELETE FROM gene WHERE n = 399",
    "REPLACE INTO gene VALUES (999, 1, 1)",
]


@pytest.mark.parametrize(
    ("moment", "change"), mostly_long(product(["INSERT INTO `gene`", "CREATE DATABASE"], CHANGES), in_gate=4)
)
def test_copy_is_refused_if_the_source_changes_ahead_of_the_ranges(source, target, sent, moment, change):
    def change_source(statement):
        if statement.startswith(moment):
            with open_session(source) as execute:
                execute(change)

    sent.side_effect = change_source
    with pytest.raises(SourceChanged, match="the rows of table gene"):
        copy(source, target, TOKEN, options=CopyOptions(threads=2))


def test_copy_is_refused_if_a_table_that_was_empty_has_got_rows(mariadb, new_name, target):
    source = create(mariadb.with_name(new_name()), "CREATE TABLE gene (n INT);")
    expected = fingerprint_of(source)
    with open_session(source) as execute:
        execute("INSERT INTO gene VALUES (1)")
    with pytest.raises(SourceChanged, match="the rows of table gene"):
        copy(source, target, TOKEN, expected=expected)


def test_index_build_is_reported_and_ends_when_the_copy_is_stopped(source, target, monkeypatch):
    build = late_indexes.LateIndexes.build
    shown: list[Progress] = []

    def builds():
        return [each for each in rows(source, "SHOW PROCESSLIST") if str(each[7]).startswith("ALTER TABLE")]

    def check():
        if shown[-1].activity is Activity.INDEXES and builds():
            raise Stopped

    with open_session(target.location) as reader, ThreadPoolExecutor() as pool:

        def build_while_read(self, threads):
            reader("BEGIN")
            reader(f"SELECT * FROM {self._scratch.name}.gene")
            return build(self, threads)

        monkeypatch.setattr(late_indexes.LateIndexes, "build", build_while_read)
        copying = pool.submit(copy, source, target, TOKEN, check=check, on_progress=shown.append, every=0)
        assert isinstance(copying.exception(), Stopped)
        eventually(lambda: not builds())
    assert shown[-1] == Progress(Activity.INDEXES, 0, 1)
    restore(target, TOKEN)
    assert rows(source, f"SHOW DATABASES LIKE '{target.name}%%'") == []


@pytest.mark.slow
@pytest.mark.linux
@pytest.mark.parametrize("kind", ["mariadb", *OTHERS])
def test_table_is_copied_again_with_its_indexes_if_the_server_has_no_room_to_sort_them(mariadb, new_name, sent, kind):
    script = """CREATE TABLE gene (n INT AUTO_INCREMENT PRIMARY KEY, a CHAR(128), KEY (a)) AUTO_INCREMENT=99999;
        INSERT INTO gene SELECT seq, SHA2(seq, 512) FROM seq_1_to_30000;"""
    source = create(mariadb.with_name(new_name()), script)
    with small_disk.running(kind, tmpdir_bytes=2 << 20) as server:  # The binary log needs some of it.
        copy(source, server.address.with_name(source.name), TOKEN, options=CopyOptions(threads=1))
    assert len(matching(sent, "CREATE TABLE `gene`")) == 2
