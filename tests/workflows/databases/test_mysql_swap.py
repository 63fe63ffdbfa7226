"""Tests what is specific to MySQL and MariaDB: stored objects, and a swap that takes several statements."""

import itertools
import random
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace as changed
from pathlib import Path
from typing import Any

import pytest

from lockd.workflows.databases import (
    Address,
    copy,
    drop,
    exists,
    finalize,
    replace,
    restore,
    restore_all,
    scratch,
    tables,
)
from lockd.workflows.databases.mysql import swap
from lockd.workflows.databases.mysql.connection import Execute, copy_session, open_session
from lockd.workflows.databases.mysql.tools import querying, run
from lockd.workflows.steps import Failed, TryAgain
from tests.support.eventually import eventually
from tests.workflows.databases.rich import create, described, rows

TOKEN = "token-a"
EACH = 3  # each run interrupts only every third statement, because trying all takes 90 seconds
SMALLER = """
CREATE TABLE gene (gene_id INT PRIMARY KEY, old INT,
  CONSTRAINT exon_of_gene FOREIGN KEY (old) REFERENCES gene (gene_id));
CREATE TABLE gone (a INT); INSERT INTO gone VALUES (1);
CREATE VIEW exon AS SELECT a FROM gone;
CREATE TRIGGER gene_added BEFORE INSERT ON gene FOR EACH ROW SET NEW.old = 1;
CREATE PROCEDURE tidy() SELECT 'former';
CREATE EVENT nightly ON SCHEDULE EVERY 1 WEEK DO SELECT 'former';
"""
OTHER = """
CREATE TABLE gene (gene_id INT PRIMARY KEY, new INT,
  CONSTRAINT exon_of_gene FOREIGN KEY (new) REFERENCES gene (gene_id));
CREATE TABLE exon (b INT);
CREATE VIEW gone AS SELECT b FROM exon;
CREATE TRIGGER gene_added AFTER INSERT ON gene FOR EACH ROW INSERT INTO exon VALUES (1);
CREATE FUNCTION tidy() RETURNS INT DETERMINISTIC RETURN 1;
CREATE EVENT nightly ON SCHEDULE EVERY 2 WEEK DO SELECT 'new';
"""


@pytest.fixture
def source(mariadb: Address, new_name: Callable[[], str]) -> Address:
    return create(mariadb.with_name(new_name()))


@pytest.fixture
def target(mariadb: Address, new_name: Callable[[], str]) -> Address:
    return create_target(mariadb.with_name(new_name()))


def create_target(address: Address) -> Address:
    return create(address, SMALLER, "CHARACTER SET utf8mb4 COLLATE utf8mb4_bin")


def test_all_database_objects_are_copied_and_restored(source: Address, target: Address) -> None:
    former, new = described(target), described(source)
    copy(source, target, TOKEN)
    assert described(target) == former
    replace(target, TOKEN)
    assert described(target) == new
    restore(target, TOKEN)
    assert described(target) == former
    copy(source, target, TOKEN)
    replace(target, TOKEN)
    finalize(target, TOKEN)
    assert described(target) == new
    assert described(source) == new
    with open_session(target) as execute:  # the copied objects must also work
        execute("INSERT INTO gene (name) VALUES ('new')")
        execute("DELETE FROM gene WHERE name = 'BRCA2'")
    assert rows(target, "SELECT gene_id FROM gene WHERE name = 'new'") == [(4714,)]
    assert rows(target, "SELECT COUNT(*) FROM exon") == [(1,)]
    assert rows(target, "SELECT what FROM log") == [("new",)]
    assert rows(target, "SELECT MAX(twice) FROM a_view_of_z") == [(4714 * 2,)]


def test_row_near_max_allowed_packet_is_copied(source: Address, target: Address) -> None:
    with open_session(source) as execute:
        execute("CREATE TABLE large (what LONGBLOB)")
        execute("INSERT INTO large SELECT REPEAT(RANDOM_BYTES(1000), @@max_allowed_packet DIV 1100)")
    copy(source, target, TOKEN)
    replace(target, TOKEN)
    assert described(target) == described(source)


