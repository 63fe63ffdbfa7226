"""Tests that a sound SQLite file is copied whichever version or extension made it, and that a damaged one is not."""

import math
import sqlite3
import threading
from contextlib import closing
from pathlib import Path

import pytest

from lockd.workflows.databases import Address, copy, replace
from lockd.workflows.databases.sqlite import integrity, pages
from lockd.workflows.steps import Failed
from tests.support.eventually import eventually

ROWS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 150) INSERT INTO hit (id, s) SELECT"
HITS = f"CREATE TABLE hit (id INTEGER PRIMARY KEY, s REAL, name); {ROWS} i, i / 100.0 + 0.004 FROM n"
ROUNDED = f"{HITS}; CREATE INDEX i ON hit (round(s, 2))"
UNKNOWN_TOKENIZER = (
    "CREATE VIRTUAL TABLE words USING fts5 (text, tokenize = porter); INSERT INTO words VALUES ('binding');"
    " PRAGMA writable_schema = ON; UPDATE sqlite_master SET sql = replace(sql, 'porter', 'snowball')"
)


def rounds_up(value: float, digits: int) -> float:
    return round(value + 0.002, digits)


def make(folder: Path, script: str, own_round=rounds_up) -> Path:
    """Builds a file with a SQLite that has its own round(), and a collation that lockd lacks."""
    with closing(sqlite3.connect(folder / "s.db")) as connection:
        connection.create_function("round", 2, own_round, deterministic=True)
        connection.create_collation("own", lambda left, right: (left > right) - (left < right))
        connection.executescript(script)
    return folder / "s.db"


def hand_over(path: Path) -> Path:
    target = Address.of(f"sqlite:///{path.parent}/t.db")
    copy(Address.of(f"sqlite:///{path}"), target, "job")
    replace(target, "job")
    return Path(target.path)


def findings(path: Path) -> list[str]:
    with closing(sqlite3.connect(path)) as connection:
        return [line for (line,) in connection.execute("PRAGMA integrity_check") if line != "ok"]


def behind_the_index(path: Path, statement: str) -> None:
    """Runs a statement while the index `i` is hidden from SQLite, so that it is not updated."""
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        row = connection.execute("SELECT * FROM sqlite_master WHERE name = 'i'").fetchone()
        connection.executescript("PRAGMA writable_schema = ON; DELETE FROM sqlite_master WHERE name = 'i'")
        connection.executescript(f"PRAGMA writable_schema = RESET; {statement}; PRAGMA writable_schema = ON")
        connection.execute("INSERT INTO sqlite_master VALUES (?, ?, ?, ?, ?)", row)


@pytest.mark.parametrize(
    "script",
    [
        ROUNDED,
        f"{ROUNDED}; CREATE UNIQUE INDEX `other one` ON hit (name COLLATE NOCASE, round(s, 2) DESC) WHERE id > 3",
        f"{HITS}; CREATE INDEX i ON hit ('chr1:' || round(s, 2))",
        f"{HITS}; ALTER TABLE hit ADD rounded AS (round(s, 2)); CREATE INDEX i ON hit (rounded)",
        ROUNDED.replace("name)", "name) WITHOUT ROWID"),
    ],
    ids=["number", "two indexes", "text", "generated column", "without row IDs"],
)
def test_index_that_another_version_has_rounded_differently_is_copied_as_it_is(tmp_path, script):
    source = make(tmp_path, script)
    assert findings(source)
    assert findings(hand_over(source)) == findings(source)


@pytest.mark.parametrize("steps", [1, 40])
def test_index_whose_numbers_differ_in_their_last_bits_is_copied(tmp_path, steps):
    source = make(tmp_path, ROUNDED, lambda value, digits: math.nextafter(round(value, digits), 9, steps=steps))
    assert findings(source)
    assert hand_over(source).exists()


@pytest.mark.parametrize(
    ("key", "statement"),
    [
        ("round(s, 2)", "UPDATE hit SET s = s + 0.1 WHERE id = 140"),
        ("round(s, 2)", "UPDATE hit SET s = NULL WHERE id = 140"),
        ("round(s, 2)", "UPDATE hit SET s = 1e999 WHERE id = 140"),
        ("round(s, 2)", "UPDATE hit SET id = 151 WHERE id = 150"),
        ("round(s, 2)", "DELETE FROM hit WHERE id = 140"),
        ("round(s, 2), name", "UPDATE hit SET name = 'a' WHERE id = 140"),
        ("round(s, 2), lower(name)", "UPDATE hit SET name = 'a' WHERE id = 140"),
        ("round(s, 2), s", "UPDATE hit SET s = s + 1e-15 WHERE id = 140"),
        ("name", "DELETE FROM hit WHERE id = 140"),
        ("CAST(s AS INT) + 1", "UPDATE hit SET s = s + 1 WHERE id = 140"),
        ("'gene' || CAST(s AS INT)", "UPDATE hit SET s = s + 1 WHERE id = 140"),
    ],
)
def test_index_on_an_expression_that_is_out_of_date_is_refused_until_it_is_rebuilt(tmp_path, key, statement):
    source = make(tmp_path, f"{HITS}; CREATE INDEX i ON hit ({key})")
    behind_the_index(source, statement)
    with pytest.raises(Failed, match=f"^sqlite:///{source} fails SQLite's integrity check: .* index i"):
        hand_over(source)
    with closing(sqlite3.connect(source)) as connection:
        connection.execute("REINDEX")
    assert findings(hand_over(source)) == []


