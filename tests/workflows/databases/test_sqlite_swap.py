"""Tests what is specific to SQLite: journal files, links, damage, and the other programs that use a target."""

import errno
import os
import sqlite3
import stat
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path

import pytest

from lockd.workflows.databases import Address, copy, drop, finalize, is_swapped_in, meta, replace, restore, tables
from lockd.workflows.databases.sqlite import live, swap, turns
from lockd.workflows.steps import Failed, Stopped

TOKEN = "token-a"


@pytest.fixture(autouse=True)
def short_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(turns, "ATTEMPT_S", 0)
    monkeypatch.setattr(turns, "PAUSE_S", 0.001)
    monkeypatch.setattr(swap, "DROP_WAIT_S", 0)


def make(path: Path, content: str, journal: str = "DELETE", page_size: int = 4096, padding: int = 0) -> Address:
    with closing(sqlite3.connect(path)) as connection:
        connection.execute(f"PRAGMA page_size = {page_size}")
        connection.execute(f"PRAGMA journal_mode = {journal}")
        connection.execute("CREATE TABLE t (a, b)")
        connection.execute("INSERT INTO t (rowid, a, b) VALUES (7, ?, randomblob(?))", (content, padding))
        connection.commit()
    return Address.of(f"sqlite:///{path}")


def connect(path: Path) -> closing[sqlite3.Connection]:
    return closing(sqlite3.connect(path, timeout=0, isolation_level=None))


def value(path: Path, query: str) -> object:
    with connect(path) as connection:
        return connection.execute(query).fetchone()[0]


def names(folder: Path) -> set[str]:
    return {path.name for path in folder.iterdir()}


def hand_over(source: Address, target: Address) -> None:
    copy(source, target, TOKEN)
    replace(target, TOKEN)
    finalize(target, TOKEN)


def content(path: Path) -> object:
    """Returns the content of a database file, or None if the file does not exist."""
    if not path.exists():
        return None
    with closing(sqlite3.connect(path)) as connection:
        return connection.execute("SELECT a FROM t").fetchone()[0]


def leave_in_log(path: Path, value: str) -> None:
    """Simulates a killed writer, whose committed value exists only in the write-ahead log."""
    program = (
        "import os, sqlite3, sys; connection = sqlite3.connect(sys.argv[1]);"
        "connection.execute('UPDATE t SET a = ?', (sys.argv[2],)); connection.commit(); os._exit(0)"
    )
    subprocess.run([sys.executable, "-c", program, path, value], check=True)
    assert Path(f"{path}-wal").stat().st_size


@pytest.mark.slow
def test_sqlite_copy_and_rollback_include_data_that_is_still_in_the_write_ahead_log(tmp_path: Path) -> None:
    source, target = make(tmp_path / "s.db", "first", "WAL"), make(tmp_path / "t.db", "second", "WAL")
    leave_in_log(tmp_path / "s.db", "new")
    leave_in_log(tmp_path / "t.db", "former")
    copy(source, target, TOKEN)
    replace(target, TOKEN)
    assert content(tmp_path / "t.db") == "new"
    leave_in_log(tmp_path / "t.db", "changed since")
    restore(target, TOKEN)
    assert content(tmp_path / "t.db") == "former"
    assert names(tmp_path) == {"s.db", "t.db"}


@pytest.mark.parametrize("page_size", [1024, 4096, 65536])
@pytest.mark.parametrize("journal", ["DELETE", "TRUNCATE", "PERSIST", "WAL"])
def test_open_connection_sees_the_swap_and_its_rollback(tmp_path: Path, journal: str, page_size: int) -> None:
    source, target = make(tmp_path / "s.db", "new", page_size=page_size), make(tmp_path / "t.db", "former", journal)
    with connect(tmp_path / "t.db") as other:
        assert other.execute("SELECT a FROM t").fetchall() == [("former",)]
        copy(source, target, TOKEN)
        replace(target, TOKEN)
        assert other.execute("SELECT rowid, a FROM t").fetchall() == [(7, "new")]
        restore(target, TOKEN)
        assert other.execute("SELECT rowid, a FROM t").fetchall() == [(7, "former")]
        assert other.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
    assert names(tmp_path) <= {"s.db", "t.db", "t.db-journal"}