def test_a_database_with_the_longest_name_can_be_copied(mariadb: Address, source: Address) -> None:
    target = mariadb.with_name("x" * 64)
    copy(source, target, TOKEN)
    replace(target, TOKEN)
    finalize(target, TOKEN)
    assert described(target) == described(source)


def test_views_and_procedures_with_an_unknown_definer_work_after_a_database_copy(
    mariadb: Address, source: Address, target: Address
) -> None:
    with open_session(source) as execute:
        execute("CREATE DEFINER=ghost@nowhere SQL SECURITY DEFINER VIEW haunted AS SELECT gene_id FROM gene")
        execute("CREATE DEFINER=ghost@nowhere PROCEDURE haunt() SELECT 1")
    copy(source, target, TOKEN)
    replace(target, TOKEN)
    assert rows(target, "SELECT COUNT(*) FROM haunted") == [(3,)]
    assert rows(target, "CALL haunt()") == [(1,)]


def test_password_with_special_characters_works_and_is_not_in_the_process_list(
    mariadb: Address, source: Address, target: Address, tmp_path: Path
) -> None:
    password = f'a"b\'c\\d#e f;ü=%S3cret"\r\n[client]\ntee={tmp_path}/written\n\t!include /x\\'
    with open_session(mariadb) as execute:
        execute("CREATE USER odd@'127.0.0.1' IDENTIFIED BY %s", password)
        execute("GRANT ALL ON *.* TO odd@'127.0.0.1'")
    source, target = (changed(address, user="odd", password=password) for address in (source, target))
    with querying(source, "SELECT REPEAT('x', 3000000)") as client:  # It stays alive until its output is read.
        assert client.read(1) == b"x"
        processes = subprocess.run(["ps", "axww", "-o", "args"], capture_output=True, text=True, check=True).stdout
    assert "--defaults-file=/dev/fd/" in processes
    assert "ü=%S3cret" not in processes
    copy(source, target, TOKEN)
    replace(target, TOKEN)
    assert described(target) == described(source)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("field", ["user", "password"])
@pytest.mark.parametrize("value", ["x" * 5000, "a\0b"], ids=["long", "NUL"])
def test_mysql_connection_setting_that_is_too_long_or_contains_nul_is_refused(field: str, value: Any) -> None:
    address = changed(Address.of("mysql://ada@127.0.0.1:1/unused"), **{field: value})
    with pytest.raises(Failed, match=f"the {field} contains a NUL character or is longer than 4000 bytes"):
        run(address, b"SELECT 1")


def test_mysql_table_swap_begun_by_an_older_lockd_release_can_be_rolled_back(mariadb: Address, target: Address) -> None:
    """Up to version 0.4.5, the notes held the objects as a script for the command-line client."""
    old = swap.working_names(target, "0123abcd").old
    script = "ALTER DATABASE CHARACTER SET latin1;\nDELIMITER ;;\nCREATE PROCEDURE former() BEGIN SELECT 7; END ;;\n"
    create(
        mariadb.with_name(old),
        "CREATE TABLE kept (a INT); CREATE TABLE _lockd_copy (part VARCHAR(16) PRIMARY KEY, script LONGBLOB);",
    )
    with open_session(mariadb) as execute:
        execute(f"CREATE DATABASE {swap.working_names(target, '0123abcd').new}")
        execute(f"INSERT INTO {old}._lockd_copy VALUES ('before', %s), ('after', '')", script)
    restore_all(target)
    assert rows(target, "SHOW TABLES") == [("kept",)]
    assert rows(target, "CALL former()") == [(7,)]


