"""Tests the directories that a store refuses to open, and writes that the operating system refuses."""

import asyncio
import os
import resource
import subprocess
import sys
from pathlib import Path

import pytest

from lockd.persistence import leveldb
from lockd.persistence.errors import StoreCorrupt, StoreFailed, StoreForeign, StoreInUse, StoreTooNew
from lockd.persistence.leveldb import AckFile, plyvel
from lockd.persistence.open_store import open_store


def make(path: Path, node_id: int = 1) -> None:
    store = open_store(path, node_id=node_id)
    asyncio.run(store.write({b"a": b"1"}))
    store.close()


def contents(path: Path) -> dict[bytes, bytes]:
    store = open_store(path, node_id=1)
    records = dict(store.scan(b""))
    store.close()
    return records


def put_identity(path: Path, identity: bytes) -> None:
    db = plyvel.DB(str(path))
    db.put(leveldb.IDENTITY, identity)
    db.close()


def test_opening_a_store_twice_raises_store_in_use(tmp_path: Path):
    store = open_store(tmp_path, node_id=1)
    with pytest.raises(StoreInUse, match=str(tmp_path)):
        open_store(tmp_path, node_id=1)
    asyncio.run(store.write({b"a": b"1"}))
    store.close()
    assert contents(tmp_path) == {b"a": b"1"}


@pytest.mark.slow
def test_store_directory_cannot_be_opened_by_two_processes(tmp_path: Path):
    store = open_store(tmp_path, node_id=1)
    program = (
        "import sys; from pathlib import Path; from lockd.persistence.open_store import open_store\n"
        "open_store(Path(sys.argv[1]), node_id=1)"
    )
    other = subprocess.run([sys.executable, "-c", program, str(tmp_path)], capture_output=True, text=True, check=False)
    store.close()
    assert "StoreInUse" in other.stderr


def test_directory_opened_by_plain_leveldb_raises_store_in_use(tmp_path: Path):
    make(tmp_path)
    db = plyvel.DB(str(tmp_path))
    with pytest.raises(StoreInUse):
        contents(tmp_path)
    db.close()
    assert contents(tmp_path) == {b"a": b"1"}


def test_newer_store_format_raises_store_too_new(tmp_path: Path):
    make(tmp_path)
    put_identity(tmp_path, (7).to_bytes(2, "big") + b"whatever format 7 has here")
    with pytest.raises(StoreTooNew, match=f"{tmp_path} was written in format 7.*up to 2"):
        contents(tmp_path)


def test_opening_another_nodes_store_fails_with_both_node_ids_in_the_error(tmp_path: Path):
    make(tmp_path, node_id=3)
    with pytest.raises(StoreForeign, match=r"belongs to node 3; this is node 1\."):
        contents(tmp_path)


@pytest.mark.parametrize("identity", [b"", b"\x00\x00", b"\x00\x01", b"\x00\x01" + bytes(9)])
def test_store_with_a_malformed_node_identity_raises_store_corrupt(tmp_path: Path, identity: bytes):
    make(tmp_path)
    put_identity(tmp_path, identity)
    with pytest.raises(StoreCorrupt):
        contents(tmp_path)


def test_leveldb_of_another_application_is_refused(tmp_path: Path):
    db = plyvel.DB(str(tmp_path), create_if_missing=True)
    db.put(b"theirs", b"1")
    db.close()
    with pytest.raises(StoreCorrupt, match="identity record is missing"):
        contents(tmp_path)


def test_failure_to_create_the_data_directory_reports_the_os_error(tmp_path: Path):
    (tmp_path / "file").write_bytes(b"")
    for path in (tmp_path / "file", tmp_path / "file" / "data"):
        with pytest.raises(StoreFailed, match="Not a directory"):
            open_store(path, node_id=1)


def test_store_that_fails_to_open_leaves_its_data_directory_unlocked(tmp_path: Path):
    make(tmp_path, node_id=3)
    with pytest.raises(StoreForeign):
        open_store(tmp_path, node_id=1)
    open_store(tmp_path, node_id=3).close()


FILLING_THE_DISK = """
import asyncio, resource, sys
from pathlib import Path
from lockd.persistence.errors import StoreFailed
from lockd.persistence.leveldb import LevelStore
from lockd.persistence.open_store import open_store

async def fill(store):
    for number in range(1000):
        try:
            await store.write({b"%06d" % number: bytes(5000)})
        except StoreFailed as error:
            print(number, flush=True)
            print(error, flush=True)
            return

async def retry(store):
    try:
        await store.write({b"small": b""})
    except StoreFailed:
        print("refused", flush=True)

store = open_store(Path(sys.argv[1]), node_id=1)
resource.setrlimit(resource.RLIMIT_FSIZE, (200_000, resource.RLIM_INFINITY))
asyncio.run(fill(store))
resource.setrlimit(resource.RLIMIT_FSIZE, (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
asyncio.run(retry(store))
store.close()
"""


@pytest.mark.slow
def test_failed_write_loses_no_acknowledged_data(tmp_path: Path):
    """After a failed write the store writes nothing more, even with free space, since the log would be unreadable."""
    process = subprocess.run(
        [sys.executable, "-c", FILLING_THE_DISK, str(tmp_path)], capture_output=True, text=True, check=True
    )
    failed_at, message, retried = process.stdout.splitlines()
    assert "File too large" in message
    assert retried == "refused"
    assert list(contents(tmp_path)) == [b"%06d" % number for number in range(int(failed_at))]
    assert int(failed_at) > 10


def test_plain_leveldb_loses_acknowledged_writes_after_a_failed_write(tmp_path: Path):
    db = plyvel.DB(str(tmp_path), create_if_missing=True)
    db.put(b"before", bytes(5000), sync=True)
    unlimited = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (100_000, unlimited[1]))
    try:
        with pytest.raises(plyvel.IOError):
            db.put(b"too large", os.urandom(200_000), sync=True)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, unlimited)
    db.put(b"acknowledged", b"1", sync=True)
    db.close()
    db = plyvel.DB(str(tmp_path))
    assert db.get(b"acknowledged") is None
    db.close()


def test_last_acknowledged_write_number_reads_as_zero_if_its_file_is_corrupt(tmp_path: Path):
    mark = AckFile.acquire(tmp_path)
    assert mark.read() == 0
    mark.write(7)
    assert mark.read() == 7
    mark.release()
    (file,) = tmp_path.iterdir()
    file.write_bytes(b"\xff" + file.read_bytes()[1:])
    again = AckFile.acquire(tmp_path)
    assert again.read() == 0
    again.release()


def test_store_refuses_further_writes_after_an_io_error_while_recording_a_write_as_acknowledged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    def fail(*_: object) -> int:
        raise OSError(5, "Input/output error")

    store = open_store(tmp_path, node_id=1)
    with monkeypatch.context() as patch:
        patch.setattr(os, "pwrite", fail)
        with pytest.raises(StoreFailed, match="Input/output error"):
            asyncio.run(store.write({b"a": b"1"}))
    with pytest.raises(StoreFailed, match="Input/output error"):
        asyncio.run(store.write({b"b": b"2"}))
    store.close()
    assert contents(tmp_path) == {b"a": b"1"}, "it may have happened, and here it did"
