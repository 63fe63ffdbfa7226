"""Tests that views of the LevelDB store leave its records, its other readers and its disk use alone."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest

from lockd.persistence import leveldb
from lockd.persistence.open_store import open_store
from tests.persistence.model import compare_with_dictionary
from tests.support.eventually import TIMEOUT_S, eventually


@pytest.fixture
def store(tmp_path):
    with closing(open_store(tmp_path, node_id=1)) as store:
        yield store


def compact(store, stop=b"z"):
    store._db.compact_range(start=b"\x00", stop=stop)


@contextmanager
def stalled_lookup(view, key, monkeypatch):
    """Keeps another thread inside a lookup until the block ends. Yields the lookup's future and a spare thread."""
    begun = threading.Event()
    resumed = threading.Event()
    find = leveldb._find

    def stall(cursor, key):
        begun.set()
        assert resumed.wait(TIMEOUT_S)
        return find(cursor, key)

    monkeypatch.setattr(leveldb, "_find", stall)
    with ThreadPoolExecutor(2) as pool:
        lookup = pool.submit(view.get, key)
        assert begun.wait(TIMEOUT_S)
        try:
            yield lookup, pool
        finally:
            resumed.set()


@pytest.mark.slow
async def test_store_agrees_with_a_dictionary_through_views_compactions_and_reopenings(tmp_path):
    tables = await compare_with_dictionary(tmp_path, seed=4, rounds=10)
    assert tables >= 4


async def test_record_deleted_while_a_view_is_open_stays_deleted(store):
    """With keys of this length, a table file would end between a deletion and the value that a snapshot keeps."""
    keys = [b"w%04d" % number + bytes(1500) for number in range(2000)]
    await store.write(dict.fromkeys(keys, b""))
    compact(store)
    with closing(store.view()):
        await store.write(dict.fromkeys(keys))
        compact(store)
    await store.write({b"a": b""})
    compact(store, stop=b"b")
    assert [key[:5] for key, _ in store.scan(b"w")] == []


async def test_open_view_keeps_only_the_table_files_of_its_moment_until_it_is_closed(store, tmp_path):
    async def overwrite():
        await store.write({b"a": bytes(100_000)})
        compact(store)
        return sum(file.stat().st_size for file in tmp_path.glob("*.ldb")) // 100_000

    await overwrite()
    view = store.view()
    assert [await overwrite() for _ in range(3)] == [2, 2, 2]
    view.close()
    assert await overwrite() == 1


async def test_stalled_read_blocks_neither_the_store_nor_the_closing_of_its_view(store, monkeypatch):
    await store.write({b"a": b"old"})
    view = store.view()
    with stalled_lookup(view, b"a", monkeypatch) as (lookup, _):
        await store.write({b"a": b"new"})
        assert store.get(b"a") == b"new"
        with closing(store.view()) as other:
            assert list(other.scan(b"")) == [(b"a", b"new")]
        view.close()
    assert lookup.result() == b"old"


async def test_store_is_closed_only_after_a_read_in_progress_has_ended(store, monkeypatch):
    await store.write({b"a": b"1"})
    with stalled_lookup(store.view(), b"a", monkeypatch) as (lookup, pool):
        closed = pool.submit(store.close)
        eventually(lambda: store._readers.closed)
        assert not store._db.closed
    closed.result()
    assert lookup.result() == b"1"
    assert store._db.closed
