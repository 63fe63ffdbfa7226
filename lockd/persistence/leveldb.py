"""The durable store: LevelDB, and what it takes to notice when LevelDB lost something. The only importer of plyvel.

Each write is one LevelDB batch, written synced. What LevelDB guarantees is less than a voter in Raft needs: a damaged
write-ahead log opens with batches missing and without complaint. Three things close that, which
open_store.py looks at:

- `wal` reads the log files before LevelDB does and refuses damage in their middle.
- Every batch carries a numbered record. At open the numbers must have no hole, which also catches a log or table file
  that vanished as a whole.
- `Mark` remembers the last acknowledged number beside LevelDB, so that a cut end is noticed too.

Every record ends in a checksum over its key and value. LevelDB has checksums of blocks, which say nothing of a record
that was damaged before it reached one, or stands under another key than it was written for.

LevelDB runs with paranoid_checks, because without them a compaction reads without verifying checksums and writes the
damage out again under a fresh one. With them LevelDB refuses an honest torn end as well: only where `wal` found one is
the database first opened, and its log thereby rewritten, without.

A write that failed ends all writing. After a short write LevelDB's own notion of where a block ends no longer matches
the file, and what it appended next could not be read back.

Format 2 (the first two bytes of the identity are the format in every format). Each value is followed by its seal, the
CRC-32C of key and value (4):

    00 'i'             -> format (2), node id (8)
    00 'n' number (8)  -> operations in the batch (4), bytes in them (8)
    any other          -> as it was given

In format 1 only the numbered records have seals. A store in it is written in format 2 when it is opened, in one batch.
"""

import fcntl
import os
import struct
import threading
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Protocol

import google_crc32c

try:
    import plyvel as plyvel  # tests open databases with it, too
except ImportError:  # the same under another name, for platforms without wheels of plyvel: docs/adr/0032
    import plyvel_next as plyvel

from lockd.persistence.errors import StoreClosed, StoreCorrupt, StoreError, StoreFailed, StoreInUse
from lockd.persistence.store import FIRST_KEY, RESERVED, Store, View, bad_key, checked_prefix

MARK_NAME = "ACKNOWLEDGED"

WRITE_BUFFER_BYTES = 1024 * 1024

LARGE = 512
"""Records of a write that leaves the loop. Such writes may wait for LevelDB's compactions for a second."""

WINDOW = 32 * 1024
"""Numbered records kept.

More than the write-ahead logs can hold, so that whatever part of them is lost leaves a hole instead of a lower end.
There are at most two logs: that of the memtable in use and that of the one being written out. LevelDB changes
memtables before the first write that finds more than WRITE_BUFFER_BYTES in use, counting each operation's key, value,
8 bytes of sequence and type, a length byte each for key and value, and at least 16 bytes of skip list. The smallest
batch puts one numbered record (10 + 16 + 8 + 2 + 16 = 52 bytes) and deletes one (10 + 8 + 2 + 16 = 36), a batch of its
own kind has at least one operation of the caller (1 + 8 + 2 + 16 = 27): 115 bytes. 2 * (1 MiB / 115 + 1) = 18,238
batches. Before the window is full nothing is deleted and every number since 1 is there.
"""

IDENTITY = RESERVED + b"i"
NUMBERED = RESERVED + b"n"
_MARK = struct.Struct(">QI")
_SUMMARY = struct.Struct(">IQ")
_SEAL = struct.Struct(">I")

_RECORDS_PER_READ = 64

Offload = Callable[[Callable[[], object]], Awaitable[object]]
"""Runs a blocking function in a thread."""


class _Cursor(Protocol):
    """plyvel's raw iterator, which it does not export."""

    def seek(self, target: bytes) -> None: ...
    def seek_to_first(self) -> None: ...
    def valid(self) -> bool: ...
    def item(self) -> tuple[bytes, bytes]: ...
    def next(self) -> None: ...


class _Batch(Protocol):
    """plyvel's write batch, which it does not export."""

    def put(self, key: bytes, value: bytes) -> None: ...
    def delete(self, key: bytes) -> None: ...
    def write(self) -> None: ...


class Source(Protocol):
    """What plyvel's DB and snapshot have in common."""

    def raw_iterator(self, *, verify_checksums: bool = False, fill_cache: bool = True) -> _Cursor: ...
    def close(self) -> None: ...


