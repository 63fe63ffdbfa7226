"""Tests the snapshot files, both on disk and in memory."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import NoReturn

import pytest

from lockd.persistence.errors import StoreFailed
from lockd.persistence.memory import MemorySnapshots
from lockd.persistence.snapshot_files import SnapshotDirectory
from lockd.raft.ports import SnapshotFiles
from tests.support.syncs import record_syncs, sync_of


@pytest.fixture(params=["directory", "memory"])
def shelf(request: pytest.FixtureRequest, tmp_path: Path) -> SnapshotFiles:
    return SnapshotDirectory(tmp_path / "snapshots") if request.param == "directory" else MemorySnapshots()


def whole(shelf: SnapshotFiles, name: str) -> bytes:
    return shelf.read(name, 0, shelf.size(name))


def test_new_snapshot_store_is_empty(shelf: SnapshotFiles):
    assert shelf.names() == []
    assert shelf.size("snapshot-1") == 0


def test_snapshot_file_is_written_and_read_in_chunks(shelf: SnapshotFiles):
    shelf.put("snapshot-1", [b"abc", b"", b"def"])
    assert shelf.names() == ["snapshot-1"]
    assert shelf.size("snapshot-1") == 6
    assert shelf.read("snapshot-1", 2, 3) == b"cde"
    assert shelf.read("snapshot-1", 4, 100) == b"ef"
    assert shelf.read("snapshot-1", 6, 100) == b""


def test_snapshot_directory_is_created_again_after_it_was_deleted(tmp_path: Path):
    files = SnapshotDirectory(tmp_path / "snapshots")
    (tmp_path / "snapshots").rmdir()
    assert files.names() == []
    (tmp_path / "snapshots").rmdir()
    files.put("snapshot-1", [b"abc"])
    assert whole(files, "snapshot-1") == b"abc"


def test_snapshot_file_can_be_overwritten_and_removed(shelf: SnapshotFiles):
    shelf.put("b", [b"old"])
    shelf.put("b", [b"new"])
    shelf.put("a", [])
    assert whole(shelf, "b") == b"new"
    assert shelf.names() == ["a", "b"]
    shelf.remove("b")
    shelf.remove("b")
    assert shelf.names() == ["a"]


def test_failed_snapshot_write_leaves_existing_files_unchanged(shelf: SnapshotFiles):
    def breaking() -> Iterator[bytes]:
        yield b"new"
        raise EOFError

    shelf.put("a", [b"old"])
    for name in ("a", "b"):
        with pytest.raises(EOFError):
            shelf.put(name, breaking())
    assert shelf.names() == ["a"]
    assert whole(shelf, "a") == b"old"


def test_snapshot_file_append_writes_at_its_offset_and_truncates_the_rest(shelf: SnapshotFiles):
    shelf.append("a", 0, b"abc")
    shelf.append("a", 3, b"def")
    assert whole(shelf, "a") == b"abcdef"
    shelf.append("a", 2, b"X")
    assert whole(shelf, "a") == b"abX"
    shelf.append("a", 0, b"")
    assert whole(shelf, "a") == b""


@pytest.mark.parametrize("offset", [-1, 4])
def test_snapshot_file_append_rejects_an_offset_outside_the_file(shelf: SnapshotFiles, offset: int):
    shelf.append("a", 0, b"abc")
    with pytest.raises(ValueError, match="3 bytes"):
        shelf.append("a", offset, b"x")
    assert whole(shelf, "a") == b"abc"


@pytest.mark.parametrize("name", ["", ".", "..", ".hidden", "a/b", "a b", "ä", "a.part", "a\n"])
def test_invalid_snapshot_names_are_refused(shelf: SnapshotFiles, name: str):
    for call in (
        lambda: shelf.put(name, []),
        lambda: shelf.size(name),
        lambda: shelf.read(name, 0, 1),
        lambda: shelf.append(name, 0, b""),
        lambda: shelf.remove(name),
    ):
        with pytest.raises(ValueError, match="name"):
            call()
    assert shelf.names() == []


def test_missing_snapshot_file_is_not_read_as_empty(shelf: SnapshotFiles):
    with pytest.raises(StoreFailed, match="No such file"):
        shelf.read("a", 0, 1)


# Tests of the files on disk only:


def test_reopening_the_snapshot_directory_deletes_only_partial_files(tmp_path: Path):
    SnapshotDirectory(tmp_path).put("a", [b"abc"])
    (tmp_path / "b.part").write_bytes(b"half")
    again = SnapshotDirectory(tmp_path)
    assert again.names() == ["a"]
    assert sorted(file.name for file in tmp_path.iterdir()) == ["a"]


def test_snapshot_file_is_listed_only_once_complete(tmp_path: Path):
    shelf = SnapshotDirectory(tmp_path)
    seen: list[list[str]] = []

    def looking() -> Iterator[bytes]:
        yield b"abc"
        seen.append(shelf.names())

    shelf.put("a", looking())
    assert seen == [[]]
    assert shelf.names() == ["a"]


def test_os_error_is_raised_as_store_failed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    def full(*_: object) -> NoReturn:
        raise OSError(28, "No space left on device")

    shelf = SnapshotDirectory(tmp_path)
    monkeypatch.setattr(os, "fsync", full)
    with pytest.raises(StoreFailed, match="No space left on device"):
        shelf.put("a", [b"abc"])
    assert list(tmp_path.iterdir()) == []


def test_regular_file_is_refused_as_snapshot_directory(tmp_path: Path):
    (tmp_path / "file").write_bytes(b"")
    with pytest.raises(StoreFailed):
        SnapshotDirectory(tmp_path / "file")


def test_snapshot_is_synced_in_full_before_its_rename_and_its_folder_afterwards(tmp_path: Path, monkeypatch):
    steps = record_syncs(monkeypatch, tmp_path)
    SnapshotDirectory(tmp_path).put("snapshot-1", [b"abc", b"def"])
    assert steps == [sync_of(tmp_path / "snapshot-1"), "rename", sync_of(tmp_path)]
