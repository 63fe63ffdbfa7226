"""Implements the durable store on LevelDB, with extra checks for lost data. Only this module imports plyvel.

Each write is one synced LevelDB batch. LevelDB guarantees less than a Raft voter needs: if its write-ahead log is
damaged, it opens without an error and some batches are missing. Three mechanisms, all checked by open_store.py, close
this gap:

- `wal` reads the log files before LevelDB does, and refuses damage in the middle of a file.
- Every batch includes a record with its sequence number. At open the numbers must have no gap, which also detects a log
  or table file that has vanished entirely.
- `AckFile` stores the last acknowledged number outside LevelDB, so that a truncated log is detected too.

Every record ends in a checksum of its key and value. LevelDB's block checksums cannot detect a record that was damaged
before it reached a block, or that ended up under the wrong key.

LevelDB runs with paranoid_checks, because otherwise a compaction reads without verifying checksums and writes the
damage out again with a fresh checksum. With that option, LevelDB also refuses a harmless torn write at the end of its
log. So if `wal` has found one, the database is first opened once without the option, which rewrites the log.

After a failed write, the store refuses all further writes. After a short write, LevelDB's idea of where a block ends no
longer matches the file, and anything that it appended next would be unreadable.

The current format is 2. In every format, the first two bytes of the identity record are the format number. Each value
is followed by a 4-byte CRC-32C of the key and the value. Sizes are in bytes:

    00 'i'             -> format (2), node id (8)
    00 'n' number (8)  -> operations in the batch (4), bytes in them (8)
    any other          -> the caller's value

In format 1, only the numbered records have checksums. Such a store is converted in one batch when it is opened.
"""

import fcntl
import os
import struct
import threading
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from itertools import chain, repeat
from pathlib import Path
from typing import Protocol

import google_crc32c

try:
    import plyvel as plyvel  # tests open databases with it, too
except ImportError:  # A fork for platforms that have no plyvel wheels (docs/adr/0032).
    import plyvel_next as plyvel

from lockd.persistence.errors import StoreClosed, StoreCorrupt, StoreError, StoreFailed, StoreInUse, translate_os_errors
from lockd.persistence.store import FIRST_KEY, RESERVED, Store, View, bad_key, check_prefix

ACK_FILE_NAME = "ACKNOWLEDGED"

WRITE_BUFFER_BYTES = 1024 * 1024

OFFLOAD_RECORDS = 512
"""A batch of at least this many records is written in a thread. It may block for a second on LevelDB's compactions."""

WINDOW = 32 * 1024
"""The store keeps the numbered records of this many recent batches.

That is more than the write-ahead logs can hold, so losing any part of them leaves a gap in the numbers rather than just
a lower last number. There are at most two logs: one for the active memtable, and one for the memtable that is being
written out. LevelDB switches memtables before the first write that finds more than WRITE_BUFFER_BYTES in use. For each
operation it counts the key, the value, 8 bytes of sequence and type, one length byte each for key and value, and at
least 16 bytes of skip list. The smallest batch puts one numbered record (10 + 16 + 8 + 2 + 16 = 52 bytes), deletes one
(10 + 8 + 2 + 16 = 36), and has one operation from the caller (1 + 8 + 2 + 16 = 27), which makes 115 bytes. So the logs
hold at most 2 * (1 MiB / 115 + 1) = 18,238 batches. Until the window is full nothing is deleted, and every number from
1 on is present.
"""

IDENTITY = RESERVED + b"i"
NUMBERED = RESERVED + b"n"
_ACK_RECORD = struct.Struct(">QI")
_SUMMARY = struct.Struct(">IQ")
_CHECKSUM = struct.Struct(">I")

_RECORDS_PER_READ = 128

Offload = Callable[[Callable[[], object]], Awaitable[object]]
"""A function that runs a blocking function in a thread, and returns an awaitable for its result."""


class _Cursor(Protocol):
    """Describes plyvel's raw iterator, whose type plyvel does not export."""

    def seek(self, target: bytes) -> None: ...
    def seek_to_first(self) -> None: ...
    def valid(self) -> bool: ...
    def item(self) -> tuple[bytes, bytes]: ...
    def next(self) -> None: ...


