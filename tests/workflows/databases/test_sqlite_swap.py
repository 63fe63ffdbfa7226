"""Tests what is specific to SQLite: journal files, and a swap that consists of several renames."""

import itertools
import os
import sqlite3
import stat
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest

from lockd.workflows.databases import Address, copy, finalize, replace, restore
from lockd.workflows.databases.sqlite import swap
from lockd.workflows.steps import Failed, TryAgain

TOKEN = "token-a"


def make(path: Path, content: str, journal: str = "DELETE") -> Address:
    with closing(sqlite3.connect(path)) as connection:
        connection.execute(f"PRAGMA journal_mode = {journal}")
        connection.execute("CREATE TABLE t (a)")
        connection.execute("INSERT INTO t VALUES (?)", (content,))
        connection.commit()
    return Address.of(f"sqlite:///{path}")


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
    assert {path.name for path in tmp_path.iterdir()} <= {"s.db", "s.db-wal", "s.db-shm", "t.db"}


def test_replacing_a_sqlite_database_open_elsewhere_in_wal_mode_fails_with_a_retryable_error(tmp_path: Path) -> None:
    source, target = make(tmp_path / "s.db", "new"), make(tmp_path / "t.db", "former", "WAL")
    copy(source, target, TOKEN)
    with closing(sqlite3.connect(tmp_path / "t.db")) as other:
        other.execute("SELECT * FROM t").fetchall()
        with pytest.raises(TryAgain, match="open in another program"):
            replace(target, TOKEN)
    assert content(tmp_path / "t.db") == "former"
    replace(target, TOKEN)
    assert content(tmp_path / "t.db") == "new"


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


class Killed(BaseException):
    """Simulates kill -9, because lockd does not catch it."""


class Os:
    """A stand-in for the os module that raises Killed after a given number of changes."""

    def __init__(self, after: int) -> None:
        self.after, self.count = after, 0

    def __getattr__(self, name: str) -> Any:
        real = getattr(os, name)
        if name not in ("link", "replace", "unlink"):
            return real

        def counting(*arguments: Any) -> Any:
            if self.count == self.after:
                raise Killed
            self.count += 1
            return real(*arguments)

        return counting


@pytest.mark.slow_but_first
@pytest.mark.parametrize("act", [replace, restore, finalize])
@pytest.mark.parametrize("former", ["former", None])
def test_sqlite_file_swap_interrupted_at_any_point_succeeds_on_retry(
    tmp_path: Path, former: str | None, act: Callable[[Address, str], None]
) -> None:
    source, path = make(tmp_path / "s.db", "new"), tmp_path / "t.db"
    target = make(path, former) if former else Address.of(f"sqlite:///{path}")
    for after in itertools.count():
        copy(source, target, TOKEN)
        if act is not replace:
            replace(target, TOKEN)
        with pytest.MonkeyPatch.context() as monkeypatch:
            counted = Os(after)
            monkeypatch.setattr(swap, "os", counted)
            monkeypatch.setattr("lockd.workflows.databases.connections.os", counted)
            with suppress(Killed):
                act(target, TOKEN)
        assert content(path) in (former, "new"), after
        act(target, TOKEN)
        assert content(path) == (former if act is restore else "new"), after
        if act is finalize:
            path.unlink()
            if former:
                make(path, former)
        restore(target, TOKEN)
        assert content(path) == former
        assert {found.name for found in tmp_path.iterdir()} <= {"s.db", "t.db"}
        if counted.count < after:
            return