@pytest.mark.parametrize("of_source", ["delete", "wal"])
@pytest.mark.parametrize("of_target", ["delete", "wal", None])
def test_target_keeps_its_journal_mode_and_a_new_one_has_the_default(tmp_path: Path, of_source, of_target) -> None:
    source, path = make(tmp_path / "s.db", "new", of_source), tmp_path / "t.db"
    hand_over(source, make(path, "former", of_target) if of_target else Address.of(f"sqlite:///{path}"))
    assert names(tmp_path) == {"s.db", "t.db"}
    assert value(path, "PRAGMA journal_mode") == (of_target or "delete")


def test_copy_that_cannot_get_the_page_size_of_a_wal_target_is_refused_with_a_remedy(tmp_path: Path) -> None:
    source, target = make(tmp_path / "s.db", "new", page_size=1024), make(tmp_path / "t.db", "former", "WAL")
    with connect(tmp_path / "s.db") as connection:
        connection.create_collation("own", lambda left, right: (left > right) - (left < right))
        connection.execute("CREATE INDEX i ON t (a COLLATE own)")
    with pytest.raises(Failed, match="Run PRAGMA journal_mode = DELETE in the target"):
        hand_over(source, target)
    assert content(tmp_path / "t.db") == "former"
    value(tmp_path / "t.db", "PRAGMA journal_mode = DELETE")
    hand_over(source, target)
    assert content(tmp_path / "t.db") == "new"


@pytest.mark.slow
def test_log_of_a_deleted_target_is_not_applied_to_the_copy(tmp_path: Path) -> None:
    source, target = make(tmp_path / "s.db", "new", "WAL"), make(tmp_path / "t.db", "former", "WAL")
    leave_in_log(tmp_path / "t.db", "deleted")
    (tmp_path / "t.db").unlink()
    hand_over(source, target)
    assert content(tmp_path / "t.db") == "new"


@pytest.mark.parametrize("page_size", [1024, 4096])
def test_empty_log_beside_a_target_that_is_not_in_wal_mode_is_ignored(tmp_path: Path, page_size: int) -> None:
    source, target = make(tmp_path / "s.db", "new", page_size=page_size), make(tmp_path / "t.db", "former")
    (tmp_path / "t.db-wal").touch()
    copy(source, target, TOKEN)
    replace(target, TOKEN)
    assert content(tmp_path / "t.db") == "new"
    assert value(tmp_path / "t.db", "PRAGMA page_size") == page_size
    restore(target, TOKEN)
    assert content(tmp_path / "t.db") == "former"


@pytest.mark.parametrize("code", [errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS])
def test_file_system_without_hard_links_takes_a_first_copy_and_its_rollback(tmp_path: Path, monkeypatch, code) -> None:
    def refuse(*_paths: str) -> None:
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(os, "link", refuse)
    source, target = make(tmp_path / "s.db", "new"), Address.of(f"sqlite:///{tmp_path}/t.db")
    copy(source, target, TOKEN)
    replace(target, TOKEN)
    assert is_swapped_in(target, TOKEN)
    assert content(tmp_path / "t.db") == "new"
    restore(target, TOKEN)
    assert names(tmp_path) == {"s.db"}

    with pytest.raises(OSError, match=os.strerror(code)):
        live.create(make(tmp_path / "t.db", "theirs").path, source.path, lambda: None)
    assert content(tmp_path / "t.db") == "theirs"


@pytest.mark.slow
@pytest.mark.parametrize("journal", ["DELETE", "WAL"])
def test_other_processes_cannot_write_between_the_saving_of_a_target_and_the_commit(tmp_path: Path, journal) -> None:
    source, target = make(tmp_path / "s.db", "new"), make(tmp_path / "t.db", "former", journal)
    program = "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=0).execute('BEGIN IMMEDIATE')"
    errors: list[bytes] = []

    def write(_version: int) -> None:
        errors.append(
            subprocess.run([sys.executable, "-c", program, target.path], capture_output=True, check=False).stderr
        )

    (tmp_path / "former").touch()
    live.overwrite(target, source.path, lambda: None, write, keep_in=str(tmp_path / "former"))
    (error,) = errors
    assert b"database is locked" in error