class _Batch(Protocol):
    """Describes plyvel's write batch, whose type plyvel does not export."""

    def put(self, key: bytes, value: bytes) -> None: ...
    def delete(self, key: bytes) -> None: ...
    def write(self) -> None: ...


class Source(Protocol):
    """Describes the methods that plyvel's database and its snapshots have in common."""

    def get(self, key: bytes, *, verify_checksums: bool = False) -> bytes | None: ...
    def raw_iterator(self, *, verify_checksums: bool = False, fill_cache: bool = True) -> _Cursor: ...
    def close(self) -> None: ...


class AckFile:
    """Records the number of the last acknowledged batch in a small file outside LevelDB, and locks the directory.

    To LevelDB and to `wal`, a truncated log looks like one that never got any further. So the number of each batch is
    written to this file once the batch is on disk. The file is not synced, because that would double the cost of a
    write. If the process is killed, the number is exact. After a power failure it may be a few seconds old or
    unreadable, and then it detects less, but it never names a batch that was not on disk.

    Only one store can hold the file at a time, even within one process.
    """

    def __init__(self, path: Path, descriptor: int) -> None:
        self._path = path / ACK_FILE_NAME
        self._descriptor = descriptor

    @classmethod
    def acquire(cls, path: Path) -> "AckFile":
        """Opens and locks the file in this directory.

        Raises StoreInUse if it is locked, and StoreFailed on I/O errors.
        """
        with translate_os_errors(path / ACK_FILE_NAME):
            descriptor = os.open(path / ACK_FILE_NAME, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            os.close(descriptor)
            raise StoreInUse(path) from error
        except OSError as error:
            os.close(descriptor)
            raise StoreFailed(path / ACK_FILE_NAME, error.strerror or str(error)) from error
        return cls(path, descriptor)

    def read(self) -> int:
        """Returns the number of the last acknowledged batch, or 0 if it is unknown."""
        with translate_os_errors(self._path):
            content = os.pread(self._descriptor, _ACK_RECORD.size, 0)
        if len(content) < _ACK_RECORD.size:
            return 0
        number, checksum = _ACK_RECORD.unpack(content)
        return int(number) if checksum == google_crc32c.value(content[:8]) else 0

    def write(self, number: int) -> None:
        """Records a batch number. This takes a few microseconds, because it does not wait for the disk."""
        encoded = number.to_bytes(8, "big")
        try:
            os.pwrite(self._descriptor, _ACK_RECORD.pack(number, google_crc32c.value(encoded)), 0)
        except OSError as error:  # translate_os_errors() would take longer than the write.
            raise StoreFailed(self._path, error.strerror or str(error)) from error

    def release(self) -> None:
        """Closes the file, which releases the lock on the directory."""
        os.close(self._descriptor)


class LevelStore(Store):
    """A Store on LevelDB, created by open_store(). One thread writes at a time, while others may scan views."""

    def __init__(self, path: Path, db: plyvel.DB, ack_file: AckFile, newest: int, offload: Offload | None) -> None:
        """Takes ownership of `db` and `ack_file`. `newest` is the number of the last batch."""
        self._path = path
        self._db = db
        self._ack_file = ack_file
        self._newest = newest
        self._offload = offload
        self._failure: StoreError | None = None
        self._writing = threading.Lock()
        self._reader = _Reader(path)

    def begin_format(self, identity: bytes, before: Mapping[bytes, bytes]) -> None:
        """Writes the identity record, and rewrites the records of an earlier format, in one batch. Only open_store()
        calls this.
        """
        records = {IDENTITY: identity, **before}
        self._commit(records, self._build_batch(records))

    def get(self, key: bytes) -> bytes | None:
        return self._reader.get(lambda: self._db, key)

    def scan(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        return self._reader.scan(lambda: self._db, prefix, start)

    async def write(self, batch: Mapping[bytes, bytes | None]) -> None:
        if batch and min(batch) < FIRST_KEY:
            raise bad_key(min(batch))
        self._reader.refuse_if_closed()
        if not batch:
            return
        if self._offload is None or len(batch) < OFFLOAD_RECORDS:
            self._commit(batch, self._build_batch(batch))
        else:
            await self._offload(partial(self._commit, dict(batch), self._build_batch(batch)))

    def view(self) -> View:
        with self._reader.lock:
            self._reader.refuse_if_closed()
            return _LevelView(self._reader, self._db.snapshot())

    def close(self) -> None:
        with self._writing, self._reader.lock:
            if not self._reader.closed:
                self._reader.closed = True
                self._db.close()
                self._ack_file.release()

    def _build_batch(self, operations: Mapping[bytes, bytes | None]) -> _Batch:
        """Builds a LevelDB batch from the operations.

        This must not run in a worker thread. plyvel releases the GIL for each record, and would have to win it back
        from the event loop every time.
        """
        leveldb_batch: _Batch = self._db.write_batch(sync=True)
        for key, value in operations.items():
            if value is None:
                leveldb_batch.delete(key)
            else:
                leveldb_batch.put(key, _with_checksum(key, value))
        return leveldb_batch

    def _commit(self, operations: Mapping[bytes, bytes | None], leveldb_batch: _Batch) -> None:
        with self._writing:
            self._reader.refuse_if_closed()
            if self._failure is not None:
                raise self._failure
            number = self._newest + 1
            try:
                self._write_synced(number, operations, leveldb_batch)
                self._ack_file.write(number)
            except StoreError as error:
                self._failure = error
                raise
            self._newest = number

    def _write_synced(self, number: int, operations: Mapping[bytes, bytes | None], leveldb_batch: _Batch) -> None:
        leveldb_batch.put(_number_key(number), _number_value(number, operations))
        if number > WINDOW:
            leveldb_batch.delete(_number_key(number - WINDOW))
        try:
            leveldb_batch.write()
        except plyvel.Error as error:
            raise _translate(self._path, error) from error


class _LevelView(View):
    def __init__(self, reader: "_Reader", snapshot: Source) -> None:
        self._reader = reader
        self._snapshot: Source | None = snapshot

    def get(self, key: bytes) -> bytes | None:
        return self._reader.get(lambda: self._snapshot, key)

    def scan(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        return self._reader.scan(lambda: self._snapshot, prefix, start)

    def close(self) -> None:
        with self._reader.lock:
            snapshot, self._snapshot = self._snapshot, None
            if snapshot is not None:
                snapshot.close()


class _Reader:
    """Reads a few records at a time under a lock, so that LevelDB is never closed during a read.

    plyvel would not wait.
    """

    def __init__(self, path: Path) -> None:
        self.lock = threading.Lock()
        self.closed = False
        self._path = path

    def get(self, source: Callable[[], Source | None], key: bytes) -> bytes | None:
        check_prefix(key)
        with self.lock, translate_errors(self._path):
            stored = self._opened(source).get(key, verify_checksums=True)
        return None if stored is None else verify_checksum(self._path, key, stored)

    def scan(self, source: Callable[[], Source | None], prefix: bytes, start: bytes) -> Iterator[tuple[bytes, bytes]]:
        check_prefix(prefix)
        with self.lock, translate_errors(self._path):
            cursor = self._opened(source).raw_iterator(verify_checksums=True)
            cursor.seek(max(prefix, start) or FIRST_KEY)
        return chain.from_iterable(self._batches(cursor, prefix))

    def _opened(self, source: Callable[[], Source | None]) -> Source:
        """Returns the database or snapshot to read from. `source` returns None once it is closed."""
        self.refuse_if_closed()
        opened = source()
        if opened is None:
            raise StoreClosed
        return opened

    def _batches(self, cursor: _Cursor, prefix: bytes) -> Iterator[list[tuple[bytes, bytes]]]:
        """Yields the records in growing batches, because many callers want only the first record."""
        for count in chain((1, 8), repeat(_RECORDS_PER_READ)):
            with self.lock:
                self.refuse_if_closed()
                with translate_errors(self._path):
                    records = _read(cursor, prefix, count)
            yield from _verified(self._path, records)
            if len(records) < count:
                return

    def refuse_if_closed(self) -> None:
        """Raises StoreClosed if the store is closed. A caller that goes on to use LevelDB must hold a lock that close()
        takes.
        """
        if self.closed:
            raise StoreClosed


def open_database(path: Path, *, torn: bool) -> plyvel.DB:
    """Opens LevelDB with paranoid checks. If the log has a `torn` end, it is first opened without them to drop that
    end.
    """

    def opened(paranoid_checks: bool) -> plyvel.DB:
        with translate_errors(path):
            return plyvel.DB(
                str(path),
                create_if_missing=True,
                paranoid_checks=paranoid_checks,
                write_buffer_size=WRITE_BUFFER_BYTES,
                compression=None,  # It cost a busy node a tenth of its time. Old compressed tables stay readable.
            )

    if torn:
        opened(paranoid_checks=False).close()
    return opened(paranoid_checks=True)


def _number_key(number: int) -> bytes:
    return NUMBERED + number.to_bytes(8, "big")


def _number_value(number: int, operations: Mapping[bytes, bytes | None]) -> bytes:
    size = sum(map(len, operations)) + sum(map(len, filter(None, operations.values())))
    return _with_checksum(_number_key(number), _SUMMARY.pack(len(operations), size))


def is_valid_summary(key: bytes, value: bytes) -> bool:
    """Returns whether a numbered record has the right length and a valid checksum."""
    return len(value) == _SUMMARY.size + _CHECKSUM.size and value == _with_checksum(key, value[: _SUMMARY.size])


def _with_checksum(key: bytes, value: bytes) -> bytes:
    return value + _CHECKSUM.pack(google_crc32c.value(key + value))


def verify_checksum(path: Path, key: bytes, stored: bytes) -> bytes:
    """Returns a stored value without its checksum. Raises StoreCorrupt if the checksum does not match."""
    value = stored[: -_CHECKSUM.size]
    if stored[-_CHECKSUM.size :] != _CHECKSUM.pack(google_crc32c.value(key + value)):
        raise StoreCorrupt(path, f"the record {key!r} does not match its checksum")
    return value


def _verified(path: Path, records: list[tuple[bytes, bytes]]) -> Iterator[list[tuple[bytes, bytes]]]:
    """Yields batches of the records without their checksums. Raises StoreCorrupt on reaching a damaged one."""
    pack, crc, end = _CHECKSUM.pack, google_crc32c.value, -_CHECKSUM.size
    intact = [(key, value) for key, stored in records if stored.endswith(pack(crc(key + (value := stored[:end]))))]
    if len(intact) == len(records):
        yield intact
    else:
        yield from ([(key, verify_checksum(path, key, stored))] for key, stored in records)


def all_records(db: Source) -> Iterator[tuple[bytes, bytes]]:
    cursor = db.raw_iterator(verify_checksums=True, fill_cache=False)
    cursor.seek_to_first()
    while records := _read(cursor, b"", _RECORDS_PER_READ):
        yield from records


def _read(cursor: _Cursor, prefix: bytes, count: int) -> list[tuple[bytes, bytes]]:
    """Returns up to `count` more records that have the prefix.

    This uses the raw iterator, which checks LevelDB's status. plyvel's ordinary iterator mistakes an unreadable block
    for the end of the data.
    """
    records: list[tuple[bytes, bytes]] = []
    for _ in range(count):
        if not cursor.valid() or not (record := cursor.item())[0].startswith(prefix):
            break
        records.append(record)
        cursor.next()
    return records


@contextmanager
def translate_errors(path: Path) -> Iterator[None]:
    try:
        yield
    except plyvel.Error as error:
        raise _translate(path, error) from error


def _translate(path: Path, error: plyvel.Error) -> StoreError:
    message = _text(error)
    if isinstance(error, plyvel.CorruptionError):
        return StoreCorrupt(path, message)
    if message.endswith(".ldb: Invalid argument"):  # LevelDB has read beyond the end of the file
        return StoreCorrupt(path, f"a table file is truncated: {message}")
    return StoreInUse(path) if message.startswith("IO error: lock ") else StoreFailed(path, message)


def _text(error: Exception) -> str:
    """Returns LevelDB's error message as a string. plyvel passes it on as bytes."""
    message = error.args[0] if error.args else b""
    return message.decode(errors="replace") if isinstance(message, bytes) else str(message)
