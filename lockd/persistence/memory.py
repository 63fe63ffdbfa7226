"""Implements the store and the snapshot files in memory, for tests, the simulator and `--persistence memory`."""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping
from itertools import takewhile
from pathlib import Path

from lockd.persistence.errors import StoreClosed, StoreFailed
from lockd.persistence.snapshot_files import check_name, check_offset
from lockd.persistence.store import FIRST_KEY, Store, View, bad_key, check_prefix


class MemoryView(View):
    """A View that holds a full copy of the store's records."""

    def __init__(self, records: Mapping[bytes, bytes]) -> None:
        self._records: dict[bytes, bytes] | None = dict(records)
        self._keys: list[bytes] = []
        """The sorted keys, once the view has been scanned."""

    def get(self, key: bytes) -> bytes | None:
        check_prefix(key)
        if self._records is None:
            raise StoreClosed
        return self._records.get(key)

    def scan(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        check_prefix(prefix)
        if self._records is None:
            raise StoreClosed
        records = self._records
        keys = self._keys = self._keys or sorted(records)
        following = map(keys.__getitem__, range(bisect_left(keys, max(prefix, start)), len(keys)))
        return ((key, records[key]) for key in takewhile(lambda key: key.startswith(prefix), following))

    def close(self) -> None:
        self._records, self._keys = None, []


class MemoryStore(Store):
    """A Store that keeps its records in a dict. `records` is the initial content, as if written before a restart."""

    def __init__(self, records: Mapping[bytes, bytes] | None = None) -> None:
        self._records = dict(records or {})
        self._closed = False

    def get(self, key: bytes) -> bytes | None:
        check_prefix(key)
        self._refuse_if_closed()
        return self._records.get(key)

    def scan(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        check_prefix(prefix)
        self._refuse_if_closed()
        return _sorted(self._records, prefix, start)

    async def write(self, batch: Mapping[bytes, bytes | None]) -> None:
        if batch and min(batch) < FIRST_KEY:
            raise bad_key(min(batch))
        self._refuse_if_closed()
        for key, value in batch.items():
            if value is None:
                self._records.pop(key, None)
            else:
                self._records[key] = value

    def view(self) -> MemoryView:
        self._refuse_if_closed()
        return MemoryView(self._records)

    def close(self) -> None:
        self._closed = True

    def _refuse_if_closed(self) -> None:
        if self._closed:
            raise StoreClosed


def _sorted(records: Mapping[bytes, bytes], prefix: bytes, start: bytes) -> Iterator[tuple[bytes, bytes]]:
    return iter(sorted(item for item in records.items() if item[0].startswith(prefix) and item[0] >= start))


class MemorySnapshots:
    """Keeps snapshot files in a dict, with the same interface as SnapshotDirectory."""

    def __init__(self) -> None:
        self._files: dict[str, bytes] = {}

    def put(self, name: str, chunks: Iterable[bytes]) -> None:
        check_name(name)
        self._files[name] = b"".join(chunks)

    def size(self, name: str) -> int:
        return len(self._files.get(check_name(name), b""))

    def read(self, name: str, offset: int, size: int) -> bytes:
        if check_name(name) not in self._files:
            raise StoreFailed(Path(name), "No such file or directory")
        return self._files[name][offset : offset + size]

    def append(self, name: str, offset: int, data: bytes) -> None:
        check_offset(name, offset, self.size(name))
        self._files[name] = self._files.get(name, b"")[:offset] + data

    def names(self) -> list[str]:
        return sorted(self._files)

    def remove(self, name: str) -> None:
        self._files.pop(check_name(name), None)