def test_first_copy_does_not_replace_a_file_that_appears_at_the_last_moment(tmp_path: Path) -> None:
    source, path = make(tmp_path / "s.db", "new"), tmp_path / "t.db"

    def appear() -> None:
        make(path, "theirs")

    with pytest.raises(FileExistsError):
        live.create(str(path), source.path, appear)
    assert content(path) == "theirs"


@pytest.mark.parametrize("journal", ["DELETE", "WAL"])
@pytest.mark.parametrize("damage", ["cut", "schema", "table", "emptied"])
def test_damaged_target_is_replaced_and_can_be_rolled_back(tmp_path: Path, damage: str, journal: str) -> None:
    source, path = make(tmp_path / "s.db", "new"), tmp_path / "t.db"
    target = make(path, "former", journal, padding=50_000)
    whole = path.read_bytes()
    damaged = {
        "cut": whole[:20_480],
        "schema": whole[:100] + b"\xff" * 3996 + whole[4096:],
        "table": whole[:4096] + b"\xff" * 4096 + whole[8192:],
        "emptied": b"",
    }[damage]
    path.write_bytes(damaged)
    copy(source, target, TOKEN)
    replace(target, TOKEN)
    assert content(path) == "new"
    assert value(path, "PRAGMA integrity_check") == "ok"
    restore(target, TOKEN)
    if damaged:
        assert path.read_bytes()[100:] == damaged[100:]
    else:
        assert tables(target) == []
    assert names(tmp_path) == {"s.db", "t.db"}


def test_damage_is_not_taken_for_a_temporary_error(tmp_path: Path) -> None:
    database = make(tmp_path / "t.db", "former", padding=50_000)
    os.truncate(database.path, 8192)
    with pytest.raises(Failed, match="malformed"):
        meta(database, "schema_version")


@pytest.mark.parametrize("journal", ["DELETE", "WAL"])
def test_swap_waits_for_a_writer_and_its_rollback_keeps_what_that_wrote(tmp_path: Path, journal: str) -> None:
    source = make(tmp_path / "s.db", "new", padding=3_000_000)
    target = make(tmp_path / "t.db", "former", journal, padding=3_000_000)
    copy(source, target, TOKEN)
    checks: list[None] = []
    with connect(tmp_path / "t.db") as writer:
        writer.execute("BEGIN IMMEDIATE")
        writer.execute("UPDATE t SET a = 'late'")

        def check() -> None:
            checks.append(None)
            if len(checks) == 5:
                writer.execute("COMMIT")

        replace(target, TOKEN, check)
    assert content(tmp_path / "t.db") == "new"
    restore(target, TOKEN)
    assert content(tmp_path / "t.db") == "late"
    assert value(tmp_path / "t.db", "PRAGMA integrity_check") == "ok"


@pytest.mark.parametrize("statement", ["BEGIN IMMEDIATE", "SELECT * FROM t"])
def test_swap_that_waits_for_another_program_can_be_stopped(tmp_path: Path, statement: str) -> None:
    source, target = make(tmp_path / "s.db", "new"), make(tmp_path / "t.db", "former")
    copy(source, target, TOKEN)

    def check() -> None:
        raise Stopped

    with connect(tmp_path / "t.db") as other:
        other.execute("SAVEPOINT reading" if statement.startswith("SELECT") else "SELECT 1")
        other.execute(statement).fetchall()
        with pytest.raises(Stopped):
            replace(target, TOKEN, check)
    restore(target, TOKEN)
    assert content(tmp_path / "t.db") == "former"
    assert names(tmp_path) == {"s.db", "t.db"}


def is_locked(path: Path) -> bool:
    try:
        with connect(path) as connection:
            connection.execute("BEGIN IMMEDIATE")
    except sqlite3.OperationalError:
        return True
    return False


@pytest.mark.parametrize("former", ["DELETE", "WAL", "empty", None])
@pytest.mark.parametrize("act", [replace, restore])
def test_holder_whose_lock_is_lost_before_it_has_locked_the_target_changes_nothing(tmp_path: Path, act, former) -> None:
    source, path = make(tmp_path / "s.db", "new"), tmp_path / "t.db"
    target = make(path, "former", former) if former in ("DELETE", "WAL") else Address.of(f"sqlite:///{path}")
    if former == "empty":
        path.touch()
    copy(source, target, TOKEN)
    if act is restore:
        replace(target, TOKEN)
    before = path.exists() and path.read_bytes()

    def check() -> None:
        if not path.exists() or is_locked(path):
            raise Stopped

    with pytest.raises(Stopped):
        act(target, TOKEN, check)
    assert (path.exists() and path.read_bytes()) == before
    assert is_swapped_in(target, TOKEN) == (act is restore)


