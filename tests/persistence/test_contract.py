"""Tests the Store interface against both LevelStore and MemoryStore."""

import asyncio
import os
import threading
from collections.abc import Awaitable, Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from lockd.persistence.errors import StoreClosed
from lockd.persistence.leveldb import NUMBERED, OFFLOAD_RECORDS
from lockd.persistence.memory import MemoryStore
from lockd.persistence.open_store import open_store
from lockd.persistence.store import Store
from lockd.raft import ports
from tests.support.syncs import record_syncs, sync_of

Batch = Mapping[bytes, bytes | None]
MakeStore = Callable[[Path], Store]


def level(path: Path) -> Store:
    return open_store(path, node_id=1)


def memory(_: Path) -> Store:
    return MemoryStore()


@pytest.fixture(params=[level, memory])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Store]:
    opened: Store = request.param(tmp_path / "data")
    yield opened
    opened.close()


def write(store: Store, batch: Batch) -> None:
    asyncio.run(store.write(batch))


def everything(store: Store) -> dict[bytes, bytes]:
    return dict(store.scan(b""))


def test_store_implements_the_interface_that_the_replica_needs(store: Store):
    asked_for: ports.Store = store
    view: ports.View = asked_for.view()
    view.close()


def test_new_store_scans_as_empty(store: Store):
    assert everything(store) == {}


def test_batch_applies_puts_and_deletes(store: Store):
    write(store, {b"a": b"1", b"b": b"2"})
    write(store, {b"a": None, b"c": b"", b"never there": None})
    assert everything(store) == {b"b": b"2", b"c": b""}


def test_empty_write_batch_leaves_the_store_unchanged(store: Store):
    write(store, {b"a": b"1"})
    write(store, {})
    assert everything(store) == {b"a": b"1"}


def test_store_scan_returns_only_the_keys_with_the_given_prefix_in_sorted_order(store: Store):
    write(store, {b"b": b"", b"a\xff\xff": b"", b"a\x00": b"", b"a": b"", b"\xff": b""})
    assert [key for key, _ in store.scan(b"a")] == [b"a", b"a\x00", b"a\xff\xff"]
    assert [key for key, _ in store.scan(b"\xff")] == [b"\xff"]
    assert [key for key, _ in store.scan(b"c")] == []


def test_store_scan_does_not_see_writes_made_after_it_started(store: Store):
    before = {b"%04d" % number: b"" for number in range(1000)}
    write(store, before)
    scan = store.scan(b"")
    write(store, {b"0500": None, b"9999": b""})
    assert dict(scan) == before


@pytest.mark.parametrize("key", [b"", b"\x00", b"\x00n"])
def test_store_rejects_a_whole_batch_that_contains_a_reserved_key(store: Store, key: bytes):
    with pytest.raises(ValueError, match="zero byte"):
        write(store, {b"a": b"1", key: b"2"})
    assert everything(store) == {}


def test_store_rejects_a_scan_of_its_reserved_key_prefix(store: Store):
    view = store.view()
    for scan in (store.scan, view.scan):
        with pytest.raises(ValueError, match="zero byte"):
            scan(b"\x00")
    view.close()


def test_store_read_view_does_not_see_later_writes(store: Store):
    write(store, {b"a": b"1", b"b": b"2"})
    view = store.view()
    write(store, {b"a": None, b"b": b"3", b"c": b"4"})
    assert dict(view.scan(b"")) == {b"a": b"1", b"b": b"2"}
    assert list(view.scan(b"b")) == [(b"b", b"2")]
    view.close()
    assert everything(store) == {b"b": b"3", b"c": b"4"}


def test_store_get_returns_the_current_value_while_an_earlier_read_view_returns_the_old_one(store: Store):
    write(store, {b"ab": b"1", b"empty": b""})
    view = store.view()
    write(store, {b"ab": None, b"c": b"2"})
    keys = b"a", b"ab", b"c", b"empty"
    assert [view.get(key) for key in keys] == [None, b"1", None, b""]
    assert [store.get(key) for key in keys] == [None, None, b"2", b""]
    for reader in view, store:
        with pytest.raises(ValueError, match="zero byte"):
            reader.get(b"\x00i")
        reader.close()
        with pytest.raises(StoreClosed):
            reader.get(b"ab")


def test_store_read_view_in_another_thread_is_unaffected_by_concurrent_writes(store: Store):
    before = {b"%04d" % number: b"x" for number in range(2000)}
    write(store, before)
    view = store.view()
    with ThreadPoolExecutor(1) as pool:
        seen = pool.submit(lambda: dict(view.scan(b"")))
        for number in range(20):
            write(store, {b"%04d" % number: None})
        assert seen.result() == before
    view.close()


def test_closed_store_or_view_raises_store_closed(store: Store):
    write(store, {b"a": b"1"})
    view, forgotten = store.view(), store.view()
    view.close()
    view.close()
    with pytest.raises(StoreClosed):
        view.scan(b"")
    store.close()
    store.close()
    forgotten.close()
    for call in (lambda: store.scan(b""), store.view, lambda: write(store, {b"b": b""}), lambda: write(store, {})):
        with pytest.raises(StoreClosed):
            call()


