"""Tests stores in which an earlier release has left a deletion and its old value in neighbouring table files."""

from contextlib import closing

import pytest

from lockd.persistence.errors import StoreForeign
from lockd.persistence.leveldb import find_split_deletions
from lockd.persistence.open_store import open_store

KEYS = [(b"w%04d" % number + bytes(range(256)) + rb"\x2d").ljust(1505, b"\x00") for number in range(2000)]
"""With keys of this length, a table file ends between two versions of a record. LevelDB lists them with escapes."""


def compact(store, stop=b"z"):
    store._db.compact_range(start=b"\x00", stop=stop)


@pytest.fixture
async def path(tmp_path):
    """Returns a store whose records were deleted while a LevelDB snapshot was open, as in release 0.14."""
    with closing(open_store(tmp_path, node_id=1)) as store:
        await store.write(dict.fromkeys(KEYS, b""))
        compact(store)
        with store._db.snapshot():
            await store.write(dict.fromkeys(KEYS))
            compact(store)
        assert find_split_deletions(store._db)
    return tmp_path


async def test_record_that_an_earlier_release_deleted_stays_deleted(path):
    with closing(open_store(path, node_id=1)) as store:
        await store.write({b"a": b""})
        compact(store, stop=b"b")
        assert [key[:5] for key, _ in store.scan(b"w")] == []


async def test_record_that_was_written_again_after_a_split_deletion_is_kept(path):
    with closing(open_store(path, node_id=1)) as store:
        records = dict.fromkeys(find_split_deletions(store._db), b"new")
        await store.write(records)
    with closing(open_store(path, node_id=1)) as store:
        assert records
        assert dict(store.scan(b"w")) == records


async def test_no_deletion_is_written_to_the_store_of_another_node(path):
    with pytest.raises(StoreForeign):
        open_store(path, node_id=2)
    assert [file.stat().st_size for file in path.glob("*.log")] == [0]
