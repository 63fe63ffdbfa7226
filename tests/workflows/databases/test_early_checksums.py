"""A copy's finished tables are verified while its others are being written, and no damage slips through for that."""

import threading
from collections import Counter

import pytest

from lockd.workflows.databases import copy, scratch
from lockd.workflows.databases.fingerprint import CopyDiffers
from lockd.workflows.databases.mysql import checksums, late_indexes
from lockd.workflows.databases.mysql.connection import open_session
from lockd.workflows.databases.mysql.rows import RowCopier, content_of
from lockd.workflows.databases.preflight import CopyOptions
from lockd.workflows.steps import Failed
from tests.support.eventually import eventually
from tests.workflows.databases.rich import create

TOKEN = "token"
OTHERS = [pytest.param(kind, marks=pytest.mark.long("starts MySQL")) for kind in ("mysql57", "mysql8")]


@pytest.fixture(autouse=True)
def _small_tables_are_read_early(monkeypatch):
    monkeypatch.setattr(checksums, "EARLY_BYTES_MIN", 0)


@pytest.fixture
def reads(monkeypatch):
    """Returns a counter of the checksums that have been taken of each table of a copy."""
    counter = Counter[str]()

    def counting(execute, table, **options):
        found = content_of(execute, table, **options)
        counter[table.name] += "_lockd_" in execute("SELECT DATABASE()")[0][0]
        return found

    monkeypatch.setattr(checksums, "content_of", counting)
    return counter


@pytest.fixture
def copy_slowly(mariadb, new_name, monkeypatch):
    """Returns a function that copies the tables `quick` and `slow`, and calls `meanwhile` before the latter ends."""

    def run(meanwhile, engine="InnoDB", server=mariadb):
        script = "CREATE TABLE slow SELECT seq FROM seq_1_to_1001;"
        script += f"CREATE TABLE quick ENGINE={engine} SELECT 1 AS n;"
        source, target = create(mariadb.with_name(new_name()), script), server.with_name(new_name())
        fill = RowCopier.copy

        def fill_slowly(copier, execute, group):
            fill(copier, execute, group)
            if group[0].name == "slow":
                with open_session(scratch(target, TOKEN)) as other:
                    meanwhile(other)

        monkeypatch.setattr(RowCopier, "copy", fill_slowly)
        copy(source, target, TOKEN, options=CopyOptions(threads=2))

    return run


def test_finished_table_is_read_once_while_another_is_filled(copy_slowly, reads):
    copy_slowly(lambda _execute: eventually(lambda: reads["quick"]))
    assert reads == {"quick": 1, "slow": 1}


@pytest.mark.parametrize("kind", ["mariadb", *OTHERS])
@pytest.mark.parametrize(
    ("engine", "damage", "message"),
    [
        ("InnoDB", "UPDATE slow SET seq = 0 LIMIT 1", "table slow has different values"),
        ("InnoDB", "UPDATE quick SET n = 2", "table quick has different values"),
        ("MyISAM", "UPDATE quick SET n = 2", "table quick has different values"),
        ("InnoDB", "TRUNCATE quick", "table quick has 0 rows"),
        ("InnoDB", "ALTER TABLE quick ADD KEY (n)", "index n of table quick"),
    ],
)
def test_damage_after_an_early_checksum_is_found(request, copy_slowly, reads, kind, engine, damage, message):
    def plant(execute):
        eventually(lambda: reads["quick"])
        execute(damage)

    with pytest.raises(CopyDiffers, match=message):
        copy_slowly(plant, engine, request.getfixturevalue(kind))


def test_damage_to_an_early_table_is_found_if_it_happens_while_the_rest_is_read(copy_slowly, reads, monkeypatch):
    read_the_rest = checksums.Checksums._read_the_rest

    def damage_and_read(self):
        if reads["quick"]:
            with open_session(self._database) as execute:
                execute("UPDATE quick SET n = 2")
            monkeypatch.setattr(checksums.Checksums, "_read_the_rest", read_the_rest)
        read_the_rest(self)

    monkeypatch.setattr(checksums.Checksums, "_read_the_rest", damage_and_read)
    with pytest.raises(CopyDiffers, match="table quick has different values"):
        copy_slowly(lambda _execute: eventually(lambda: reads["quick"]))


@pytest.mark.parametrize("engine", ["MEMORY", "InnoDB"])
def test_table_without_a_write_time_is_not_read_early(copy_slowly, reads, monkeypatch, engine):
    next_in, is_idle = checksums._next_in, threading.Event()

    def noting_idleness(ready, execute):
        if ready.empty():
            is_idle.set()
        return next_in(ready, execute)

    def plant(execute):
        eventually(is_idle.is_set)
        assert not reads["quick"]
        execute("UPDATE quick SET n = 2")

    monkeypatch.setattr(checksums, "_next_in", noting_idleness)
    if engine == "InnoDB":  # It forgets the time when the table leaves its cache.
        monkeypatch.setattr(checksums, "_write_time", lambda _execute, _table: "")
    with pytest.raises(CopyDiffers, match="table quick has different values"):
        copy_slowly(plant, engine)


def test_waiting_connection_stays_alive_and_ends_if_the_other_work_fails(copy_slowly, monkeypatch):
    def fail(execute):
        def keepalives():
            return int(execute("SHOW GLOBAL STATUS LIKE 'Com_do'")[0][1])

        before = keepalives()
        eventually(lambda: keepalives() > before)
        monkeypatch.setattr(checksums, "KEEPALIVE_S", 3600)
        raise Failed("no room")

    monkeypatch.setattr(checksums, "KEEPALIVE_S", 0.05)
    with pytest.raises(Failed, match="no room"):
        copy_slowly(fail, "MEMORY")
    eventually(lambda: not any(thread.name == "copy" for thread in threading.enumerate()))


def test_finished_table_is_read_while_the_indexes_of_another_are_built(mariadb, new_name, reads, monkeypatch):
    script = "CREATE TABLE slow (KEY (seq)) SELECT seq FROM seq_1_to_9; CREATE TABLE quick SELECT 1;"
    try_to_alter = late_indexes._try_to_alter

    def alter_slowly(execute, table, changes):
        if execute("SELECT 1 FROM slow"):
            eventually(lambda: reads["quick"])
            assert not reads["slow"]
        return try_to_alter(execute, table, changes)

    monkeypatch.setattr(late_indexes, "ROWS_MIN", 9)
    monkeypatch.setattr(late_indexes, "_try_to_alter", alter_slowly)
    copy(create(mariadb.with_name(new_name()), script), mariadb.with_name(new_name()), TOKEN)
    assert reads == {"quick": 1, "slow": 1}
