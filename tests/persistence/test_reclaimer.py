"""Tests that the store frees the disk space of deleted log entries, without harm to its records or its users."""

import re
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from unittest.mock import Mock

import pytest

from lockd.daemon.node import _storage
from lockd.persistence import leveldb, reclaimer
from lockd.persistence.open_store import open_store
from lockd.raft.journal import LOG, _log_key
from tests.support.eventually import TIMEOUT_S, eventually

STEP_BYTES = 1024 * 1024
ENTRY = bytes(100_000)


class Compactions:
    """Records how many entries each of a store's compactions frees. One can proceed only while `may_run` is set."""

    def __init__(self, store):
        self.freed = []
        self.has_begun = threading.Event()
        self.may_run = threading.Event()
        self.may_run.set()
        self.approximate_size = store._db.approximate_size
        self._store = store
        store._reclaimer.db = self

    def compact_range(self, *, start, stop):
        self.has_begun.set()
        assert self.may_run.wait(TIMEOUT_S)
        before = entries_on_disk(self._store)
        self._store._db.compact_range(start=start, stop=stop)
        self.freed.append(before - entries_on_disk(self._store))


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    monkeypatch.setattr(reclaimer, "RECLAIM_BYTES", STEP_BYTES)


@pytest.fixture
def store(tmp_path):
    with closing(open_store(tmp_path, node_id=1, log_prefix=LOG)) as store:
        yield store


async def append(store, indices):
    """Adds entries to the log, and moves them into table files."""
    await store.write(dict.fromkeys(map(_log_key, indices), ENTRY))
    store._db.compact_range(start=b"\x00", stop=b"z")


async def delete(store, indices):
    await store.write(dict.fromkeys(map(_log_key, indices)))


def finish_reclaiming(store):
    store._reclaimer._thread.join()


def entries_on_disk(store):
    return store._db.approximate_size(b"\x00", b"z") // len(ENTRY)


async def test_node_frees_the_space_of_deleted_entries_and_keeps_all_other_records(tmp_path):
    others = {b"h/vote": b"1", b"s/lock": b"2"}
    config = Mock(data_dir=tmp_path, me=Mock(id=1))
    with _storage(config) as (store, _):
        await store.write(others)
        await append(store, range(1, 41))
        await delete(store, range(1, 38))
        finish_reclaiming(store)
        assert entries_on_disk(store) == 3
        assert dict(store.scan(b"")) == others | dict.fromkeys(map(_log_key, (38, 39, 40)), ENTRY)


@pytest.mark.slow
async def test_space_that_an_earlier_release_left_behind_is_freed_in_small_steps(tmp_path):
    """The store is large, because LevelDB may compact 20 MB of table files at once, however small the range is."""
    old = range(5_000_000_000, 5_000_000_700)
    with closing(open_store(tmp_path, node_id=1)) as earlier:
        for start in range(0, len(old), 20):
            await append(earlier, old[start : start + 20])
        await delete(earlier, old)
    with closing(open_store(tmp_path, node_id=1, log_prefix=LOG)) as store:
        compactions = Compactions(store)
        await store.write(dict.fromkeys(map(_log_key, range(old.stop, old.stop + 12)), ENTRY))
        await delete(store, [old.stop])
        finish_reclaiming(store)
        assert entries_on_disk(store) == 11
        assert max(compactions.freed) < len(old) / 2


async def test_view_still_reads_the_entries_whose_space_has_been_reclaimed(store):
    await append(store, range(1, 21))
    with closing(store.view()) as view:
        await delete(store, range(1, 21))
        finish_reclaiming(store)
        assert list(view.scan(LOG)) == [(_log_key(index), ENTRY) for index in range(1, 21)]
    assert list(store.scan(LOG)) == []


async def test_nothing_is_compacted_until_enough_has_been_written_since_the_last_time(store):
    await append(store, range(1, 21))
    await delete(store, range(1, 11))
    finish_reclaiming(store)
    compactions = Compactions(store)
    await append(store, range(21, 26))
    await delete(store, range(11, 21))
    finish_reclaiming(store)
    assert compactions.freed == []


async def test_writes_go_on_during_a_slow_compaction_and_start_no_second_one(store):
    compactions = Compactions(store)
    compactions.may_run.clear()
    await append(store, range(1, 21))
    await delete(store, range(1, 11))
    thread = store._reclaimer._thread
    await append(store, range(21, 41))
    await delete(store, range(11, 31))
    compactions.may_run.set()
    assert store._reclaimer._thread is thread


async def test_write_succeeds_if_no_thread_can_be_started(store, monkeypatch):
    await append(store, range(1, 21))
    monkeypatch.setattr(threading.Thread, "start", Mock(side_effect=RuntimeError("can't start new thread")))
    await delete(store, range(1, 21))
    assert list(store.scan(LOG)) == []


async def test_closing_waits_for_the_current_step_and_skips_the_others(store):
    compactions = Compactions(store)
    compactions.may_run.clear()
    await append(store, range(1, 61))
    await delete(store, range(1, 61))
    assert compactions.has_begun.wait(TIMEOUT_S)
    with ThreadPoolExecutor(1) as pool:
        closed = pool.submit(store.close)
        eventually(lambda: store._readers.closed)
        was_open = not store._db.closed
        compactions.may_run.set()
        closed.result()
    assert was_open
    assert len(compactions.freed) == 1


async def test_each_table_file_written_during_a_compaction_ends_before_the_previous_one(store):
    """Otherwise LevelDB would extend the compaction by another round for each new file."""
    compactions = Compactions(store)
    compactions.may_run.clear()
    await append(store, range(1, 21))
    await delete(store, range(1, 11))
    for index in range(21, 24):
        await store.write({_log_key(index): b"", b"s/lock": b""})
        store._db.compact_range(start=b"\x00", stop=b"\x00")  # This writes a table file, and merges none.
    tables = store._db.get_property(b"leveldb.sstables")
    compactions.may_run.set()

    last_keys = {int(file): key for file, key in re.findall(rb" (\d+):\d+\[.* \.\. '(.*)' @", tables)}
    first, second, third = (last_keys[file].decode("unicode_escape") for file in sorted(last_keys)[-3:])
    assert first > second > third


async def test_store_reopens_only_between_compactions_and_reclaims_space_afterwards(store, monkeypatch):
    compactions = Compactions(store)
    compactions.may_run.clear()
    database = store._db
    await append(store, range(1, 21))
    await delete(store, range(1, 11))
    monkeypatch.setattr(leveldb, "REOPEN_BYTES", 0)
    monkeypatch.setattr(leveldb, "REOPEN_CHECK_BATCHES", 1)
    await append(store, range(21, 26))
    await append(store, range(26, 31))
    compactions.may_run.set()
    assert not database.closed

    finish_reclaiming(store)
    await append(store, range(31, 36))
    await append(store, range(36, 41))
    assert database.closed
    await delete(store, range(11, 38))
    finish_reclaiming(store)
    assert entries_on_disk(store) == 3
