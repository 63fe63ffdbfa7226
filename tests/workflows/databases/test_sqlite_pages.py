"""Tests the fingerprint of a SQLite file's pages, and when a swap saves its target's former content."""

import io
import os
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from lockd.workflows.databases import Address, copy, fingerprint_of, replace, restore
from lockd.workflows.databases.fingerprint import CopyDiffers, SourceChanged
from lockd.workflows.databases.sqlite import copy as sqlite_copy
from lockd.workflows.databases.sqlite import files, pages, turns

TOKEN = "token-a"
PAGE = 4096


def connect(database: Address) -> closing[sqlite3.Connection]:
    return closing(sqlite3.connect(database.path, timeout=0, isolation_level=None))


def make(path: Path, content: str, journal: str = "DELETE") -> Address:
    with closing(sqlite3.connect(path)) as connection:
        connection.executescript(f"PRAGMA journal_mode = {journal}; CREATE TABLE t AS SELECT '{content}' AS a")
    return Address.of(f"sqlite:///{path}")


def content(database: Address) -> str:
    with connect(database) as connection:
        return str(connection.execute("SELECT a FROM t").fetchone()[0])


@pytest.fixture
def target(tmp_path: Path) -> Address:
    return make(tmp_path / "t.db", "former")


@pytest.mark.parametrize("journal", ["DELETE", "WAL"])
def test_handover_reads_no_row_and_leaves_a_target_with_the_sources_fingerprint(tmp_path, target, monkeypatch, journal):
    monkeypatch.delattr(sqlite_copy, "_content")
    source = make(tmp_path / "s.db", "first", journal)
    with connect(source) as writer:
        writer.execute("UPDATE t SET a = 'new'")  # In WAL mode, this is only in the log.
        expected = fingerprint_of(source)
        copy(source, target, TOKEN, expected=expected)
    replace(target, TOKEN)
    assert content(target) == "new"
    assert fingerprint_of(target) == fingerprint_of(source) == expected


def test_source_whose_log_a_reader_keeps_out_of_the_file_is_copied_by_its_rows(tmp_path, target):
    source = make(tmp_path / "s.db", "first", "WAL")
    with connect(source) as reader, connect(source) as writer:
        reader.executescript("BEGIN; SELECT * FROM t")
        writer.execute("UPDATE t SET a = 'new'")
        expected = fingerprint_of(source)
    assert list(expected.tables) == ["t"]
    copy(source, target, TOKEN, expected=expected)
    replace(target, TOKEN)
    assert content(target) == "new"


@pytest.mark.parametrize("journal", ["DELETE", "WAL"])
def test_source_that_changes_only_a_value_after_its_fingerprint_is_not_copied(tmp_path, target, journal):
    source = make(tmp_path / "s.db", "new", journal)
    expected = fingerprint_of(source)
    with connect(source) as reader, connect(source) as writer:
        reader.executescript("BEGIN; SELECT * FROM t" if journal == "WAL" else "")
        writer.execute("UPDATE t SET a = 'now'")
        with pytest.raises(SourceChanged):
            copy(source, target, TOKEN, expected=expected)


@pytest.mark.parametrize("offset", [51, PAGE + 100, 2 * PAGE - 1], ids=["header", "unused", "value"])
def test_copy_with_a_flipped_byte_is_refused(tmp_path, target, monkeypatch, offset):
    back_up = files.back_up

    def back_up_badly(database, path, on_progress):
        back_up(database, path, on_progress)
        data = bytearray(Path(path).read_bytes())
        data[offset] ^= 1
        Path(path).write_bytes(data)

    monkeypatch.setattr(files, "back_up", back_up_badly)
    with pytest.raises(CopyDiffers, match="it has different pages"):
        copy(make(tmp_path / "s.db", "new"), target, TOKEN)


def test_file_that_cannot_be_read_to_its_end_has_no_checksum(target):
    with pytest.raises(OSError, match="could not be read to the end"):
        pages.checksum(target.path, PAGE, os.path.getsize(target.path) // PAGE + 1, lambda _done: None)


def test_header_that_cannot_be_read_is_an_error(target, monkeypatch):
    monkeypatch.setattr(pages, "_stream", lambda _path: io.BytesIO())
    with pytest.raises(OSError, match="header could not be read"):
        pages.header(target.path)


def test_checksum_ignores_the_lock_page_but_not_the_next_one(tmp_path, monkeypatch):
    monkeypatch.setattr(pages, "_LOCK_PAGE", files.STEP_BYTES)  # The real one is at 1 GiB.

    def checksum(last_pages: bytes) -> str:
        (tmp_path / "file").write_bytes(bytes(files.STEP_BYTES) + last_pages)
        return pages.checksum(str(tmp_path / "file"), PAGE, files.STEP_BYTES // PAGE + 2, lambda _done: None)

    assert checksum(b"x" * PAGE + bytes(PAGE)) == checksum(bytes(2 * PAGE))
    assert checksum(bytes(PAGE) + b"x" * PAGE) != checksum(bytes(2 * PAGE))


def test_reading_the_pages_keeps_this_processs_locks(target):
    program = "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=0).execute('BEGIN EXCLUSIVE')"
    with connect(target) as reader:
        reader.executescript("BEGIN; SELECT * FROM t")
        fingerprint_of(target)
        result = subprocess.run([sys.executable, "-IS", "-c", program, target.path], capture_output=True, check=False)
    assert b"database is locked" in result.stderr


def test_readers_go_on_while_the_former_content_is_saved(tmp_path, target, monkeypatch):
    copy(make(tmp_path / "s.db", "new"), target, TOKEN)
    back_up, seen = files.back_up, []

    def read_and_back_up(*arguments):
        seen.append(content(target))
        back_up(*arguments)

    monkeypatch.setattr(files, "back_up", read_and_back_up)
    replace(target, TOKEN)
    assert seen == ["former"]


def test_rollback_keeps_a_write_that_came_after_the_former_content_was_saved(tmp_path, target, monkeypatch):
    def write_first(*_arguments):
        with connect(target) as writer:
            writer.execute("UPDATE t SET a = 'latest'")
        yield 0

    copy(make(tmp_path / "s.db", "new"), target, TOKEN)
    with monkeypatch.context() as patch:
        patch.setattr(turns, "timeouts", write_first)
        replace(target, TOKEN)
    restore(target, TOKEN)
    assert content(target) == "latest"