def test_holder_whose_lock_is_lost_just_before_it_creates_the_target_creates_none(tmp_path: Path) -> None:
    source, target = make(tmp_path / "s.db", "new"), Address.of(f"sqlite:///{tmp_path}/t.db")
    copy(source, target, TOKEN)

    def check() -> None:
        if any(tmp_path.glob("*-none")):
            raise Stopped

    with pytest.raises(Stopped):
        replace(target, TOKEN, check)
    assert "t.db" not in names(tmp_path)


def test_rollback_of_a_swap_that_never_committed_keeps_later_writes(tmp_path: Path) -> None:
    source, target = make(tmp_path / "s.db", "new"), make(tmp_path / "t.db", "former")
    copy(source, target, TOKEN)

    def check() -> None:
        if any(tmp_path.glob("*-old.at*")):
            raise Stopped

    with pytest.raises(Stopped):
        replace(target, TOKEN, check)
    with connect(tmp_path / "t.db") as writer:
        writer.execute("UPDATE t SET a = 'later'")
    restore(target, TOKEN)
    assert content(tmp_path / "t.db") == "later"


@pytest.mark.parametrize("is_stopped", [False, True])
def test_log_of_an_open_target_takes_up_no_room_after_a_swap(tmp_path: Path, monkeypatch, is_stopped: bool) -> None:
    monkeypatch.setattr(live, "CACHE_KIB", 100)
    source, target = make(tmp_path / "s.db", "new", padding=3_000_000), make(tmp_path / "t.db", "former", "WAL")
    copy(source, target, TOKEN)
    log = tmp_path / "t.db-wal"

    def check() -> None:
        if is_stopped and log.stat().st_size:
            raise Stopped

    with connect(tmp_path / "t.db") as other:
        other.execute("SELECT a FROM t").fetchall()
        with suppress(Stopped):
            replace(target, TOKEN, check)
        assert log.stat().st_size == 0
    assert content(tmp_path / "t.db") == ("former" if is_stopped else "new")


def test_rollback_brings_back_a_target_that_was_deleted_after_the_swap(tmp_path: Path) -> None:
    source, target = make(tmp_path / "s.db", "new"), make(tmp_path / "t.db", "former")
    copy(source, target, TOKEN)
    replace(target, TOKEN)
    (tmp_path / "t.db").unlink()
    assert not is_swapped_in(target, TOKEN)
    restore(target, TOKEN)
    assert content(tmp_path / "t.db") == "former"
    assert names(tmp_path) == {"s.db", "t.db"}


def test_target_with_a_hard_link_is_refused_until_it_is_a_file_of_its_own(tmp_path: Path) -> None:
    source, target = make(tmp_path / "s.db", "new"), make(tmp_path / "t.db", "former")
    (tmp_path / "archive.db").hardlink_to(target.path)
    with pytest.raises(Failed, match="hard links"):
        hand_over(source, target)
    subprocess.run(["sh", "-c", "cp -p t.db copy && mv copy t.db"], cwd=tmp_path, check=True)
    hand_over(source, target)
    assert content(tmp_path / "t.db") == "new"
    assert content(tmp_path / "archive.db") == "former"


def test_hard_link_that_appears_during_the_copy_stops_the_swap(tmp_path: Path) -> None:
    source, target = make(tmp_path / "s.db", "new"), make(tmp_path / "t.db", "former")
    copy(source, target, TOKEN)
    (tmp_path / "archive.db").hardlink_to(target.path)
    with pytest.raises(Failed, match="hard links"):
        replace(target, TOKEN)
    assert content(tmp_path / "archive.db") == "former"