def test_closing_the_store_does_not_silently_truncate_a_concurrent_scan(store: Store):
    write(store, {b"%04d" % number: b"x" for number in range(1000)})
    view = store.view()
    begun, closed = threading.Event(), threading.Event()

    def read() -> int:
        records = view.scan(b"")
        next(records)
        begun.set()
        closed.wait()
        return sum(1 for _ in records)

    with ThreadPoolExecutor(1) as pool:
        reading = pool.submit(read)
        begun.wait()
        store.close()
        closed.set()
        # MemoryStore's view is a copy and may continue. Neither store crashes or silently returns fewer records.
        error = reading.exception()
    assert isinstance(error, StoreClosed) if error else reading.result() == 999


KEYS = st.binary(min_size=1, max_size=3).filter(lambda key: not key.startswith(b"\x00"))
BATCHES = st.lists(st.dictionaries(KEYS, st.none() | st.binary(max_size=20), max_size=5), max_size=6)


@pytest.mark.slow
@settings(max_examples=30, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(batches=BATCHES, prefix=st.binary(max_size=2).filter(lambda prefix: not prefix.startswith(b"\x00")))
def test_leveldb_and_memory_scans_agree(tmp_path_factory: pytest.TempPathFactory, batches: list[Batch], prefix: bytes):
    durable, twin = level(tmp_path_factory.mktemp("data")), MemoryStore()
    for batch in batches:
        write(durable, batch)
        write(twin, batch)
    assert list(durable.scan(prefix)) == list(twin.scan(prefix))
    durable.close()


def test_memory_store_does_not_modify_its_initial_contents():
    earlier = {b"a": b"1"}
    store = MemoryStore(earlier)
    write(store, {b"a": None})
    assert everything(store) == {}
    assert earlier == {b"a": b"1"}


# Tests of LevelStore only:


def test_store_keeps_its_writes_after_it_is_reopened(tmp_path: Path):
    store = level(tmp_path)
    write(store, {b"a": b"1", b"b": b"2"})
    write(store, {b"a": None})
    store.close()
    again = level(tmp_path)
    assert everything(again) == {b"b": b"2"}
    again.close()


def test_store_directory_is_created_with_mode_0700(tmp_path: Path):
    path = tmp_path / "var" / "lockd"
    level(path).close()
    assert path.stat().st_mode & 0o777 == 0o700


def test_store_offloads_only_large_writes_from_the_event_loop(tmp_path: Path):
    offloaded: list[Callable[[], object]] = []

    def offload(blocking: Callable[[], object]) -> Awaitable[object]:
        offloaded.append(blocking)
        return asyncio.get_running_loop().run_in_executor(None, blocking)

    store = open_store(tmp_path, node_id=1, offload=offload)
    write(store, {b"a": b"1"})
    assert offloaded == []
    write(store, {b"%d" % number: b"" for number in range(OFFLOAD_RECORDS)})
    assert (len(offloaded), len(everything(store))) == (1, 1 + OFFLOAD_RECORDS)
    store.close()


def test_slow_store_offloads_small_writes_too(tmp_path: Path):
    offloaded: list[Callable[[], object]] = []

    def offload(blocking: Callable[[], object]) -> Awaitable[object]:
        offloaded.append(blocking)
        return asyncio.to_thread(blocking)

    store = open_store(tmp_path, node_id=1, offload=offload)
    store.is_slow = True
    write(store, {b"a": b"1"})
    assert len(offloaded) == 1
    assert store.get(b"a") == b"1"
    store.close()


def test_store_reopens_with_all_records_after_concurrent_writes(tmp_path: Path):
    """Concurrent writes may happen in any order, but their numbers have no gap, so the store opens again."""
    with ThreadPoolExecutor(4) as pool:
        store = open_store(
            tmp_path, node_id=1, offload=lambda call: asyncio.get_running_loop().run_in_executor(pool, call)
        )

        async def overlap() -> None:
            padding: Batch = {b"absent %d" % n: None for n in range(OFFLOAD_RECORDS)}  # sends a write to the pool
            await asyncio.gather(*(store.write({b"%d" % n: b"", **(padding if n % 3 else {})}) for n in range(30)))

        asyncio.run(overlap())
        store.close()
    again = level(tmp_path)
    assert len(everything(again)) == 30
    again.close()


def test_leveldb_store_keeps_only_the_newest_write_batch_numbers_across_restarts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr("lockd.persistence.leveldb.WINDOW", 10)
    for rounds in range(1, 6):
        store = level(tmp_path)
        for number in range(7):
            write(store, {b"%d" % number: os.urandom(8)})
        store.close()
        keys = bookkeeping(tmp_path)
        numbers = [int.from_bytes(key.removeprefix(NUMBERED)) for key in keys if key.startswith(NUMBERED)]
        newest = 1 + 7 * rounds  # Creating the store writes the first batch.
        assert numbers == list(range(1, newest + 1))[-10:]
        assert len(keys) == len(numbers) + 1  # The only other key holds the store's identity.


def bookkeeping(path: Path) -> list[bytes]:
    from lockd.persistence.leveldb import plyvel

    db = plyvel.DB(str(path))
    keys = list(db.iterator(prefix=b"\x00", include_value=False))
    db.close()
    return keys


def test_directory_of_a_new_store_is_synced_into_its_parent(tmp_path, monkeypatch):
    steps = record_syncs(monkeypatch, tmp_path)
    open_store(tmp_path / "store", node_id=1).close()
    assert sync_of(tmp_path) in steps