class Mark:
    """How far a store had acknowledged, kept beside LevelDB, and the lock on the directory.

    A log that was cut off at its end looks to LevelDB, and to the search in `wal`, like one that never got further. So
    the number of each acknowledged batch is put into a small file after the batch is on disk. The file is not synced:
    that would double the price of a write. After a killed process it is exact; after a power failure it may be some
    seconds old or unreadable, and then it proves less, but it never claims a batch that was not on disk before.

    Held by one store at a time, also within one process. `hold` raises StoreInUse and StoreFailed.
    """

    def __init__(self, path: Path, descriptor: int) -> None:
        self._path = path
        self._descriptor = descriptor

    @classmethod
    def hold(cls, path: Path) -> "Mark":
        try:
            descriptor = os.open(path / MARK_NAME, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as error:
            raise StoreFailed(path / MARK_NAME, error.strerror or str(error)) from error
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            os.close(descriptor)
            raise StoreInUse(path) from error
        except OSError as error:
            os.close(descriptor)
            raise StoreFailed(path / MARK_NAME, error.strerror or str(error)) from error
        return cls(path, descriptor)

    def read(self) -> int:
        """The last acknowledged batch's number; 0 where that is unknown."""
        try:
            content = os.pread(self._descriptor, _MARK.size, 0)
        except OSError as error:
            raise StoreFailed(self._path / MARK_NAME, error.strerror or str(error)) from error
        if len(content) < _MARK.size:
            return 0
        number, checksum = _MARK.unpack(content)
        return int(number) if checksum == google_crc32c.value(content[:8]) else 0

    def write(self, number: int) -> None:
        """Costs a few microseconds: nothing waits for the disk."""
        encoded = number.to_bytes(8, "big")
        try:
            os.pwrite(self._descriptor, _MARK.pack(number, google_crc32c.value(encoded)), 0)
        except OSError as error:
            raise StoreFailed(self._path / MARK_NAME, error.strerror or str(error)) from error

    def release(self) -> None:
        """Ends the lock."""
        os.close(self._descriptor)


class LevelStore(Store):
    """Made by opening.open_store. One thread writes at a time; scans of views may run in others."""

    def __init__(self, path: Path, db: plyvel.DB, mark: Mark, newest: int, offload: Offload | None) -> None:
        """For open_store only: db and mark are this store's from now on; newest is the last batch's number."""
        self._path = path
        self._db = db
        self._mark = mark
        self._newest = newest
        # The identity is the first batch: a node that died right after it has still written nothing.
        self._was_blank = newest <= 1
        self._offload = offload
        self._failure: StoreError | None = None
        self._writing = threading.Lock()
        self._reader = _Reader(path)

    def begin_format(self, identity: bytes, before: Mapping[bytes, bytes]) -> None:
        """For open_store only: writes the identity, and anew what an earlier format had, in one batch."""
        records = {IDENTITY: identity, **before}
        self._commit(records, self._filled(records))
        self._was_blank = not before

    @property
    def was_blank(self) -> bool:
        return self._was_blank

    def scan(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        return self._reader.scan(lambda: self._db, prefix, start)

    async def write(self, batch: Mapping[bytes, bytes | None], *, inline: bool = True) -> None:
        if batch and min(batch) < FIRST_KEY:
            raise bad_key(min(batch))
        self._reader.refuse_if_closed()
        if not batch:
            return
        if self._offload is None or (inline and len(batch) < LARGE):
            self._commit(batch, self._filled(batch))
        else:
            await self._offload(partial(self._commit, dict(batch), self._filled(batch)))

    def view(self) -> View:
        with self._reader.turn:
            self._reader.refuse_if_closed()
            return _LevelView(self._reader, self._db.snapshot())

    def close(self) -> None:
        with self._writing, self._reader.turn:
            if not self._reader.closed:
                self._reader.closed = True
                self._db.close()
                self._mark.release()

    def _filled(self, operations: Mapping[bytes, bytes | None]) -> _Batch:
        """Never in a thread: plyvel gives up Python's lock for each record, and would wait for the loop each time."""
        written: _Batch = self._db.write_batch(sync=True)
        for key, value in operations.items():
            if value is None:
                written.delete(key)
            else:
                written.put(key, _sealed(key, value))
        return written

    def _commit(self, operations: Mapping[bytes, bytes | None], written: _Batch) -> None:
        with self._writing:
            self._reader.refuse_if_closed()
            if self._failure is not None:
                raise self._failure
            number = self._newest + 1
            try:
                self._write_synced(number, operations, written)
                self._mark.write(number)
            except StoreError as error:
                self._failure = error
                raise
            self._newest = number

    def _write_synced(self, number: int, operations: Mapping[bytes, bytes | None], written: _Batch) -> None:
        written.put(_number_key(number), _number_value(number, operations))
        if number > WINDOW:
            written.delete(_number_key(number - WINDOW))
        try:
            written.write()
        except plyvel.Error as error:
            raise _meant(self._path, error) from error


class _LevelView(View):
    def __init__(self, reader: "_Reader", snapshot: Source) -> None:
        self._reader = reader
        self._snapshot: Source | None = snapshot

    def scan(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        return self._reader.scan(lambda: self._snapshot, prefix, start)

    def close(self) -> None:
        with self._reader.turn:
            snapshot, self._snapshot = self._snapshot, None
            if snapshot is not None:
                snapshot.close()


class _Reader:
    """Reads in turns of a few records, so that no thread is inside LevelDB when it is closed: plyvel would not wait."""

    def __init__(self, path: Path) -> None:
        self.turn = threading.Lock()
        self.closed = False
        self._path = path

    def scan(self, source: Callable[[], Source | None], prefix: bytes, start: bytes) -> Iterator[tuple[bytes, bytes]]:
        """source answers the DB or Snapshot to read, None once it is closed."""
        checked_prefix(prefix)
        with self.turn:
            self.refuse_if_closed()
            opened = source()
            if opened is None:
                raise StoreClosed
            with translated(self._path):
                cursor = opened.raw_iterator(verify_checksums=True)
                cursor.seek(max(prefix, start) or FIRST_KEY)
        return self._follow(cursor, prefix)

    def _follow(self, cursor: _Cursor, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        while True:
            with self.turn:
                self.refuse_if_closed()
                with translated(self._path):
                    records = _read(cursor, prefix)
            for key, value in records:
                yield key, unsealed(self._path, key, value)
            if len(records) < _RECORDS_PER_READ:
                return

    def refuse_if_closed(self) -> None:
        """To be asked with the turn taken, by whoever is about to use LevelDB."""
        if self.closed:
            raise StoreClosed


def open_database(path: Path, *, torn: bool) -> plyvel.DB:
    def opened(paranoid_checks: bool) -> plyvel.DB:
        with translated(path):
            return plyvel.DB(
                str(path),
                create_if_missing=True,
                paranoid_checks=paranoid_checks,
                write_buffer_size=WRITE_BUFFER_BYTES,
                compression=None,  # it took a tenth of a busy node's time. What was compressed before is read as ever
            )

    if torn:
        opened(paranoid_checks=False).close()
    return opened(paranoid_checks=True)


def _number_key(number: int) -> bytes:
    return NUMBERED + number.to_bytes(8, "big")


def _number_value(number: int, operations: Mapping[bytes, bytes | None]) -> bytes:
    size = sum(map(len, operations)) + sum(map(len, filter(None, operations.values())))
    return _sealed(_number_key(number), _SUMMARY.pack(len(operations), size))


def is_whole_summary(key: bytes, value: bytes) -> bool:
    """Of a numbered record."""
    return len(value) == _SUMMARY.size + _SEAL.size and value == _sealed(key, value[: _SUMMARY.size])


def _sealed(key: bytes, value: bytes) -> bytes:
    return value + _SEAL.pack(google_crc32c.value(key + value))


def unsealed(path: Path, key: bytes, sealed: bytes) -> bytes:
    value = sealed[: -_SEAL.size]
    if sealed != _sealed(key, value):
        raise StoreCorrupt(path, f"the record {key!r} does not match its checksum")
    return value


def everything(db: Source) -> Iterator[tuple[bytes, bytes]]:
    cursor = db.raw_iterator(verify_checksums=True, fill_cache=False)
    cursor.seek_to_first()
    while records := _read(cursor, b""):
        yield from records


def _read(cursor: _Cursor, prefix: bytes) -> list[tuple[bytes, bytes]]:
    """The next few records.

    plyvel's ordinary iterator takes a block that cannot be read for the end; the raw one asks LevelDB for its status.
    """
    records: list[tuple[bytes, bytes]] = []
    while len(records) < _RECORDS_PER_READ and cursor.valid():
        key, value = cursor.item()
        if not key.startswith(prefix):
            break
        records.append((key, value))
        cursor.next()
    return records


@contextmanager
def translated(path: Path) -> Iterator[None]:
    try:
        yield
    except plyvel.Error as error:
        raise _meant(path, error) from error


def _meant(path: Path, error: plyvel.Error) -> StoreError:
    said = _text(error)
    if isinstance(error, plyvel.CorruptionError):
        return StoreCorrupt(path, said)
    if said.endswith(".ldb: Invalid argument"):  # LevelDB has read beyond the end of the file
        return StoreCorrupt(path, f"a table is shorter than it was written: {said}")
    return StoreInUse(path) if said.startswith("IO error: lock ") else StoreFailed(path, said)


def _text(error: Exception) -> str:
    """What LevelDB said: plyvel hands its bytes over as they are."""
    said = error.args[0] if error.args else b""
    return said.decode(errors="replace") if isinstance(said, bytes) else str(said)