@pytest.mark.parametrize(("journal", "statement"), [("WAL", "SELECT 1"), ("DELETE", "BEGIN")])
def test_database_is_not_dropped_while_it_is_in_use(tmp_path: Path, journal: str, statement: str) -> None:
    database = make(tmp_path / "t.db", "former", journal)
    with connect(tmp_path / "t.db") as other:
        other.execute(statement)
        other.execute("SELECT * FROM t").fetchall()
        with pytest.raises(live.InUse):
            drop(database)
    assert value(tmp_path / "t.db", "PRAGMA journal_mode") == journal.lower()
    assert drop(database)
    assert names(tmp_path) == set()


@pytest.mark.parametrize("journal", ["DELETE", "WAL"])
def test_idle_connection_to_a_dropped_database_cannot_write_to_its_successor(tmp_path: Path, journal: str) -> None:
    database = make(tmp_path / "t.db", "former", journal)
    with connect(tmp_path / "t.db") as other:
        drop(database)
        make(tmp_path / "t.db", "successor")
        with pytest.raises(sqlite3.OperationalError):
            other.execute("UPDATE t SET a = 'lost'")
        assert names(tmp_path) == {"t.db"}
    assert content(tmp_path / "t.db") == "successor"


def test_dropping_a_symlink_keeps_its_file(tmp_path: Path) -> None:
    make(tmp_path / "real.db", "former", "WAL")
    (tmp_path / "t.db").symlink_to("real.db")
    assert drop(Address.of(f"sqlite:///{tmp_path}/t.db"))
    assert names(tmp_path) == {"real.db"}
    assert value(tmp_path / "real.db", "PRAGMA journal_mode") == "wal"


@pytest.mark.parametrize("journal", ["DELETE", "WAL"])
def test_no_working_file_of_a_private_database_is_readable_by_others(tmp_path: Path, journal: str) -> None:
    source, target = make(tmp_path / "s.db", "new", journal, 1024), make(tmp_path / "t.db", "former", journal)
    for database in (source, target):
        os.chmod(database.path, 0o600)
    modes: set[int] = set()

    def check() -> None:
        modes.update(stat.S_IMODE(path.stat().st_mode) for path in tmp_path.iterdir())

    copy(source, target, TOKEN, check=check, every=0)
    replace(target, TOKEN, check)
    restore(target, TOKEN, check)
    assert modes == {0o600}


@pytest.mark.parametrize(("of_source", "of_target"), [(0o644, 0o600), (0o600, 0o644), (0o640, 0o640)])
def test_copy_beside_a_target_is_private_unless_everyone_may_read_both(tmp_path: Path, of_source, of_target) -> None:
    source, target = make(tmp_path / "s.db", "new"), make(tmp_path / "t.db", "former")
    os.chmod(source.path, of_source)
    os.chmod(target.path, of_target)
    copy(source, target, TOKEN)
    (new,) = tmp_path.glob("*-new")
    assert stat.S_IMODE(new.stat().st_mode) == 0o600


def test_replacing_a_symlinked_sqlite_database_keeps_the_symlink_and_the_file_permissions(tmp_path: Path) -> None:
    source, _ = make(tmp_path / "s.db", "new"), make(tmp_path / "real.db", "former")
    (tmp_path / "real.db").chmod(0o640)
    (tmp_path / "t.db").symlink_to("real.db")
    target = Address.of(f"sqlite:///{tmp_path}/t.db")
    copy(source, target, TOKEN)
    replace(target, TOKEN)
    finalize(target, TOKEN)
    assert (tmp_path / "t.db").is_symlink()
    assert content(tmp_path / "real.db") == "new"
    assert stat.S_IMODE((tmp_path / "real.db").stat().st_mode) == 0o640


def test_sqlite_copy_refuses_to_replace_a_target_file_that_is_not_a_database(tmp_path: Path) -> None:
    source, text = make(tmp_path / "s.db", "new"), tmp_path / "thesis.txt"
    text.write_text("years of work " * 1000)
    target = Address.of(f"sqlite:///{text}")
    copy(source, target, TOKEN)
    with pytest.raises(Failed, match="not a database"):
        replace(target, TOKEN)
    restore(target, TOKEN)
    assert text.read_text() == "years of work " * 1000
    with pytest.raises(Failed, match="there is no folder"):
        copy(source, Address.of(f"sqlite:///{tmp_path}/nowhere/t.db"), TOKEN)