def test_index_on_an_expression_that_is_out_of_order_is_refused(tmp_path):
    reverse = "PRAGMA writable_schema = ON; UPDATE sqlite_master SET sql = replace(sql, '2))', '2) DESC)')"
    with pytest.raises(Failed, match="missing from index i"):
        hand_over(make(tmp_path, f"{ROUNDED}; {reverse}"))


@pytest.mark.parametrize(
    "extension",
    [UNKNOWN_TOKENIZER, "CREATE TABLE t (a COLLATE own PRIMARY KEY) WITHOUT ROWID; INSERT INTO t VALUES ('a'), ('b')"],
    ids=["tokenizer", "collation"],
)
def test_table_that_needs_an_extension_is_copied_but_hides_no_damage_in_others(tmp_path, extension):
    source = make(tmp_path, f"{HITS}; CREATE INDEX i ON hit (name); {extension}")
    assert hand_over(source).exists()
    behind_the_index(source, "UPDATE hit SET name = 'a' WHERE id = 140")
    with pytest.raises(Failed, match="row 140 missing from index i"):
        hand_over(source)


@pytest.mark.parametrize("key", ["round(s, 2)", "name COLLATE own"])
def test_index_with_a_damaged_page_is_refused(tmp_path, key):
    source = make(tmp_path, f"{HITS}; CREATE INDEX i ON hit ({key})")
    source.write_bytes(source.read_bytes()[:-4096] + b"\xff" * 4096)
    with pytest.raises(Failed, match=f"^sqlite:///{source} fails SQLite's integrity check"):
        hand_over(source)


def test_rounded_index_hides_no_damage_behind_its_many_findings(tmp_path):
    source = make(tmp_path, f"{HITS}; CREATE INDEX rounded ON hit (round(s, 2)); CREATE INDEX i ON hit (name)")
    behind_the_index(source, "UPDATE hit SET name = 'a' WHERE id = 140")
    with pytest.raises(Failed, match="row 140 missing from index i"):
        hand_over(source)


def test_unique_index_whose_rows_are_not_unique_is_refused(tmp_path):
    source = make(tmp_path, f"{HITS}; CREATE UNIQUE INDEX i ON hit (round(s, 2))", round)
    behind_the_index(source, "UPDATE hit SET s = 1.394 WHERE id = 140")
    with pytest.raises(Failed, match="index i"):
        hand_over(source)


def test_row_that_its_owner_has_exempted_from_a_constraint_is_copied(tmp_path):
    script = "PRAGMA ignore_check_constraints = ON; CREATE TABLE t (a CHECK (a > 0)); INSERT INTO t VALUES (0)"
    assert hand_over(make(tmp_path, script)).exists()


def test_check_runs_while_the_pages_are_hashed_but_writes_only_afterwards(tmp_path, monkeypatch):
    damage, checksum, has_read, is_hashed = integrity.damage, pages.checksum, threading.Event(), threading.Event()

    def check(connection, before_writing):
        def wait():
            has_read.set()
            before_writing()
            assert is_hashed.is_set()

        return damage(connection, wait)

    def hash_after_the_check_has_read(path, *arguments):
        if path == str(source):
            return checksum(path, *arguments)
        eventually(has_read.is_set)
        found = checksum(path, *arguments)
        is_hashed.set()
        return found

    source = make(tmp_path, ROUNDED)
    monkeypatch.setattr(integrity, "damage", check)
    monkeypatch.setattr(pages, "checksum", hash_after_the_check_has_read)
    assert hand_over(source).exists()


def test_interrupted_check_gives_no_verdict(tmp_path):
    with closing(sqlite3.connect(make(tmp_path, f"{HITS}; CREATE INDEX i ON hit (s)"))) as connection:
        once = iter([1])
        connection.set_progress_handler(lambda: next(once, 0), 500)
        with pytest.raises(sqlite3.OperationalError, match="interrupted"):
            integrity.damage(connection)
