"""Tests that the store reopens LevelDB to shrink its manifest, without harm to its records or its readers."""

import asyncio
import os
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from unittest.mock import Mock

import pytest

from lockd.persistence import leveldb, wal
from lockd.persistence.errors import StoreCorrupt, StoreFailed
from lockd.persistence.open_store import open_store
from tests.persistence.model import compare_with_dictionary
from tests.support.eventually import TIMEOUT_S

LONG_KEY = b"k" * 100_000
"""The manifest names the first and the last key of each table file, so this key makes it grow quickly."""


@pytest.fixture
def store(tmp_path):
    with closing(open_store(tmp_path, node_id=1, offload=asyncio.to_thread)) as store:
        yield store


def manifest(path):
    return path / (path / "CURRENT").read_text().strip()


async def grow_manifest(store):
    for value in (b"", b"", b"", None):
        await store.write({LONG_KEY: value})
        store._db.compact_range(start=b"\x00", stop=b"z")


async def write_past_next_check(store):
    for _ in range(leveldb.REOPEN_CHECK_BATCHES + 1):
        await store.write({b"a": b"1"})


async def make_reopening_due(store):
    await grow_manifest(store)
    for _ in range(leveldb.REOPEN_CHECK_BATCHES):
        if not store.will_reopen:
            await store.write({b"a": b"1"})
    assert store.will_reopen


async def test_grown_manifest_shrinks_and_the_info_log_begins_again(store, tmp_path):
    await grow_manifest(store)
    grown_size = manifest(tmp_path).stat().st_size
    await write_past_next_check(store)
    assert manifest(tmp_path).stat().st_size < grown_size / 2
    assert b"Manual compaction" not in (tmp_path / "LOG").read_bytes()
    assert dict(store.scan(b"")) == {b"a": b"1"}


async def test_manifest_that_is_still_large_after_reopening_causes_no_further_reopening(store, tmp_path):
    await store.write({3 * LONG_KEY: b""})
    await grow_manifest(store)
    await write_past_next_check(store)
    reopened = manifest(tmp_path)
    assert reopened.stat().st_size > leveldb.REOPEN_BYTES
    await write_past_next_check(store)
    assert manifest(tmp_path) == reopened


async def test_open_view_postpones_reopening_until_it_is_closed(store, tmp_path):
    before = manifest(tmp_path)
    await make_reopening_due(store)
    with closing(store.view()) as view:
        await write_past_next_check(store)
        assert view.get(b"a") == b"1"
        assert manifest(tmp_path) == before
    await write_past_next_check(store)
    assert manifest(tmp_path) != before


async def test_unfinished_scan_postpones_reopening_until_it_is_dropped(store, tmp_path):
    before = manifest(tmp_path)
    await make_reopening_due(store)
    scan = store.scan(b"")
    await write_past_next_check(store)
    assert next(scan) == (b"a", b"1")
    del scan
    await write_past_next_check(store)
    assert manifest(tmp_path) != before


async def test_read_in_progress_postpones_reopening(store, tmp_path):
    before = manifest(tmp_path)
    await make_reopening_due(store)
    with store._readers:
        await write_past_next_check(store)
    assert manifest(tmp_path) == before


async def test_reopening_leaves_the_event_loop_free_and_makes_new_reads_wait(store, monkeypatch):
    is_closed = threading.Event()
    may_open = threading.Event()

    def stall(_path):
        is_closed.set()
        assert may_open.wait(TIMEOUT_S)

    await make_reopening_due(store)
    monkeypatch.setattr(wal, "examine_directory", stall)
    write = asyncio.create_task(store.write({b"b": b"2"}))
    assert await asyncio.to_thread(is_closed.wait, TIMEOUT_S)
    with ThreadPoolExecutor(1) as pool:
        read = pool.submit(store.get, b"b")
        may_open.set()
        await write
    assert read.result() == b"2"


@pytest.mark.parametrize("loss", ["log file", "one batch"])
async def test_batches_that_are_missing_after_reopening_fail_the_write_and_all_later_calls(store, tmp_path, loss):
    await make_reopening_due(store)
    if loss == "log file":
        os.remove(max(tmp_path.glob("*.log")))
    else:
        store._db.delete(leveldb._number_key(2))
    for _ in range(2):
        with pytest.raises(StoreCorrupt, match="batches are left"):
            await store.write({b"b": b"2"})
    with pytest.raises(StoreCorrupt):
        store.get(b"a")


async def test_reopening_expects_only_the_batches_of_the_window(store, monkeypatch):
    monkeypatch.setattr(leveldb, "WINDOW", 5)
    await make_reopening_due(store)
    await store.write({b"b": b"2"})
    assert store.get(b"b") == b"2"


async def test_failure_to_reopen_counts_as_a_failed_write_and_loses_nothing(store, tmp_path, monkeypatch):
    await make_reopening_due(store)
    with monkeypatch.context() as patch:
        patch.setattr(leveldb.plyvel, "DB", Mock(side_effect=leveldb.plyvel.IOError(b"No space left on device")))
        with pytest.raises(StoreFailed, match="No space left"):
            await store.write({b"b": b"2"})
    with pytest.raises(StoreFailed):
        await store.write({b"a": b"refused"})
    with pytest.raises(StoreFailed):
        store.view()

    store.close()
    with closing(open_store(tmp_path, node_id=1)) as restarted:
        assert restarted.get(b"a") == b"1"


async def test_store_whose_directory_was_deleted_is_not_reopened_and_stays_readable(store, tmp_path):
    await grow_manifest(store)
    shutil.rmtree(tmp_path)
    await write_past_next_check(store)
    assert store.get(b"a") == b"1"


async def test_reopening_creates_no_new_database_over_one_that_lost_its_current_file(store, tmp_path):
    await make_reopening_due(store)
    (tmp_path / "CURRENT").unlink()
    with pytest.raises(StoreFailed):
        await store.write({b"b": b"2"})
    assert not (tmp_path / "CURRENT").exists()


@pytest.mark.slow
@pytest.mark.parametrize("rounds", [4, pytest.param(200, marks=pytest.mark.long("reopens a store 200 times"))])
async def test_store_that_reopens_itself_constantly_agrees_with_a_dictionary(tmp_path, monkeypatch, rounds):
    reopenings = Mock(wraps=leveldb.open_database)
    monkeypatch.setattr(leveldb, "open_database", reopenings)
    monkeypatch.setattr(leveldb, "REOPEN_BYTES", 0)
    monkeypatch.setattr(leveldb, "REOPEN_CHECK_BATCHES", 1)
    await compare_with_dictionary(tmp_path, seed=1, rounds=rounds)
    assert reopenings.call_count >= rounds
