"""Defines the interface of a node's key-value store: ordered records, written in atomic and durable batches.

LevelStore keeps them on disk, and MemoryStore in memory. tests/persistence/test_contract.py checks that both behave as
described here.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping

RESERVED = b"\x00"
"""Keys that begin with this byte are reserved for the store's own records. Callers can neither write nor read them."""

FIRST_KEY = b"\x01"


class View(ABC):
    """A read-only view of a store, which later writes do not affect."""

    @abstractmethod
    def get(self, key: bytes) -> bytes | None:
        """Returns the value of a key, or None. It is thread-safe, and raises the same errors as scan().

        This can be slow if the key is missing. Like a scan, it then steps over all deleted records up to the next one
        that exists, and there may be millions.
        """

    @abstractmethod
    def scan(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Yields the records whose keys start with `prefix`, in key order, and skips those before the key `start`.

        Another thread may call this and consume the result while the store is being written to or closed. Any step
        raises StoreClosed once the view or its store is closed, and StoreCorrupt if a record is damaged. The result is
        never silently cut short.
        """

    @abstractmethod
    def close(self) -> None:
        """Releases the view without waiting for its readers. It is safe to call twice, or on a closed store."""


class Store(ABC):
    """An ordered key-value store. Keys must not be empty or begin with a zero byte."""

    will_reopen = False
    """Whether the next write will also try to reopen the database, which takes as long as several writes."""
    is_slow = False
    """Whether even a small write must leave the event loop free. The store's user sets this."""

    @abstractmethod
    def get(self, key: bytes) -> bytes | None:
        """Works like View.get(), on the store as it is at this call. It is also fast if the key is missing."""

    @abstractmethod
    def scan(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Works like View.scan(), on the store as it is at this call. Later writes do not appear in the scan."""

    @abstractmethod
    async def write(self, batch: Mapping[bytes, bytes | None]) -> None:
        """Applies a batch atomically, and returns once it is on disk. A value of None deletes its key.

        An empty batch writes nothing. Await one write before starting the next. For a large batch, or if the store
        `is_slow`, the blocking part runs through its `offload`, if it has one. Cancelling does not stop such a write.

        After ValueError (for an invalid key) or StoreClosed, nothing was written. After StoreFailed or StoreCorrupt,
        the batch may or may not be present at the next open, and the store refuses all later writes.
        """

    @abstractmethod
    def view(self) -> View:
        """Returns a view of the store as it is now. Until it is closed, it can keep a copy of the store on disk."""

    def is_displaced(self) -> bool:
        """Returns whether the store's files were deleted, moved or replaced, so that a restart would not find them."""
        return False

    @abstractmethod
    def close(self) -> None:
        """Closes the store, after waiting for any write or read in progress. It is safe to call this twice."""


def bad_key(key: bytes) -> ValueError:
    """Returns the error for a key that is empty or reserved."""
    return ValueError(f"key {key!r}: must not be empty or begin with a zero byte")


def check_prefix(prefix: bytes) -> None:
    """Raises ValueError if a scan's prefix selects the store's reserved keys."""
    if prefix.startswith(RESERVED):
        raise ValueError(f"prefix {prefix!r}: must not begin with a zero byte")