def test_replacing_a_mysql_database_in_use_raises_try_again_and_leaves_it_unchanged(
    source: Address, target: Address, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("lockd.workflows.databases.mysql.exclusive.IN_USE_S", 1)
    monkeypatch.setattr("lockd.workflows.databases.mysql.exclusive.TABLE_WAIT_S", 1)
    former = described(target)
    copy(source, target, TOKEN)
    with open_session(target) as reader:
        reader("BEGIN")
        reader("SELECT * FROM gene")
        with pytest.raises(TryAgain, match="others are using it"):
            replace(target, TOKEN)
    assert described(target) == former
    replace(target, TOKEN)
    assert described(target) == described(source)


def test_broken_view_is_refused_in_the_source_and_dropped_from_the_target(source: Address, target: Address) -> None:
    with open_session(target) as execute:
        execute("DROP TABLE gone")  # the view exon reads it
    copy(source, target, TOKEN)
    replace(target, TOKEN)
    assert described(target) == described(source)
    restore(target, TOKEN)
    assert rows(target, "SHOW TABLES") == [("gene",)]
    with pytest.raises(Failed, match="the view z_view refers to something that does not exist"):
        with open_session(source) as execute:
            execute("DROP VIEW a_view_of_z")
            execute("DROP FUNCTION twice")
        copy(source, target, TOKEN)


def test_copy_is_refused_if_another_database_has_a_foreign_key_to_the_target(
    mariadb: Address, source: Address, target: Address
) -> None:
    other = mariadb.with_name(target.name + "2")
    create(other, f"CREATE TABLE t (a INT, FOREIGN KEY (a) REFERENCES `{target.name}`.gene (gene_id));")
    with pytest.raises(Failed, match=f"foreign key of {other.name}/t"):
        copy(source, target, TOKEN)


def test_database_copy_succeeds_after_the_previous_worker_was_killed_mid_copy(source: Address, target: Address) -> None:
    """The last statements of the killed worker may still be running on the server."""
    with open_session(source) as execute:
        execute("CREATE TABLE zz_large ENGINE=MyISAM SELECT seq, REPEAT('x', 200) AS what FROM seq_1_to_30000")
    program = (
        "import sys; from lockd.workflows.databases import Address, copy;"
        "copy(Address.of(sys.argv[1]), Address.of(sys.argv[2]), sys.argv[3])"
    )
    worker = subprocess.Popen([sys.executable, "-c", program, source.uri, target.uri, TOKEN])
    beside = scratch(target, TOKEN)
    eventually(lambda: exists(beside) and "zz_large" in tables(beside), every_s=0.05)
    worker.kill()
    worker.wait()
    copy(source, target, TOKEN)
    replace(target, TOKEN)
    assert described(target) == described(source)


class Killed(BaseException):
    """Simulates kill -9. lockd does not catch it, so the server only sees the connection close."""


def killing(monkeypatch: pytest.MonkeyPatch, after: int) -> Callable[[], int]:
    """Makes the session that changes the target die after `after` statements. Returns a function that counts them."""
    count = 0
    real = copy_session

    @contextmanager
    def turn(server: Address, *, write: bool = False) -> Iterator[Execute]:
        with real(server, write=write) as execute:

            def counting(statement: Any, *values: object, header: bool = False) -> Sequence[tuple[Any, ...]]:
                nonlocal count
                if not statement.startswith(("SELECT", "SHOW", "SET", "USE")):
                    if count == after:
                        raise Killed
                    count += 1
                return execute(statement, *values, header=header)

            yield counting

    monkeypatch.setattr(swap, "copy_session", turn)
    return lambda: count


@pytest.mark.parametrize("act", [replace, restore, finalize])
def test_mysql_table_swap_interrupted_at_any_point_succeeds_on_retry(
    act: Callable[[Address, str], None], mariadb: Address, target: Address, new_name: Callable[[], str]
) -> None:
    source = create(mariadb.with_name(new_name()), OTHER)
    former, new = described(target), described(source)
    tables_of = {what: {name for name in is_ if "rows of" in name} for what, is_ in (("former", former), ("new", new))}
    for after in itertools.count(random.randrange(EACH), EACH):
        copy(source, target, TOKEN)
        if act is not replace:
            replace(target, TOKEN)
        with pytest.MonkeyPatch.context() as monkeypatch:
            ran = killing(monkeypatch, after)
            with suppress(Killed):
                act(target, TOKEN)
        there = {name for name in described(target) if "rows of" in name}
        assert there in tables_of.values(), f"neither the former tables nor the new ones after {after} statements"
        act(target, TOKEN)
        swapped = new | {"PROCEDURE tidy": former["PROCEDURE tidy"]}  # It stays until the swap is final.
        expected = {"replace": swapped, "restore": former, "finalize": new}[act.__name__]
        assert described(target) == expected, f"after {after} statements"
        if act is finalize:
            drop(target)
            former = described(create_target(target))  # an event's definition includes its creation time
        else:
            restore(target, TOKEN)
        assert described(target) == former
        if ran() < after:
            return
